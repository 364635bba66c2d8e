//! The parameters derived from a seed: cluster size, link and node speeds, and faults.

use starling_core::spec::{Amount, Requirements, Resources};

use crate::rng::Rng;

/// The parameters of one simulated run.
#[derive(Clone, Debug)]
pub struct SimPlan {
    /// True if no faults are injected. The scheduler must then not recompute anything.
    pub is_fault_free: bool,
    /// The number of nodes with workers.
    pub nodes: usize,
    /// The abstract resources of each node.
    pub resources: Vec<Resources>,
    /// The factor by which each node is slower than normal.
    pub slowdown: Vec<u64>,
    /// The largest number of threads of a node.
    pub nthreads_max: u64,
    /// The capacity of each store in bytes; 0 for no limit.
    pub store_bytes_max: u64,
    /// The number of clients at the start.
    pub clients: usize,
    /// The number of actions that a client takes before it waits for its results.
    pub actions: u64,
    /// The largest number of tasks in a submission.
    pub tasks_max: u64,
    /// The number of tasks that the scheduler knows before it delays further submissions; 0 for no limit.
    pub known_tasks_max: u64,
    /// The work that the scheduler gives each thread in advance, in microseconds.
    pub saturation_us: u64,
    /// True if the scheduler sends tasks ahead of their inputs.
    pub sends_ahead: bool,
    /// True if idle workers steal tasks from busy ones.
    pub steals: bool,
    /// The longest delay of a message, in microseconds.
    pub delay_max_us: u64,
    /// The fraction of messages that stall their link (head-of-line blocking).
    pub stalls_permille: u64,
    /// The fraction of messages with an attempt that are duplicated.
    pub duplicate_percent: u64,
    /// The longest execution of a task, in microseconds.
    pub run_max_us: u64,
    /// The share of executions that are stragglers, which take fifty times as long.
    pub straggler_percent: u64,
    /// The share of tasks with a time limit of some milliseconds, which may or may not suffice.
    pub timeout_percent: u64,
    /// The work that a worker queues per thread before one is free, in microseconds.
    pub run_ahead_us: u64,
    /// The share of tasks that read only one part of each input.
    pub parts_percent: u64,
    /// The share of executions that suspend for a while and release their slot.
    pub suspend_percent: u64,
    /// The share of tasks that submit a nested task and wait for it.
    pub nesting_percent: u64,
    /// The share of tasks that require certain resources or workers.
    pub constrained_percent: u64,
    /// The share of tasks whose outputs have replicas.
    pub replicated_percent: u64,
    /// The largest number of simultaneous fetches of a node.
    pub fetches_max: usize,
    /// The largest size of a fetch, in bytes.
    pub fetch_bytes_max: u64,
    /// The number of lost workers that a task may outlive.
    pub allowed_failures: u32,
    /// The share of fetched outputs that are not delivered although the peer has them.
    pub fetch_failures_percent: u64,
    /// The share of tasks that always fail.
    pub failing_percent: u64,
    /// The number of episodes of memory pressure.
    pub pauses: u64,
    /// The number of times that a node asks to leave.
    pub leaves: u64,
    /// The number of crashes of nodes.
    pub crashes: u64,
    /// The number of times that a node loses its link to the scheduler and keeps running.
    pub worker_disconnects: u64,
    /// The number of clients that disappear.
    pub client_crashes: u64,
    /// The number of times that a client loses its link and resumes its job over a new one.
    pub client_disconnects: u64,
    /// The number of fail-overs of the scheduler.
    pub failovers: u64,
    /// The fraction of administrative requests that persist results.
    pub persist_request_percent: u64,
    /// The number of times that a clock jumps ahead by minutes.
    pub clock_jumps: u64,
    /// The share of clock readings that are minutes too early.
    pub clock_regression_percent: u64,
    /// The number of bogus messages from faulty peers.
    pub bogus_messages: u64,
}

impl SimPlan {
    /// True if the nodes run two builds with the same bodies, and the clients run one of those. It holds for a third
    /// of the seeds.
    pub fn has_two_builds(&self) -> bool {
        self.actions.is_multiple_of(3)
    }

    /// Derives a plan from a seed. A third of the seeds have no faults, to expose bugs that need none.
    pub fn new(rng: &mut Rng) -> SimPlan {
        let is_fault_free = rng.chance(33);
        let faults = |rng: &mut Rng, max: u64| if is_fault_free { 0 } else { rng.below(max + 1) };
        let nodes = rng.between(1, 6) as usize;
        let has_slow_nodes = rng.chance(40);
        SimPlan {
            is_fault_free,
            nodes,
            resources: (0..nodes).map(|_| random_resources(rng)).collect(),
            slowdown: (0..nodes).map(|_| if has_slow_nodes && rng.chance(40) { 10 } else { 1 }).collect(),
            nthreads_max: rng.between(1, 4),
            store_bytes_max: if rng.chance(80) { 0 } else { rng.between(5_000_000, 60_000_000) },
            clients: rng.between(1, 3) as usize,
            actions: rng.between(1, 12),
            tasks_max: *rng.pick(&[3, 20, 60, 150]).unwrap_or(&20),
            known_tasks_max: *rng.pick(&[0, 0, 0, 10, 100]).unwrap_or(&0),
            saturation_us: *rng.pick(&[1, 10_000, 10_000, 100_000]).unwrap_or(&10_000),
            sends_ahead: rng.chance(85),
            steals: rng.chance(85),
            delay_max_us: *rng.pick(&[20, 300, 5_000]).unwrap_or(&300),
            stalls_permille: *rng.pick(&[0, 0, 5, 50]).unwrap_or(&0),
            duplicate_percent: if rng.chance(60) { 0 } else { faults(rng, 30) },
            run_max_us: *rng.pick(&[1, 100, 20_000]).unwrap_or(&100),
            straggler_percent: *rng.pick(&[0, 1, 5]).unwrap_or(&0),
            timeout_percent: *rng.pick(&[0, 0, 5, 20]).unwrap_or(&0),
            parts_percent: *rng.pick(&[0, 20, 60]).unwrap_or(&0),
            run_ahead_us: *rng.pick(&[0, 500, 50_000]).unwrap_or(&0),
            suspend_percent: *rng.pick(&[0, 5, 50]).unwrap_or(&0),
            nesting_percent: *rng.pick(&[0, 0, 3, 10]).unwrap_or(&0),
            constrained_percent: *rng.pick(&[0, 0, 10, 50]).unwrap_or(&0),
            replicated_percent: *rng.pick(&[0, 0, 10, 60]).unwrap_or(&0),
            fetches_max: rng.between(1, 4) as usize,
            fetch_bytes_max: *rng.pick(&[1, 5_000_000, 50_000_000]).unwrap_or(&5_000_000),
            allowed_failures: if rng.chance(30) { 1 } else { 1_000 },
            fetch_failures_percent: if rng.chance(50) { 0 } else { faults(rng, 25) },
            failing_percent: *rng.pick(&[0, 0, 3, 15]).unwrap_or(&0),
            pauses: if rng.chance(50) { 0 } else { rng.below(5) },
            leaves: if rng.chance(50) { 0 } else { rng.below(4) },
            crashes: faults(rng, 5),
            worker_disconnects: faults(rng, 5),
            client_crashes: faults(rng, 1),
            client_disconnects: if rng.chance(50) { 0 } else { faults(rng, 3) },
            failovers: if rng.chance(50) { 0 } else { faults(rng, 4) },
            persist_request_percent: if rng.chance(60) { 0 } else { 60 },
            clock_jumps: if rng.chance(70) { 0 } else { faults(rng, 4) },
            clock_regression_percent: if rng.chance(70) { 0 } else { faults(rng, 20) },
            bogus_messages: if rng.chance(60) { 0 } else { faults(rng, 20) },
        }
    }

    /// Returns true if some node may run a task with these requirements once every node is up.
    pub fn can_be_met(&self, requirements: &Requirements) -> bool {
        let has_all = |node: usize| has_resources(&self.resources[node], requirements);
        let may_run = |node: usize| {
            requirements.workers.is_empty()
                || requirements.allow_other_workers
                || names(node as u8).iter().any(|name| requirements.workers.contains(name))
        };
        (0..self.nodes).any(|node| has_all(node) && may_run(node))
    }
}

/// Returns true if the resources suffice for the requirements.
pub fn has_resources(resources: &Resources, requirements: &Requirements) -> bool {
    let capacity = |name: &String| resources.get(name).copied().unwrap_or_default();
    requirements.resources.iter().all(|(name, needed)| capacity(name) >= *needed)
}

/// The names by which tasks can require a node: its name, its host, which another node shares, and the beginning of its
/// id. That has 8 digits, since a shorter number is only a name.
pub fn names(number: u8) -> [String; 3] {
    [format!("node-{number}"), format!("host-{}", number / 2), format!("{number:02x}").repeat(4)]
}

fn random_resources(rng: &mut Rng) -> Resources {
    let mut resources = Resources::new();
    for name in ["gpu", "licence"] {
        if rng.chance(60) {
            resources.insert(name.to_owned(), Amount(rng.between(1, 6) * 500));
        }
    }
    resources
}

/// Random requirements, most of which some node meets.
pub fn random_requirements(nodes: usize, rng: &mut Rng) -> Requirements {
    let mut requirements = Requirements::default();
    if rng.chance(60) {
        for name in ["gpu", "licence"] {
            if rng.chance(60) {
                requirements.resources.insert(name.to_owned(), Amount(rng.between(1, 3) * 500));
            }
        }
    }
    if rng.chance(50) {
        for _ in 0..rng.between(1, 2) {
            // Now and then the name of a node that does not exist.
            let number = rng.below(nodes as u64 + 1) as u8;
            requirements.workers.extend(rng.pick(&names(number)).cloned());
        }
        requirements.allow_other_workers = rng.chance(50);
    }
    requirements
}
