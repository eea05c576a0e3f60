//! Human-readable output of `dd-node status`: problems and their remedies first, then a summary of
//! the node's state.

use std::fmt::Write as _;
use std::time::{Duration, SystemTime};

use crdt_core::printable;
use serde_json::Value;

use crate::error::Failure;

/// Formats the JSON status `json` as a list of problems, a summary and a table of nodes.
pub(crate) fn report(json: &Value) -> Result<String, Failure> {
    let mut out = String::new();
    problems(json, &mut out)?;
    let members = list(&json["members"]);
    let count = |states: &[&str]| {
        let is = |member: &&Value| states.iter().any(|state| member["state"] == *state);
        members.iter().filter(is).count()
    };
    let (up, all) = (count(&["up"]), count(&["up", "suspect", "down"]));
    let is_reader = json["role"] == "reader";
    match json["cluster"].as_str() {
        Some(cluster) => writeln!(out, "node     {} in cluster {cluster}", text(&json["node"]))?,
        None => writeln!(out, "node     {}", text(&json["node"]))?,
    }
    match json["source"].as_str() {
        Some(source) => writeln!(out, "role     read replica, replicating from {source}")?,
        None if is_reader => writeln!(out, "role     read replica, not connected to a source")?,
        None => writeln!(out, "members  {up} of {all} up")?,
    }
    if let Some(region) = local_region(json) {
        writeln!(out, "region   {region}")?;
    }
    for other in list(&json["regions"]) {
        writeln!(out, "remote   {}", remote_region(other))?;
    }
    let readers: Vec<String> = list(&json["readers"]).iter().map(text).collect();
    if !readers.is_empty() {
        writeln!(out, "replicas {}", readers.join(", "))?;
    }
    let primary = &json["primary"];
    if let (Some(node), Some(term)) = (primary["node"].as_str(), primary["term"].as_u64()) {
        writeln!(out, "primary  {node}, term {term}")?;
    } else if !primary.is_null() {
        writeln!(out, "primary  none")?;
    }
    writeln!(out, "keys     {}", json["keys"])?;
    let megabytes = |name: &str| json[name].as_u64().map(|bytes| bytes / 1_000_000);
    let (in_use, limit) = ("memory_in_use_bytes", "memory_limit_bytes");
    if let (Some(in_use), Some(limit)) = (megabytes(in_use), megabytes(limit)) {
        writeln!(out, "memory   {in_use} of {limit} MB in use by stored data")?;
    }
    if let Some(limits) = different_limits(members) {
        writeln!(out, "limits   {limits}")?;
    }
    let eviction = &json["eviction"];
    let evict = list(&eviction["evict"])
        .iter()
        .map(|it| format!("--evict {it}"));
    let cache = |it: &Value| match &it["prefix"] {
        prefix if prefix == "" => format!("--cache {}", it["database"]),
        prefix => format!("--cache {}:{prefix}", it["database"]),
    };
    let rules: Vec<String> = evict
        .chain(list(&eviction["cache"]).iter().map(cache))
        .collect();
    if let Some(bytes) = eviction["evictable_bytes"]
        .as_u64()
        .filter(|_| !rules.is_empty())
    {
        let (evictable, rules) = (bytes / 1_000_000, rules.join(" "));
        writeln!(out, "cache    {evictable} MB can be evicted by {rules}")?;
    }
    let (resident, ceiling) = (megabytes("memory_bytes"), megabytes("memory_ceiling_bytes"));
    if let (Some(resident), Some(ceiling)) = (resident, ceiling) {
        writeln!(
            out,
            "process  {resident} of {ceiling} MB resident, including the data and buffers"
        )?;
    }
    let conflicts = list(&json["conflicts"]).len();
    if conflicts > 0 {
        let keys = counted(conflicts as u64, "key");
        writeln!(out, "types    {keys} with values of more than one type")?;
    }
    if let Some(behind) = json["disk"]["behind"].as_u64() {
        let free = json["disk"]["free_bytes"].as_u64();
        let free = free.map(|free| format!(", {} MB free", free / 1_000_000));
        let free = free.unwrap_or_default();
        let events = counted(behind, "event");
        writeln!(out, "disk     {events} waiting to be written{free}")?;
    }
    // A read replica sees candidate sources as `down` until one accepts it, so omit those.
    let states: &[&str] = match is_reader {
        true => &["up"],
        false => &["up", "suspect", "down"],
    };
    let is_member = |member: &&Value| is_one_of(member, states);
    let rows = members.iter().filter(is_member).map(row);
    let headings = [
        "node",
        "state",
        "version",
        "resident",
        "clients",
        "started (UTC)",
        "history since",
        // Leave the heading empty if no member has a region.
        match members.iter().any(|member| member["region"].is_string()) {
            true => "region",
            false => "",
        },
    ];
    let headings = headings.map(str::to_owned);
    writeln!(out, "\n{}", columns([headings].into_iter().chain(rows)))?;
    Ok(out)
}

/// Lists the memory limits of the running `members`, unless they are all the same.
fn different_limits(members: &[Value]) -> Option<String> {
    let limits: Vec<(String, u64)> = (members.iter())
        .filter(|member| is_one_of(member, &["up", "suspect"]))
        .filter_map(|member| {
            let bytes = member["memory_limit_bytes"].as_u64()?;
            Some((text(&member["node"]), bytes / 1_000_000))
        })
        .collect();
    let differ = limits.windows(2).any(|pair| pair[0].1 != pair[1].1);
    let limits = limits
        .iter()
        .map(|(node, size)| format!("{node} {size} MB"));
    differ.then(|| limits.collect::<Vec<_>>().join(", "))
}

/// Formats a JSON value as human-readable text.
pub(super) fn text(value: &Value) -> String {
    match value {
        Value::String(text) => printable(text).into_owned(),
        value => value.to_string(),
    }
}

/// Formats `count` followed by `noun`, which is made plural unless `count` is 1.
pub(super) fn counted(count: u64, noun: &str) -> String {
    let plural = if count == 1 { "" } else { "s" };
    format!("{count} {noun}{plural}")
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn is_one_of(member: &Value, states: &[&str]) -> bool {
    states.iter().any(|state| member["state"] == *state)
}

fn local_region(json: &Value) -> Option<&str> {
    let mut members = list(&json["members"]).iter();
    members.find(|member| member["self"] == true)?["region"].as_str()
}

/// Summarizes a remote region, for example `us-east, 2 of 3 up, lag 81ms, replicating from b`.
/// If this node has no direct source there, the line ends with `replicating via gateway a`.
fn remote_region(region: &Value) -> String {
    let (name, up, members) = (text(&region["region"]), &region["up"], &region["members"]);
    let lag = region["lag_ms"].as_f64();
    let lag = lag.map(|lag| format!(", lag {}", format_duration_ms(lag)));
    let source = region["source"].as_str();
    let gateway = region["gateway"].as_str();
    let route = match (source, gateway) {
        (Some(source), _) => format!(", replicating from {source}"),
        (None, Some(gateway)) => format!(", replicating via gateway {gateway}"),
        (None, None) => String::new(),
    };
    format!(
        "{name}, {up} of {members} up{}{route}",
        lag.unwrap_or_default()
    )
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
fn problems(json: &Value, out: &mut String) -> Result<(), Failure> {
    if json["caught_up"] == true && list(&json["problems"]).iter().all(is_note) {
        writeln!(out, "OK       no problems")?;
    }
    for problem in list(&json["problems"]) {
        let severity = text(&problem["severity"]).to_uppercase();
        let what = text(&problem["text"]);
        let remedy = text(&problem["remedy"]);
        write!(out, "{severity:8} {what}")?;
        if let Some(since) = problem["since_ms"].as_u64() {
            write!(out, ", since {} UTC, {}", date(Some(since)), ago(since))?;
        }
        write!(out, ". {remedy}")?;
        match problem["command"].as_str() {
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

fn is_note(problem: &Value) -> bool {
    problem["severity"] == "note"
}

/// Returns a one-line summary and an exit status for Nagios-compatible monitoring systems.
pub(crate) fn check(json: &Value) -> (String, u8) {
    let problems = list(&json["problems"]);
    let urgent: Vec<&Value> = problems
        .iter()
        .filter(|problem| !is_note(problem))
        .collect();
    let (word, status) = match urgent.first() {
        None => ("OK", 0),
        Some(first) if first["severity"] == "warning" => ("WARNING", 1),
        Some(_) => ("CRITICAL", 2),
    };
    let texts: Vec<String> = urgent
        .iter()
        .map(|problem| text(&problem["text"]))
        .collect();
    let node = text(&json["node"]);
    match &texts[..] {
        [] => (
            format!("{word}: {node} and its cluster are healthy\n"),
            status,
        ),
        texts => (format!("{word}: {}\n", texts.join("; ")), status),
    }
}

fn row(member: &Value) -> [String; 8] {
    let or_none = |value: &Value| match value {
        Value::Null => "-".to_owned(),
        value => text(value),
    };
    // Memory, clients and start time only apply to a running process.
    let is_running = !is_one_of(member, &["down"]);
    let memory = member["memory_bytes"].as_u64().filter(|_| is_running);
    let memory = memory.map(|bytes| format!("{} MB", bytes / 1_000_000));
    [
        text(&member["node"]),
        text(&member["state"]),
        or_none(&member["version"]),
        memory.unwrap_or_else(|| "-".to_owned()),
        or_none(if is_running {
            &member["redis_clients"]
        } else {
            &Value::Null
        }),
        date(member["started_ms"].as_u64().filter(|_| is_running)),
        history_start(member["history_since_ms"].as_u64()),
        member["region"].as_str().unwrap_or_default().to_owned(),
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
    use serde_json::json;

    use super::*;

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

        let checked = |problems: &[&Value]| check(&report_of(problems));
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
