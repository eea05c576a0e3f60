//! The scenarios in which a far node has to catch up, while the near members keep writing.

use std::time::Duration;

use dd_testkit::Rng;

use crate::measure::costs::Options;
use crate::measure::sites::Sites;

/// Approximate bytes per write beside the value.
const OVERHEAD: u64 = 36;
/// The TTL of the keys that have one.
const TTL: Duration = Duration::from_secs(20);

/// The options of a scenario, with their defaults.
pub(super) const OPTIONS: &[(&str, u64)] = &[
    // The link, in Mbit/s and in milliseconds each way.
    ("mbit", 10),
    ("delay", 10),
    // The number of nodes at each site, and how many of the near ones write.
    ("near", 2),
    ("far", 1),
    ("writers", 2),
    // The number of keys, and the bytes per value.
    ("keys", 4000),
    ("value", 1000),
    // The writes, in percent of the link.
    ("load", 20),
    // The large value, in MB.
    ("bulk", 2),
    // With 1, the last near member is cut off.
    ("down", 0),
    // With 1, the first member makes majority calls.
    ("majority", 0),
    ("seed", 1),
];

pub(super) struct Scenario {
    pub(super) options: Options,
    pub(super) sites: Sites,
    rng: Rng,
    writes: u64,
    /// Bytes that the workload may still write.
    allowance: u64,
}

impl Scenario {
    /// Runs the scenario `kind` up to the moment at which the far site starts to catch up.
    pub(super) fn prepare(kind: &str, options: Options) -> Result<Self, String> {
        let near = options["near"] as usize;
        let sites = Sites::new(near, Duration::from_millis(options["delay"]));
        let mut this = Self {
            sites: match kind {
                "region" => sites.with_regions(),
                _ => sites,
            },
            rng: Rng::new(options["seed"]),
            options,
            writes: 0,
            allowance: 0,
        };
        let all = this.last() + 1;
        let is_new = matches!(kind, "join" | "reader");
        this.sites.add_members(if is_new { near } else { all })?;
        this.fill()?;
        this.sites.set_rate(this.bytes_per_sec());
        this.work(2000)?;
        match kind {
            "steady" => {}
            "join" => this.sites.add_members(all)?,
            // Several read replicas form a chain.
            "reader" => _ = (near..all).try_fold(0, |source, _| this.sites.add_reader(source))?,
            "large" => {
                let len = this.options["bulk"] as usize * 1_000_000;
                this.sites.set(0, "large", len, None)?;
            }
            "import" => this.burst()?,
            "pause" => {
                this.sites.pause(Some(near))?;
                this.burst()?;
                this.work(2000)?;
                this.sites.pause(None)?;
            }
            "return" | "region" => {
                this.sites.cut_off(near..all)?;
                this.burst()?;
                this.sites.run(10_000)?;
                this.work(1000)?;
                this.sites.cut_off([])?;
            }
            _ => return Err(format!("unknown scenario {kind}")),
        }
        if this.options["down"] > 0 {
            this.sites.cut_off([near - 1])?;
        }
        Ok(this)
    }

    /// Returns the index of the last node, which is the one that is measured.
    pub(super) fn last(&self) -> usize {
        (self.options["near"] + self.options["far"] - 1) as usize
    }

    fn bytes_per_sec(&self) -> u64 {
        self.options["mbit"] * 125_000
    }

    fn fill(&mut self) -> Result<(), String> {
        self.sites.run(3000)?;
        for n in 0..self.options["keys"] {
            let (at, len) = (n % self.options["writers"], self.options["value"]);
            (self.sites).set(at as usize, &format!("key:{n}"), len as usize, None)?;
            self.sites.run(u64::from(n % 50 == 0))?;
        }
        self.sites.run(3000)
    }

    /// Makes as many writes as the store has keys, in a short time.
    fn burst(&mut self) -> Result<(), String> {
        for n in 0..self.options["keys"] {
            self.write()?;
            self.sites.run(u64::from(n % 50 == 0))?;
        }
        Ok(())
    }

    /// Runs the workload, in batches that are 10 ms apart.
    pub(super) fn work(&mut self, millis: u64) -> Result<(), String> {
        for _ in 0..millis / 10 {
            self.allowance += self.bytes_per_sec() / 100 * self.options["load"] / 100;
            while self.allowance > self.options["value"] + OVERHEAD {
                self.allowance -= self.write()?;
            }
            self.sites.run(10)?;
        }
        Ok(())
    }

    /// Makes one write, and returns its approximate size. 10 % delete a key, 20 % create one with a
    /// TTL, and the rest overwrite one.
    fn write(&mut self) -> Result<u64, String> {
        self.writes += 1;
        let at = self.rng.below(self.options["writers"] as usize);
        let key = format!("key:{}", self.rng.below(self.options["keys"] as usize));
        let (key, ttl) = match self.rng.below(100) {
            0..10 => return self.sites.delete(at, &key).map(|()| OVERHEAD),
            10..30 => (format!("new:{}", self.writes), Some(TTL)),
            _ => (key, None),
        };
        let len = self.options["value"];
        self.sites.set(at, &key, len as usize, ttl)?;
        Ok(len + OVERHEAD)
    }
}
