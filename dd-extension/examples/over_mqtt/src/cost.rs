//! Measures what a link costs, with three nodes in this process: `link_cost BROKER_PORT`.
//!
//! The CPU time includes the MQTT client, but not the broker, which must run on `127.0.0.1`. Runs
//! alternate between the transports, and the report has their medians.

#[cfg(unix)]
mod measurement;
#[cfg(unix)]
mod pump;

#[cfg(unix)]
#[tokio::main]
async fn main() -> Result<(), dd_extension::Error> {
    let port = std::env::args().nth(1).and_then(|port| port.parse().ok());
    let usage = dd_extension::Error::other("usage: link_cost BROKER_PORT");
    measurement::run(port.ok_or(usage)?).await
}

#[cfg(not(unix))]
fn main() {
    eprintln!("measuring CPU time needs Unix");
}
