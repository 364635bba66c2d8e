//! Tests of progress and graph queries.

use super::env::{Env, spec, task};
use crate::ids::JobId;
use crate::query::{FunctionProgress, GraphNode, JobGraph, Query, Report};
use crate::task_state::TaskState;

/// Two tasks that no worker may run, and one that needs the first of them.
fn without_workers() -> Env {
    let mut env = Env::new(&[]);
    env.discarding_effects(|env| env.submit(vec![spec(0, &[]), spec(1, &[]), spec(2, &[0])]));
    env
}

fn run_query(env: &Env, query: Query) -> Report {
    env.scheduler.report(&query)
}

#[test]
fn the_tasks_of_a_function_are_counted_by_state() {
    let states = vec![(TaskState::Waiting, 1), (TaskState::NoWorker, 2)];
    let expected = FunctionProgress { job: JobId(0), name: "work".to_owned(), states, forgotten: 0 };
    assert_eq!(run_query(&without_workers(), Query::Progress { job: None }), Report::Progress(vec![expected]));
}

#[test]
fn forgotten_tasks_stay_counted() {
    let mut env = Env::new(&[1]);
    env.discarding_effects(|env| {
        env.submit(vec![spec(0, &[])]);
        env.finish(1, 0, 1);
        env.release(&[0]);
    });
    let expected = FunctionProgress { name: "work".to_owned(), forgotten: 1, ..FunctionProgress::default() };
    assert_eq!(run_query(&env, Query::Progress { job: Some(JobId(0)) }), Report::Progress(vec![expected]));
}

#[test]
fn state_query_respects_its_limit() {
    let query = Query::InState { state: TaskState::NoWorker, job: None, limit: 1 };
    let expected = Report::Tasks { tasks: vec![(task(0), "work".to_owned())], more: true };
    assert_eq!(run_query(&without_workers(), query), expected);
}

#[test]
fn the_graph_of_a_small_job_has_its_tasks() {
    let node = |index, state| GraphNode { name: "work".to_owned(), task: Some(task(index)), states: vec![(state, 1)] };
    let nodes = vec![node(0, TaskState::NoWorker), node(1, TaskState::NoWorker), node(2, TaskState::Waiting)];
    let expected = JobGraph { nodes, edges: vec![(0, 2, 1)] };
    let query = Query::Graph { job: JobId(0), tasks_max: 3 };
    assert_eq!(run_query(&without_workers(), query), Report::Graph(expected));
}

#[test]
fn the_graph_of_a_large_job_has_its_functions() {
    let states = vec![(TaskState::Waiting, 1), (TaskState::NoWorker, 2)];
    let nodes = vec![GraphNode { name: "work".to_owned(), task: None, states }];
    let query = Query::Graph { job: JobId(0), tasks_max: 2 };
    assert_eq!(run_query(&without_workers(), query), Report::Graph(JobGraph { nodes, edges: vec![(0, 0, 1)] }));
}
