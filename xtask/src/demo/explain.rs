//! Explains the values that the demo prints.

/// A value that the default script leaves on every node once the partition has healed.
pub(super) struct Merged {
    pub(super) key: &'static str,
    /// A node's reply to `get`.
    pub(super) reply: &'static str,
    pub(super) reason: &'static str,
}

pub(super) const AFTER_HEALING: [Merged; 3] = [
    Merged {
        key: "hits",
        reply: "pn_counter 116",
        reason: "hits is 116: it was 6, and a counter keeps both a's 10 and c's 100.",
    },
    Merged {
        key: "cart-42",
        reply: "or_set<str> {apple, plum}",
        reason: "The apple is still in the cart: a removed it, but had not seen c add it again.",
    },
    Merged {
        key: "motd",
        reply: "lww_register written by the one (1 concurrent writes lost)",
        reason: "motd has c's text: both sides set it, and a register keeps the later write.",
    },
];

/// Rewords the note on a register's conflicts in a `reply` to `get`, which reads like a failure.
pub(super) fn reworded(reply: &str) -> String {
    let note = reply.strip_suffix(" concurrent writes lost)");
    match note.and_then(|rest| rest.rsplit_once(" (")) {
        Some((value, "1")) => format!("{value} (later than 1 concurrent write)"),
        Some((value, count)) => format!("{value} (later than {count} concurrent writes)"),
        None => reply.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::reworded;

    #[test]
    fn only_the_note_on_conflicts_is_reworded() {
        assert_eq!(
            reworded("lww_register a (b) (1 concurrent writes lost)"),
            "lww_register a (b) (later than 1 concurrent write)"
        );
        assert_eq!(
            reworded("lww_register a (2 concurrent writes lost)"),
            "lww_register a (later than 2 concurrent writes)"
        );
        assert_eq!(reworded("lww_register a (b)"), "lww_register a (b)");
    }
}
