//! Tests of task labels.

use std::sync::Arc;

use super::env::{Env, spec, task};
use crate::ids::{Attempt, ClientId, JobId, KindId, Term};
use crate::label::{LABELS_MAX, Label};
use crate::protocol::{Input, LedgerEntry, LedgerState};
use crate::query::{Query, Report};
use crate::spec::TaskSpec;
use crate::wire::{FromClient, FromWorker, KeptName, ToWorker};

/// A label of the function `work`.
fn label(text: &str) -> Label {
    Label { function: KindId(1), text: text.to_owned() }
}

fn labelled(index: u32, inputs: &[u32], text: &str) -> TaskSpec {
    TaskSpec { kind: label(text).kind(), ..spec(index, inputs) }
}

fn register_labels(env: &mut Env, client: u32, texts: &[&str]) {
    env.client(client, FromClient::Labels { labels: texts.iter().map(|text| label(text)).collect() });
}

/// Client 0 with the tasks 0 and 2 of the label `load`, which needs nothing, 1 of the label `clean`, and 3 without one.
fn with_labels(nthreads: &[u32]) -> Env {
    let mut env = Env::new(nthreads);
    register_labels(&mut env, 0, &["load", "clean"]);
    let tasks = vec![labelled(0, &[], "load"), labelled(1, &[0], "clean"), labelled(2, &[], "load"), spec(3, &[])];
    env.discarding_effects(|env| env.submit(tasks));
    env
}

/// The names in the progress of job 0, each with its number of tasks.
fn progress(env: &Env) -> Vec<(String, u64)> {
    let Report::Progress(functions) = env.scheduler.report(&Query::Progress { job: Some(JobId(0)) }) else {
        panic!("not the progress");
    };
    let tasks = |states: &[(_, u64)]| states.iter().map(|(_, count)| count).sum::<u64>();
    functions.into_iter().map(|function| (function.name, function.forgotten + tasks(&function.states))).collect()
}

fn expected(counts: &[(&str, u64)]) -> Vec<(String, u64)> {
    counts.iter().map(|(name, count)| ((*name).to_owned(), *count)).collect()
}

#[test]
fn tasks_are_counted_by_label() {
    assert_eq!(progress(&with_labels(&[])), expected(&[("clean", 1), ("load", 2), ("work", 1)]));
}

#[test]
fn forgotten_tasks_stay_counted_by_label() {
    let mut env = with_labels(&[4]);
    env.finish(1, 2, 1);
    env.release(&[2]);
    assert_eq!(progress(&env), expected(&[("clean", 1), ("load", 2), ("work", 1)]));
}

#[test]
fn equal_labels_of_two_functions_are_counted_together() {
    let mut env = Env::new(&[]);
    let other = Label { function: KindId(2), text: "load".to_owned() };
    env.client(0, FromClient::Labels { labels: vec![label("load"), other.clone()] });
    env.submit(vec![labelled(0, &[], "load"), TaskSpec { kind: other.kind(), ..spec(1, &[]) }]);
    assert_eq!(progress(&env), expected(&[("load", 2)]));
}

#[test]
fn assignment_carries_the_function_id() {
    let mut env = Env::new(&[1]);
    register_labels(&mut env, 0, &["load"]);
    env.submit(vec![labelled(0, &[], "load")]);
    let orders = env.take_to_workers();
    let [ToWorker::Compute(assignment)] = &orders[..] else { panic!("not one task") };
    assert_eq!(assignment.kind, KindId(1));
}

#[test]
fn the_nodes_of_a_grouped_graph_are_labels() {
    let Report::Graph(graph) = with_labels(&[]).scheduler.report(&Query::Graph { job: JobId(0), tasks_max: 1 }) else {
        panic!("not a graph");
    };
    assert_eq!(graph.nodes.iter().map(|node| node.name.as_str()).collect::<Vec<_>>(), ["load", "clean", "work"]);
}

#[test]
fn an_explanation_names_the_label() {
    let mut env = with_labels(&[]);
    env.client(0, FromClient::Explain { token: 1, task: task(1) });
    assert!(env.take()[0].contains("task clean (0.1) waits"));
}

#[test]
fn a_failure_names_the_label() {
    let mut env = with_labels(&[4]);
    env.fail(1, 2, 1);
    assert!(env.take().concat().contains("load"));
}

#[test]
fn task_stream_keeps_a_label_after_its_job_closes() {
    let mut env = Env::new(&[1]);
    env.stream(0);
    env.input(Input::ClientJoined { client: ClientId(1) });
    env.client(1, FromClient::OpenJob { name: "short".into(), token: 0 });
    register_labels(&mut env, 1, &["load"]);
    let mut short = labelled(0, &[], "load");
    short.task.job = JobId(1);
    env.client(1, FromClient::Submit { job: JobId(1), token: 1, kinds: vec![], tasks: vec![short.clone()] });
    let ended = FromWorker::Finished { task: short.task, attempt: Attempt(1), nbytes: 1, run_us: 1, inline: None };
    env.worker(1, ended);
    env.input(Input::ClientLost { client: ClientId(1) });
    assert_eq!(env.stream(0).kinds, [(short.kind, "load".to_owned())]);
}

#[test]
fn run_time_is_estimated_per_label() {
    let mut env = with_labels(&[4]);
    env.finish_with(1, 2, 1, 10, 3_000);
    env.finish_with(1, 3, 1, 10, 900_000);
    let kinds = &env.scheduler.cluster.kinds;
    assert_eq!(kinds.expected_us(kinds.find(label("load").kind()).unwrap(), env.scheduler.cluster.rules), 3_000);
}

#[test]
fn new_label_does_not_inherit_the_run_time_of_its_function() {
    let sent_at_once = |protocol| {
        let mut env = Env::new(&[1]);
        env.input(Input::OfProtocol(protocol));
        register_labels(&mut env, 0, &["tiny", "load"]);
        env.submit(vec![labelled(0, &[], "tiny")]);
        env.finish_with(1, 0, 1, 10, 10);
        env.take();
        env.submit((1..=50).map(|index| labelled(index, &[], "load")).collect());
        env.take_to_workers().len()
    };
    assert_eq!([10, 7].map(sent_at_once), [2, 50]);
}

#[test]
fn unregistered_label_is_rejected() {
    let mut env = Env::new(&[]);
    env.submit(vec![labelled(0, &[], "load")]);
    assert!(env.take()[0].contains("rejected"));
}

#[test]
fn a_client_has_a_limited_number_of_labels() {
    let mut env = Env::new(&[]);
    let labels = (0..=LABELS_MAX).map(|number| label(&number.to_string())).collect();
    env.client(0, FromClient::Labels { labels });
    assert_eq!(env.scheduler.cluster.kinds.ref_counts().count(), LABELS_MAX);
}

#[test]
fn multi_line_label_is_rejected() {
    let mut env = Env::new(&[]);
    register_labels(&mut env, 0, &["one\ntwo", ""]);
    assert_eq!(env.scheduler.cluster.kinds.ref_counts().count(), 0);
}

#[test]
fn a_label_ends_with_its_client_and_jobs() {
    let mut env = with_labels(&[]);
    env.input(Input::ClientLost { client: ClientId(0) });
    assert_eq!(env.scheduler.cluster.kinds.ref_counts().count(), 0);
}

#[test]
fn label_numbers_are_reused() {
    let mut env = with_labels(&[]);
    env.input(Input::ClientLost { client: ClientId(0) });
    env.input(Input::ClientJoined { client: ClientId(1) });
    register_labels(&mut env, 1, &["sort"]);
    let kinds = &env.scheduler.cluster.kinds;
    assert_eq!(kinds.ref_counts().map(|(kind, _)| kinds.name(kind)).collect::<Vec<_>>(), ["sort"]);
}

#[test]
fn client_registers_its_labels_again_after_a_failover() {
    let mut env = Env::recovering(Term(1), |_| {});
    env.resume(0);
    register_labels(&mut env, 0, &["load"]);
    env.restore(0, vec![labelled(0, &[], "load")], 1);
    env.input(Input::Recovered);
    assert_eq!(progress(&env), expected(&[("load", 1)]));
}

/// The ledger after a client has detached the job with these labels.
fn detach_job() -> LedgerState {
    let mut env = with_labels(&[]);
    env.client(0, FromClient::Keep { token: 5, name: KeptName::Job(JobId(0)), job: JobId(0), wanted: vec![1, 3] });
    let mut ledger = LedgerState::default();
    loop {
        let entries = env.take_to_log();
        if entries.is_empty() {
            return ledger;
        }
        for entry in entries {
            ledger.apply(entry.clone());
            env.input(Input::Logged(entry));
        }
    }
}

#[test]
fn the_ledger_keeps_tasks_with_their_functions() {
    let ledger = detach_job();
    let kinds = ledger.kept.values().flat_map(|kept| kept.tasks.clone()).map(|spec| spec.kind);
    assert_eq!(kinds.collect::<Vec<_>>(), [KindId(1); 3]);
}

#[test]
fn the_labels_of_a_detached_job_survive_the_scheduler() {
    let ledger = detach_job();
    let mut env = Env::recovering(Term(1), |_| {});
    ledger.restored().into_iter().for_each(|input| env.input(input));
    env.input(Input::Recovered);
    assert_eq!(progress(&env), expected(&[("clean", 1), ("load", 1), ("work", 1)]));
}

#[test]
fn invalid_kept_labels_are_ignored() {
    let ledger = detach_job();
    let mut env = Env::recovering(Term(1), |_| {});
    ledger.kept.values().cloned().for_each(|kept| env.input(Input::Restored(kept)));
    for mut labels in ledger.labels.values().cloned() {
        Arc::make_mut(&mut labels).tasks.iter_mut().for_each(|(_, label_index)| *label_index += 7);
        env.input(Input::RestoredLabels { labels, weight: None });
    }
    env.input(Input::Recovered);
    assert_eq!(progress(&env), expected(&[("work", 3)]));
}

#[test]
fn a_job_without_labels_adds_no_entry_for_them() {
    let mut env = Env::new(&[]);
    env.submit(vec![spec(0, &[])]);
    env.client(0, FromClient::Keep { token: 5, name: KeptName::Job(JobId(0)), job: JobId(0), wanted: vec![0] });
    env.take_to_log().into_iter().for_each(|entry| env.input(Input::Logged(entry)));
    assert!(!env.take_to_log().iter().any(|entry| matches!(entry, LedgerEntry::Label(_))));
}
