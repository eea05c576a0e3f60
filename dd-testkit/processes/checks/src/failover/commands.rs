//! The workload of plain commands: IDs from `INCR`, single-use tokens, and a queue with `LMOVE`.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Result;
use dd_processes::cluster::NODES;

use super::checks::{Verdict, repeats, values};
use super::cli::{Cli, Endpoint};
use super::history::{History, Phase};

/// The time per fault for which there are tokens. After that, clients ask for used ones again.
const TOKEN_SUPPLY: Duration = Duration::from_secs(20);
/// Number of keys per `MSET` or `MGET`.
const BATCH: usize = 200;

/// Single-use tokens, each of which all clients ask for during the same period.
pub(super) struct Tokens {
    began: Instant,
    period: Duration,
    count: u128,
}

impl Tokens {
    /// Stores enough tokens for `faults` faults and clients that pause for `interval`.
    pub(super) fn create(cli: &mut Cli<'_>, faults: u32, interval: Duration) -> Result<Self> {
        let period = interval * 2;
        let count = (TOKEN_SUPPLY * (faults + 1)).as_millis() / period.as_millis() + 1;
        let pairs: Vec<_> = (0..count).map(|n| format!("token-{n} token-{n}")).collect();
        for batch in pairs.chunks(BATCH) {
            cli.insist(&format!("MSET {}", batch.join(" ")))?;
        }
        Ok(Self {
            began: Instant::now(),
            period,
            count,
        })
    }

    fn current(&self) -> u128 {
        self.began.elapsed().as_millis() / self.period.as_millis() % self.count
    }
}

/// Sends commands to `endpoint` until the run stops.
pub(super) fn run(
    endpoint: &Endpoint,
    tokens: &Tokens,
    history: &History,
    interval: Duration,
) -> Result<()> {
    let (mut cli, host) = (Cli::new(endpoint), endpoint.host);
    for step in 0.. {
        if history.phase() == Phase::Stopped {
            break;
        }
        let job = format!("{}-{step}", NODES[host]);
        let (workload, command) = match step % 4 {
            0 => ("incr", "INCR id".to_owned()),
            1 => ("getdel", format!("GETDEL token-{}", tokens.current())),
            2 => ("lpush", format!("LPUSH waiting {job}")),
            _ => ("lmove", "LMOVE waiting taken RIGHT LEFT".to_owned()),
        };
        match cli.ask(&command)? {
            Ok(reply) if reply == "NULL" => {}
            Ok(_) if workload == "lpush" => history.record(workload, host, &format!("acked {job}")),
            Ok(reply) => history.record(workload, host, &format!("acked {reply}")),
            Err(error) => {
                history.record(workload, host, &format!("failed {error}"));
                sleep(interval);
            }
        }
        sleep(interval / 4);
    }
    Ok(())
}

/// Checks the replies in `history`, and the data that `cli` reads now.
pub(super) fn check(cli: &mut Cli<'_>, history: &History, verdict: &mut Verdict) -> Result<()> {
    let [ids, tokens, pushed, moved] =
        ["incr", "getdel", "lpush", "lmove"].map(|workload| values(&history.of(workload), "acked"));
    verdict.note(format!(
        "Commands: {} IDs, {} tokens, {} pushes and {} moves acknowledged",
        ids.len(),
        tokens.len(),
        pushed.len(),
        moved.len()
    ));
    verdict.forbid("INCR results that repeat", &repeats(&ids));
    verdict.forbid("Tokens that GETDEL returned twice", &repeats(&tokens));
    verdict.forbid("Jobs that LMOVE returned twice", &repeats(&moved));

    let mut back = Vec::new();
    for batch in tokens.chunks(BATCH) {
        let reply = cli.insist(&format!("MGET {}", batch.join(" ")))?;
        back.extend(reply.split(',').filter(|v| *v != "NULL").map(str::to_owned));
    }
    verdict.forbid("Used tokens that exist again", &back);

    let mut stored = BTreeSet::new();
    for list in ["waiting", "taken"] {
        // An empty list would have no line of output.
        cli.insist(&format!("RPUSH {list} end"))?;
        let reply = cli.insist(&format!("LRANGE {list} 0 -1"))?;
        stored.extend(reply.split(',').map(str::to_owned));
    }
    let lost: Vec<_> = pushed.iter().filter(|job| !stored.contains(*job)).collect();
    verdict.forbid("Acknowledged pushes that are in neither list", &lost);
    Ok(())
}
