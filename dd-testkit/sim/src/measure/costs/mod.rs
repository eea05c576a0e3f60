//! The table of protocol costs in virtual time, which no change may make much worse.
//!
//! Each row of `table.txt` is a scenario or an experiment with its options, and its recorded figures.

mod catch_up;
mod experiments;
mod scenario;

use std::collections::BTreeMap;
use std::ops::Index;

use self::scenario::Scenario;

/// The recorded table. Lines that start with `#` are comments.
pub const TABLE: &str = include_str!("table.txt");
/// The file that holds [`TABLE`].
pub const TABLE_PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/measure/costs/table.txt");

/// How far a figure may exceed its recorded value, in percent.
const TOLERANCE: u64 = 20;

/// Named figures, of which lower is better. `None` means never.
type Figures = Vec<(&'static str, Option<u64>)>;

/// Returns the further excess that `figure` is allowed, because it is small or sampled.
fn slack(figure: &str) -> u64 {
    match figure.rsplit('_').next() {
        Some("ms") => 300,
        Some("kB") => 10,
        Some("reconciliations") => 1,
        _ => 0,
    }
}

/// The numeric options of a row.
struct Options(BTreeMap<&'static str, u64>);

impl Options {
    /// Overrides `defaults` with `words` of the form `name=number`.
    fn parse(defaults: &[(&'static str, u64)], words: &[&str]) -> Result<Self, String> {
        let mut options = BTreeMap::from_iter(defaults.iter().copied());
        for word in words {
            let set = word.split_once('=').and_then(|(name, value)| {
                *options.get_mut(name)? = value.parse().ok()?;
                Some(())
            });
            set.ok_or_else(|| format!("invalid option {word}: the defaults are {defaults:?}"))?;
        }
        Ok(Self(options))
    }
}

impl Index<&str> for Options {
    type Output = u64;

    fn index(&self, name: &str) -> &u64 {
        &self.0[name]
    }
}

/// The result of measuring a row.
#[derive(Clone, Debug)]
pub struct Measured {
    /// The row with its new figures.
    pub row: String,
    /// The figures that are worse than recorded, with both values.
    pub regressions: Vec<String>,
}

/// Returns the rows of [`TABLE`].
pub fn rows() -> impl Iterator<Item = &'static str> {
    TABLE.lines().filter(|line| !line.starts_with('#'))
}

/// Runs `row`, and compares it with the figures after its `|`, if it has any.
///
/// # Errors
///
/// Returns a message if the row is invalid, a replica fails, or the replicas do not converge.
pub fn measure(row: &str) -> Result<Measured, String> {
    let (spec, recorded) = row.split_once('|').unwrap_or((row, ""));
    let words = Vec::from_iter(spec.split_whitespace());
    let (kind, words) = words.split_first().ok_or("the row is empty")?;
    let figures = match experiments::measure(kind, words)? {
        Some(figures) => figures,
        None => {
            let options = Options::parse(scenario::OPTIONS, words)?;
            catch_up::measure(Scenario::prepare(kind, options)?)?
        }
    };
    let mut measured = Measured {
        row: format!("{:44} |", spec.trim()),
        regressions: Vec::new(),
    };
    let recorded = recorded.split_whitespace();
    let recorded = BTreeMap::from_iter(recorded.filter_map(|it| it.split_once('=')));
    for (name, value) in figures {
        let text = value.map_or("never".to_owned(), |it| it.to_string());
        measured.row += &format!(" {name}={text}");
        let old = match recorded.get(name) {
            Some(&"never") => continue,
            None if recorded.is_empty() => continue,
            old => old.and_then(|it| it.parse::<u64>().ok()),
        };
        let old = old.ok_or_else(|| format!("{name} is not recorded in {row}"))?;
        if value.is_none_or(|it| it > old + old * TOLERANCE / 100 + slack(name)) {
            let regression = format!("{}: {name} was {old}, and is {text}", spec.trim());
            measured.regressions.push(regression);
        }
    }
    Ok(measured)
}
