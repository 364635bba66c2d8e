//! Tests of tasks that need a capability, such as a version of Python.

use std::sync::Arc;

use super::env::{Env, spec, task};
use crate::scheduler::TaskState;
use crate::spec::{Amount, Requirements, TaskSpec};

fn python(index: u32, inputs: &[u32]) -> TaskSpec {
    let mut spec = spec(index, inputs);
    let resources = [("python3.11".to_owned(), Amount(0))].into();
    spec.options.requirements = Some(Arc::new(Requirements { resources, ..Requirements::default() }));
    spec
}

/// A cluster whose only worker has the capability.
fn with_python() -> Env {
    let mut env = Env::with(&[], |_| {});
    env.discarding_effects(|env| env.join_with(1, &["python3.11=0"]));
    env
}

#[test]
fn a_capability_that_all_workers_have_changes_no_decision() {
    let effects = |task: fn(u32, &[u32]) -> TaskSpec| {
        let mut env = with_python();
        env.join_with(2, &["python3.11=0"]);
        env.submit((0..12).map(|index| if index < 6 { task(index, &[]) } else { task(index, &[index - 6]) }).collect());
        env.finish(1, 0, 1);
        env.take()
    };
    assert_eq!(effects(python), effects(spec));
}

#[test]
fn a_worker_that_joins_without_the_capability_gets_only_other_tasks() {
    let mut env = with_python();
    env.discarding_effects(|env| env.submit((0..6).map(|index| python(index, &[])).chain([spec(6, &[])]).collect()));
    env.join_with(2, &["python3.10=0"]);
    env.tick_after(10_000_000);
    let computed: Vec<String> = env.take().into_iter().filter(|line| line.contains("compute")).collect();
    assert_eq!(computed, ["w2 < compute 6#1"]);
    env.finish(1, 0, 1);
    env.expect(&["w1 < compute 2#1", "c0 < finished 0: 10 bytes at 1"]);
}

#[test]
fn a_task_waits_for_a_capable_worker_and_names_the_others() {
    let mut env = with_python();
    env.join_with(2, &[]);
    env.scatter(0, 10, &[2]);
    env.submit(vec![python(1, &[0])]);
    env.lose(1);
    assert_eq!(env.state(1), TaskState::NoWorker);
    let explanation = env.scheduler.explain(task(1)).to_string();
    assert!(explanation.ends_with("worker 2: does not run python3.11, which the task needs"), "{explanation}");
}
