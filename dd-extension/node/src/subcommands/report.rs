//! Human-readable output of `dd-node status`: problems and their remedies first, then a summary of
//! the node's state.

use std::fmt::{self, Write as _};
use std::time::{Duration, SystemTime};

use crdt_core::printable;

use crate::control::status::{Cache, Eviction, Member, Problem, Region, Status};
use crate::error::Failure;

/// Bytes per megabyte.
const MB: u64 = 1_000_000;

/// Formats `status` as a list of problems, a summary and a table of nodes.
pub(crate) fn report(status: &Status) -> Result<String, Failure> {
    let mut out = String::new();
    write_problems(status, &mut out)?;
    write_cluster(status, &mut out)?;
    write_data(status, &mut out)?;
    writeln!(out, "\n{}", member_table(status))?;
    Ok(out)
}

/// Writes the lines about this node's place in the cluster.
fn write_cluster(status: &Status, out: &mut String) -> fmt::Result {
    let node = printable(&status.node);
    match &status.cluster {
        Some(cluster) => writeln!(out, "node     {node} in cluster {cluster}")?,
        None => writeln!(out, "node     {node}")?,
    }
    let members = || status.members.iter().filter(|member| member.is_member());
    let up = members().filter(|member| member.is_up()).count();
    match &status.source {
        Some(source) => writeln!(out, "role     read replica, replicating from {source}")?,
        None if status.is_reader() => {
            writeln!(out, "role     read replica, not connected to a source")?
        }
        None => writeln!(out, "members  {up} of {} up", members().count())?,
    }
    let own = status.members.iter().find(|member| member.is_self);
    if let Some(region) = own.and_then(|own| own.region.as_ref()) {
        writeln!(out, "region   {region}")?;
    }
    for region in &status.regions {
        writeln!(out, "remote   {}", remote_region(region))?;
    }
    if !status.readers.is_empty() {
        writeln!(out, "replicas {}", printable(&status.readers.join(", ")))?;
    }
    for role in &status.roles {
        let leader = role.leader.as_deref().unwrap_or("no leader");
        let name = printable(&role.name);
        writeln!(out, "role     {name}: {leader}, term {}", role.term)?;
    }
    match status
        .primary
        .as_ref()
        .map(|primary| (&primary.node, primary.term))
    {
        Some((Some(node), Some(term))) => writeln!(out, "primary  {node}, term {term}"),
        Some(_) => writeln!(out, "primary  none"),
        None => Ok(()),
    }
}

/// Writes the lines about the stored data, and the memory and disk space that it takes.
fn write_data(status: &Status, out: &mut String) -> fmt::Result {
    writeln!(out, "keys     {}", status.keys)?;
    if let Some((in_use, limit)) = status.memory_in_use_bytes.zip(status.memory_limit_bytes) {
        let (in_use, limit) = (in_use / MB, limit / MB);
        writeln!(out, "memory   {in_use} of {limit} MB in use by stored data")?;
    }
    if let Some(limits) = different_limits(&status.members) {
        writeln!(out, "limits   {limits}")?;
    }
    let rules = eviction_options(&status.eviction);
    if let Some(bytes) = status
        .eviction
        .evictable_bytes
        .filter(|_| !rules.is_empty())
    {
        writeln!(out, "cache    {} MB can be evicted by {rules}", bytes / MB)?;
    }
    if let Some((resident, ceiling)) = status.memory_bytes.zip(status.memory_ceiling_bytes) {
        let (resident, ceiling) = (resident / MB, ceiling / MB);
        writeln!(
            out,
            "process  {resident} of {ceiling} MB resident, including the data and buffers"
        )?;
    }
    if !status.conflicts.is_empty() {
        let keys = counted(status.conflicts.len() as u64, "key");
        writeln!(out, "types    {keys} with values of more than one type")?;
    }
    if let Some(disk) = &status.disk {
        let events = counted(disk.behind, "event");
        let free = disk
            .free_bytes
            .map_or_else(String::new, |free| format!(", {} MB free", free / MB));
        writeln!(out, "disk     {events} waiting to be written{free}")?;
    }
    Ok(())
}

/// Formats the eviction rules as options, with their prefixes in double quotes.
fn eviction_options(eviction: &Eviction) -> String {
    let quoted = |prefix: &str| serde_json::Value::from(prefix);
    let evict = eviction
        .evict
        .iter()
        .map(|prefix| format!("--evict {}", quoted(prefix)));
    let cache = eviction
        .cache
        .iter()
        .map(|Cache { database, prefix }| match prefix.as_str() {
            "" => format!("--cache {database}"),
            prefix => format!("--cache {database}:{}", quoted(prefix)),
        });
    evict.chain(cache).collect::<Vec<_>>().join(" ")
}

fn member_table(status: &Status) -> String {
    let has_regions = status.members.iter().any(|member| member.region.is_some());
    let headings = [
        "node",
        "state",
        "version",
        "resident",
        "clients",
        "started (UTC)",
        "history since",
        if has_regions { "region" } else { "" },
    ];
    // A read replica sees candidate sources as `down` until one accepts it, so omit those.
    let is_shown = |member: &&Member| match status.is_reader() {
        true => member.is_up(),
        false => member.is_member(),
    };
    let rows = status.members.iter().filter(is_shown).map(row);
    columns([headings.map(str::to_owned)].into_iter().chain(rows))
}

/// Lists the memory limits of the running `members`, unless they are all the same.
fn different_limits(members: &[Member]) -> Option<String> {
    let limits: Vec<_> = members
        .iter()
        .filter(|member| member.is_running())
        .filter_map(|member| Some((printable(&member.node), member.memory_limit_bytes? / MB)))
        .collect();
    let differ = limits.windows(2).any(|pair| pair[0].1 != pair[1].1);
    let limits = limits
        .iter()
        .map(|(node, size)| format!("{node} {size} MB"));
    differ.then(|| limits.collect::<Vec<_>>().join(", "))
}

/// Formats `count` followed by `noun`, which is made plural unless `count` is 1.
pub(super) fn counted(count: u64, noun: &str) -> String {
    let plural = if count == 1 { "" } else { "s" };
    format!("{count} {noun}{plural}")
}

/// Summarizes a remote region, for example `us-east, 2 of 3 up, lag 81ms, replicating from b`.
/// If this node has no direct source there, the line ends with `replicating via gateway a`.
fn remote_region(region: &Region) -> String {
    let name = printable(&region.region);
    let lag = region.lag_ms.map_or_else(String::new, |lag| {
        format!(", lag {}", format_duration_ms(lag))
    });
    let route = match (&region.source, &region.gateway) {
        (Some(source), _) => format!(", replicating from {source}"),
        (None, Some(gateway)) => format!(", replicating via gateway {gateway}"),
        (None, None) => String::new(),
    };
    format!("{name}, {} of {} up{lag}{route}", region.up, region.members)
}

/// Formats a duration: in milliseconds below one second, otherwise in whole seconds.
fn format_duration_ms(millis: f64) -> String {
    if millis < 1000.0 {
        return format!("{}ms", millis.ceil());
    }
    let whole = Duration::from_secs((millis / 1000.0) as u64);
    humantime::format_duration(whole).to_string()
}

/// Writes one line per problem reported by the store. An `OK` line comes first if the node has
/// caught up and all of its problems are merely informational.
fn write_problems(status: &Status, out: &mut String) -> fmt::Result {
    if status.caught_up && status.problems.iter().all(Problem::is_note) {
        writeln!(out, "OK       no problems")?;
    }
    for problem in &status.problems {
        let severity = printable(&problem.severity).to_uppercase();
        write!(out, "{severity:8} {}", printable(&problem.text))?;
        if let Some(since) = problem.since_ms {
            write!(out, ", since {} UTC, {}", date(Some(since)), ago(since))?;
        }
        write!(out, ". {}", printable(&problem.remedy))?;
        match &problem.command {
            Some(command) => writeln!(out, ": {command}")?,
            None => writeln!(out)?,
        }
    }
    Ok(())
}

/// Formats the time elapsed since the Unix timestamp `millis`, in whole minutes.
fn ago(millis: u64) -> String {
    let since = SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(millis));
    let passed = since.and_then(|since| since.elapsed().ok());
    match passed.map_or(0, |passed| passed.as_secs() / 60) {
        0 => "just now".to_owned(),
        minutes => {
            let passed = humantime::format_duration(Duration::from_secs(minutes * 60));
            format!("{passed} ago")
        }
    }
}

/// Returns a one-line summary and an exit status for Nagios-compatible monitoring systems.
pub(crate) fn check(status: &Status) -> (String, u8) {
    let urgent: Vec<_> = status
        .problems
        .iter()
        .filter(|problem| !problem.is_note())
        .collect();
    let (word, code) = match urgent.first() {
        None => {
            let node = printable(&status.node);
            return (format!("OK: {node} and its cluster are healthy\n"), 0);
        }
        Some(first) if first.severity == "warning" => ("WARNING", 1),
        Some(_) => ("CRITICAL", 2),
    };
    let texts: Vec<_> = urgent
        .iter()
        .map(|problem| printable(&problem.text))
        .collect();
    (format!("{word}: {}\n", texts.join("; ")), code)
}

fn row(member: &Member) -> [String; 8] {
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    // Memory, clients and start time only apply to a running process.
    let if_running = |number: Option<u64>| number.filter(|_| member.is_running());
    [
        printable(&member.node).into_owned(),
        printable(&member.state).into_owned(),
        or_dash(member.version.as_ref().map(|it| printable(it).into_owned())),
        or_dash(if_running(member.memory_bytes).map(|bytes| format!("{} MB", bytes / MB))),
        or_dash(if_running(member.redis_clients).map(|clients| clients.to_string())),
        date(if_running(member.started_ms)),
        history_start(member.history_since_ms),
        member.region.clone().unwrap_or_default(),
    ]
}

/// Formats a Unix timestamp in the format that `--at` and `--since` accept.
fn date(millis: Option<u64>) -> String {
    date_as(millis, "yyyy-mm-dd hh:mm")
}

/// Formats the start time of the retained history. Rounds up to a whole second, so that the time
/// shown can be restored.
fn history_start(millis: Option<u64>) -> String {
    let millis = millis.and_then(|millis| millis.checked_next_multiple_of(1000));
    date_as(millis, "yyyy-mm-dd hh:mm:ss")
}

/// Formats a Unix timestamp as `yyyy-mm-dd hh:mm:ss`, truncated to the length of `pattern`.
fn date_as(millis: Option<u64>, pattern: &str) -> String {
    let at = millis.and_then(|ms| SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(ms)));
    // RFC 3339 can't represent dates after the year 9999.
    let at = at.filter(|_| millis < Some(253_370_764_800_000));
    at.map_or_else(
        || "-".to_owned(),
        |at| {
            let date = humantime::format_rfc3339_seconds(at).to_string();
            date.chars()
                .take(pattern.len())
                .collect::<String>()
                .replace('T', " ")
        },
    )
}

/// Formats `rows` as a table with aligned columns.
fn columns<const N: usize>(rows: impl Iterator<Item = [String; N]>) -> String {
    let rows: Vec<[String; N]> = rows.collect();
    let width = |at: usize| {
        let widths = rows.iter().map(|row| row[at].chars().count());
        widths.max().unwrap_or_default()
    };
    let widths: Vec<usize> = (0..N).map(width).collect();
    let line = |row: &[String; N]| {
        let parts = row.iter().zip(&widths);
        let line: String = parts
            .map(|(part, &width)| format!("{part:width$}  "))
            .collect();
        line.trim_end().to_owned()
    };
    rows.iter().map(line).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;
    use serde_json::{Value, json};

    use super::*;

    fn report(json: &Value) -> Result<String, Failure> {
        super::report(&Status::deserialize(json)?)
    }

    fn member(node: &str, state: &str, region: Option<&str>) -> Value {
        json!({
            "node": node, "state": state, "self": node == "a", "connected": state == "up", "region": region,
            "version": "0.1.0", "memory_bytes": 41_234_567, "redis_clients": 3, "started_ms": 1_766_374_680_000_u64,
            "history_since_ms": null,
        })
    }

    #[test]
    fn problems_come_first_one_per_line() {
        let problem = |severity: &str, text: &str, since: Option<u64>, command: Option<&str>| {
            json!({
                "severity": severity, "text": text, "since_ms": since, "remedy": "Do that", "command": command,
            })
        };
        let down = problem(
            "critical",
            "b is down",
            Some(1_766_374_680_000),
            Some("dd-node remove b"),
        );
        let clock = problem("warning", "the clock of a is\n7 s behind", None, None);
        let note = problem("note", "c is 3 events behind", None, None);
        let report_of = |problems: &[&Value]| json!({ "node": "a", "keys": 7, "caught_up": true, "problems": problems });
        let healthy = report(&report_of(&[&note])).unwrap();
        let lines = "OK       no problems\nNOTE     c is 3 events behind. Do that\nnode     a\n";
        assert!(healthy.starts_with(lines), "{healthy}");
        let text = report(&report_of(&[&down, &clock, &note])).unwrap();
        let since = "CRITICAL b is down, since 2025-12-22 03:38 UTC, ";
        let lines = " ago. Do that: dd-node remove b\n\
            WARNING  the clock of a is\\n7 s behind. Do that\nNOTE     c is 3 events behind. Do that\nnode     a\n";
        assert!(text.starts_with(since) && text.contains(lines), "{text}");
        let millis = |ago| {
            (SystemTime::now() - Duration::from_secs(ago)).duration_since(SystemTime::UNIX_EPOCH)
        };
        let ago_of = |seconds| ago(u64::try_from(millis(seconds).unwrap().as_millis()).unwrap());
        assert_eq!(ago_of(59), "just now");
        assert_eq!(ago_of(3725), "1h 2m ago");

        let checked =
            |problems: &[&Value]| check(&Status::deserialize(report_of(problems)).unwrap());
        let line = "CRITICAL: b is down; the clock of a is\\n7 s behind\n";
        assert_eq!(checked(&[&down, &clock, &note]), (line.to_owned(), 2));
        assert_eq!(checked(&[&clock]).1, 1);
        assert_eq!(
            checked(&[&note]),
            ("OK: a and its cluster are healthy\n".to_owned(), 0)
        );
    }

    #[test]
    fn each_node_has_a_line() {
        let report_of =
            |members: &[Value]| report(&json!({ "node": "a", "keys": 7, "members": members }));
        let text = report_of(&[member("a", "up", None), member("b2", "up", None)]).unwrap();
        let table = "\n\
            node  state  version  resident  clients  started (UTC)     history since\n\
            a     up     0.1.0    41 MB     3        2025-12-22 03:38  -\n\
            b2    up     0.1.0    41 MB     3        2025-12-22 03:38  -\n";
        assert!(
            text.starts_with("node     a\nmembers  2 of 2 up\n"),
            "{text}"
        );
        assert!(text.ends_with(table), "{text}");
        // A node running an older version reports none of the optional fields.
        let old = json!({ "node": "b", "state": "up", "self": false, "connected": true });
        let disk =
            json!({ "node": "a", "keys": 7, "disk": { "behind": 0, "free_bytes": 41_234_567 } });
        let disk = report(&disk).unwrap();
        assert!(
            disk.contains("\ndisk     0 events waiting to be written, 41 MB free\n"),
            "{disk}"
        );
        let text = report_of(&[member("a", "up", None), old]).unwrap();
        assert!(text.contains("\nb     up     -        -  "), "{text}");
    }

    #[test]
    fn memory_use_is_shown_with_its_limit() {
        let status = json!({
            "node": "a", "keys": 7, "memory_in_use_bytes": 612_000_000, "memory_limit_bytes": 800_000_000_u64,
            "memory_bytes": 700_000_000, "memory_ceiling_bytes": 1_600_000_000_u64,
        });
        let mut cache = status.clone();
        cache["eviction"] = json!({
            "evict": ["page:"], "cache": [{"database": 1, "prefix": ""}], "evictable_bytes": 5_000_000,
        });
        let line = r#"cache    5 MB can be evicted by --evict "page:" --cache 1"#;
        assert!(report(&cache).unwrap().lines().any(|it| it == line));
        let text = report(&status).unwrap();
        let lines = "\nmemory   612 of 800 MB in use by stored data\n\
                     process  700 of 1600 MB resident, including the data and buffers\n";
        assert!(text.contains(lines), "{text}");
    }

    #[test]
    fn a_read_replica_shows_its_source_and_hides_down_nodes() {
        let members = [member("a", "up", None), member("c", "down", None)];
        let status = |source: Option<&str>| {
            report(&json!({
                "node": "a", "keys": 7, "members": members, "role": "reader", "source": source, "readers": ["r", "s"],
            }))
        };
        let connected = status(Some("b")).unwrap();
        let facts = "node     a\nrole     read replica, replicating from b\nreplicas r, s\n";
        assert!(
            connected.starts_with(facts) && !connected.contains("down"),
            "{connected}"
        );
        let alone = status(None).unwrap();
        assert!(
            alone.contains("\nrole     read replica, not connected to a source\n"),
            "{alone}"
        );
    }

    #[test]
    fn local_and_remote_regions_are_shown() {
        let members = [
            member("a", "up", Some("eu")),
            member("b", "up", Some("eu")),
            member("x", "up", Some("us")),
        ];
        let us =
            json!({ "region": "us", "members": 1, "up": 1, "lag_ms": 7_260_000.0, "source": "x" });
        let status = json!({ "node": "a", "keys": 7, "members": members, "regions": [us] });
        let text = report(&status).unwrap();
        let facts = "node     a\nmembers  3 of 3 up\nregion   eu\n\
            remote   us, 1 of 1 up, lag 2h 1m, replicating from x\n";
        assert!(text.starts_with(facts), "{text}");
        let in_table =
            |line: &&str| line.ends_with("  history since  region") || line.ends_with("  us");
        assert_eq!(text.lines().filter(in_table).count(), 2, "{text}");
    }
}
