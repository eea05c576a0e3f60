//! A node that sells tickets. `cargo xtask experiment budget` starts it and buys tickets through
//! line commands on stdin.

use std::io::{Lines, StdinLock, stdin};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use dd_extension::types::PnCounter;
use dd_extension::{
    Budgets, Cluster, ClusterConfig, DistributedData, Identity, Key, OpenBudgets, SpendError,
    Store, StoreConfig,
};
use tokio::time::sleep;

/// The same allocator as in `dd-node`.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const TICKETS: Budgets = Budgets::stock("tickets/");
const PLAIN: Key<PnCounter> = Key::new("plain");
const RATED: Key<PnCounter> = Key::new("rated");
/// Duration of a throughput measurement.
const RATE: Duration = Duration::from_secs(2);
/// Number of calls between two clock reads.
const CALLS: u64 = 1000;

fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [name, listen, advertise, peers @ ..] = &args[..] else {
        bail!("run this through `cargo xtask experiment budget`");
    };
    let identity = Identity::dev(&"bench".parse()?, &name.parse()?, "loopback")?;
    let config = ClusterConfig::new(listen.parse()?).identity(identity);
    let mut config = config.advertise(advertise);
    for peer in peers {
        let (name, address) = peer
            .split_once('=')
            .context("expected a peer as NAME=ADDRESS")?;
        config = config.peer(name, address);
    }
    let runtime = tokio::runtime::Runtime::new()?;
    let data = DistributedData::new();
    let store = runtime.block_on(async {
        let cluster = Cluster::join(config).await?;
        let store = data.start(&cluster, StoreConfig::default()).await?;
        loop {
            let replica = store.status()?.replica;
            if replica.votes && replica.peers.iter().all(|peer| peer.up) {
                return anyhow::Ok(store);
            }
            sleep(Duration::from_millis(10)).await;
        }
    })?;
    println!("ready");
    let tickets = store.budgets(&TICKETS)?;
    let mut lines = stdin().lines();
    while let Some(line) = lines.next().transpose()? {
        let output_text = runtime.block_on(answer(&store, &tickets, &line, &mut lines))?;
        println!("{output_text}");
    }
    Ok(runtime.block_on(data.stop())?)
}

async fn answer(
    store: &Store,
    tickets: &OpenBudgets,
    line: &str,
    lines: &mut Lines<StdinLock<'static>>,
) -> Result<String> {
    let output_text = match line {
        "buy" => match tickets.spend("gala", 1).await {
            Ok(()) => "sold".to_owned(),
            Err(SpendError::Store(error)) => return Err(error.into()),
            Err(error) => error.to_string(),
        },
        "count" => {
            // The buyers keep the sales records, so ask them how many tickets are left.
            let books = async || {
                println!("left?");
                let left = lines.next().and_then(Result::ok);
                left.and_then(|left| left.parse().ok()).unwrap_or(0)
            };
            tickets.count("gala", books).await?;
            "counted".to_owned()
        }
        "buy plain" => {
            let is_sold = store.update(&PLAIN, |left| {
                let is_sold = left.value() > 0;
                left.add(-i64::from(is_sold));
                is_sold
            })?;
            if is_sold { "sold" } else { "sold out" }.to_owned()
        }
        "rates" => {
            let max = u64::MAX >> 8;
            tickets.count("rated", async || max).await?;
            // Warm up, because the lease takes a moment to grow large enough.
            rate(async || Ok(tickets.spend("rated", 1).await?)).await?;
            let spends = rate(async || Ok(tickets.spend("rated", 1).await?)).await?;
            let plain = async || Ok(store.update(&RATED, |counter| counter.add(1))?);
            format!("{spends} {}", rate(plain).await?)
        }
        line => match line.strip_prefix("put plain ") {
            Some(units) => {
                let units: i64 = units.parse()?;
                store.update(&PLAIN, |left| left.add(units))?;
                "put".to_owned()
            }
            None => bail!("unknown command: {line}"),
        },
    };
    Ok(output_text)
}

/// Measures how many sequential invocations of `call` complete per second.
async fn rate(mut call: impl AsyncFnMut() -> Result<()>) -> Result<f64> {
    let (began, mut calls) = (Instant::now(), 0);
    while began.elapsed() < RATE {
        for _ in 0..CALLS {
            call().await?;
        }
        calls += CALLS;
        tokio::task::yield_now().await;
    }
    Ok(calls as f64 / began.elapsed().as_secs_f64())
}
