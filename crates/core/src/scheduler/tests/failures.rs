//! Tests of retry placement, retry fallback and worker quarantine.

use std::sync::Arc;

use super::env::{Env, spec, task};
use crate::explain::Why;
use crate::ids::{Attempt, WorkerId};
use crate::protocol::{Input, WorkerMessage};
use crate::scheduler::TaskState;
use crate::spec::{Requirements, TaskSpec};
use crate::wire::{FromClient, FromWorker, WorkerStatus};

fn spec_with_retries(index: u32, retries: u16) -> TaskSpec {
    let mut spec = spec(index, &[]);
    spec.options.retries = retries;
    spec
}

fn restricted(mut spec: TaskSpec, worker: u32, allow_other_workers: bool) -> TaskSpec {
    let workers = vec![format!("worker {worker}")];
    spec.options.requirements = Some(Arc::new(Requirements { workers, allow_other_workers, ..Default::default() }));
    spec
}

/// The tasks of a worker, with their attempts.
fn assigned(env: &Env, worker: u32) -> Vec<(u32, u32)> {
    let pool = &env.scheduler.cluster.pool;
    let tasks = pool.get(pool.slot(WorkerId(worker)).unwrap()).unwrap().processing.iter();
    tasks.map(|task| (task.index, env.scheduler.processing_on(*task).unwrap().1.0)).collect()
}

/// Runs all tasks, and returns the numbers of failures and of steps. In each step of 300 ms, each worker completes one
/// task. Attempts for which `fails(worker, attempt)` holds fail immediately.
fn run(env: &mut Env, workers: u32, fails: impl Fn(u32, u32) -> bool) -> (u32, u32) {
    let (mut failures, mut steps) = (0, 0);
    while (1..=workers).any(|worker| !assigned(env, worker).is_empty()) {
        let failing = |env: &Env| {
            let all = (1..=workers).flat_map(|worker| assigned(env, worker).into_iter().map(move |it| (worker, it)));
            all.into_iter().find(|(worker, (_, attempt))| fails(*worker, *attempt))
        };
        while let Some((worker, (index, attempt))) = failing(env) {
            env.fail(worker, index, attempt);
            failures += 1;
        }
        for worker in 1..=workers {
            if let Some((index, attempt)) = assigned(env, worker).into_iter().find(|it| !fails(worker, it.1)) {
                env.finish_with(worker, index, attempt, 10, 300_000);
            }
        }
        env.tick_after(300_000);
        steps += 1;
    }
    (failures, steps)
}

#[test]
fn each_retry_goes_to_another_worker_until_all_have_failed() {
    let mut env = Env::new(&[1, 1, 1]);
    env.discarding_effects(|env| env.submit(vec![spec_with_retries(0, 3)]));
    for (attempt, (worker, next)) in (1..).zip([(1, 2), (2, 3), (3, 1)]) {
        env.fail(worker, 0, attempt);
        env.expect(&[&format!("w{next} < compute 0#{}", attempt + 1)]);
    }
}

#[test]
fn process_deaths_and_manual_retries_also_change_worker() {
    let mut env = Env::new(&[1, 1, 1]);
    env.discarding_effects(|env| env.submit(vec![spec(0, &[])]));
    env.end_process(1, 0, 1);
    env.expect(&["w2 < compute 0#2"]);
    env.discarding_effects(|env| env.fail(2, 0, 2));
    env.client(0, FromClient::Retry { token: 9, tasks: vec![task(0)] });
    env.expect(&["w3 < compute 0#3", "c0 < done: 1 moved"]);
}

#[test]
fn a_record_of_protocol_10_retries_on_the_same_worker() {
    let mut env = Env::new(&[1, 1]);
    env.input(Input::OfProtocol(10));
    env.discarding_effects(|env| env.submit(vec![spec_with_retries(0, 1)]));
    env.fail(1, 0, 1);
    env.expect(&["w1 < compute 0#2"]);
}

#[test]
fn retry_leaves_its_named_worker_only_if_others_are_allowed() {
    for (allow_other_workers, expected) in [(false, "w1 < compute 0#2"), (true, "w2 < compute 0#2")] {
        let mut env = Env::new(&[1, 1]);
        env.discarding_effects(|env| env.submit(vec![restricted(spec_with_retries(0, 1), 1, allow_other_workers)]));
        env.fail(1, 0, 1);
        env.expect(&[expected]);
    }
}

#[test]
fn a_retry_waits_for_a_busy_worker_but_not_for_one_that_is_lost_or_paused() {
    for is_lost in [false, true] {
        let mut env = Env::new(&[1, 1]);
        env.discarding_effects(|env| {
            env.submit(vec![
                spec_with_retries(0, 1),
                restricted(spec(1, &[]), 2, false),
                restricted(spec(2, &[]), 2, false),
            ]);
            env.fail(1, 0, 1);
            env.tick_after(4_000_000);
        });
        assert_eq!(env.state(0), TaskState::Queued);
        match is_lost {
            true => env.lose(2),
            false => env.worker(2, FromWorker::Status(WorkerStatus { paused: true, ..WorkerStatus::default() })),
        }
        env.tick_after(50_000);
        assert_eq!(assigned(&env, 1), [(0, 2)]);
    }
}

#[test]
fn broken_worker_consumes_few_retries_and_is_reported_once() {
    let mut env = Env::new(&[1, 1, 1]);
    env.submit((0..100).map(|index| spec_with_retries(index, 1)).collect());
    let (failures, _) = run(&mut env, 3, |worker, _| worker == 3);
    assert_eq!(env.scheduler.counts().get(TaskState::Memory), 100);
    assert!((3..=12).contains(&failures), "{failures}");
    let text = "worker worker 3 (node 030303030303) keeps failing tasks of work that other workers complete: check its \
                files, mounts and packages, or retire it. The last one failed: it broke";
    assert_eq!(env.warnings, [format!("c0 < {text}"), text.to_owned()]);
}

#[test]
fn two_broken_workers_do_not_pass_the_queue_to_each_other() {
    let mut env = Env::new(&[1, 1, 1]);
    env.submit((0..100).map(|index| spec_with_retries(index, 1)).collect());
    run(&mut env, 3, |worker, _| worker > 1);
    // The first task is retried before the other worker has failed any.
    assert!(env.scheduler.counts().get(TaskState::Memory) >= 99, "{:?}", env.scheduler.counts());
}

#[test]
fn tasks_that_fail_on_every_worker_blame_none_and_idle_none() {
    for (retries, failing_attempts, state) in [(1, 1, TaskState::Memory), (4, 5, TaskState::Erred)] {
        let mut env = Env::new(&[1; 4]);
        env.submit((0..100).map(|index| spec_with_retries(index, retries)).collect());
        let (_, steps) = run(&mut env, 4, |_, attempt| attempt <= failing_attempts);
        assert_eq!(env.scheduler.counts().get(state), 100);
        // Each worker would need 25 steps for its part.
        assert!(steps <= 32 && env.warnings.is_empty(), "{steps} steps: {:?}", env.warnings);
    }
}

#[test]
fn a_quarantined_worker_gets_the_tasks_that_only_it_may_run() {
    let mut env = Env::new(&[1, 1]);
    env.submit((0..20).map(|index| spec_with_retries(index, 1)).collect());
    while let Some(&(index, attempt)) = assigned(&env, 2).first() {
        env.fail(2, index, attempt);
    }
    env.tick_after(50_000);
    assert_eq!(assigned(&env, 2), []);
    env.submit(vec![restricted(spec(20, &[]), 2, false)]);
    env.tick_after(50_000);
    assert_eq!(assigned(&env, 2), [(20, 1)]);
}

fn quarantined(env: &Env) -> usize {
    env.scheduler.cluster.pool.iter().filter(|(_, worker)| worker.is_quarantined).count()
}

#[test]
fn a_function_that_fails_on_all_workers_quarantines_none() {
    for (tasks, retries) in [(1, 2_000), (100, 2)] {
        let mut env = Env::new(&[2, 2, 2]);
        env.submit((0..tasks).map(|index| spec_with_retries(index, retries)).collect());
        for worker in (1..=3).cycle().take(250) {
            if let Some(&(index, attempt)) = assigned(&env, worker).first() {
                env.fail(worker, index, attempt);
            }
            assert_eq!(quarantined(&env), 0);
        }
    }
}

/// Task 0 has failed on worker 1. The last worker has `blockers` tasks that do not end.
fn env_with_blocked_worker(workers: u32, blockers: u32, retries: u16) -> Env {
    let mut env = Env::new(&vec![1; workers as usize]);
    env.discarding_effects(|env| {
        let blockers = (1..=blockers).map(|index| restricted(spec(index, &[]), workers, false));
        env.submit(std::iter::once(spec_with_retries(0, retries)).chain(blockers).collect());
        env.fail(1, 0, 1);
    });
    env
}

/// Fails task 0 whenever one of these workers gets it, until it has erred. Returns the seconds before each attempt.
fn waits_until_erred(env: &mut Env, workers: &[u32]) -> Vec<u64> {
    let (mut waits, mut waited) = (Vec::new(), 0);
    while env.state(0) != TaskState::Erred {
        assert!(waited < 20_000, "the task is stuck after {waits:?}");
        match workers.iter().find_map(|worker| Some((*worker, assigned(env, *worker).first()?.1))) {
            Some((worker, attempt)) => {
                waits.push(std::mem::take(&mut waited));
                env.fail(worker, 0, attempt);
            }
            None => {
                env.tick_after(5_000_000);
                waited += 5;
            }
        }
    }
    waits
}

#[test]
fn blocked_retry_falls_back_to_the_idle_worker() {
    let mut env = env_with_blocked_worker(2, 1, 1);
    env.tick_after(4_000_000);
    env.expect(&[]);
    env.tick_after(1_000_000);
    env.expect(&["w2 < steal 0#2"]);
    env.steal_answer(2, 0, 2, true);
    env.expect(&["w1 < compute 0#3"]);
    env.finish(1, 0, 3);
    assert_eq!(env.state(0), TaskState::Memory);
}

#[test]
fn fallbacks_to_one_worker_are_free_up_to_the_limit() {
    let mut env = env_with_blocked_worker(2, 2, 1);
    let expected: Vec<u64> = (0..12).map(|doublings| 5 << doublings).chain([60]).collect();
    assert_eq!(waits_until_erred(&mut env, &[1]), expected);
    assert_eq!(quarantined(&env), 0);
}

#[test]
fn fallbacks_consume_retries_after_failures_on_two_workers() {
    let mut env = env_with_blocked_worker(3, 2, 4);
    assert_eq!(waits_until_erred(&mut env, &[1, 2]), [0, 5, 10, 20]);
}

#[test]
fn retry_does_not_fall_back_to_an_ineligible_worker() {
    let mut env = Env::new(&[1, 1, 1]);
    let workers = vec!["worker 1".to_owned(), "worker 2".to_owned()];
    let mut limited = spec_with_retries(3, 1);
    limited.options.requirements = Some(Arc::new(Requirements { workers, ..Default::default() }));
    env.discarding_effects(|env| {
        env.submit((0..3).map(|index| restricted(spec(index, &[]), 2 + index / 2, false)).collect());
        env.fail(3, 2, 1);
        env.submit(vec![limited]);
        env.fail(1, 3, 1);
    });
    env.tick_after(5_000_000);
    env.expect(&["w1 < compute 3#2"]);
}

#[test]
fn explanations_name_avoided_and_quarantined_workers() {
    let text = env_with_blocked_worker(2, 2, 1).scheduler.explain(task(0)).to_string();
    assert!(text.contains("no worker takes it now"), "{text}");
    assert!(text.contains("worker 1: has failed this task or another of its function"), "{text}");

    let mut env = Env::new(&[1, 1]);
    env.submit((0..20).map(|index| spec_with_retries(index, 1)).collect());
    while let Some(&(index, attempt)) = assigned(&env, 2).first() {
        env.fail(2, index, attempt);
    }
    let Why::Queued { obstacles, .. } = env.scheduler.explain(task(19)).why else { panic!("it is not queued") };
    assert!(!obstacles[0].what.is_suspicion() && obstacles[1].what.is_suspicion(), "{obstacles:?}");
    assert_eq!(obstacles[1].what.to_string(), "has failed several tasks in a row, and is quarantined for up to 30 s");
}

/// The state of a task with two retries after failures in these steps.
fn state_after_failed_steps(steps: &[u32]) -> TaskState {
    let mut env = Env::new(&[1]);
    env.submit(vec![spec_with_retries(0, 2)]);
    for step in steps.iter().copied() {
        let [(_, attempt)] = assigned(&env, 1)[..] else { panic!("the task does not run before step {step}") };
        let message = WorkerMessage::FailedStep { task: task(0), attempt: Attempt(attempt), step };
        env.input(Input::FromWorker { worker: WorkerId(1), message });
        env.fail(1, 0, attempt);
    }
    env.state(0)
}

#[test]
fn each_step_of_a_fused_task_has_all_its_retries() {
    assert_eq!(state_after_failed_steps(&[0, 0, 1, 2, 1, 2]), TaskState::Processing);
    assert_eq!(state_after_failed_steps(&[1, 1, 1]), TaskState::Erred);
    assert_eq!(state_after_failed_steps(&[0, 1, 0, 2, 1, 0]), TaskState::Erred);
}
