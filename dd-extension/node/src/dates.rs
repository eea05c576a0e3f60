//! Date formatting.

#[cfg(unix)]
pub(crate) mod arguments;

use std::time::SystemTime;

use jiff::Timestamp;

/// The UTC date format used by email and HTTP.
const DATE_FORMAT: &str = "%a, %d %b %Y %H:%M:%S GMT";

/// Formats `time` as a human-readable UTC date. Returns `None` after the year 9999.
pub(crate) fn date(time: SystemTime) -> Option<String> {
    let time = Timestamp::try_from(time).ok()?;
    Some(time.strftime(DATE_FORMAT).to_string())
}
