//! Seeded simulation of entities. Real routers, hosts, coordinators and quorums run on tokio's paused clock, while nodes
//! crash, pause, leave and lose their unflushed writes, and the network is partitioned. As in the simulation of
//! elections, a replay may differ a little.
//!
//! - `cluster`: the nodes; `environment`: their connections and executors; `storage`: their tables.
//! - `clocks`: jumps of wall clocks, and the checks of reminders against the true time.
//! - `workload`: the entities and their callers; `history`: what the callers were told, and its checks; `run`: faults.
//! - `sickness`: stalled disks, flipped bits and cloned machines.
//! - `operations`: what operators do; `probes`: the entities that only those need.

mod clocks;
mod cluster;
mod environment;
mod history;
mod operations;
mod probes;
mod run;
mod sickness;
mod storage;
mod workload;

use std::collections::BTreeMap;

/// The counts of a run, by name: faults, and the outcomes of calls.
pub type EntityReport = BTreeMap<&'static str, u64>;

/// Runs one seed to completion. An error describes the violated property. Without fencing, former owners may write.
pub fn run_seed(seed: u64, is_fencing: bool, trace: Option<fn(&str)>) -> Result<EntityReport, String> {
    crate::election::run_on_paused_clock(run::run(seed, run::Scenario::Random, is_fencing, trace))
}

#[cfg(test)]
mod tests {
    use super::run::{Scenario, run};
    use super::run_seed;
    use crate::election::run_on_paused_clock;

    #[test]
    fn acknowledged_changes_are_applied_once_and_no_read_goes_back() {
        for seed in 0..3 {
            let report = run_seed(seed, true, None)
                .unwrap_or_else(|error| panic!("seed {seed}: {error}\nreplay: sim entities --seed {seed}"));
            assert!(report.contains_key("append"), "{report:?}");
        }
    }

    #[test]
    fn each_fault_and_operation_is_survived() {
        let report = run_on_paused_clock(run(0, Scenario::Each, true, None)).unwrap();
        let faults = ["crash", "crash-all", "torn-write", "leave", "pause", "partition", "reset", "table-transfer"];
        let operations = ["replace", "wipe", "recover", "restore", "rollback", "deleted", "explosion", "dead-letter"];
        let calls = ["append", "flush", "read", "reminder", "visit", "post", "effect", "touch", "alarm"];
        for name in faults.into_iter().chain(operations).chain(calls) {
            assert!(report.contains_key(name), "{name} was not exercised: {report:?}");
        }
    }

    #[test]
    fn sick_and_cloned_machines_are_survived() {
        // Whether a fault has its effect depends on who leads at that moment, so further seeds may be needed.
        let mut missing_effects = vec!["resignation", "row-repair", "answer-to-clone"];
        for seed in 0..10 {
            let report = run_on_paused_clock(run(seed, Scenario::Sickness, true, None)).unwrap();
            for name in ["hung-disk", "slow-disk", "flipped-bits", "clone", "restore"] {
                assert!(report.contains_key(name), "{name} was not exercised with seed {seed}: {report:?}");
            }
            assert!(!report.contains_key("damaged"), "seed {seed}: {report:?}");
            missing_effects.retain(|name| !report.contains_key(name));
            if missing_effects.is_empty() {
                return;
            }
        }
        panic!("{missing_effects:?} were not exercised");
    }

    #[test]
    fn the_checks_fail_without_fencing() {
        let outcome = |seed, is_fencing| run_on_paused_clock(run(seed, Scenario::DelayedCommit, is_fencing, None));
        let failed = (0..50).find_map(|seed| Some((seed, outcome(seed, false).err()?)));
        let (seed, violation) = failed.expect("no seed has failed");
        assert!(violation.starts_with("journal "), "{violation}");
        outcome(seed, true).unwrap();
    }
}
