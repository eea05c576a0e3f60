//! Problems with stocks that need a recount, and with closed periodic budgets.

use dd_gossip::{Member, MemberState, NodeId};

use super::{Diagnosis, ProblemKind, format_duration, listed};
use crate::status::stocks::total_units;

impl<'s> Diagnosis<'s> {
    pub(super) fn check_stocks(&mut self) {
        let stocks = &self.status.stocks;
        let down = self.members_where(|member| member.state == MemberState::Down);
        let removed = self.members_where(|member| member.may_return);
        let count = how_to_count(&down, &removed);
        if let Some(first) = stocks.uncounted.first() {
            let subject = subject(first, stocks.uncounted.len());
            let text = format!("{subject} cannot be sold until a count completes");
            let remedy = format!("Unless a count is running, {count}");
            self.report(ProblemKind::StockUncounted, text, remedy);
        }
        let mut report = |kind, stocks: &[(String, u64)], what: &str, cause: &str| {
            if let Some((first, _)) = stocks.first() {
                let (units, subject) = (total_units(stocks), subject(first, stocks.len()));
                let text = format!("up to {units} units of {subject} {what}");
                let remedy = format!("{cause}. To put the unsold ones back on sale, {count}");
                self.report(kind, text, remedy);
            }
        };
        let lost = ProblemKind::UnitsWrittenOff;
        let cause = "A process ended while it held them";
        report(lost, &stocks.written_off, "were written off", cause);
        if down.is_empty() && !removed.is_empty() {
            let (what, cause) = ("are out of reach", "A removed member holds them");
            report(lost, &stocks.unreachable, what, cause);
        }
        report(
            ProblemKind::PermitsDropped,
            &stocks.dropped,
            "were in permits that this process dropped",
            "They count as spent. Use `Permit::cancel_on_drop` in code that can be cancelled",
        );
    }

    pub(super) fn check_closed_budgets(&mut self) {
        for (prefix, left) in &self.status.closed_budgets {
            let left = format_duration(*left);
            let text = format!("the budgets under {prefix:?} refuse all calls for another {left}");
            let remedy = "A majority of the nodes may have forgotten what was spent. Wait, or call \
                          `reopen` in the application if those units may be granted again";
            self.report(ProblemKind::BudgetClosed, text, remedy);
        }
    }

    fn members_where(&self, matches: impl Fn(&Member) -> bool) -> Vec<&'s NodeId> {
        let members = self.status.members.iter().filter(|member| matches(member));
        members.map(|member| &member.node).collect()
    }
}

fn subject(first: &str, count: usize) -> String {
    match count - 1 {
        0 => format!("the stock {first:?}"),
        more => format!("the stock {first:?} and {more} more"),
    }
}

/// Describes how to count now. A plain count fails while members are `down` or recently `removed`.
fn how_to_count(down: &[&NodeId], removed: &[&NodeId]) -> String {
    const FORCED: &str = "call `assume_removed_stopped().count(…)` in the application";
    const PLAIN: &str = "call `count` in the application";
    let call = match removed {
        [] => PLAIN.to_owned(),
        _ => format!(
            "check that no process runs as {}, and {FORCED}",
            listed(removed)
        ),
    };
    match down {
        [] => call,
        _ => format!(
            "start {}, then {call}. If a member is gone permanently, remove it and {FORCED}",
            listed(down)
        ),
    }
}
