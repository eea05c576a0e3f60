//! The framing of Redis requests, which must not depend on how the bytes arrive.
//!
//! The first byte gives the size of a read, and whether the client has logged in.

use dd_redis_protocol::Requests;

use crate::commands;

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for (first, lines) in (0..).zip(commands::seeds()) {
        seeds.push([vec![first], commands::encode(&lines)].concat());
        // Lines are also valid as inline commands.
        seeds.push([&[first], &lines[..], b" \"a\\x41\\n\" 'b\\''\r\n"].concat());
    }
    seeds
}

/// Returns the commands in `input`, and whether a protocol error follows them.
fn parse(input: &[u8], read_size: usize, is_authenticated: bool) -> (Vec<Vec<Vec<u8>>>, bool) {
    let (mut requests, mut commands) = (Requests::default(), Vec::new());
    for bytes in input.chunks(read_size) {
        requests.buffer().extend_from_slice(bytes);
        requests.words_at([1, 3]).for_each(drop);
        loop {
            match requests.next(is_authenticated) {
                Ok(Some(argv)) => commands.push(argv.iter().map(|it| it.to_vec()).collect()),
                Ok(None) => break,
                Err(_) => return (commands, true),
            }
        }
    }
    (commands, false)
}

pub(crate) fn run(input: &[u8]) {
    let Some((first, input)) = input.split_first() else {
        return;
    };
    let (read_size, is_authenticated) = (usize::from(first / 2) + 1, first.is_multiple_of(2));
    assert_eq!(
        parse(input, read_size, is_authenticated),
        parse(input, usize::MAX, is_authenticated)
    );
}
