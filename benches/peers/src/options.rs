//! The command line of both programs.

use std::num::NonZeroUsize;

use anyhow::{Context, Result, bail};

use crate::Mode;

pub(crate) struct Options {
    pub(crate) mode: Mode,
    pub(crate) runs: NonZeroUsize,
    workload: Option<String>,
    library: Option<String>,
}

impl Options {
    pub(crate) fn parse(mode: Mode, args: impl Iterator<Item = String>) -> Result<Self> {
        let runs = match mode {
            Mode::Times => 5,
            Mode::Sizes => 1,
        };
        let mut options = Self {
            mode,
            runs: runs.try_into()?,
            workload: None,
            library: None,
        };
        for arg in args {
            match arg.split_once('=') {
                Some(("--runs", runs)) => {
                    options.runs = runs.parse().context("--runs must be a positive number")?;
                }
                Some(("--workload", name)) => options.workload = Some(name.to_owned()),
                Some(("--library", name)) => options.library = Some(name.to_owned()),
                _ => bail!("expected --runs=N, --workload=NAME or --library=NAME, but got {arg}"),
            }
        }
        Ok(options)
    }

    pub(crate) fn selects(&self, workload: &str, library: &str) -> bool {
        self.workload.as_ref().is_none_or(|only| only == workload)
            && self.library.as_ref().is_none_or(|only| only == library)
    }
}
