//! Inputs that consist of several frames, messages or records.
//!
//! A separator divides them. With length prefixes, inserting a byte would invalidate all the rest.

const SEPARATOR: &[u8] = b"\xf5|~\xfa";

pub(crate) fn join(pieces: &[Vec<u8>]) -> Vec<u8> {
    pieces.join(SEPARATOR)
}

pub(crate) fn split(input: &[u8]) -> Vec<&[u8]> {
    let mut pieces = Vec::new();
    let (mut start, mut at) = (0, 0);
    while at < input.len() {
        if input[at] == SEPARATOR[0] && input[at..].starts_with(SEPARATOR) {
            pieces.push(&input[start..at]);
            at += SEPARATOR.len();
            start = at;
        } else {
            at += 1;
        }
    }
    pieces.push(&input[start..]);
    pieces
}
