//! Runs the two kinds of rounds of a term.
//!
//! A *check* reads the term from a majority. One runs at a time, for all that are waiting.
//!
//! A *fence* delivers everything that this node has seen to a majority, waits for its confirmation,
//! and passes with a check that began after the delivery. In the opposite order, a successor could
//! write its term after our read and read before our write, and neither would see the other. The
//! next fence begins as soon as the last one is delivered, so they overlap while the disks are
//! busy.

use std::convert::Infallible;
use std::future::{pending, poll_fn};
use std::pin::{Pin, pin};
use std::task::Poll;

use crdt_core::holds;
use dd_store::Delivered;
use tokio::time::{sleep, timeout};

use crate::POLL_INTERVAL;
use crate::tenure::{End, Tenure};

/// Maximum number of fences that have been delivered, but have not passed yet.
const MAX_OVERLAP: usize = 32;

struct Fence<'s> {
    number: u64,
    /// The highest key version that the fence covers.
    version: u64,
    /// Our last event that it covers, or 0 without an epoch.
    last_event: u64,
    delivered: Option<Delivered<'s>>,
}

impl Tenure {
    /// Runs fences and checks until the term ends. Rounds that find no majority are repeated, and
    /// the caller decides when that has taken too long.
    pub(crate) async fn run_rounds(&self) -> End {
        let Err(end) = tokio::select! {
            biased;
            end = self.run_fences() => end,
            end = self.run_checks() => end,
        };
        end
    }

    async fn run_checks(&self) -> Result<Infallible, End> {
        let (store, quorum) = (&self.candidate.store, self.candidate.config.quorum());
        loop {
            self.fences.checks.wanted().await;
            let check = self.fences.begin_check();
            let read = async {
                // Look around each round, because its quorum depends on the members at that time.
                self.verify().await?;
                if holds!("fence-reads-the-term") {
                    store.refreshed(quorum).await?;
                }
                self.verify().await
            };
            match self.unless_retried(read.await).await? {
                Some(()) => self.fences.end_check(&check),
                None => drop(self.fences.checks.request()),
            }
        }
    }

    async fn run_fences(&self) -> Result<Infallible, End> {
        type Passing<'s> = Pin<Box<dyn Future<Output = Result<(), End>> + Send + 's>>;
        let mut passing: Vec<Passing<'_>> = Vec::new();
        self.fences.rounds.request();
        loop {
            let mut delivery = pin!(self.deliver_next());
            let mut may_begin = false;
            let fence = poll_fn(|cx| {
                let mut outcome = Ok(());
                passing.retain_mut(|fence| match fence.as_mut().poll(cx) {
                    Poll::Ready(Ok(())) => false,
                    Poll::Ready(Err(end)) => {
                        outcome = Err(end);
                        false
                    }
                    Poll::Pending => true,
                });
                outcome?;
                let has_room = passing.len() < MAX_OVERLAP && !self.fences.is_stalled();
                may_begin |= passing.is_empty() || has_room;
                match may_begin {
                    true => delivery.as_mut().poll(cx),
                    false => Poll::Pending,
                }
            });
            if let Some(fence) = fence.await? {
                self.fences.record_delivery(fence.number);
                passing.push(Box::pin(self.complete(fence)));
            }
        }
    }

    /// Begins a fence once one is wanted, and delivers its writes. Without connections it begins
    /// one per probe interval, so that an idle primary also notices that it is cut off.
    async fn deliver_next(&self) -> Result<Option<Fence<'_>>, End> {
        let (store, config) = (&self.candidate.store, self.candidate.config);
        // A timeout also starts a fence.
        let _ = timeout(config.probe, self.fences.rounds.wanted()).await;
        let number = self.fences.begin();
        // Counting versions costs each write a little, and a role needs none.
        let versions = self.candidate.role.is_none().then(|| store.key_versions());
        let version = versions.map_or(0, |it| it.latest());
        let delivery = async {
            self.verify().await?;
            let last_event = self.enter_epoch().await?;
            let delivered = match holds!("fence-confirms-writes") {
                true => Some(store.delivered(config.quorum()).await?),
                false => None,
            };
            self.verify().await?;
            Ok(Fence {
                number,
                version,
                last_event,
                delivered,
            })
        };
        let fence = self.unless_retried(delivery.await).await?;
        if fence.is_none() {
            self.fences.rounds.request();
        }
        Ok(fence)
    }

    /// Passes `fence` once it is confirmed and checked.
    async fn complete(&self, fence: Fence<'_>) -> Result<(), End> {
        let fences = &*self.fences;
        let check = || fences.checked(fences.checks.request());
        let witnessed = async {
            match fence.delivered.as_ref().filter(|it| it.has_witnesses()) {
                Some(delivered)
                    if check().await.is_ok()
                        && (!holds!("witness-confirms-the-writes")
                            || delivered.witnessed().await.is_ok()) =>
                {
                    self.verify().await
                }
                _ => pending().await,
            }
        };
        // This takes a round trip more. A witness may have a slow disk, or be gone.
        let in_turn = async {
            if let Some(delivered) = &fence.delivered {
                delivered.confirmed().await?;
            }
            self.verify().await?;
            check().await.map(drop).map_err(|_| End::Stopping)
        };
        let outcome = tokio::select! {
            biased;
            outcome = witnessed => outcome,
            outcome = in_turn => outcome,
        };
        match self.unless_retried(outcome).await? {
            Some(()) => fences.pass(fence.number, fence.version, |time| {
                self.candidate.record_fence(time);
                self.epoch.record_fence(fence.last_event);
            }),
            None => drop(fences.rounds.request()),
        }
        Ok(())
    }

    /// Returns `None` after a pause if the round with this `outcome` should be repeated.
    async fn unless_retried<T>(&self, outcome: Result<T, End>) -> Result<Option<T>, End> {
        let may_retry = !*self.candidate.is_stopping.borrow() && holds!("failed-fence-is-retried");
        if may_retry && matches!(outcome, Err(End::NoQuorum(_))) {
            sleep(POLL_INTERVAL).await;
            return Ok(None);
        }
        outcome.map(Some)
    }
}
