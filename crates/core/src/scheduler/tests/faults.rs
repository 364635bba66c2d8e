//! Tests of failed tasks, lost workers and lost outputs.

use super::env::{ALLOWED_FAILURES, Env, intermediate, spec, task};
use crate::failure::FailureCause;
use crate::ids::{JobId, NodeId, WorkerId};
use crate::protocol::{Input, Outputs};
use crate::scheduler::TaskState;
use crate::wire::FromClient;

const FAILURE_TEXT: &str = "on node 010101010101 failed: it broke";

#[test]
fn failed_task_is_retried_as_often_as_requested() {
    let mut env = Env::new(&[1]);
    let mut task = spec(0, &[]);
    task.options.retries = 1;
    env.submit(vec![task]);
    env.expect(&["w1 < compute 0#1", "c0 < accepted"]);
    env.fail(1, 0, 1);
    env.expect(&["w1 < compute 0#2"]);
    env.fail(1, 0, 1);
    env.expect(&[]);
    env.fail(1, 0, 2);
    env.expect(&[&format!("c0 < failed 0: task work (0.0) {FAILURE_TEXT}")]);
    assert_eq!(env.scheduler.failure(super::env::task(0)).unwrap().node, Some(NodeId([1; 32])));
}

#[test]
fn failure_reaches_each_dependent_once() {
    let mut env = Env::new(&[1]);
    env.discarding_effects(|env| {
        env.submit(vec![
            intermediate(0, &[]),
            spec(1, &[]),
            intermediate(2, &[0, 1]),
            spec(3, &[2, 2]),
            spec(4, &[3, 0]),
        ])
    });
    env.finish(1, 1, 1);
    env.expect(&["c0 < finished 1: 10 bytes at 1"]);
    env.fail(1, 0, 1);
    let mut lines = env.take();
    lines.sort();
    assert_eq!(
        lines,
        [
            format!("c0 < failed 3: task work (0.0) {FAILURE_TEXT}"),
            format!("c0 < failed 4: task work (0.0) {FAILURE_TEXT}"),
        ]
    );
    env.submit(vec![spec(5, &[3])]);
    env.expect(&["c0 < accepted", &format!("c0 < failed 5: task work (0.0) {FAILURE_TEXT}")]);
    env.release(&[1, 3, 4, 5]);
    env.expect(&["w1 < free 1"]);
    assert_eq!(env.scheduler.counts().total(), 0);
}

#[test]
fn failure_cancels_inputs_that_only_its_dependents_needed() {
    let mut env = Env::new(&[2]);
    env.discarding_effects(|env| env.submit(vec![intermediate(0, &[]), intermediate(1, &[]), spec(2, &[0, 1])]));
    env.fail(1, 0, 1);
    env.expect(&["w1 < cancel 1#1", &format!("c0 < failed 2: task work (0.0) {FAILURE_TEXT}")]);
}

#[test]
fn the_tasks_of_a_lost_worker_run_elsewhere() {
    let mut env = Env::new(&[1, 1]);
    env.submit(vec![spec(0, &[])]);
    env.expect(&["w1 < compute 0#1", "c0 < accepted"]);
    env.lose(1);
    env.expect(&["w2 < gone 1", "w2 < compute 0#2", "c0 < gone 1"]);
    env.finish(1, 0, 1);
    env.expect(&[]);
    env.finish(2, 0, 2);
    env.expect(&["c0 < finished 0: 10 bytes at 2"]);
}

#[test]
fn task_that_kills_workers_is_marked_as_erred() {
    let mut env = Env::new(&[1]);
    env.discarding_effects(|env| env.submit(vec![intermediate(0, &[]), spec(1, &[0])]));
    for worker in 1..=ALLOWED_FAILURES {
        env.discarding_effects(|env| {
            env.lose(worker);
            env.join(worker + 1, 1);
        });
    }
    env.lose(ALLOWED_FAILURES + 1);
    let text = "task work (0.0) failed permanently: 3 workers were lost while running it";
    env.expect(&["c0 < gone 3", &format!("c0 < failed 1: {text}")]);
    assert_eq!(env.scheduler.failure(task(1)).unwrap().cause, FailureCause::WorkersLost { count: 3 });
}

#[test]
fn blameless_worker_losses_do_not_count_against_a_task() {
    let mut env = Env::new(&[1]);
    env.discarding_effects(|env| {
        env.submit(vec![spec(0, &[])]);
        for worker in 1..=9 {
            env.input(Input::WorkerLost { worker: WorkerId(worker), blames_tasks: false });
            env.lose(worker);
            env.join(worker + 1, 1);
        }
    });
    env.finish(10, 0, 10);
    env.expect(&["c0 < finished 0: 10 bytes at 10"]);
}

#[test]
fn lost_wanted_output_is_recomputed() {
    let mut env = Env::new(&[1, 1]);
    env.discarding_effects(|env| {
        env.submit(vec![spec(0, &[])]);
        env.finish(1, 0, 1);
    });
    env.lose(1);
    env.expect(&["w2 < gone 1", "w2 < compute 0#2", "c0 < gone 1", "c0 < recomputing 0"]);
    env.finish(2, 0, 2);
    env.expect(&["c0 < finished 0: 10 bytes at 2"]);
}

#[test]
fn dependencies_of_a_lost_output_are_recomputed() {
    let mut env = Env::new(&[1]);
    env.discarding_effects(|env| {
        env.submit(vec![intermediate(0, &[]), intermediate(1, &[0]), spec(2, &[1])]);
        env.finish(1, 0, 1);
        env.finish(1, 1, 1);
        env.finish(1, 2, 1);
        env.join(2, 1);
    });
    assert_eq!((env.state(0), env.state(1)), (TaskState::Released, TaskState::Released));
    env.lose(1);
    env.expect(&["w2 < gone 1", "w2 < compute 0#2", "c0 < gone 1", "c0 < recomputing 2"]);
    env.finish(2, 0, 2);
    env.expect(&["w2 < compute 1#2 (0@2)"]);
    env.finish(2, 1, 2);
    env.expect(&["w2 < free 0", "w2 < compute 2#2 (1@2)"]);
    env.finish(2, 2, 2);
    env.expect(&["w2 < free 1", "c0 < finished 2: 10 bytes at 2"]);
}

#[test]
fn output_with_another_replica_is_not_recomputed() {
    let mut env = Env::new(&[1, 1]);
    env.discarding_effects(|env| {
        env.submit(vec![spec(0, &[])]);
        env.finish(1, 0, 1);
        env.replica(2, 0);
        env.replica(2, 0);
    });
    env.lose(1);
    env.expect(&["w2 < gone 1", "c0 < gone 1"]);
    assert_eq!(env.scheduler.who_has(task(0)), [WorkerId(2)]);
}

#[test]
fn a_task_whose_input_is_lost_waits_for_it_again() {
    let mut env = Env::new(&[1, 1]);
    env.discarding_effects(|env| {
        env.submit(vec![intermediate(0, &[]), intermediate(1, &[]), spec(2, &[0, 1])]);
        env.finish_with(1, 0, 1, 1_000, 1);
        env.finish_with(2, 1, 1, 10, 1);
    });
    assert_eq!(env.scheduler.processing_on(task(2)).unwrap().0, WorkerId(1));
    env.lose(2);
    env.expect(&["w1 < gone 2", "w1 < cancel 2#1", "w1 < compute 1#2", "c0 < gone 2"]);
    env.finish(1, 1, 2);
    env.expect(&["w1 < compute 2#2 (0@1 1@1)"]);
}

#[test]
fn shared_dependency_of_lost_outputs_is_recomputed_once() {
    let mut env = Env::new(&[1, 1]);
    env.discarding_effects(|env| {
        env.submit(vec![intermediate(0, &[]), spec(1, &[0]), spec(2, &[0])]);
        env.finish(1, 0, 1);
        env.finish(1, 1, 1);
        let (worker, _) = env.scheduler.processing_on(task(2)).unwrap();
        env.finish(worker.0, 2, 1);
    });
    let lost = env.scheduler.who_has(task(1))[0].0;
    let other = 3 - lost;
    if env.scheduler.who_has(task(2))[0].0 != lost {
        env.discarding_effects(|env| env.lose(other));
        env.discarding_effects(|env| env.join(9, 1));
    }
    env.discarding_effects(|env| env.lose(lost));
    let assigned = [0, 1, 2].map(|index| env.scheduler.processing_on(task(index)).is_some());
    assert_eq!(assigned, [true, false, false]);
}

#[test]
fn lost_scattered_value_fails_its_dependents() {
    let mut env = Env::new(&[1, 1]);
    env.discarding_effects(|env| {
        env.client(0, FromClient::Scattered { job: JobId(0), values: vec![(0, 10, vec![WorkerId(2)])] });
        env.submit(vec![intermediate(1, &[]), spec(2, &[0, 1])]);
    });
    env.lose(2);
    let text = "task scattered value (0.0) lost its input 0.0: every node that held it is gone";
    let mut lines = env.take();
    lines.sort();
    assert_eq!(
        lines,
        [
            format!("c0 < failed 0: {text}"),
            format!("c0 < failed 2: {text}"),
            "c0 < gone 2".into(),
            "w1 < cancel 1#1".into(),
            "w1 < gone 2".into(),
        ]
    );
}

#[test]
fn missing_input_is_recomputed_before_its_dependent() {
    let mut env = Env::new(&[1, 1]);
    env.discarding_effects(|env| {
        env.submit(vec![intermediate(0, &[]), intermediate(1, &[]), spec(2, &[0, 1])]);
        env.finish_with(1, 0, 1, 1_000, 1);
        env.finish_with(2, 1, 1, 10, 1);
    });
    env.missing(1, 2, 1, &[(1, &[2, 99])]);
    env.expect(&["w2 < free 1", "w1 < compute 1#2"]);
    env.finish(1, 1, 2);
    env.expect(&["w1 < compute 2#2 (0@1 1@1)"]);
}

#[test]
fn missing_input_is_fetched_from_other_holders() {
    let mut env = Env::new(&[1, 1, 1]);
    env.discarding_effects(|env| {
        env.submit(vec![intermediate(0, &[]), intermediate(1, &[]), spec(2, &[0, 1])]);
        env.finish_with(1, 0, 1, 1_000, 1);
        env.finish_with(2, 1, 1, 10, 1);
        env.replica(3, 1);
    });
    env.missing(1, 2, 1, &[(1, &[2])]);
    env.expect(&["w2 < free 1", "w1 < compute 2#2 (0@1 1@3)"]);
}

#[test]
fn missing_report_counts_only_for_inputs_of_the_assigned_task() {
    let mut env = Env::new(&[1, 1]);
    env.discarding_effects(|env| {
        env.submit(vec![spec(0, &[]), spec(1, &[])]);
        env.finish(1, 0, 1);
    });
    env.missing(2, 1, 1, &[(0, &[1])]);
    env.expect(&["w2 < compute 1#2"]);
    assert_eq!(env.scheduler.who_has(task(0)), [WorkerId(1)]);
}

#[test]
fn failed_client_fetch_is_redirected_or_recomputed() {
    let mut env = Env::new(&[1, 1]);
    env.discarding_effects(|env| {
        env.submit(vec![spec(0, &[])]);
        env.finish(1, 0, 1);
        env.replica(2, 0);
    });
    env.client(0, FromClient::Unreachable { task: task(0), holders: vec![WorkerId(1)] });
    env.expect(&["w1 < free 0", "c0 < finished 0: 10 bytes at 2"]);
    env.client(0, FromClient::Unreachable { task: task(0), holders: vec![WorkerId(2)] });
    env.expect(&["w2 < free 0", "w1 < compute 0#2", "c0 < recomputing 0"]);
    env.client(0, FromClient::Unreachable { task: task(0), holders: vec![WorkerId(2)] });
    env.expect(&[]);
}

#[test]
fn queued_tasks_of_a_lost_worker_are_placed_again() {
    let mut env = Env::new(&[1, 1]);
    env.discarding_effects(|env| {
        env.client(0, FromClient::Scattered { job: JobId(0), values: vec![(0, 10, vec![WorkerId(1), WorkerId(2)])] });
        env.submit((1..12).map(|index| spec(index, &[0])).collect());
    });
    assert!(env.scheduler.worker(WorkerId(1)).unwrap().queued > 0);
    env.discarding_effects(|env| env.lose(1));
    let view = env.scheduler.worker(WorkerId(2)).unwrap();
    assert_eq!((view.processing, view.queued), (2, 9));
}

#[test]
fn long_lost_chain_is_recomputed_without_recursion() {
    let last = 50_000;
    let mut env = Env::new(&[1]);
    env.discarding_effects(|env| {
        let mut chain = vec![intermediate(0, &[])];
        chain.extend((1..last).map(|index| intermediate(index, &[index - 1])));
        chain.push(spec(last, &[last - 1]));
        env.scheduler.apply(
            crate::ids::Time(0),
            Input::FromClient {
                client: crate::ids::ClientId(0),
                message: FromClient::Submit { job: JobId(0), token: 0, kinds: vec![], tasks: chain }.into(),
            },
            &mut Outputs::default(),
        );
    });
    for index in 0..=last {
        let message = crate::wire::FromWorker::Finished {
            task: task(index),
            attempt: crate::ids::Attempt(1),
            nbytes: 1,
            run_us: 1,
            inline: None,
        };
        let event = Input::FromWorker { worker: WorkerId(1), message: message.into() };
        env.scheduler.apply(crate::ids::Time(0), event, &mut Outputs::default());
    }
    assert_eq!(env.state(last), TaskState::Memory);
    env.lose(1);
    env.expect(&["c0 < gone 1", &format!("c0 < recomputing {last}")]);
    assert_eq!(env.scheduler.counts().get(TaskState::Waiting), u64::from(last));
    assert_eq!(env.state(0), TaskState::NoWorker);
}

#[test]
fn process_death_reruns_the_task_like_a_lost_worker() {
    let mut env = Env::new(&[1]);
    env.discarding_effects(|env| env.submit(vec![spec(0, &[])]));
    for attempt in 1..=ALLOWED_FAILURES {
        env.end_process(1, 0, attempt);
        env.expect(&[&format!("w1 < compute 0#{}", attempt + 1)]);
    }
    env.end_process(1, 0, ALLOWED_FAILURES + 1);
    let text = "task work (0.0) on node 010101010101 failed permanently: in the last of 3 attempts, it was killed";
    env.expect(&[&format!("c0 < failed 0: {text}")]);
}

#[test]
fn process_death_fails_the_task_in_protocol_7() {
    let mut env = Env::new(&[1]);
    env.input(Input::OfProtocol(7));
    env.submit(vec![spec(0, &[])]);
    env.end_process(1, 0, 1);
    assert_eq!(env.state(0), TaskState::Erred);
}
