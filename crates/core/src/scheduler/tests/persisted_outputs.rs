//! Tests of outputs that are persisted without a client: detached jobs and data sets.

use std::sync::Arc;

use bytes::Bytes;

use super::env::{Env, intermediate, spec, task};
use crate::ids::{ClientId, JobId, Term};
use crate::ledger::KeptEntry;
use crate::protocol::{Input, LedgerEntry};
use crate::scheduler::{Scheduler, TaskState};
use crate::wire::{FromClient, KeptName};

fn data_set(name: &str) -> KeptName {
    KeptName::DataSet(name.to_owned())
}

fn keep(env: &mut Env, client: u32, name: KeptName, wanted: &[u32]) {
    env.client(client, FromClient::Keep { token: 5, name, job: JobId(0), wanted: wanted.to_vec() });
}

fn forget(env: &mut Env, client: u32, name: KeptName) {
    env.client(client, FromClient::Forget { token: 6, name });
}

fn watch(env: &mut Env, client: u32, tasks: &[u32]) {
    env.client(client, FromClient::Watch { tasks: tasks.iter().map(|index| task(*index)).collect() });
}

fn lose_client(env: &mut Env, client: u32) {
    env.input(Input::ClientLost { client: ClientId(client) });
}

/// Commits all proposed ledger entries, and returns them.
fn commit_entries(env: &mut Env) -> Vec<LedgerEntry> {
    let entries = env.take_to_log();
    for entry in &entries {
        env.input(Input::Logged(entry.clone()));
    }
    entries
}

/// Commits the only proposed ledger entry, and returns its content.
fn commit_keep(env: &mut Env) -> KeptEntry {
    match commit_entries(env).as_slice() {
        [LedgerEntry::Keep(persisted_entry)] => (**persisted_entry).clone(),
        other => panic!("expected exactly one `Keep` entry: {other:?}"),
    }
}

/// A job with a chain of tasks whose last result is wanted, about to be detached.
fn detach_job() -> Env {
    let mut env = Env::new(&[1, 1]);
    env.discarding_effects(|env| env.submit(vec![intermediate(0, &[]), intermediate(1, &[0]), spec(2, &[1])]));
    keep(&mut env, 0, KeptName::Job(JobId(0)), &[2]);
    env
}

#[test]
fn detached_job_runs_without_its_client_until_forgotten() {
    let mut env = Env::new(&[1]);
    env.discarding_effects(|env| env.submit(vec![intermediate(0, &[]), spec(1, &[0]), spec(2, &[])]));
    keep(&mut env, 0, KeptName::Job(JobId(0)), &[1]);
    env.expect(&[]);
    let persisted_entry = commit_keep(&mut env);
    env.expect(&["c0 < done: 0 moved"]);
    assert_eq!(
        (persisted_entry.label.as_str(), persisted_entry.wanted.as_slice(), persisted_entry.values.len()),
        ("job", &[1][..], 0)
    );
    let indices: Vec<u32> = persisted_entry.tasks.iter().map(|spec| spec.task.index).collect();
    assert_eq!(indices, [0, 1], "only the task and its dependencies are kept");
    assert_eq!(persisted_entry.tasks[1], intermediate(1, &[0]));
    lose_client(&mut env, 0);
    // Nobody wants task 2 any more.
    env.expect(&["w1 < cancel 2#1"]);
    env.finish(1, 0, 1);
    env.expect(&["w1 < compute 1#1 (0@1)"]);
    env.finish(1, 1, 1);
    env.expect(&["w1 < free 0"]);
    env.input(Input::ClientJoined { client: ClientId(1) });
    env.client(1, FromClient::Kept { token: 1, name: KeptName::Job(JobId(0)) });
    env.client(1, FromClient::Kept { token: 1, name: data_set("a") });
    env.expect(&["c1 < worker 1", "c1 < kept: Some([TaskId(0.1)])", "c1 < kept: None"]);
    watch(&mut env, 1, &[1, 2]);
    env.expect(&[
        "c1 < finished 1: 10 bytes at 1",
        "c1 < failed 2: task  (0.2) lost its input 0.2: every node that held it is gone",
    ]);
    forget(&mut env, 1, KeptName::Job(JobId(0)));
    env.expect(&[]);
    assert_eq!(commit_entries(&mut env), [LedgerEntry::Forget(KeptName::Job(JobId(0)))]);
    env.expect(&["w1 < free 1", "c1 < done: 0 moved"]);
    assert!(env.scheduler.jobs().is_empty());
    forget(&mut env, 1, KeptName::Job(JobId(0)));
    env.expect(&["c1 < done: 0 movedthere is no job 0"]);
}

#[test]
fn watchers_are_notified_of_the_outcome() {
    let mut env = detach_job();
    env.discarding_effects(|env| drop(commit_entries(env)));
    lose_client(&mut env, 0);
    env.discarding_effects(|env| {
        env.input(Input::ClientJoined { client: ClientId(1) });
        watch(env, 1, &[2, 2]);
        env.finish(1, 0, 1);
        env.finish(1, 1, 1);
    });
    env.finish(1, 2, 1);
    env.expect(&["w1 < free 1", "c1 < finished 2: 10 bytes at 1"]);
    env.lose(1);
    env.expect(&["w2 < gone 1", "w2 < compute 0#2", "c1 < gone 1", "c1 < recomputing 2"]);
    env.client(1, FromClient::Unreachable { task: task(2), holders: vec![] });
    env.expect(&[]);
    env.fail(2, 0, 2);
    env.expect(&["c1 < failed 2: task work (0.0) on node 020202020202 failed: it broke"]);
    watch(&mut env, 1, &[2]);
    env.expect(&["c1 < failed 2: task work (0.0) on node 020202020202 failed: it broke"]);
    lose_client(&mut env, 1);
    env.expect(&[]);
}

#[test]
fn watcher_can_locate_an_output_and_report_it_unreachable() {
    let mut env = detach_job();
    commit_entries(&mut env);
    env.discarding_effects(|env| {
        env.input(Input::ClientJoined { client: ClientId(1) });
        watch(env, 1, &[2]);
        (0..3).for_each(|index| env.finish(1, index, 1));
        env.replica(2, 2);
    });
    env.client(1, FromClient::Unreachable { task: task(2), holders: vec![crate::ids::WorkerId(1)] });
    env.expect(&["w1 < free 2", "c1 < finished 2: 10 bytes at 2"]);
}

#[test]
fn invalid_keep_is_rejected() {
    let mut env = Env::new(&[1]);
    env.discarding_effects(|env| {
        let mut large = spec(1, &[]);
        large.payload = Bytes::from(vec![0; 9 << 20]);
        env.submit(vec![spec(0, &[])]);
        env.client(0, FromClient::Submit { job: JobId(0), token: 0, kinds: vec![], tasks: vec![large] });
        env.input(Input::ClientJoined { client: ClientId(1) });
    });
    env.take_to_workers();
    keep(&mut env, 0, data_set("a"), &[0, 7]);
    keep(&mut env, 0, data_set(""), &[0]);
    keep(&mut env, 0, KeptName::Job(JobId(3)), &[0]);
    keep(&mut env, 1, data_set("a"), &[0]);
    keep(&mut env, 0, data_set("a"), &[1]);
    env.expect(&[
        "c0 < done: 0 moveddataset a names a task that job 0 does not have",
        "c0 < done: 0 movedthe name of a dataset has 1 to 256 bytes",
        "c0 < done: 0 movedjob 3 is not job 0",
        "c1 < done: 0 movedjob 0 belongs to another client",
        "c0 < done: 0 movedthe task graph of dataset a is larger than 8388608 bytes: scatter large arguments",
    ]);
    assert!(commit_entries(&mut env).is_empty());
    keep(&mut env, 0, data_set("a"), &[0]);
    commit_entries(&mut env);
    env.expect(&["c0 < done: 0 moved"]);
    keep(&mut env, 0, data_set("a"), &[0, 1]);
    env.expect(&["c0 < done: 0 moveddataset a is kept already: forget it first"]);
    // A repeated request is not a mistake, as the first answer may have been lost with a connection.
    keep(&mut env, 0, data_set("a"), &[0]);
    env.expect(&["c0 < done: 0 moved"]);
    assert!(commit_entries(&mut env).is_empty());
}

#[test]
fn keep_is_undone_if_the_commit_fails() {
    let mut env = Env::new(&[1]);
    env.discarding_effects(|env| env.submit(vec![spec(0, &[]), spec(1, &[])]));
    keep(&mut env, 0, data_set("a"), &[0]);
    keep(&mut env, 0, data_set("a"), &[0]);
    let [entry] = env.take_to_log().try_into().unwrap();
    lose_client(&mut env, 0);
    env.expect(&["w1 < cancel 1#1"]);
    env.input(Input::NotLogged { entry, problem: "no quorum".into(), was_proposed: true });
    env.expect(&["w1 < cancel 0#1"]);
    assert!(env.scheduler.jobs().is_empty());
    let mut env = detach_job();
    let [entry] = env.take_to_log().try_into().unwrap();
    env.input(Input::NotLogged { entry, problem: "no quorum".into(), was_proposed: true });
    env.expect(&["c0 < done: 0 movedno quorum"]);
    keep(&mut env, 0, KeptName::Job(JobId(0)), &[2]);
    commit_entries(&mut env);
    env.expect(&["c0 < done: 0 moved"]);
    forget(&mut env, 0, KeptName::Job(JobId(0)));
    let [entry] = env.take_to_log().try_into().unwrap();
    env.input(Input::NotLogged { entry, problem: "no quorum".into(), was_proposed: true });
    env.expect(&["c0 < done: 0 movedno quorum"]);
    lose_client(&mut env, 0);
    assert_eq!(env.scheduler.jobs().len(), 1, "the job is still kept");
}

#[test]
fn second_keep_survives_the_rollback_of_the_first() {
    let mut env = Env::new(&[1]);
    env.discarding_effects(|env| env.submit(vec![spec(0, &[])]));
    keep(&mut env, 0, data_set("a"), &[0]);
    let [entry] = env.take_to_log().try_into().unwrap();
    env.input(Input::NotLogged { entry, problem: "no quorum".into(), was_proposed: true });
    keep(&mut env, 0, data_set("a"), &[0]);
    env.input(Input::Logged(LedgerEntry::Forget(data_set("a"))));
    commit_entries(&mut env);
    env.client(0, FromClient::Kept { token: 1, name: data_set("a") });
    env.expect(&["c0 < done: 0 movedno quorum", "c0 < done: 0 moved", "c0 < kept: Some([TaskId(0.0)])"]);
}

#[test]
fn released_dependencies_of_a_data_set_stay_known() {
    let mut env = Env::new(&[1]);
    env.discarding_effects(|env| {
        env.submit(vec![spec(0, &[]), spec(1, &[0]), spec(2, &[1]), spec(3, &[])]);
        keep(env, 0, data_set("a"), &[1]);
        keep(env, 0, data_set("b"), &[1, 1, 2]);
        commit_entries(env);
        (0..4).for_each(|index| env.finish(1, index, 1));
    });
    env.release(&[0, 1, 2, 3]);
    env.expect(&["w1 < free 3", "w1 < free 0"]);
    assert_eq!((env.state(0), env.state(1)), (TaskState::Released, TaskState::Memory));
    forget(&mut env, 0, data_set("b"));
    commit_entries(&mut env);
    env.expect(&["w1 < free 2", "c0 < done: 0 moved"]);
    assert_eq!(env.state(1), TaskState::Memory, "it is kept under another name");
    lose_client(&mut env, 0);
    env.expect(&[]);
    env.input(Input::ClientJoined { client: ClientId(1) });
    forget(&mut env, 1, data_set("a"));
    commit_entries(&mut env);
    env.expect(&["w1 < free 1", "c1 < worker 1", "c1 < done: 0 moved"]);
    assert!(env.scheduler.jobs().is_empty());
}

#[test]
fn keeping_a_released_output_recomputes_it() {
    let mut env = Env::new(&[1]);
    env.discarding_effects(|env| {
        env.submit(vec![intermediate(0, &[]), spec(1, &[0])]);
        (0..2).for_each(|index| env.finish(1, index, 1));
    });
    assert_eq!(env.state(0), TaskState::Released);
    keep(&mut env, 0, data_set("a"), &[0]);
    env.expect(&["w1 < compute 0#2"]);
}

#[test]
fn scattered_dependencies_are_kept_with_the_data_set() {
    let mut env = Env::new(&[1, 1]);
    env.discarding_effects(|env| {
        env.scatter(0, 50, &[1]);
        env.submit(vec![spec(1, &[0])]);
        env.finish(1, 1, 1);
    });
    keep(&mut env, 0, data_set("a"), &[1]);
    let persisted_entry = commit_keep(&mut env);
    assert_eq!(persisted_entry.values, [(0, 50)]);
    env.expect(&["c0 < done: 0 moved"]);
    env.release(&[0, 1]);
    lose_client(&mut env, 0);
    env.expect(&[]);
    // The value is persisted too, so that the lost output can be recomputed.
    env.discarding_effects(|env| env.replica(2, 0));
    env.lose(1);
    env.expect(&["w2 < gone 1", "w2 < compute 1#2 (0@2)"]);
}

#[test]
fn failover_restores_kept_outputs_and_recomputes_lost_ones() {
    let persisted_entry = |name, wanted: Vec<u32>| {
        let tasks = vec![intermediate(1, &[0]), intermediate(2, &[1]), intermediate(4, &[2]), intermediate(5, &[4, 3])];
        KeptEntry { name, job: JobId(0), label: "job".into(), tasks, values: vec![(0, 50), (3, 50)], wanted }
    };
    let mut env = Env::recovering(Term(1), |config| (config.send_ahead, config.stealing) = (false, false));
    env.input(Input::Restored(Arc::new(persisted_entry(data_set("a"), vec![2]))));
    env.input(Input::Restored(Arc::new(persisted_entry(KeptName::Job(JobId(0)), vec![4, 5]))));
    env.discarding_effects(|env| {
        env.join(1, 1);
        env.input(Input::ClientJoined { client: ClientId(1) });
    });
    env.inventory(1, &[(0, 0, 50), (2, 1, 10), (7, 1, 10)], &[]);
    // Requests about persisted outputs wait until the recovery is over.
    watch(&mut env, 1, &[2, 4]);
    env.client(1, FromClient::Kept { token: 1, name: data_set("a") });
    forget(&mut env, 1, data_set("b"));
    env.expect(&[]);
    env.input(Input::Recovered);
    env.expect(&[
        "w1 < compute 4#t1.1 (2@1)",
        "c1 < finished 2: 10 bytes at 1",
        "c1 < kept: Some([TaskId(0.2)])",
        "c1 < done: 0 movedthere is no dataset b",
    ]);
    // Value 3 is lost, and task 5 fails because of it.
    assert_eq!((env.state(1), env.state(5)), (TaskState::Released, TaskState::Erred));
    env.client(1, FromClient::Jobs { token: 1 });
    let lines = env.take();
    assert!(lines[0].contains("has_client: false, is_detached: true, data_sets: [\"a\"]"), "{lines:?}");
    // The job's client comes back and restores further tasks of the job.
    env.discarding_effects(|env| env.resume(2));
    env.restore_chunk(2, vec![spec(2, &[1]), spec(7, &[2]), spec(8, &[7])], &[], &[], Some(9));
    env.expect(&[
        "w1 < compute 8#t1.1 (7@1)",
        "c2 < accepted",
        "c2 < finished 2: 10 bytes at 1",
        "c2 < finished 7: 10 bytes at 1",
    ]);
    lose_client(&mut env, 2);
    env.expect(&["w1 < cancel 8#t1.1", "w1 < free 7"]);
    env.finish(1, 4, crate::ids::Attempt::first_of(Term(1)).0 + 1);
    env.expect(&["c1 < finished 4: 10 bytes at 1"]);
    for name in [data_set("a"), KeptName::Job(JobId(0))] {
        forget(&mut env, 1, name);
        commit_entries(&mut env);
    }
    env.take();
    assert!(env.scheduler.jobs().is_empty());
}

#[test]
fn output_of_an_unknown_function_is_kept_while_in_memory() {
    let mut foreign = intermediate(1, &[]);
    foreign.kind = crate::ids::KindId(99);
    let persisted_entry = KeptEntry {
        name: data_set("a"),
        job: JobId(0),
        label: "job".into(),
        tasks: vec![foreign, intermediate(2, &[0])],
        values: vec![],
        wanted: vec![1, 2, 3],
    };
    let mut env = Env::recovering(Term(1), |_| {});
    env.input(Input::Restored(Arc::new(persisted_entry)));
    env.join(1, 1);
    env.inventory(1, &[(1, 1, 10)], &[]);
    env.input(Input::Recovered);
    env.expect(&["w1 < worker 1"]);
    assert_eq!((env.state(1), env.state(2), env.state(3)), (TaskState::Memory, TaskState::Erred, TaskState::Forgotten));
    env.input(Input::Logged(LedgerEntry::Forget(data_set("a"))));
    env.expect(&["w1 < free 1"]);
    assert!(env.scheduler.jobs().is_empty());
}

#[test]
fn before_protocol_15_a_kept_task_whose_function_this_binary_lacks_fails_for_that_reason() {
    let mut foreign = intermediate(0, &[]);
    foreign.kind = crate::ids::KindId(0x63);
    let persisted_entry = KeptEntry {
        name: KeptName::Job(JobId(0)),
        job: JobId(0),
        label: "job".into(),
        tasks: vec![foreign, intermediate(1, &[0])],
        values: vec![],
        wanted: vec![0, 1],
    };
    let mut env = Env::recovering(Term(1), |_| {});
    env.discarding_effects(|env| {
        env.input(Input::OfProtocol(14));
        env.input(Input::Restored(Arc::new(persisted_entry)));
        env.input(Input::Recovered);
        env.input(Input::ClientJoined { client: ClientId(1) });
    });
    watch(&mut env, 1, &[0, 1]);
    let failure = "task kind 0000000000000063 (0.0) is not in the nodes' program, or has another signature or version \
                   there: start the nodes from a program that has it";
    env.expect(&[&format!("c1 < failed 0: {failure}"), &format!("c1 < failed 1: {failure}")]);
}

#[test]
fn job_ids_are_reserved_before_they_are_used() {
    let mut env = Env::recovering(Term(1), |_| {});
    env.input(Input::ClientJoined { client: ClientId(0) });
    let limit = Scheduler::jobs_below(JobId(10));
    let mut used = 0;
    let mut open = |env: &mut Env| {
        env.client(0, FromClient::OpenJob { name: String::new(), token: 0 });
        used += 1;
        used
    };
    let new_limit = loop {
        let used = open(&mut env);
        let entries = env.take_to_log();
        if let [LedgerEntry::JobsBelow(new_limit)] = entries.as_slice() {
            assert!(10 + used < limit.0, "too late: {used}");
            break *new_limit;
        }
        env.take();
        // A large number of open jobs would make the test slow.
        lose_client(&mut env, 0);
        env.input(Input::ClientJoined { client: ClientId(0) });
    };
    assert!(new_limit > limit);
    open(&mut env);
    assert!(env.take_to_log().is_empty());
    // The scheduler asks again if the ledger did not record the entry.
    env.input(Input::NotLogged {
        entry: LedgerEntry::JobsBelow(new_limit),
        problem: "no quorum".into(),
        was_proposed: true,
    });
    open(&mut env);
    assert_eq!(env.take_to_log(), [LedgerEntry::JobsBelow(new_limit)]);
    env.input(Input::Logged(LedgerEntry::JobsBelow(new_limit)));
    open(&mut env);
    assert!(env.take_to_log().is_empty());
}
