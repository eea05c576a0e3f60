//! Validation of settings.

use std::time::Duration;

/// Maximum value of any duration setting: one year.
///
/// Longer durations could overflow the time representation. To effectively disable a periodic task,
/// set its interval to this value.
pub const MAX_INTERVAL: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// Minimum interval of a periodic task. A shorter one would keep a CPU busy.
pub const MIN_INTERVAL: Duration = Duration::from_millis(1);

/// The error returned for an out-of-range setting.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("setting {setting} {rule}")]
pub struct ConfigError {
    /// The name of the setting's field.
    pub setting: &'static str,
    /// The rule that the setting violates.
    pub rule: &'static str,
}

impl ConfigError {
    /// Checks a validation rule. `is_valid` is whether `setting` satisfies `rule`.
    ///
    /// # Errors
    ///
    /// Returns an error with `setting` and `rule` if `is_valid` is `false`.
    pub fn unless(is_valid: bool, setting: &'static str, rule: &'static str) -> Result<(), Self> {
        if is_valid {
            Ok(())
        } else {
            Err(Self { setting, rule })
        }
    }
}

/// Checks that the intervals of periodic tasks are in range.
///
/// # Errors
///
/// Returns a [`ConfigError`] for the first interval that is not.
pub fn check_intervals(
    settings: impl IntoIterator<Item = (&'static str, Duration)>,
) -> Result<(), ConfigError> {
    let rule = "must be between 1 ms and 365 days";
    settings.into_iter().try_for_each(|(setting, time)| {
        let is_valid = (MIN_INTERVAL..=MAX_INTERVAL).contains(&time);
        ConfigError::unless(is_valid, setting, rule)
    })
}
