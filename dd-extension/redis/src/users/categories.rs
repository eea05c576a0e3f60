//! The ACL categories of each command, as `COMMAND INFO` of Redis 7.0 gives them. Newer commands
//! have those of Valkey 9.1.

use std::sync::LazyLock;

use rustc_hash::FxHashMap;

/// The names of the categories, separated by spaces.
const NAMES: &str = "keyspace read write set sortedset list hash string bitmap hyperloglog geo \
    stream pubsub admin fast slow blocking dangerous connection transaction scripting";

/// Lists of categories, each with the commands that are in exactly those.
#[rustfmt::skip]
const COMMANDS: &[(&str, &str)] = &[
    ("read string fast", "get mget strlen"),
    ("write string slow", "set setex psetex mset msetnx setrange"),
    ("write string fast", "setnx getset getdel delifeq getex append incr decr incrby decrby \
        incrbyfloat"),
    ("read string slow", "getrange substr"),
    ("write bitmap slow", "setbit bitop bitfield"),
    ("read bitmap fast", "getbit bitfield_ro"),
    ("read bitmap slow", "bitcount bitpos"),
    ("write hyperloglog fast", "pfadd"),
    ("read hyperloglog slow", "pfcount"),
    ("write hyperloglog slow", "pfmerge"),
    ("keyspace write slow", "del rename copy"),
    ("keyspace write fast", "unlink expire pexpire expireat pexpireat persist renamenx move"),
    ("keyspace read fast", "exists touch type ttl pttl expiretime pexpiretime dbsize"),
    ("keyspace read slow dangerous", "keys"),
    ("keyspace read slow", "scan randomkey dump object|encoding object|refcount object|idletime \
        object|freq"),
    ("write set sortedset list slow dangerous", "sort"),
    ("read set sortedset list slow dangerous", "sort_ro"),
    ("keyspace write slow dangerous", "restore flushdb flushall"),
    ("slow", "object xgroup xinfo pubsub pubsub|help client script function config config|help \
        slowlog slowlog|help latency latency|help memory memory|help module module|help acl \
        acl|whoami acl|cat acl|genpass acl|help"),
    ("keyspace slow", "object|help"),
    ("write set fast", "sadd srem spop smove"),
    ("read set slow", "smembers sscan srandmember sinter sunion sdiff sintercard"),
    ("read set fast", "sismember smismember scard"),
    ("write set slow", "sinterstore sunionstore sdiffstore"),
    ("write hash fast", "hset hmset hsetnx hsetex hdel hincrby hincrbyfloat"),
    ("read hash fast", "hget hmget hexists hlen hstrlen"),
    ("read hash slow", "hgetall hkeys hvals hscan hrandfield"),
    ("write list fast", "lpush rpush lpushx rpushx lpop rpop"),
    ("read list fast", "llen"),
    ("read list slow", "lrange lindex lpos"),
    ("write list slow", "lset linsert lrem ltrim lmove rpoplpush lmpop"),
    ("write list slow blocking", "blpop brpop blmove brpoplpush blmpop"),
    ("write sortedset fast blocking", "bzpopmin bzpopmax"),
    ("write sortedset slow blocking", "bzmpop"),
    ("write sortedset fast", "zadd zincrby zrem zpopmin zpopmax"),
    ("read sortedset fast", "zscore zmscore zcard zcount zlexcount zrank zrevrank"),
    ("read sortedset slow", "zrange zrevrange zrangebyscore zrevrangebyscore zrangebylex \
        zrevrangebylex zrandmember zunion zinter zdiff zintercard zscan"),
    ("write sortedset slow", "zremrangebyrank zremrangebyscore zremrangebylex zrangestore zmpop \
        zunionstore zinterstore zdiffstore"),
    ("write stream fast", "xadd xdel xsetid xack xclaim xautoclaim"),
    ("write stream slow", "xtrim xgroup|create xgroup|setid xgroup|destroy xgroup|createconsumer \
        xgroup|delconsumer"),
    ("read stream fast", "xlen"),
    ("read stream slow", "xrange xrevrange xpending xinfo|stream xinfo|groups xinfo|consumers"),
    ("read stream slow blocking", "xread"),
    ("write stream slow blocking", "xreadgroup"),
    ("stream slow", "xgroup|help xinfo|help"),
    ("pubsub fast", "publish spublish"),
    ("pubsub slow", "subscribe unsubscribe psubscribe punsubscribe ssubscribe sunsubscribe \
        pubsub|channels pubsub|numsub pubsub|numpat pubsub|shardchannels \
        pubsub|shardnumsub"),
    ("fast transaction", "multi discard watch unwatch"),
    ("slow transaction", "exec"),
    ("fast connection", "auth hello select quit reset ping echo"),
    ("slow connection", "client|id client|getname client|setname client|setinfo client|info \
        client|reply client|no-touch client|tracking client|caching \
        client|trackinginfo client|getredir client|help wait command \
        command|count command|list command|info command|getkeys command|help"),
    ("admin slow dangerous connection", "client|list client|kill client|unblock client|pause \
        client|unpause client|no-evict"),
    ("slow scripting", "eval evalsha eval_ro evalsha_ro script|load script|exists script|flush \
        script|kill script|debug script|help function|list function|stats \
        function|kill function|help fcall fcall_ro"),
    ("write slow scripting", "function|load function|delete function|flush"),
    ("fast", "time"),
    ("slow blocking connection", "waitaof"),
    ("slow dangerous", "info"),
    ("admin slow dangerous", "config|get config|set config|resetstat config|rewrite save bgsave \
        bgrewriteaof slowlog|get slowlog|len slowlog|reset latency|latest \
        latency|history latency|reset module|list acl|users acl|list \
        acl|getuser acl|setuser acl|deluser acl|dryrun acl|log acl|save \
        acl|load monitor"),
    ("admin fast dangerous", "role lastsave"),
    ("read slow", "memory|usage"),
    ("write fast", "cl.throttle"),
];

/// Commands of Redis 6.2 to 8.8 and Valkey 9.1 that we lack. A rule may name them, and has no
/// effect.
const UNSUPPORTED: &str = "\
    arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget \
    armset arnext arop arring arscan arseek arset asking client|capa client|import-source cluster \
    clusterscan commandlog command|docs command|getkeysandflags debug delex digest failover \
    function|dump function|restore geoadd geodist geohash geopos georadius georadius_ro \
    georadiusbymember georadiusbymember_ro geosearch geosearchstore hexpire hexpireat hexpiretime \
    hgetdel hgetex host: hotkeys hpersist hpexpire hpexpireat hpexpiretime hpttl httl increx \
    latency|doctor latency|graph latency|histogram lcs lolwut memory|doctor memory|malloc-stats \
    memory|purge memory|stats migrate module|load module|loadex module|unload msetex \
    pfdebug pfselftest post psync readonly readwrite replconf replicaof restore-asking \
    script|show sentinel shutdown slaveof stralgo swapdb sync trimslots vadd vcard vdim vemb \
    vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr vsim xackdel xcfgset xdelex \
    xidmprecord xnack";

/// The prefixes of the commands of the modules that come with Redis 8. None of our commands has
/// one, so a rule that does is not a misspelling of ours.
const MODULE_PREFIXES: [&str; 8] = ["bf", "cf", "cms", "ft", "json", "tdigest", "topk", "ts"];

/// Categories of Redis 8 and its modules that have none of our commands.
const UNSUPPORTED_CATEGORIES: &str = "array bloom cms cuckoo json search tdigest timeseries topk";

/// A set of categories.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Categories(u32);

static BY_COMMAND: LazyLock<FxHashMap<&str, Categories>> = LazyLock::new(|| {
    let mut by_command = FxHashMap::default();
    for (categories, commands) in COMMANDS {
        let categories = Categories::listed(categories);
        by_command.extend(commands.split(' ').map(|command| (command, categories)));
    }
    by_command
});

impl Categories {
    /// Returns true for the categories of a command that manages the server.
    pub(crate) fn is_admin(self) -> bool {
        Self::named("admin").is_some_and(|admin| admin.overlaps(self))
    }

    /// Returns the names of all categories.
    pub(crate) fn names() -> impl Iterator<Item = &'static str> + Clone {
        NAMES.split(' ')
    }

    /// Returns the category `name`, ignoring case.
    pub(crate) fn named(name: &str) -> Option<Self> {
        let index = Self::names().position(|it| it.eq_ignore_ascii_case(name))?;
        Some(Self(1 << index))
    }

    /// Returns the categories whose `names` are separated by spaces.
    fn listed(names: &str) -> Self {
        let categories = names.split(' ').filter_map(Self::named);
        Self(categories.map(|it| it.0).sum())
    }

    /// Returns the categories of a command or subcommand, such as `client|id`.
    pub(crate) fn of(command: &str) -> Self {
        BY_COMMAND.get(command).copied().unwrap_or_default()
    }

    pub(crate) fn overlaps(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }
}

/// Iterates over the commands that can read or change data, manage the server, or keep it busy
/// with a script.
pub(super) fn sensitive_commands() -> impl Iterator<Item = &'static str> {
    /// Administrative commands that only report a state, which health checks ask for.
    const HARMLESS: [&str; 2] = ["role", "lastsave"];
    let sensitive = Categories::listed("read write pubsub admin scripting");
    BY_COMMAND
        .iter()
        .filter(move |(name, its)| its.overlaps(sensitive) && !HARMLESS.contains(name))
        .map(|(name, _)| *name)
}

/// Returns the commands that a rule for the category `name` covers, or `None` if it is unknown.
pub(super) fn category_of_rule(name: &str) -> Option<Categories> {
    let is_unsupported = UNSUPPORTED_CATEGORIES.split(' ').any(|it| it == name);
    Categories::named(name).or(is_unsupported.then(Categories::default))
}

/// Returns `true` if `command` is a command or subcommand of ours, or of Redis.
pub(super) fn is_known(command: &str) -> bool {
    let parent = command.split('|').next();
    let module = command.split_once('.').map(|(prefix, _)| prefix);
    BY_COMMAND.contains_key(command)
        || module.is_some_and(|it| MODULE_PREFIXES.contains(&it))
        || UNSUPPORTED
            .split(' ')
            .any(|it| it == command || Some(it) == parent)
}

/// Returns `true` if `name` has the form `command|argument`, as opposed to naming a subcommand.
pub(super) fn names_argument(name: &str) -> bool {
    let Some((command, argument)) = name.split_once('|') else {
        return false;
    };
    let is_subcommand = |it: &&str| it.split_once('|').is_some_and(|it| it.0 == command);
    BY_COMMAND.contains_key(command)
        && (argument.contains('|') || !BY_COMMAND.keys().any(is_subcommand))
}
