//! The seeded cluster simulator. It runs the real scheduler and worker machines in one thread and injects faults around
//! them. One seed always gives the same run.
//!
//! A run checks:
//!
//! - after every event, the invariants of every machine;
//! - at all times, that no client receives a wrong value, an impossible outcome or a broken promise;
//! - after healing, that every result that a client holds has an outcome and every request has an answer;
//! - after everything is released, that nothing is left anywhere.
//!
//! The modules:
//!
//! - [`plan`]: the parameters that follow from a seed; [`work`]: the values that tasks compute.
//! - [`cluster`]: the simulated cluster with its messages, time, stores and threads. `faults` injects faults,
//!   `failover` replaces the scheduler, `deposed` keeps the replaced one talking, `clock` makes time jump, `keep`
//!   checks results that are kept without a client.
//! - [`client`]: a client that submits and asks; `node`: a store and threads around the worker machine.
//! - `check`: the promises that a run must keep, one file each; `report`: counts of the events of a run.
//! - [`elastic`]: another simulation, in which the autoscaler follows bursty and steady loads.
//! - [`mesh`]: another simulation, of the membership of up to thousands of nodes.
//! - [`shares`]: another simulation, in which clients with weights compete for the threads.
//! - `election`: another simulation, in which real quorums elect leaders under faults. It needs the feature of that name.
//! - [`mod@bench`]: the time that the scheduler machine takes, for `sim bench` and the crate `bench`.

pub mod bench;
mod check;
pub mod client;
mod clock;
pub mod cluster;
mod deposed;
pub mod elastic;
#[cfg(feature = "election")]
pub mod election;
mod ending;
mod failover;
mod faults;
mod keep;
pub mod mesh;
mod node;
pub mod plan;
mod report;
pub mod rng;
pub mod shares;
pub mod work;

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::cluster::{SimCluster, SimReport};

/// Runs the cluster of a seed to its end. An error names the violated promise; the same seed shows it again.
pub fn run_seed(seed: u64) -> Result<SimReport, String> {
    run(SimCluster::new(seed))
}

/// Runs the cluster of a seed to its end and passes a line about every event to `tell`.
pub fn trace_seed(seed: u64, tell: fn(&str)) -> Result<SimReport, String> {
    run(SimCluster::new(seed).traced(tell))
}

fn run(cluster: SimCluster) -> Result<SimReport, String> {
    // A violated invariant of a machine is a panic. It becomes an error, so that the caller can name the seed.
    catch_unwind(AssertUnwindSafe(|| cluster.run())).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref::<&str>().copied());
        Err(format!("panic: {}", text.unwrap_or("without a text")))
    })
}

#[cfg(test)]
mod tests {
    use super::{SimReport, run_seed};

    #[test]
    fn every_promise_is_kept_under_crashes_losses_and_delays() {
        let mut sum = SimReport::default();
        for seed in 0..150 {
            match run_seed(seed) {
                Ok(report) => sum.add(&report),
                Err(error) => panic!("seed {seed}: {error}\nreplay: cargo run -p sim -- --seed {seed}"),
            }
        }
        assert!(sum.tasks > 5_000, "the seeds submit too little to mean anything: {sum:?}");
        assert!(sum.faults > 200, "the seeds break too little to mean anything: {sum:?}");
        let met = |what: &str| sum.counts.get(what).copied().unwrap_or(0);
        let common = [
            "cancel",
            "inputs-missing",
            "replica",
            "recomputing",
            "data-lost",
            "task-failed",
            "steal",
            "stolen",
            "steal-refused",
            "suspended",
            "resumed",
            "nested",
            "acquire",
            "paused",
            "timed-out",
            "cancelled",
            "doubled",
            "explained",
            "done",
            "leave",
            "leaving",
            "left",
            "store-full",
            "given-up",
            "part",
            "still-running",
            "still-here",
            "fail-over",
            "client-link",
            "acknowledged",
            "acknowledged-lost",
            "agreed",
            "consumed",
            "claimed",
            "deposed",
            "late-to-worker",
            "late-to-client",
            "clock-jump",
            "clock-slip",
            "kept-output",
            "list",
            "registries-agree",
            "lost-without-blame",
            "shares",
        ];
        for what in common {
            assert!(met(what) > 10, "{what} was hardly met: {sum:?}");
        }
        let rare = [
            "workers-lost",
            "not-acquired",
            "not-done",
            "no-room",
            "found",
            "client-found",
            "task-without-blame",
            "weight-resent",
            "cancel-other",
        ];
        for what in rare {
            assert!(met(what) > 2, "{what} was hardly met: {sum:?}");
        }
    }

    #[test]
    fn a_seed_replays_exactly() {
        for seed in [3, 14, 15] {
            assert_eq!(run_seed(seed).unwrap(), run_seed(seed).unwrap());
        }
    }
}
