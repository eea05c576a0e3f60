//! `cargo xtask deployments`: runs the packaging and the commands from the docs on real Docker,
//! systemd, HAProxy, Kubernetes and Prometheus, in a [`Sandbox`].

mod docker;
mod kubernetes;
mod queue;
mod sandbox;
mod systemd;

use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::{Args, ValueEnum};
use dd_processes::cargo::{Profile, build, root};

use sandbox::Sandbox;

/// Test the Compose file, the Debian package, the Helm chart and the alerts in a sandbox. Needs
/// root, debootstrap, micromamba and 4 GB of disk space
#[derive(Debug, Args)]
pub(crate) struct Deployments {
    /// The platforms to test
    #[arg(default_values = ["compose", "systemd", "kubernetes"])]
    platforms: Vec<Platform>,
    /// Test this `dd-node` instead of building one
    #[arg(long, value_name = "PATH")]
    node: Option<PathBuf>,
    /// Where to keep the sandbox's system between runs
    #[arg(long, default_value = "target/deployments")]
    dir: PathBuf,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Platform {
    Compose,
    Systemd,
    Kubernetes,
}

impl Deployments {
    pub(crate) fn run(&self) -> Result<()> {
        let node = match &self.node {
            Some(node) => std::path::absolute(node)?,
            None => build("dd-node", Profile::Release)?,
        };
        let dir = std::path::absolute(&self.dir)?;
        sandbox::prepare(&dir)?;
        for platform in &self.platforms {
            println!("{platform:?}");
            let sandbox = Sandbox::start(&dir, &node)?;
            match platform {
                Platform::Compose => docker::test_compose(&sandbox),
                Platform::Systemd => systemd::test(&sandbox, &node),
                Platform::Kubernetes => kubernetes::test(&sandbox),
            }
            .with_context(|| format!("the logs are in {}", sandbox.steps_dir().display()))?;
        }
        println!("All deployments passed.");
        Ok(())
    }
}

/// Returns the first code block or code span of the docs page `page` that contains `text`.
fn documented(page: &str, text: &str) -> Result<String> {
    let source = std::fs::read_to_string(root().join("docs").join(page))?;
    let parts = source.split("```");
    let blocks = parts.clone().skip(1).step_by(2);
    let blocks = blocks.filter_map(|block| Some(block.split_once('\n')?.1));
    let spans = parts
        .step_by(2)
        .flat_map(|prose| prose.split('`').skip(1).step_by(2));
    let found = blocks.chain(spans).find(|code| code.contains(text));
    Ok(found
        .with_context(|| format!("{page} has no code with {text:?}"))?
        .trim_end()
        .to_owned())
}
