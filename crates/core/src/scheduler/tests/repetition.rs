//! Tests of the limits on repeating the dependents of a changed output. `sim changing` tests the repetition itself.

use std::num::NonZeroU32;

use super::env::{Env, intermediate, spec, task};
use crate::ids::{ClientId, JobId, NodeId, Term, WorkerId};
use crate::protocol::{ClientMessage, Input, OutputFingerprint, V11, VersionReport, WorkerMessage};
use crate::scheduler::TaskState;
use crate::spec::{PartOf, TaskSpec};
use crate::wire::{FromClient, KeptName, WorkerInfo};

/// The cut 0, and the joins 1 and 2.
fn shuffle() -> Vec<TaskSpec> {
    let join = |index: u32| {
        let mut join = spec(index + 1, &[0]);
        join.options.part = Some(PartOf { index, of: NonZeroU32::new(2).unwrap(), from: 0 });
        join
    };
    vec![intermediate(0, &[]), join(0), join(1)]
}

fn add_worker(env: &mut Env, protocol: u32) {
    let info = WorkerInfo { node: NodeId([1; 32]), nthreads: 4, ..WorkerInfo::default() };
    env.input(Input::WorkerJoined { worker: WorkerId(1), info, protocol });
}

fn report(env: &mut Env, report: VersionReport) {
    env.input(Input::FromClient { client: ClientId(0), message: ClientMessage::Versions { job: JobId(0), report } });
}

fn run(env: &mut Env, index: u32, fingerprint: Option<u64>) {
    assert_eq!(env.state(index), TaskState::Processing);
    let attempt = env.scheduler.cluster.jobs.get(task(index)).unwrap().attempt;
    if let Some(fingerprint) = fingerprint {
        let message = WorkerMessage::Fingerprint(OutputFingerprint { task: task(index), attempt, fingerprint });
        env.input(Input::FromWorker { worker: WorkerId(1), message });
    }
    env.finish(1, index, attempt.0);
}

fn run_shuffle(env: &mut Env, fingerprint: u64) {
    run(env, 0, Some(fingerprint));
    run(env, 1, None);
    run(env, 2, None);
}

fn finished_shuffle(protocol: u32) -> Env {
    let mut env = Env::new(&[]);
    add_worker(&mut env, protocol);
    env.submit(shuffle());
    run_shuffle(&mut env, 7);
    report(&mut env, VersionReport::Known(Vec::new()));
    env
}

/// Loses join 2 and recomputes the cut. Returns the states of both joins.
fn recompute(env: &mut Env, fingerprint: u64) -> [TaskState; 2] {
    env.client(0, FromClient::Unreachable { task: task(2), holders: vec![WorkerId(1)] });
    run(env, 0, Some(fingerprint));
    env.take();
    [env.state(1), env.state(2)]
}

const REPEATED: [TaskState; 2] = [TaskState::Waiting; 2];
const FAILED: [TaskState; 2] = [TaskState::Memory, TaskState::Erred];

#[test]
fn an_equal_output_repeats_nothing() {
    let mut env = finished_shuffle(V11);
    report(&mut env, VersionReport::Received(vec![1]));
    assert_eq!(recompute(&mut env, 7), [TaskState::Memory, TaskState::Processing]);
    assert_eq!(env.warnings, [""; 0]);
}

#[test]
fn the_fourth_change_fails() {
    let mut env = finished_shuffle(V11);
    for round in 0..3 {
        assert_eq!(recompute(&mut env, 100 + round), REPEATED);
        run_shuffle(&mut env, round);
    }
    assert!(env.warnings[0].starts_with("c0 < task work (0.0) gave a different output when it ran again, so 2 of"));
    assert_eq!(recompute(&mut env, 200), FAILED);
}

#[test]
fn a_received_and_released_dependent_is_remembered() {
    let mut env = finished_shuffle(V11);
    report(&mut env, VersionReport::Received(vec![1]));
    env.release(&[1]);
    assert_eq!(recompute(&mut env, 8)[1], TaskState::Erred);
}

#[test]
fn a_data_set_is_not_replaced() {
    let mut env = finished_shuffle(V11);
    let name = KeptName::DataSet("rows".into());
    env.client(0, FromClient::Keep { token: 5, name, job: JobId(0), wanted: vec![1] });
    env.take_to_log();
    assert_eq!(recompute(&mut env, 8), FAILED);
}

#[test]
fn a_worker_that_cannot_discard_prevents_a_repetition() {
    assert_eq!(recompute(&mut finished_shuffle(10), 8), FAILED);
}

#[test]
fn a_new_scheduler_without_the_fingerprint_repeats_the_dependents_or_warns() {
    for has_receipts in [true, false] {
        let mut env = Env::recovering(Term(1), |config| config.send_ahead = false);
        add_worker(&mut env, V11);
        env.inventory(1, &[(1, 1, 10), (2, 1, 10)], &[]);
        env.resume(0);
        env.restore(0, shuffle(), 3);
        env.input(Input::Recovered);
        env.take_to_log();
        if has_receipts {
            report(&mut env, VersionReport::Known(Vec::new()));
            assert_eq!(recompute(&mut env, 8), REPEATED);
        } else {
            assert_eq!(recompute(&mut env, 8), [TaskState::Memory, TaskState::Processing]);
            assert!(env.warnings[0].contains("cannot be compared with its earlier output"));
        }
    }
}
