//! Command input as users type it and as editors save it.

use std::io::Write;

use crate::program::{ALONE, Program};

#[test]
fn utf8_and_utf16_input_is_accepted() {
    let text = "\u{feff}add hits 3\r\n\r\nset motd café\r\n";
    let wide: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [text.as_bytes(), &wide] {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(bytes).unwrap();
        let path = file.path().to_str().unwrap().to_owned();
        let mut node = Program::start(&[&ALONE[..], &["--file", &path]].concat());
        assert_eq!(node.line(), "ok 3");
        assert_eq!(node.line(), "ok written");
        // Standard input can have its own byte-order mark.
        node.send_bytes(bytes);
        assert_eq!(node.line(), "ok 6");
        assert_eq!(node.line(), "ok written");
        node.close();
        assert!(node.end().success());
    }
}

#[test]
fn adding_a_second_type_to_a_key_warns_once() {
    let mut node = Program::start(&ALONE);
    assert_eq!(node.ask("insert cart apple"), "ok new");
    assert_eq!(
        node.ask("add cart 3"),
        "ok 3 (cart now holds a pn_counter in addition to or_set<str>; `delete cart` deletes all of them)"
    );
    assert_eq!(node.ask("add cart 3"), "ok 6");
    assert_eq!(node.ask("delete cart"), "ok done");
    // No type warning for a TTL, or for a type that the same command deletes.
    for (line, answer) in [
        ("add cart 3", "ok 3"),
        ("expire cart 600", "ok ends in 600 s"),
        ("together delete cart ; insert cart fig", "ok done; new"),
    ] {
        assert_eq!(node.ask(line), answer, "{line}");
    }
    for line in ["repeat 3 add cart 1", "together set motd hi ; put cart k v"] {
        let answer = node.ask(line);
        assert!(answer.contains(" (cart now holds a "), "{answer}");
    }
}

mod slow {
    use super::*;

    #[test]
    fn an_unreadable_line_gets_an_error_and_is_skipped() {
        let mut node = Program::start(&ALONE);
        assert_eq!(node.ask("add hits 1"), "ok 1");
        node.send_bytes(b"set motd caf\xe9\n");
        let answer = node.line();
        assert!(
            answer.starts_with("error line 2 is not valid UTF-8: "),
            "{answer}"
        );
        node.send_bytes(&vec![b'x'; dd_lines::text::MAX_LINE + 1]);
        node.send("");
        let answer = node.line();
        assert!(
            answer.starts_with("error line 3 is longer than "),
            "{answer}"
        );
        assert_eq!(node.ask("add hits 1"), "ok 2");
    }

    #[test]
    fn names_are_quoted_in_responses() {
        let mut node = Program::start(&ALONE);
        let cases = [
            ("set \"my motd\" hello", "ok written"),
            ("insert cart-1 a, b", "ok new"),
            ("insert cart-1 c", "ok new"),
            ("insert cart-1 5\"-nail", "ok new"),
            ("get cart-1", "ok or_set<str> {5\"-nail, \"a, b\", c}"),
            ("remove cart-1 \"a, b\"", "ok done"),
            ("put flags \"dark mode\" on", "ok written"),
            ("put flags a=b c", "ok written"),
            ("get flags", "ok lww_map<str> {\"a=b\"=c, \"dark mode\"=on}"),
            ("keys", "ok 3 keys: cart-1 flags \"my motd\""),
            ("get \"my motd\"", "ok lww_register hello"),
            ("watch \"my cart\"", "ok watching \"my cart\""),
            ("unwatch 'my cart'", "ok \"my cart\""),
            ("keys cart-*", "ok 1 keys: cart-1"),
            ("keys cart-", "ok 1 keys: cart-1"),
            ("keys *", "ok 3 keys: cart-1 flags \"my motd\""),
            ("expire-all cart-* 1", "ok keys that got a TTL: 1"),
        ];
        node.answers(&cases);
        node.ask_until("get cart-1", |cart| cart == "ok nothing");
        assert_eq!(node.ask("keys"), "ok 2 keys: flags \"my motd\"");
    }
}
