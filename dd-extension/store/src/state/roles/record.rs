//! What this process knows about one role over time: whether it is vacant, and what is wrong with
//! it.

use std::collections::VecDeque;
use std::time::Duration;

use dd_gossip::{Member, MemberState, NodeId, Side, Term, TermView, Time};
use tokio::sync::watch;
use tokio::time::Instant;

use super::TAKEOVER_TIME;
use crate::state::Inner;
use crate::state::diagnostics::PrimaryOutage;

/// How long after its end a campaign still counts as running, because it may be retried.
const RETRY_TIME: Duration = Duration::from_secs(12);
/// How long a role may lack a leader, or its leader be silent, before that is a problem. This
/// exceeds a failover, and [`RETRY_TIME`], so that giving up a role is never one.
const PROBLEM_DELAY: Duration = Duration::from_secs(15);
/// The number of terms within [`TURNOVER_WINDOW`] that is a problem.
const MAX_TURNOVER: usize = 8;
const TURNOVER_WINDOW: Duration = Duration::from_secs(120);

/// The state of a role on which campaigns and watchers wait. This is internal and has no stable
/// API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoleView {
    /// The greatest term that this node has seen.
    pub term: Option<Term>,
    /// The node that runs the process of that term, unless it has resigned.
    pub leader: Option<NodeId>,
    /// Since when this node could have claimed the next term.
    pub vacant_since: Option<Instant>,
    /// What keeps this node from holding a term, or `Electing` if nothing does.
    pub obstacle: PrimaryOutage,
    /// The members that may be candidates, while the role is vacant.
    pub live_members: Vec<NodeId>,
}

/// A problem with a role for which this node campaigns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Trouble {
    NoLeader(PrimaryOutage, Duration),
    /// Nobody leads, and this node's campaign has ended in a panic.
    Panicked(Duration),
    SilentLeader(Duration),
    /// The number of terms that have begun within a time.
    Turnover(usize, Duration),
}

#[derive(Debug)]
pub(crate) struct RoleRecord {
    /// `None` until the first update. Each campaign and watcher holds a receiver.
    pub(crate) view: watch::Sender<Option<RoleView>>,
    /// The cluster size of the latest campaign, or 0.
    nodes: usize,
    campaign: Option<CampaignTime>,
    /// The number of this process's terms that have yet to be resigned.
    pub(crate) tenures: usize,
    /// When we first saw the term, or last lacked a majority. The term may have arrived with the
    /// end of a partition, which our failure detector has yet to notice.
    grace_period_start: Time,
    had_majority: bool,
    pub(crate) vacant_since: Option<Time>,
    leaderless_since: Option<Time>,
    /// When the latest terms began.
    term_starts: VecDeque<Time>,
}

/// A series of campaigns with short pauses between them.
#[derive(Clone, Copy, Debug)]
struct CampaignTime {
    since: Time,
    /// `None` while a campaign or its guard exists.
    ended: Option<Time>,
    /// Whether a panic has ended the campaign. The application did not mean to give the role up
    /// then, so the campaign counts as running until the next one begins.
    has_panicked: bool,
}

impl RoleRecord {
    pub(crate) fn new(now: Time) -> Self {
        Self {
            view: watch::Sender::new(None),
            nodes: 0,
            campaign: None,
            tenures: 0,
            grace_period_start: now,
            had_majority: false,
            vacant_since: None,
            leaderless_since: None,
            term_starts: VecDeque::new(),
        }
    }

    /// Returns true while a campaign or its guard exists.
    pub(crate) fn has_campaign(&self) -> bool {
        self.campaign.is_some_and(|it| it.ended.is_none())
    }

    /// Records the start of a campaign in a cluster of `nodes`.
    pub(crate) fn begin_campaign(&mut self, nodes: usize, now: Time) {
        let since = self.campaigning_since(now).unwrap_or(now);
        self.nodes = nodes;
        self.campaign = Some(CampaignTime {
            since,
            ended: None,
            has_panicked: false,
        });
    }

    pub(crate) fn end_campaign(&mut self, now: Time, has_panicked: bool) {
        if let Some(campaign) = &mut self.campaign {
            campaign.ended = Some(now);
            campaign.has_panicked = has_panicked;
        }
    }

    fn has_panicked(&self) -> bool {
        self.campaign.is_some_and(|it| it.has_panicked)
    }

    fn campaigning_since(&self, now: Time) -> Option<Time> {
        let campaign = self.campaign?;
        let is_recent = campaign.ended.is_none_or(|at| now.since(at) < RETRY_TIME);
        (is_recent || campaign.has_panicked).then_some(campaign.since)
    }

    /// Returns true if the role is unused and has no term. The number of the others is limited.
    pub(crate) fn is_obsolete(&self, now: Time) -> bool {
        let has_term = matches!(&*self.view.borrow(), Some(view) if view.term.is_some());
        !has_term && self.view.is_closed() && self.campaigning_since(now).is_none()
    }

    /// Updates the timers and publishes the view. Returns when that next changes by itself.
    pub(super) fn update(
        &mut self,
        store: &Inner,
        view: TermView,
        members: &[Member],
        now: Time,
    ) -> Option<Time> {
        let has_members = view.members >= Side::majority_of(self.nodes);
        let has_majority = view.can_reach_quorum && has_members;
        let is_new_term = self.record_term(view.term.as_ref(), now);
        let had_majority = std::mem::replace(&mut self.had_majority, has_majority);
        if is_new_term || !had_majority {
            self.grace_period_start = now;
        }
        let grace_period_end = self.grace_period_start + TAKEOVER_TIME;
        let leader = store.role_leader(&view, members);
        let is_held = match view.term.as_ref().filter(|term| !term.is_resigned) {
            None => false,
            Some(term) if term.node == store.node => self.tenures > 0,
            Some(term) => {
                let is_listed = |it: &Member| it.node == term.node && it.state != MemberState::Left;
                leader.is_some() || now < grace_period_end && members.iter().any(is_listed)
            }
        };
        let obstacle = match view.outdated {
            Some(node) => PrimaryOutage::OutdatedMember(node),
            None if has_majority => PrimaryOutage::Electing,
            None if !has_members => PrimaryOutage::TooFewMembers,
            None => PrimaryOutage::NoMajority,
        };
        let is_vacant =
            !is_held && obstacle == PrimaryOutage::Electing && store.readiness().serves();
        let vacant_since = self.vacant_since.filter(|_| !is_new_term);
        self.vacant_since = is_vacant.then(|| vacant_since.unwrap_or(now));
        self.leaderless_since = leader
            .is_none()
            .then(|| self.leaderless_since.unwrap_or(now));

        let is_live = |it: &&Member| {
            it.state.is_alive()
                || store.roles.reachable_indirectly.lock().contains(&it.node)
                    && crdt_core::holds!("turns-include-relayed-members")
        };
        let live = members.iter().filter(|it| is_vacant && is_live(it));
        let next = Some(RoleView {
            term: view.term,
            leader,
            vacant_since: self.vacant_since.map(|since| store.instant(since)),
            obstacle,
            live_members: live.map(|member| member.node.clone()).collect(),
        });
        self.view
            .send_if_modified(|view| std::mem::replace(view, next) != *view);

        let silent_at = view
            .silence
            .map(|it| now + TAKEOVER_TIME.saturating_sub(it));
        let deadlines = silent_at.into_iter().chain([grace_period_end]);
        deadlines.filter(|at| *at > now).min()
    }

    /// Returns true if `term` differs from the one of the last update.
    fn record_term(&mut self, term: Option<&Term>, now: Time) -> bool {
        let Some(previous) = &*self.view.borrow() else {
            return true;
        };
        let number = |term: Option<&Term>| term.map_or(0, |term| term.number);
        if number(term) > number(previous.term.as_ref()) {
            if self.term_starts.len() == MAX_TURNOVER {
                self.term_starts.pop_front();
            }
            self.term_starts.push_back(now);
        }
        previous.term.as_ref() != term
    }

    /// Returns what is wrong with the role, whose term is in `view`, if this node campaigns for it.
    pub(crate) fn trouble(&self, view: &TermView, now: Time) -> Option<Trouble> {
        let since = self.campaigning_since(now)?;
        let obstacle = self.view.borrow().as_ref()?.obstacle.clone();
        let is_long = |time: &Duration| *time >= PROBLEM_DELAY;
        let lasting = match self.leaderless_since {
            Some(at) => Some(now.since(at.max(since)))
                .filter(is_long)
                .map(|time| match obstacle {
                    PrimaryOutage::Electing if self.has_panicked() => Trouble::Panicked(time),
                    _ => Trouble::NoLeader(obstacle, time),
                }),
            // A leader behind a broken link is silent too, but the others hear it.
            None => (view.running.and(view.silence))
                .filter(is_long)
                .map(Trouble::SilentLeader),
        };
        let is_recent = |at: &&Time| now.since(**at) < TURNOVER_WINDOW;
        let terms = self.term_starts.iter().filter(is_recent).count();
        lasting.or((terms == MAX_TURNOVER).then_some(Trouble::Turnover(terms, TURNOVER_WINDOW)))
    }
}
