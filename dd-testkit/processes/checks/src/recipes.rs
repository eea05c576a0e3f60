//! `cargo xtask recipes`: types the manual's shell recipes into interactive shells, as printed.
//!
//! Each shell runs on a terminal in its own PID and network namespace, so a recipe can use fixed
//! ports, and a wrong `kill` only reaches the processes that are there to detect it.

use std::fs;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use clap::Args;
use dd_processes::cargo::{Profile, build, root};
use dd_processes::skip::skip;

/// Pages with a block that starts nodes, and texts that its output must contain, in order.
const RECIPES: &[(&str, &[&str])] = &[
    ("docs/redis.md", &["(integer) 1", "2 of 3 up", "\"2\""]),
    (
        "docs/primary.md",
        &["(integer) 2", "primary_node:a", "\"one\"", "(nil)"],
    ),
];

/// Interactive shells without the user's settings.
const SHELLS: [&str; 2] = ["zsh --no-rcs", "bash --norc --noprofile"];

/// Runs in the namespace, with the shell's command line as `$1`. The bystanders get the lowest
/// process IDs, which are also words of a node's command line.
const SESSION: &str = r#"
sleep 600 & first=$!
sleep 600 & second=$!
ip link set lo up
timeout 300 script --quiet --command "$1" /dev/null <typed
kill -0 $first $second || { echo "the recipe signalled an unrelated process"; exit 1; }
! grep -qx dd-node /proc/[0-9]*/comm || { echo "the recipe left a node running"; exit 1; }
"#;

/// Type the server recipes of the manual into zsh and bash (needs root)
#[derive(Debug, Args)]
pub(crate) struct Recipes {}

impl Recipes {
    pub(crate) fn run(&self) -> Result<()> {
        let probe = in_namespaces()
            .args([
                "sh",
                "-c",
                "zsh -c true && command -v script && command -v redis-cli",
            ])
            .output();
        if !probe.is_ok_and(|output| output.status.success()) {
            return skip("the recipes", "they need root on Linux, zsh and redis-cli");
        }
        let node = build("dd-node", Profile::current())?;
        let programs = node.parent().context("locating dd-node")?;
        let path = format!("{}:{}", programs.display(), std::env::var("PATH")?);
        for (page, expected) in RECIPES {
            let text = fs::read_to_string(root().join(page))?;
            let recipe = find_recipe(&text).with_context(|| format!("{page} starts no nodes"))?;
            for shell in SHELLS {
                type_into(shell, recipe, &path, expected)
                    .with_context(|| format!("typing the recipe of {page} into {shell}"))?;
                println!("The recipe of {page} works in {shell}.");
            }
        }
        Ok(())
    }
}

fn in_namespaces() -> Command {
    let mut unshare = Command::new("unshare");
    unshare.args(["--pid", "--fork", "--mount-proc", "--net"]);
    unshare
}

fn find_recipe(page: &str) -> Option<&str> {
    page.split("```sh\n")
        .filter_map(|rest| Some(rest.split_once("```")?.0))
        .find(|block| block.contains("start() {"))
}

fn type_into(shell: &str, recipe: &str, path: &str, expected: &[&str]) -> Result<()> {
    let folder = tempfile::tempdir()?;
    // `dd-node` is already built, so `cargo install` has nothing to do.
    let typed = format!("cargo() {{ :; }}\n{recipe}exit\nexit\n");
    fs::write(folder.path().join("typed"), typed)?;
    let output = in_namespaces()
        .args(["sh", "-c", SESSION, "sh", shell])
        .current_dir(folder.path())
        .env("PATH", path)
        .env("HOME", folder.path())
        .env("TERM", "dumb")
        .stderr(Stdio::inherit())
        .output()
        .context("running unshare")?;
    let printed = String::from_utf8_lossy(&output.stdout);
    ensure!(output.status.success(), "the session failed:\n{printed}");
    let mut rest = &*printed;
    for text in expected {
        (_, rest) = rest
            .split_once(text)
            .with_context(|| format!("{text} is missing from the output:\n{printed}"))?;
    }
    Ok(())
}
