//! Checks that run real `dd-node` processes, such as `cargo xtask crash` and `cargo xtask upgrade`.

mod balancer;
mod broker;
mod browser;
mod carts;
mod crash;
#[cfg(target_os = "linux")]
mod deployments;
mod documents;
mod failover;
mod hosts;
mod ledger;
mod manual;
mod memory_limits;
mod offline_list;
mod recipes;
mod redis_clients;
mod service;
mod status_page;
mod upgrade;
mod workers;

use std::process::ExitCode;

use clap::Parser;

/// Checks on real processes
#[derive(Debug, Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask")]
enum Command {
    Crash(crash::Crash),
    Failover(failover::Failover),
    Workers(workers::Workers),
    Service(service::Service),
    Carts(carts::Carts),
    /// Check that nodes keep serving documents through costly requests, and measure those. Linux only
    Documents,
    #[command(hide = true)]
    DocumentsNode(documents::DocumentsNode),
    /// Check that a node reports a lost address, less memory and exhausted inodes. Needs root on Linux
    Hosts,
    Broker(broker::Broker),
    Recipes(recipes::Recipes),
    Upgrade(upgrade::Upgrade),
    Memory(memory_limits::MemoryLimits),
    #[cfg(target_os = "linux")]
    Deployments(deployments::Deployments),
    RedisClients(redis_clients::RedisClients),
    StatusPage(status_page::StatusPage),
    OfflineList(offline_list::OfflineList),
    /// Lint the client programs of `failover`
    LintClients {
        #[arg(value_enum)]
        languages: failover::Languages,
    },
    /// Print the browser that the web page checks use, or fail if there is none
    FindBrowser,
}

fn main() -> ExitCode {
    let result = match Command::parse() {
        Command::Crash(crash) => crash.run(),
        Command::Failover(failover) => failover.run(),
        Command::Hosts => hosts::run(),
        Command::Workers(workers) => workers.run(),
        Command::Service(service) => service.run(),
        Command::Carts(carts) => carts.run(),
        Command::Documents => documents::run(),
        Command::DocumentsNode(node) => node.run(),
        Command::Broker(broker) => broker.run(),
        Command::Recipes(recipes) => recipes.run(),
        Command::Upgrade(upgrade) => upgrade.run(),
        Command::Memory(memory) => memory.run(),
        #[cfg(target_os = "linux")]
        Command::Deployments(deployments) => deployments.run(),
        Command::RedisClients(clients) => clients.run(),
        Command::StatusPage(page) => page.run(),
        Command::OfflineList(list) => list.run(),
        Command::LintClients { languages } => failover::lint(languages),
        Command::FindBrowser => browser::find(None).map(|path| println!("{}", path.display())),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}
