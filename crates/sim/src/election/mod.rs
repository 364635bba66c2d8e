//! Seeded simulation of leader election. Real [`Quorum`](starling_quorum::Quorum)s run on tokio's paused clock in one
//! thread, with a network and disks that fail and then heal.
//!
//! A seed determines every fault, delay and proposal. It does not determine the random choices inside tokio and
//! openraft, such as the order in which ready branches are polled, so a replay may differ a little.
//!
//! - `plan`: the parameters derived from a seed; `cluster`: the nodes; `net`: the network; `disk`: the disks; `run`:
//!   fault injection and checks.
//! - The checked properties: `election_safety`, `leader_completeness`, `convergence`.

pub(crate) mod cluster;
mod convergence;
pub(crate) mod disk;
mod election_safety;
mod leader_completeness;
pub(crate) mod net;
mod plan;
mod run;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// The counts of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ElectionReport {
    /// The number of checks of the whole cluster.
    pub checks: u64,
    /// The number of terms with a leader.
    pub terms: u64,
    /// The number of acknowledged entries.
    pub committed: u64,
    /// The number of faults by name.
    pub faults: BTreeMap<&'static str, u64>,
}

impl ElectionReport {
    /// Adds the counts of another run.
    pub fn add(&mut self, other: &ElectionReport) {
        self.checks += other.checks;
        self.terms += other.terms;
        self.committed += other.committed;
        for (name, count) in &other.faults {
            *self.faults.entry(name).or_default() += count;
        }
    }

    fn fault(&mut self, name: &'static str) {
        *self.faults.entry(name).or_default() += 1;
    }
}

/// Runs one seed to completion. An error describes the violated property.
pub fn run_seed(seed: u64, trace: Option<fn(&str)>) -> Result<ElectionReport, String> {
    run_on_paused_clock(run::run(seed, trace))
}

/// Runs a simulation in one thread. A panic is an error.
pub(crate) fn run_on_paused_clock<T>(simulation: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        let runtime = runtime.map_err(|error| error.to_string())?;
        runtime.block_on(simulation)
    };
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref::<&str>().copied());
        Err(format!("panic: {}", text.unwrap_or("without a message")))
    })
}

#[cfg(test)]
mod tests {
    use super::{ElectionReport, run_seed};

    #[test]
    fn elections_are_safe_and_committed_entries_survive() {
        let mut sum = ElectionReport::default();
        for seed in 0..25 {
            match run_seed(seed, None) {
                Ok(report) => sum.add(&report),
                Err(error) => panic!("seed {seed}: {error}\nreplay: sim election --seed {seed}"),
            }
        }
        assert!(sum.terms > 50 && sum.committed > 200, "too few elections or commits: {sum:?}");
        for fault in ["crash", "torn-write", "restart", "partition", "one-way", "heal", "lost", "doubled", "wrong-hint"]
        {
            assert!(sum.faults.get(fault).is_some_and(|count| *count > 3), "{fault} was barely exercised: {sum:?}");
        }
    }
}
