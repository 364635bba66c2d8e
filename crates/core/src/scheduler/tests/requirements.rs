//! Tests of tasks with requirements.

use std::sync::Arc;

use super::env::{Env, spec};
use crate::ids::{NodeId, WorkerId};
use crate::protocol::Input;
use crate::scheduler::TaskState;
use crate::spec::{Amount, NAME_BYTES_MAX, Requirements, TaskSpec};
use crate::wire::{FromWorker, PROTOCOL_VERSION, WorkerInfo, WorkerStatus};

fn with_resource(index: u32, inputs: &[u32], resource: &str, amount: u64) -> TaskSpec {
    let resources = [(resource.to_owned(), Amount::whole(amount))].into();
    with_requirements(spec(index, inputs), Requirements { resources, ..Requirements::default() })
}

fn restricted(index: u32, workers: &[&str], allow_other_workers: bool) -> TaskSpec {
    let workers = workers.iter().map(|name| (*name).to_owned()).collect();
    with_requirements(spec(index, &[]), Requirements { workers, allow_other_workers, ..Requirements::default() })
}

fn with_requirements(mut spec: TaskSpec, requirements: Requirements) -> TaskSpec {
    spec.options.requirements = Some(Arc::new(requirements));
    spec
}

#[test]
fn resource_is_never_overcommitted() {
    let mut env = Env::with(&[], |_| {});
    env.discarding_effects(|env| {
        env.join_with(1, &["gpu=2"]);
        env.join_with(2, &[]);
    });
    env.submit((0..3).map(|index| with_resource(index, &[], "gpu", 1)).collect());
    env.expect(&["w1 < compute 0#1", "w1 < compute 1#1", "c0 < accepted"]);
    assert_eq!(env.state(2), TaskState::Queued);
    env.finish(1, 1, 1);
    env.expect(&["w1 < compute 2#1", "c0 < finished 1: 10 bytes at 1"]);
}

#[test]
fn a_task_that_no_worker_can_run_waits_for_one_that_can() {
    let mut env = Env::with(&[], |_| {});
    env.discarding_effects(|env| env.join_with(1, &["gpu=1"]));
    env.submit(vec![with_resource(0, &[], "gpu", 2), spec(1, &[])]);
    env.expect(&["w1 < compute 1#1", "c0 < accepted"]);
    assert_eq!(env.state(0), TaskState::NoWorker);
    env.join_with(2, &["gpu=1", "disk=1"]);
    assert_eq!(env.state(0), TaskState::NoWorker);
    env.take();
    env.join_with(3, &["gpu=2.5"]);
    assert!(env.take().contains(&"w3 < compute 0#1".to_owned()));
    env.lose(3);
    assert_eq!(env.state(0), TaskState::NoWorker);
}

#[test]
fn a_task_goes_only_to_the_workers_that_it_names() {
    for name in ["worker 2", "host 2", "02020202", &"02".repeat(32)] {
        let mut env = Env::with(&[], |_| {});
        env.discarding_effects(|env| (1..4).for_each(|worker| env.join_with(worker, &[])));
        env.submit((0..4).map(|index| restricted(index, &[name], false)).collect());
        let lines = env.take();
        assert!(lines.iter().all(|line| line.starts_with("w2 <") || line == "c0 < accepted"), "{name}: {lines:?}");
        assert!(lines.contains(&"w2 < compute 0#1".to_owned()));
        env.lose(2);
        assert_eq!(env.state(0), TaskState::NoWorker, "{name}");
    }
}

#[test]
fn the_name_of_a_worker_is_not_a_prefix_of_another_ones_id() {
    let mut env = Env::new(&[1]);
    let info = WorkerInfo { node: NodeId([0xff; 32]), name: "0".to_owned(), nthreads: 1, ..WorkerInfo::default() };
    env.discarding_effects(|env| {
        env.input(Input::WorkerJoined { worker: WorkerId(2), info, protocol: PROTOCOL_VERSION })
    });
    env.submit((0..4).map(|index| restricted(index, &["0"], false)).collect());
    let lines = env.take();
    assert!(lines.contains(&"w2 < compute 0#1".to_owned()) && !lines.iter().any(|line| line.starts_with("w1 <")));
}

#[test]
fn a_task_for_an_absent_workers_number_waits_for_that_worker() {
    // The id of worker 1 begins with 0101.
    let mut env = Env::new(&[1]);
    env.submit(vec![restricted(0, &["0101"], false)]);
    env.expect(&["c0 < accepted"]);
    assert_eq!(env.state(0), TaskState::NoWorker);
    let info = WorkerInfo { node: NodeId([0xff; 32]), name: "0101".to_owned(), nthreads: 1, ..WorkerInfo::default() };
    env.input(Input::WorkerJoined { worker: WorkerId(2), info, protocol: PROTOCOL_VERSION });
    assert!(env.take().contains(&"w2 < compute 0#1".to_owned()));
}

#[test]
fn a_recording_of_protocol_13_replays_with_numbers_as_prefixes() {
    let mut env = Env::new(&[1]);
    env.input(Input::OfProtocol(13));
    env.submit(vec![restricted(0, &["0101"], false)]);
    assert!(env.take().contains(&"w1 < compute 0#1".to_owned()));
}

#[test]
fn other_workers_are_allowed_only_while_no_named_one_is_connected() {
    let mut env = Env::with(&[], |_| {});
    env.discarding_effects(|env| env.join_with(1, &[]));
    env.submit(vec![restricted(0, &["worker 2"], true)]);
    env.expect(&["w1 < compute 0#1", "c0 < accepted"]);
    env.discarding_effects(|env| env.join_with(2, &[]));
    env.submit(vec![restricted(1, &["worker 2"], true)]);
    env.expect(&["w2 < compute 1#1", "c0 < accepted"]);
    env.lose(2);
    assert!(env.take().contains(&"w1 < compute 1#2".to_owned()));
}

#[test]
fn restricted_tasks_do_not_block_others() {
    let mut env = Env::with(&[], |_| {});
    env.discarding_effects(|env| {
        env.join_with(1, &["gpu=1"]);
        env.submit((0..20).map(|index| with_resource(index, &[], "gpu", 1)).collect());
    });
    env.submit(vec![spec(20, &[])]);
    env.expect(&["w1 < compute 20#1", "c0 < accepted"]);
}

#[test]
fn eligible_worker_with_the_inputs_is_preferred() {
    let mut env = Env::with(&[], |_| {});
    env.discarding_effects(|env| {
        env.join_with(1, &["gpu=1"]);
        env.join_with(2, &["gpu=1"]);
        env.join_with(3, &[]);
        env.scatter(0, 1_000, &[2]);
        env.scatter(1, 1_000_000, &[3]);
    });
    env.submit(vec![with_resource(2, &[0, 1], "gpu", 1)]);
    env.expect(&["w2 < compute 2#1 (0@2 1@3)", "c0 < accepted"]);
}

#[test]
fn the_resources_of_a_cancelled_or_failed_task_are_free_again() {
    let mut env = Env::with(&[], |_| {});
    env.discarding_effects(|env| {
        env.join_with(1, &["gpu=1"]);
        env.submit((0..3).map(|index| with_resource(index, &[], "gpu", 1)).collect());
    });
    env.release(&[0]);
    env.expect(&["w1 < cancel 0#1", "w1 < compute 1#1"]);
    env.fail(1, 1, 1);
    assert!(env.take().contains(&"w1 < compute 2#1".to_owned()));
}

#[test]
fn higher_priority_goes_first_among_restricted_tasks() {
    let mut env = Env::with(&[], |_| {});
    env.discarding_effects(|env| {
        env.join_with(1, &["gpu=1"]);
        env.submit(vec![with_resource(0, &[], "gpu", 1), with_resource(1, &[], "gpu", 1)]);
        let mut urgent = with_resource(2, &[], "gpu", 1);
        urgent.options.priority = 5;
        env.submit(vec![urgent]);
    });
    env.finish(1, 0, 1);
    env.expect(&["w1 < compute 2#1", "c0 < finished 0: 10 bytes at 1"]);
}

#[test]
fn paused_worker_gets_nothing_even_if_few_are_eligible() {
    let mut env = Env::with(&[], |_| {});
    env.discarding_effects(|env| {
        env.join_with(1, &["gpu=1"]);
        env.worker(1, FromWorker::Status(WorkerStatus { paused: true, ..WorkerStatus::default() }));
    });
    env.submit(vec![with_resource(0, &[], "gpu", 1)]);
    env.expect(&["c0 < accepted"]);
    assert_eq!(env.state(0), TaskState::Queued);
    env.worker(1, FromWorker::Status(WorkerStatus::default()));
    env.expect(&["w1 < compute 0#1"]);
}

#[test]
fn requirements_out_of_bounds_are_refused() {
    let mut env = Env::new(&[1]);
    let long = "x".repeat(NAME_BYTES_MAX + 1);
    env.submit(vec![restricted(0, &[&long], false)]);
    env.expect(&[
        "c0 < rejected: task 0.0 cannot be accepted: the name of a resource or worker is empty or longer than \
         256 bytes",
    ]);
    let many: Vec<String> = (0..65).map(|number| format!("worker {number}")).collect();
    env.submit(vec![restricted(0, &many.iter().map(String::as_str).collect::<Vec<_>>(), false)]);
    env.expect(&["c0 < rejected: task 0.0 cannot be accepted: it names more than 64 resources or workers"]);
    assert_eq!(env.scheduler.counts().total(), 0);
}

#[test]
fn a_timeout_goes_to_the_worker() {
    let mut env = Env::new(&[1]);
    let mut limited = spec(0, &[]);
    limited.options.timeout_ms = 1_500;
    env.submit(vec![limited]);
    env.expect(&["w1 < compute 0#1 within 1500 ms", "c0 < accepted"]);
}

#[test]
fn lower_run_time_estimate_frees_capacity_for_queued_tasks() {
    let mut env = Env::with(&[1], |config| config.send_ahead = false);
    env.discarding_effects(|env| {
        env.submit(vec![spec(0, &[])]);
        env.finish_with(1, 0, 1, 10, 2_000);
        env.submit((1..6).map(|index| spec(index, &[])).collect());
        env.join(2, 1);
        env.steal_answer(1, 5, 1, true);
        env.submit(vec![restricted(6, &["worker 1"], false), restricted(7, &["worker 1"], false)]);
        assert_eq!([6, 7].map(|index| env.state(index)), [TaskState::Processing, TaskState::Queued]);
        // Tasks of this function are expected to take less time afterwards.
        env.finish_with(2, 5, 2, 10, 1);
    });
    env.steal_answer(1, 4, 1, false);
    env.expect(&["w1 < compute 7#1"]);
}

#[test]
fn no_eligible_worker_stays_idle_in_a_large_cluster() {
    let mut env = Env::with(&[], |_| {});
    env.discarding_effects(|env| (1..41).for_each(|worker| env.join_with(worker, &["gpu=1"])));
    env.submit((0..40).map(|index| with_resource(index, &[], "gpu", 1)).collect());
    let lines = env.take();
    assert_eq!(lines.iter().filter(|line| line.contains("compute")).count(), 40, "{lines:?}");
}

#[test]
fn chains_do_not_starve_urgent_restricted_tasks() {
    for send_ahead in [false, true] {
        let mut env = Env::with(&[], |config| config.send_ahead = send_ahead);
        env.discarding_effects(|env| env.join_with(1, &["gpu=1"]));
        let chain = |first: u32| {
            (first..first + 50).map(move |step| spec(step, &if step == first { vec![] } else { vec![step - 1] }))
        };
        env.discarding_effects(|env| env.submit(chain(0).chain(chain(50)).collect()));
        let mut urgent = with_resource(100, &[], "gpu", 1);
        urgent.options.priority = 10;
        env.discarding_effects(|env| env.submit(vec![urgent]));
        let mut ended = 0;
        for step in 0..50 {
            for index in [step, step + 50] {
                if env.state(100) != TaskState::Processing {
                    env.finish_with(1, index, 1, 10, 5_000);
                    ended += 1;
                }
            }
        }
        assert!(ended < 6, "the urgent task started after {ended} chain tasks");
    }
}
