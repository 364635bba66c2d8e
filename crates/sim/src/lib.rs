//! Deterministic simulation testing. Runs the real scheduler and worker state machines in one thread and injects faults
//! around them. A seed always reproduces the same run.
//!
//! A run checks:
//!
//! - after every event, the invariants of every state machine;
//! - safety: no client receives a wrong value or an impossible outcome, and no guarantee is violated;
//! - mixed clusters: a worker of the previous protocol receives only orders that it can decode;
//! - liveness: after healing, every result that a client holds has an outcome and every request has a response;
//! - leaks: after all results are released, no state remains.
//!
//! The modules:
//!
//! - [`plan`]: the parameters derived from a seed; [`work`]: the values that tasks compute.
//! - [`cluster`]: the simulated cluster with its messages, time, stores and threads. `faults` injects faults,
//!   `failover` replaces the scheduler, `deposed` runs the stale leader, `clock` injects clock jumps, and `persisted`
//!   checks results that outlive their client.
//! - [`client`]: the workload generator; `node`: a store and threads around the worker state machine.
//! - `check`: the checked properties, one per module; `report`: coverage counters.
//! - [`changing`]: a separate simulation of exchanges whose sources give other rows when they run again.
//! - [`elastic`]: a separate simulation of autoscaling under bursty and steady load.
//! - [`mesh`]: a separate simulation of membership with up to thousands of nodes.
//! - [`shares`]: a separate simulation of weighted fair sharing between clients.
//! - `election`: a separate simulation of leader election under faults. It needs the feature of that name.
//! - `entities`: a separate simulation of entities under faults. It needs that feature too.
//! - [`scale`]: the scheduler's cost with large jobs on very many workers.
//! - [`mod@bench`]: a scheduler microbenchmark, for `sim bench` and the crate `bench`.

pub mod bench;
pub mod changing;
mod check;
pub mod client;
mod clock;
pub mod cluster;
mod deposed;
pub mod elastic;
#[cfg(feature = "election")]
pub mod election;
#[cfg(feature = "election")]
pub mod entities;
mod failover;
mod faults;
mod final_phase;
pub mod mesh;
mod node;
mod persisted;
pub mod plan;
mod report;
pub mod rng;
pub mod scale;
pub mod shares;
pub mod work;

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::cluster::{SimCluster, SimReport};

/// Runs one seed to completion. An error describes the violated property, and the same seed reproduces it.
pub fn run_seed(seed: u64) -> Result<SimReport, String> {
    run(SimCluster::new(seed))
}

/// As [`run_seed`], and passes one trace line per event to `trace`.
pub fn trace_seed(seed: u64, trace: fn(&str)) -> Result<SimReport, String> {
    run(SimCluster::new(seed).traced(trace))
}

fn run(cluster: SimCluster) -> Result<SimReport, String> {
    // A state machine panics on a violated invariant. Convert that to an error, so that the caller can report the seed.
    catch_unwind(AssertUnwindSafe(|| cluster.run())).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref::<&str>().copied());
        Err(format!("panic: {}", text.unwrap_or("without a message")))
    })
}

#[cfg(test)]
mod tests {
    use super::{SimReport, run_seed};

    #[test]
    fn all_properties_hold_under_crashes_losses_and_delays() {
        let mut total = SimReport::default();
        for seed in 0..150 {
            match run_seed(seed) {
                Ok(report) => total.add(&report),
                Err(error) => panic!("seed {seed}: {error}\nreplay: sim --seed {seed}"),
            }
        }
        assert!(total.tasks > 5_000, "too few tasks were submitted: {total:?}");
        assert!(total.faults > 200, "too few faults were injected: {total:?}");
        let coverage = |counter: &str| total.counts.get(counter).copied().unwrap_or(0);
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
        for counter in common {
            assert!(coverage(counter) > 10, "{counter} was barely exercised: {total:?}");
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
        for counter in rare {
            assert!(coverage(counter) > 2, "{counter} was barely exercised: {total:?}");
        }
    }

    #[test]
    fn workers_of_the_previous_protocol_compute_beside_those_of_the_current_one() {
        let is_mixed = |seed: &u64| {
            let counts = run_seed(*seed).unwrap().counts;
            counts.contains_key("compute-on-previous") && counts.contains_key("compute-beside-previous")
        };
        let mixed_seeds = (0..12).filter(is_mixed).count();
        assert!(mixed_seeds >= 4, "only {mixed_seeds} of 12 seeds have a mixed cluster");
    }

    #[test]
    fn a_seed_replays_exactly() {
        for seed in [3, 14, 15] {
            assert_eq!(run_seed(seed).unwrap(), run_seed(seed).unwrap());
        }
    }
}
