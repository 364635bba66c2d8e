//! Stability of built-in task names. A task's kind is a hash of its name; published data sets store kinds, and running
//! jobs refer to them across an upgrade. So built-in tasks keep their released names, wherever their code moves.

use std::collections::BTreeSet;

use starling_runtime::task::Tasks;

#[test]
fn built_in_tasks_keep_their_released_kinds() {
    let linked: BTreeSet<String> =
        Tasks::linked().infos().iter().map(|info| format!("{:016x} {}", info.kind.0, info.name)).collect();
    let missing: Vec<&str> =
        include_str!("released_tasks.txt").lines().filter(|line| !linked.contains(*line)).collect();
    assert!(missing.is_empty(), "keep their path with `module = ...`, and a closure's line and column: {missing:#?}");
}
