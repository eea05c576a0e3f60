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
use dd_processes::cargo::{Profile, build};

use kubernetes::service;
use sandbox::Sandbox;

/// Test the Compose file, the Debian package, the Helm chart, the alerts and the manifests of the
/// `service` example in a sandbox. Needs root, debootstrap, micromamba and 4 GB of disk space
#[derive(Debug, Args)]
pub(crate) struct Deployments {
    /// The platforms to test
    #[arg(default_values = ["compose", "systemd", "kubernetes", "service", "stateful-set"])]
    platforms: Vec<Platform>,
    /// Test this `dd-node` instead of building one
    #[arg(long, value_name = "PATH")]
    node: Option<PathBuf>,
    /// Test this `service` example instead of building one
    #[arg(long, value_name = "PATH")]
    program: Option<PathBuf>,
    /// Where to keep the sandbox's system between runs
    #[arg(long, default_value = "target/deployments")]
    dir: PathBuf,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Platform {
    Compose,
    Systemd,
    Kubernetes,
    /// The `service` example on Kubernetes, as a Deployment
    Service,
    /// The same as a StatefulSet
    StatefulSet,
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
                Platform::Service => service::test_deployment(&sandbox, &self.service()?),
                Platform::StatefulSet => service::test_stateful_set(&sandbox, &self.service()?),
            }
            .with_context(|| format!("the logs are in {}", sandbox.steps_dir().display()))?;
        }
        println!("All deployments passed.");
        Ok(())
    }

    fn service(&self) -> Result<PathBuf> {
        let given = self.program.clone();
        given.map_or_else(|| build("service", Profile::Release), Ok)
    }
}
