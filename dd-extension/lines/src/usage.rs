//! Help text for the commands.

/// The name, an example line and a description of each command.
pub const USAGE: [(&str, &str, &str); 33] = [
    (
        "add",
        "add hits 3",
        "adds a number, which may be negative, to a counter",
    ),
    ("reset", "reset hits", "resets a counter to zero"),
    ("insert", "insert cart-42 apple", "adds an element to a set"),
    (
        "remove",
        "remove cart-42 apple",
        "removes an element from a set",
    ),
    ("clear", "clear cart-42", "removes all elements from a set"),
    (
        "set",
        "set motd hello world",
        "sets a register; the last write wins",
    ),
    (
        "assign",
        "assign title Draft",
        "sets a register that keeps all concurrent values",
    ),
    (
        "put",
        "put flags dark-mode on",
        "sets a field of a map; the last write wins",
    ),
    (
        "unput",
        "unput flags dark-mode",
        "removes a field that was set with `put`",
    ),
    (
        "count",
        "count views page-1 5",
        "adds a number to a counter in a map of counters",
    ),
    (
        "uncount",
        "uncount views page-1",
        "removes a counter from a map of counters",
    ),
    (
        "delete",
        "delete cart-42",
        "deletes a key and all its values",
    ),
    (
        "together",
        "together add hits 1 ; reset old",
        "runs write commands, separated by ` ; `, atomically",
    ),
    (
        "expire",
        "expire cart-42 60",
        "sets a key's TTL in seconds; `never` removes the TTL",
    ),
    (
        "deadline",
        "deadline cart-42",
        "prints a key's remaining TTL in seconds",
    ),
    (
        "expire-all",
        "expire-all cart- 60",
        "expires the keys with a prefix that have no TTL after this many seconds",
    ),
    (
        "own",
        "own session/ web",
        "prints the name of a key that this node owns, which is deleted when the node stops or \
         fails",
    ),
    ("get", "get cart-42", "prints the value of a key"),
    (
        "watch",
        "watch cart-42",
        "prints every change to a key from now on",
    ),
    ("unwatch", "unwatch cart-42", "stops watching a key"),
    (
        "keys",
        "keys cart-",
        "lists all keys, or those with a prefix; `cart-*` also works",
    ),
    ("status", "status", "prints the node's status"),
    (
        "members",
        "members",
        "lists the members and read replicas, with their states and addresses",
    ),
    (
        "leave",
        "leave",
        "leaves the cluster permanently and stops the node; `leave --force` does so even if no \
         other member has its data",
    ),
    (
        "renew",
        "renew",
        "reloads certificates, passwords and tokens",
    ),
    (
        "remove-member",
        "remove-member b",
        "permanently removes a member that will not return",
    ),
    (
        "ready",
        "ready",
        "waits until the node has caught up after starting",
    ),
    (
        "confirm",
        "confirm",
        "waits until a majority of nodes has this node's writes",
    ),
    (
        "refresh",
        "refresh",
        "waits until this node has every write that a majority has",
    ),
    (
        "persist",
        "persist",
        "waits until this node's data is on disk",
    ),
    (
        "backup",
        "backup monday",
        "writes a backup to an empty directory, from which a node can start",
    ),
    (
        "repeat",
        "repeat 1000 insert ids id-{i}",
        "runs a command many times, replacing {i} with 0, 1, 2, ...",
    ),
    (
        "quit",
        "quit",
        "stops the node, as does the end of the input",
    ),
];

/// Returns the example line for the command `name`, or `help` if there is none.
pub(crate) fn usage_of(name: &str) -> &'static str {
    USAGE
        .iter()
        .find(|(known, _, _)| *known == name)
        .map_or("help", |(_, usage, _)| usage)
}
