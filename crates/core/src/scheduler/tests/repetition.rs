//! Tests of the limits on repeating the dependents of a changed output. `sim changing` tests the repetition itself.

use std::num::NonZeroU32;

use super::env::{Env, intermediate, spec, task};
use crate::ids::{Attempt, ClientId, JobId, NodeId, Term, WorkerId};
use crate::protocol::{
    ClientMessage, INPUT_SET, Input, LedgerEntry, OutputFingerprint, OutputVersion, VersionReport, WorkerMessage,
};
use crate::scheduler::TaskState;
use crate::spec::{PartOf, TaskSpec};
use crate::wire::{FromClient, KeptName, PROTOCOL_VERSION, WorkerInfo};

/// The shuffle write 0, and the shuffle reads 1 and 2.
fn shuffle() -> Vec<TaskSpec> {
    let read = |index: u32| {
        let mut read = spec(index + 1, &[0]);
        read.options.part = Some(PartOf { index, of: NonZeroU32::new(2).unwrap(), from: 0 });
        read
    };
    vec![intermediate(0, &[]), read(0), read(1)]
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

/// Loses shuffle read 2 and recomputes the shuffle write. Returns the states of both shuffle reads.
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
    let mut env = finished_shuffle(PROTOCOL_VERSION);
    report(&mut env, VersionReport::Received(vec![1]));
    assert_eq!(recompute(&mut env, 7), [TaskState::Memory, TaskState::Processing]);
    assert_eq!(env.warnings, [""; 0]);
}

#[test]
fn the_fourth_change_fails() {
    let mut env = finished_shuffle(PROTOCOL_VERSION);
    for round in 0..3 {
        assert_eq!(recompute(&mut env, 100 + round), REPEATED);
        run_shuffle(&mut env, round);
    }
    assert!(env.warnings[0].starts_with("c0 < task work (0.0) gave a different output when it ran again, so 2 of"));
    assert_eq!(recompute(&mut env, 200), FAILED);
}

#[test]
fn a_received_and_released_dependent_is_remembered() {
    let mut env = finished_shuffle(PROTOCOL_VERSION);
    report(&mut env, VersionReport::Received(vec![1]));
    env.release(&[1]);
    assert_eq!(recompute(&mut env, 8)[1], TaskState::Erred);
}

#[test]
fn a_data_set_is_not_replaced() {
    let mut env = finished_shuffle(PROTOCOL_VERSION);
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
        add_worker(&mut env, PROTOCOL_VERSION);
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

#[test]
fn a_read_that_runs_while_its_set_is_incomplete_is_repeated() {
    let mut env = Env::new(&[]);
    add_worker(&mut env, PROTOCOL_VERSION);
    let read = |index: u32| {
        let mut read = spec(index + 2, &[1]);
        read.options.part = Some(PartOf { index, of: NonZeroU32::new(2).unwrap(), from: 0 });
        read
    };
    env.submit(vec![intermediate(0, &[]), TaskSpec { kind: INPUT_SET, ..intermediate(1, &[0]) }, read(0), read(1)]);
    run(&mut env, 0, Some(7));
    report(&mut env, VersionReport::Known(Vec::new()));
    env.missing(1, 2, 1, &[(0, &[1])]);
    assert_eq!([env.state(2), env.state(3)], [TaskState::Waiting, TaskState::Processing]);
    run(&mut env, 0, Some(8));
    assert_eq!([env.state(2), env.state(3)], REPEATED);
    run(&mut env, 0, Some(9));
    assert_eq!([env.state(2), env.state(3)], [TaskState::Processing; 2]);
}

#[test]
fn a_data_set_that_was_repeated_before_it_was_published_survives_a_new_scheduler() {
    let mut env = finished_shuffle(PROTOCOL_VERSION);
    assert_eq!(recompute(&mut env, 8), REPEATED);
    run_shuffle(&mut env, 9);
    let name = KeptName::DataSet("rows".into());
    env.client(0, FromClient::Keep { token: 5, name, job: JobId(0), wanted: vec![1, 2] });
    let [LedgerEntry::Keep(kept)] = &env.take_to_log()[..] else { panic!("the data set is not logged") };

    let mut env = Env::recovering(Term(1), |_| {});
    add_worker(&mut env, PROTOCOL_VERSION);
    let message = WorkerMessage::Fingerprint(OutputFingerprint { task: task(0), attempt: Attempt(3), fingerprint: 9 });
    env.input(Input::FromWorker { worker: WorkerId(1), message });
    env.inventory(1, &[(1, 3, 10), (2, 3, 10)], &[]);
    env.input(Input::Restored(kept.clone()));
    env.input(Input::Recovered);
    env.resume(0);
    let version = OutputVersion { fingerprint: Some(9), repeated_through: Attempt(2) };
    report(&mut env, VersionReport::Known(vec![(0, version, true)]));
    env.restore(0, shuffle(), 3);
    assert_eq!([env.state(1), env.state(2)], [TaskState::Memory; 2]);
}
