//! Tests of tasks with cores and devices.

use std::sync::Arc;

use super::env::{Env, spec, task};
use crate::allocation::{CORES, GPU, declare_devices, declare_shared_cores};
use crate::ids::{Attempt, NodeId, WorkerId};
use crate::protocol::Input;
use crate::scheduler::TaskState;
use crate::spec::{Amount, Requirements, TaskSpec};
use crate::splitmix::SplitMix64;
use crate::wire::{FromWorker, PROTOCOL_VERSION, ToWorker, WorkerInfo};

fn join(env: &mut Env, worker: u32, nthreads: u32, devices: u64, protocol: u32) {
    let (node, name) = (NodeId([worker as u8; 32]), format!("worker {worker}"));
    let mut info = WorkerInfo { node, name, nthreads, ..WorkerInfo::default() };
    declare_devices(&mut info.resources, &(0..devices).map(|id| id.to_string()).collect::<Vec<_>>());
    env.input(Input::WorkerJoined { worker: WorkerId(worker), info, protocol });
}

/// A task with these cores and thousandths of devices.
fn request(index: u32, cores: u64, gpu: u64) -> TaskSpec {
    let resources = [(CORES.to_owned(), Amount::whole(cores)), (GPU.to_owned(), Amount(gpu))];
    let resources = resources.into_iter().filter(|(_, amount)| amount.0 > 0).collect();
    let mut spec = spec(index, &[]);
    spec.options.requirements = Some(Arc::new(Requirements { resources, ..Requirements::default() }));
    spec
}

fn computes(env: &mut Env) -> Vec<String> {
    env.take().into_iter().filter(|line| line.contains("compute")).collect()
}

#[test]
fn a_task_with_cores_needs_a_current_worker_with_as_many_threads() {
    let mut env = Env::with(&[], |_| {});
    join(&mut env, 1, 8, 0, 10);
    join(&mut env, 2, 2, 0, PROTOCOL_VERSION);
    env.submit(vec![request(0, 4, 0)]);
    let explanation = env.scheduler.explain(task(0)).to_string();
    assert!(explanation.contains("earlier release"), "{explanation}");
    assert!(explanation.contains("has 2 threads, and the task takes 4 cores"), "{explanation}");
    join(&mut env, 3, 4, 0, PROTOCOL_VERSION);
    assert_eq!(computes(&mut env), ["w3 < compute 0#1"]);
}

#[test]
fn a_task_with_cores_fills_its_worker() {
    let mut env = Env::with(&[], |_| {});
    join(&mut env, 1, 4, 0, PROTOCOL_VERSION);
    env.submit((0..4).map(|index| request(index, 4, 0)).collect());
    assert_eq!(computes(&mut env), ["w1 < compute 0#1", "w1 < compute 1#1"]);
}

#[test]
fn fractions_do_not_starve_a_task_that_needs_a_whole_device() {
    let mut env = Env::with(&[], |_| {});
    join(&mut env, 1, 8, 1, PROTOCOL_VERSION);
    env.submit(vec![request(0, 0, 500), request(1, 0, 500), request(2, 0, 1000), request(3, 0, 500)]);
    assert_eq!(computes(&mut env), ["w1 < compute 0#1", "w1 < compute 1#1"]);
    env.finish(1, 0, 1);
    assert_eq!(computes(&mut env), ["w1 < compute 2#1"]);
}

#[test]
fn a_task_that_waits_for_a_device_does_not_block_the_subtask_of_its_user() {
    let mut env = Env::with(&[], |_| {});
    join(&mut env, 1, 8, 1, PROTOCOL_VERSION);
    env.submit(vec![request(0, 0, 500), request(1, 0, 1000), request(2, 0, 500)]);
    assert_eq!(computes(&mut env), ["w1 < compute 0#1", "w1 < compute 1#1"]);
    env.worker(1, FromWorker::Suspended { task: task(0), attempt: Attempt(1) });
    assert_eq!(computes(&mut env), ["w1 < compute 2#1"]);
}

#[test]
fn a_task_that_waits_for_a_device_moves_to_an_unused_one() {
    let mut env = Env::with(&[], |_| {});
    join(&mut env, 1, 8, 1, PROTOCOL_VERSION);
    env.submit(vec![request(0, 0, 500), request(1, 0, 1000)]);
    join(&mut env, 2, 8, 1, PROTOCOL_VERSION);
    env.take();
    env.tick_after(1);
    env.expect(&["w1 < steal 1#1"]);
    env.steal_answer(1, 1, 1, true);
    env.expect(&["w2 < compute 1#2"]);
}

/// The environment checks the accounting after each event.
#[test]
fn random_requests_all_finish() {
    for seed in 0..60 {
        let mut random = SplitMix64::new(seed);
        let mut below = |limit: u64| random.next_u64() % limit;
        let mut env = Env::with(&[], |_| {});
        join(&mut env, 1, 4, 2, PROTOCOL_VERSION);
        (2..4).for_each(|worker| join(&mut env, worker, 1 + below(4) as u32, below(3), PROTOCOL_VERSION));
        let (mut submitted, mut assigned) = (0, Vec::new());
        while submitted < 30 || !assigned.is_empty() {
            let position = below(assigned.len().max(1) as u64) as usize;
            match (below(8), assigned.get(position).copied()) {
                (0..3, _) if submitted < 30 => {
                    let gpu = [0, 0, 250, 600, 1000, 1500][below(6) as usize];
                    env.submit(vec![request(submitted, below(2) * below(5), gpu)]);
                    submitted += 1;
                }
                (3, Some((task, attempt))) => from_all(&mut env, &FromWorker::Suspended { task, attempt }),
                (4, Some((task, attempt))) => from_all(&mut env, &FromWorker::Resumed { task, attempt }),
                (5, _) | (_, None) => env.tick_after(2_000),
                (_, Some((task, attempt))) => {
                    assigned.swap_remove(position);
                    let slot = env.scheduler.cluster.pool.iter().find(|(_, worker)| worker.processing.contains(&task));
                    let worker = slot.unwrap().1.id.0;
                    env.finish_with(worker, task.index, attempt.0, 10, below(20_000));
                }
            }
            let mut messages = env.take_to_workers();
            while let Some(message) = messages.pop() {
                match message {
                    ToWorker::Compute(assignment) => assigned.push((assignment.task, assignment.attempt)),
                    ToWorker::Steal { task, attempt } => {
                        let given = below(2) == 0;
                        assigned.retain(|entry| !given || *entry != (task, attempt));
                        from_all(&mut env, &FromWorker::StealAnswer { task, attempt, given });
                        messages.extend(env.take_to_workers());
                    }
                    _ => {}
                }
            }
        }
        assert!((0..submitted).all(|index| env.state(index) == TaskState::Memory), "seed {seed}");
    }
}

/// Sends a message from each worker. The scheduler ignores all but the one that has the task.
fn from_all(env: &mut Env, message: &FromWorker) {
    (1..4).for_each(|worker| env.worker(worker, message.clone()));
}

#[test]
fn a_worker_that_shares_cores_accepts_a_task_with_more_cores_than_it_has_threads() {
    let mut env = Env::with(&[], |_| {});
    let mut info = WorkerInfo { node: NodeId([1; 32]), nthreads: 2, ..WorkerInfo::default() };
    declare_shared_cores(&mut info.resources, 4);
    env.input(Input::WorkerJoined { worker: WorkerId(1), info, protocol: PROTOCOL_VERSION });
    env.submit(vec![request(0, 5, 0), request(1, 4, 0)]);
    assert_eq!(computes(&mut env), ["w1 < compute 1#1"]);
}
