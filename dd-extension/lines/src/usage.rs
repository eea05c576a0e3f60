//! Help text for the commands.

/// The name, an example line and a description of each command.
pub const USAGE: [(&str, &str, &str); 33] = [
    (
        "add",
        "add hits 3",
        "counts up or, with a negative number, down",
    ),
    ("reset", "reset hits", "takes away what was counted"),
    (
        "insert",
        "insert cart-42 apple",
        "puts an element into a set",
    ),
    (
        "remove",
        "remove cart-42 apple",
        "takes an element out of a set",
    ),
    ("clear", "clear cart-42", "empties a set"),
    (
        "set",
        "set motd hello world",
        "writes a register; the newest write wins",
    ),
    (
        "assign",
        "assign title Draft",
        "writes a register that keeps concurrent values",
    ),
    (
        "put",
        "put flags dark-mode on",
        "writes a field of a map; the newest write wins",
    ),
    (
        "unput",
        "unput flags dark-mode",
        "removes a field of such a map",
    ),
    (
        "count",
        "count views page-1 5",
        "counts in a map of counters",
    ),
    (
        "uncount",
        "uncount views page-1",
        "removes a counter from such a map",
    ),
    (
        "delete",
        "delete cart-42",
        "deletes a key with everything under it",
    ),
    (
        "together",
        "together add hits 1 ; reset old",
        "writes several keys as one, with ` ; ` between the lines",
    ),
    (
        "expire",
        "expire cart-42 60",
        "ends a key after so many seconds; with `never` it does not end",
    ),
    (
        "deadline",
        "deadline cart-42",
        "prints in how many seconds a key ends",
    ),
    (
        "expire-idle",
        "expire-idle cart- 60",
        "ends keys that begin so when nobody wrote them for so many seconds, or `never`",
    ),
    (
        "own",
        "own session/ web",
        "prints a key of this node, to be written here; it goes with the node",
    ),
    ("get", "get cart-42", "prints what stands under a key"),
    (
        "watch",
        "watch cart-42",
        "prints the changes of a key from now on",
    ),
    ("unwatch", "unwatch cart-42", "stops that"),
    (
        "keys",
        "keys cart-",
        "lists keys, all or those that begin so; `cart-*` is the same",
    ),
    ("status", "status", "prints how the node is doing"),
    (
        "members",
        "members",
        "prints who belongs to the cluster, where, and how each is; and the readers",
    ),
    (
        "leave",
        "leave",
        "leaves the cluster for good, and stops the node; `leave --force` does so even if no other member has its data",
    ),
    (
        "renew",
        "renew",
        "reads its certificate anew: connections are made with that from now on",
    ),
    (
        "remove-member",
        "remove-member b",
        "removes a member that will not come back",
    ),
    ("ready", "ready", "waits until the first catch-up is done"),
    (
        "confirm",
        "confirm",
        "waits until a majority of the nodes has what was written here",
    ),
    (
        "refresh",
        "refresh",
        "waits until what a majority of the nodes has is here",
    ),
    (
        "persist",
        "persist",
        "waits until everything here is on the node's disk",
    ),
    (
        "backup",
        "backup monday",
        "copies everything into an empty folder, from which the node can start",
    ),
    (
        "repeat",
        "repeat 1000 insert ids id-{i}",
        "does a line many times, {i} counting from 0",
    ),
    (
        "quit",
        "quit",
        "stops the node; so does the end of the input",
    ),
];

/// Returns the example line for the command `name`, or `help` if there is none.
pub(crate) fn usage_of(name: &str) -> &'static str {
    USAGE
        .iter()
        .find(|(known, _, _)| *known == name)
        .map_or("help", |(_, usage, _)| usage)
}
