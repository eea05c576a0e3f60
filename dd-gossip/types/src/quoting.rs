//! Keeps a misplaced secret out of error messages, which end up in logs.

/// The length of the shortest cluster secret.
const MIN_SECRET_CHARS: usize = 32;

/// What a message shows instead of a value that [may be a secret](may_be_secret).
pub const NOT_SHOWN: &str = "<not shown, because it may be a secret>";

/// Returns true if `value` is long enough to be a secret, and looks like no address or path.
pub fn may_be_secret(value: &str) -> bool {
    let is_ordinary =
        |it: char| it.is_ascii_lowercase() || it.is_ascii_digit() || "-_.:/[],; ".contains(it);
    let is_address = value.contains(['.', ':', '/']) && value.chars().all(is_ordinary);
    value.chars().count() >= MIN_SECRET_CHARS && !is_address
}

/// Returns what a message may show of `value`, in up to `max_chars` characters.
pub fn quotable(value: &str, max_chars: usize) -> String {
    match may_be_secret(value) {
        true => NOT_SHOWN.to_owned(),
        false => value.chars().take(max_chars).collect(),
    }
}
