//! Exhaustive state-space search for two or three replicas and a few events.
//!
//! Starting from connected, identical replicas, the search tries every order of these steps:
//!
//! * a local call of each kind
//! * delivery of the next frame
//! * a connection that breaks and is re-established
//! * a crash and restart, with empty or intact state
//! * enough time passing for tombstones to be collected
//!
//! Visited states are skipped, so there are far fewer states than interleavings. After each step,
//! the replicas that changed are checked against the oracle. From every state with no frames left
//! to send, the replicas must converge without further faults.
//!
//! The search is limited by [`Bounds`], not by depth, and the number of frames is unlimited. Frames
//! are delivered immediately unless [`Bounds::in_flight`] is nonzero. Quorums and sealing are left
//! to the simulator.

mod state;

use std::collections::HashSet;
use std::fmt;

use state::{ModelState, Step};

/// Names of the local calls: insert or remove a set element, increment or reset a counter, delete
/// their key, and insert an element at two keys in one transaction.
pub const CALLS: [&str; 6] = ["insert", "remove", "count", "reset", "delete", "pair"];

/// Limits on the search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// Number of replicas, two or three.
    pub replicas: usize,
    /// Maximum number of local calls that create events. A transaction counts as one.
    pub events: usize,
    /// Which of [`CALLS`] are enabled.
    pub calls: [bool; CALLS.len()],
    /// Maximum number of broken connections.
    pub cuts: usize,
    /// Maximum number of crashes.
    pub crashes: usize,
    /// Maximum number of waits. Each is long enough to collect the tombstones that all replicas
    /// have seen.
    pub waits: usize,
    /// Maximum number of frames in flight per direction while other steps happen.
    pub in_flight: usize,
    /// Number of states after which the search gives up.
    pub states: u64,
}

impl Default for Bounds {
    fn default() -> Self {
        Self {
            replicas: 2,
            events: 2,
            calls: [true; CALLS.len()],
            cuts: 1,
            crashes: 1,
            waits: 1,
            in_flight: 0,
            states: u64::MAX,
        }
    }
}

/// Statistics of a search.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Covered {
    /// Number of distinct states.
    pub states: u64,
    /// Number of state transitions.
    pub steps: u64,
    /// Number of quiescent states from which convergence was verified.
    pub at_rest: u64,
    /// Length of the longest path explored from the initial state.
    pub depth: usize,
    /// Whether every state within the bounds was visited.
    pub complete: bool,
}

/// A counterexample.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The steps that lead to the failure.
    pub steps: Vec<String>,
    /// A description of the failure.
    pub what: String,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for step in &self.steps {
            writeln!(f, "  {step}")?;
        }
        f.write_str(&self.what)
    }
}

/// A state on the search stack, with its unexplored steps.
struct Visit {
    state: ModelState,
    steps: std::vec::IntoIter<Step>,
    /// Whether the state is quiescent so far: none of the steps explored from it has sent or
    /// delivered a frame.
    at_rest: bool,
    /// The step that led to this state.
    by: Option<Step>,
}

impl Visit {
    fn new(state: ModelState, by: Option<Step>) -> Self {
        Self {
            steps: state.steps().into_iter(),
            state,
            at_rest: true,
            by,
        }
    }
}

/// Explores all states within `bounds`, periodically calling `progress` with the number of states
/// visited.
///
/// # Errors
///
/// Returns the first [`Fault`] found, which is not necessarily the shortest.
pub fn exhaust(bounds: Bounds, mut progress: impl FnMut(u64)) -> Result<Covered, Fault> {
    let mut covered = Covered::default();
    let fault = |way: &[Visit], last: Option<Step>, what| {
        let steps = way.iter().filter_map(|visit| visit.by).chain(last);
        let steps = steps.map(|step| step.to_string()).collect();
        Fault { steps, what }
    };
    let start = ModelState::new(bounds).map_err(|what| fault(&[], None, what))?;
    let mut scratch = String::new();
    let mut known = HashSet::from([start.hash(&mut scratch)]);
    let mut way = vec![Visit::new(start, None)];
    covered.states = 1;
    while let Some(visit) = way.last_mut() {
        let Some(step) = visit.steps.next() else {
            if visit.at_rest {
                let converged = visit.state.converge();
                converged.map_err(|what| fault(&way, None, what))?;
                covered.at_rest += 1;
            }
            way.pop();
            continue;
        };
        let next = match visit.state.after(step) {
            Ok(Some(next)) => next,
            Ok(None) => continue, // the step is impossible here
            Err(what) => return Err(fault(&way, Some(step), what)),
        };
        visit.at_rest &= !step.is_frame();
        covered.steps += 1;
        if !known.insert(next.hash(&mut scratch)) {
            continue;
        }
        covered.states += 1;
        if covered.states.is_multiple_of(1024) {
            progress(covered.states);
        }
        if covered.states >= bounds.states {
            return Ok(covered);
        }
        way.push(Visit::new(next, Some(step)));
        covered.depth = covered.depth.max(way.len() - 1);
    }
    covered.complete = true;
    Ok(covered)
}
