//! Times that are given on the command line.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

use super::DATE_FORMAT;

const DAY_MS: i64 = 24 * 60 * 60 * 1000;
/// How far in the past a time given without a date may be, in milliseconds. This catches local
/// times typed without their offset: read as UTC, such a time may not have occurred yet today, and
/// would resolve to yesterday.
const MAX_AGE_MS: i64 = DAY_MS / 2;
const EXPECTED_FORMAT: &str = "\
    expected a time such as 14:03, 14:03+02:00, \"2026-12-22 14:03:30\" (UTC unless it has an \
    offset, as in the logs), \"Tue, 22 Dec 2026 14:03:30 GMT\", or 10m for ten minutes ago";

/// Parses `text` as a time in the past.
pub(crate) fn parse_past_time(text: &str) -> Result<SystemTime, String> {
    parse_at(text, SystemTime::now())
}

/// Formats `time` in both UTC and the local time zone.
pub(crate) fn in_both_zones(time: SystemTime) -> String {
    let Ok(time) = Timestamp::try_from(time) else {
        return "never".to_owned();
    };
    let local = time.to_zoned_datetime(TimeZone::system());
    let local = local.strftime("%a, %d %b %Y %H:%M:%S %Z");
    format!("{}, local time {local}", time.strftime(DATE_FORMAT))
}

fn parse_at(text: &str, now: SystemTime) -> Result<SystemTime, String> {
    let text = text.trim();
    let text = text.strip_prefix("since ").unwrap_or(text);
    if let Ok(ago) = humantime::parse_duration(text.strip_suffix(" ago").unwrap_or(text)) {
        let time = now.checked_sub(ago).filter(|time| *time > UNIX_EPOCH);
        return time.ok_or_else(|| EXPECTED_FORMAT.to_owned());
    }
    let (text, zone) = split_utc_suffix(text);
    let time = match (parse_other_formats(text, now), text.split_once(['T', ' '])) {
        (Some(time), _) => time,
        (_, Some((date, time))) => parse_on_date(date, &format!("{time}{zone}"))?,
        (_, None) => return most_recent(&format!("{text}{zone}"), now),
    };
    let time = SystemTime::try_from(time).map_err(|_| EXPECTED_FORMAT)?;
    match time <= now {
        true => Ok(time),
        false => Err("that time is in the future; times are UTC unless they have an offset, as in 14:03+02:00".to_owned()),
    }
}

/// Removes a trailing `UTC` or `GMT` from `text`, along with any suffix such as `, 5m ago`. Returns
/// the remaining text and its UTC offset, which is `Z` if a zone was removed and empty otherwise.
fn split_utc_suffix(text: &str) -> (&str, &str) {
    match text.split_once(" GMT").or(text.split_once(" UTC")) {
        Some((time, rest)) if rest.is_empty() || rest.starts_with(", ") => (time, "Z"),
        _ => (text, ""),
    }
}

/// Parses a UTC date that has a month name, or a Unix timestamp in milliseconds as printed in JSON
/// output. The status page of older nodes omits the year, so that defaults to the year of `now`.
fn parse_other_formats(text: &str, now: SystemTime) -> Option<Timestamp> {
    /// Number of digits of a time in Unix milliseconds, from 2001 until 2286.
    const MILLIS_DIGITS: usize = 13;
    if let (MILLIS_DIGITS, Ok(millis)) = (text.len(), text.parse::<u64>()) {
        return Timestamp::from_millisecond(millis.try_into().ok()?).ok();
    }
    let year = Timestamp::try_from(now).ok()?.strftime("%Y");
    let date = DateTime::strptime("%a, %d %b %Y %H:%M:%S", text)
        .or_else(|_| DateTime::strptime("%b %d, %Y, %H:%M", text))
        .or_else(|_| DateTime::strptime("%Y %b %d, %H:%M", format!("{year} {text}")));
    TimeZone::UTC.to_timestamp(date.ok()?).ok()
}

/// Parses `time` on `date`. Assumes UTC unless `time` has an offset.
fn parse_on_date(date: &str, time: &str) -> Result<Timestamp, String> {
    let zone = if time.contains(['+', '-', 'Z']) {
        ""
    } else {
        "Z"
    };
    let timestamp = format!("{date}T{time}{zone}").parse();
    timestamp
        .ok()
        .filter(|_| time.contains(':'))
        .ok_or_else(|| EXPECTED_FORMAT.to_owned())
}

/// Returns the most recent occurrence of the time of day `time`. Fails unless it was less than
/// `MAX_AGE_MS` ago.
fn most_recent(time: &str, system_now: SystemTime) -> Result<SystemTime, String> {
    let now = Timestamp::try_from(system_now).map_err(|error| error.to_string())?;
    let today = now.strftime("%Y-%m-%d").to_string();
    let ago =
        (now.as_millisecond() - parse_on_date(&today, time)?.as_millisecond()).rem_euclid(DAY_MS);
    let last = system_now - Duration::from_millis(ago.unsigned_abs());
    if ago < MAX_AGE_MS {
        return Ok(last);
    }
    let last = humantime::format_rfc3339_seconds(last).to_string();
    let last = last.trim_end_matches('Z').replace('T', " ");
    Err(format!(
        "the most recent {time} was {} hours ago, at {last} UTC (it is now {} UTC): add your \
         time zone offset, as in 14:03+02:00, or, if you mean that day, use \"{last}\"",
        ago * 24 / DAY_MS,
        now.strftime("%H:%M")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_common_time_formats() {
        let now = humantime::parse_rfc3339("2026-12-22T14:03:30Z").unwrap();
        let is = |text: &str, timestamp: &str| {
            let time = parse_at(text, now).unwrap_or_else(|error| panic!("{text}: {error}"));
            assert_eq!(
                humantime::format_rfc3339_seconds(time).to_string(),
                timestamp
            );
        };
        is("14:03", "2026-12-22T14:03:00Z");
        is("02:03:31", "2026-12-22T02:03:31Z");
        is("14:05+02:00", "2026-12-22T12:05:00Z");
        is("09:00-05:00", "2026-12-22T14:00:00Z");
        is("01:30+14:00", "2026-12-22T11:30:00Z");
        is("2026-12-20 09:00", "2026-12-20T09:00:00Z");
        is("2026-12-20T09:00:05Z", "2026-12-20T09:00:05Z");
        is("2026-12-20T09:00Z", "2026-12-20T09:00:00Z");
        is("2026-12-20 09:00+02:00", "2026-12-20T07:00:00Z");
        is("Tue, 22 Dec 2026 13:03:20 GMT", "2026-12-22T13:03:20Z");
        is("10m", "2026-12-22T13:53:30Z");
        is("2h 30s", "2026-12-22T12:03:00Z");
        for wrong in [
            "",
            "25:00",
            "noon",
            "14",
            "2026-12-22 15:00",
            "Tue, 22 Dec 2026 15:03:20 GMT",
            "2026-12-22",
            "99999999999y",
        ] {
            assert!(parse_at(wrong, now).is_err(), "{wrong}");
        }
        // A Berlin local time without its offset resolves to yesterday in UTC, and is rejected.
        let error = parse_at("15:05", now).unwrap_err();
        let day = "\"2026-12-21 15:05:00\"";
        assert!(
            error.contains("22 hours ago") && error.ends_with(day),
            "{error}"
        );
        is(day.trim_matches('"'), "2026-12-21T15:05:00Z");
        assert!(parse_at("02:03:30", now).is_err());
    }

    #[test]
    fn parses_the_times_that_commands_and_the_status_page_print() {
        let at = |text| humantime::parse_rfc3339(text).unwrap();
        let (now, time) = (at("2026-12-22T14:03:00Z"), at("2026-12-22T13:01:00Z"));
        for text in [
            "2026-12-22 13:01 UTC",
            "2026-12-22 13:01:00 UTC",
            "since 2026-12-22 13:01 UTC, 1h 2m ago",
            "2026-12-22T13:01:00.000000Z",
            "13:01 UTC",
            "1h 2m ago",
            "62 min ago",
            "Dec 22, 13:01 UTC",
            "Dec 22, 2026, 13:01 UTC",
            "1797944460000",
            &in_both_zones(time),
        ] {
            assert_eq!(parse_at(text, now), Ok(time), "{text}");
        }
        for wrong in [
            "2026-12-22 13:01 UTC+2",
            "2026-12-22 13:01+02:00 UTC",
            "Dec 23, 13:01 UTC",
            "ago",
        ] {
            assert!(parse_at(wrong, now).is_err(), "{wrong}");
        }
    }

    #[test]
    fn utc_is_printed_before_local_time() {
        let time = humantime::parse_rfc3339("2026-12-22T13:05:00Z").unwrap();
        let formatted = in_both_zones(time);
        let local = formatted.strip_prefix("Tue, 22 Dec 2026 13:05:00 GMT, local time ");
        assert!(
            local.is_some_and(|local| local.contains(" Dec 2026 ")),
            "{formatted}"
        );
    }
}
