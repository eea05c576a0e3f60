//! Rate limiting for log messages that any client can trigger.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Allows one kind of message to be logged at most once per minute.
#[derive(Debug, Default)]
pub(crate) struct LogThrottle(Mutex<Option<Instant>>);

impl LogThrottle {
    /// Returns `true` if the message should be logged now.
    pub(crate) fn try_acquire(&self) -> bool {
        let mut last = self.0.lock();
        let allows = last.is_none_or(|last| last.elapsed() >= LOG_INTERVAL);
        if allows {
            *last = Some(Instant::now());
        }
        allows
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn message_is_allowed_once_per_interval() {
        let message = LogThrottle::default();
        assert!(message.try_acquire() && !message.try_acquire());
        tokio::time::advance(LOG_INTERVAL - Duration::from_millis(1)).await;
        assert!(!message.try_acquire());
        tokio::time::advance(Duration::from_millis(1)).await;
        assert!(message.try_acquire() && !message.try_acquire());
    }
}
