//! The statistics of the Redis server, which the status and the metrics read on demand.

use std::time::Duration;

/// A server that counts its commands. This is internal and has no stable API.
pub trait RedisStats: Send + Sync {
    /// Returns the counts over all commands. This is cheap.
    fn counts(&self) -> RedisCounts;

    /// Returns the counts by command and by error. This visits every connection.
    fn details(&self) -> RedisDetails;
}

/// Counts since the server started or `CONFIG RESETSTAT`. This is internal and has no stable API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RedisCounts {
    /// Commands received.
    pub commands: u64,
    /// Lookups by read commands that found their key.
    pub hits: u64,
    /// Lookups by read commands that did not.
    pub misses: u64,
}

/// Like [`RedisCounts`], in more detail. This is internal and has no stable API.
#[derive(Clone, Debug)]
pub struct RedisDetails {
    /// The name, number of calls and total running time of each command that has run.
    pub commands: Vec<(&'static str, u64, Duration)>,
    /// The number of error replies with each code.
    pub errors: Vec<(String, u64)>,
    /// The number of commands that were slow enough for the slow log.
    pub slow_commands: u64,
    /// The number of commands of each kind that may need the primary, but used the ordinary port.
    pub uncoordinated: Vec<(&'static str, u64)>,
}
