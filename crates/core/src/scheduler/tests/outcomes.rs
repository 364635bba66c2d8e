//! Tests of what outlasts a task: its outcome, and its failure.

use super::env::{Env, intermediate, spec, task};
use crate::ids::Term;
use crate::outcomes::Outcomes;
use crate::protocol::Input;
use crate::query::{FailurePage, Query, Report};
use crate::scheduler::failure_history::FAILURES_MAX;
use crate::task_state::TaskState;
use crate::wire::FromClient;

/// The outcomes of the only job, which must be those of its only function too.
fn outcomes(env: &Env) -> Outcomes {
    let Report::JobOutcomes(jobs) = env.scheduler.report(&Query::JobOutcomes) else { panic!("another report") };
    let Report::FunctionOutcomes(functions) = env.scheduler.report(&Query::FunctionOutcomes) else {
        panic!("another report")
    };
    assert_eq!((jobs.len(), functions.len(), jobs[0].1), (1, 1, functions[0].1));
    jobs[0].1
}

fn failures(env: &Env, since: u64) -> FailurePage {
    let Report::Failures(page) = env.scheduler.report(&Query::Failures { since }) else { panic!("another report") };
    page
}

#[test]
fn only_a_task_with_an_output_has_succeeded() {
    let mut env = Env::new(&[3]);
    env.discarding_effects(|env| {
        env.submit(vec![spec(0, &[]), spec(1, &[]), spec(2, &[1]), spec(3, &[])]);
        env.finish(1, 0, 1);
        env.fail(1, 1, 1);
        env.client(0, FromClient::Cancel { tasks: vec![task(3)] });
    });
    let expected = Outcomes { succeeded: 1, failed: 1, cancelled: 1, never_ran: 1, unknown: 0 };
    assert_eq!(outcomes(&env), expected);
    env.discarding_effects(|env| env.release(&[0, 1, 2, 3]));
    assert_eq!((env.state(1), outcomes(&env)), (TaskState::Forgotten, expected));
}

#[test]
fn a_task_that_is_released_before_it_has_a_worker_never_ran() {
    let mut env = Env::new(&[]);
    env.discarding_effects(|env| {
        env.submit(vec![intermediate(0, &[]), spec(1, &[0])]);
        env.release(&[1]);
    });
    assert_eq!(outcomes(&env), Outcomes { never_ran: 2, ..Outcomes::default() });
}

#[test]
fn a_retried_task_counts_once() {
    let mut env = Env::new(&[1]);
    env.discarding_effects(|env| {
        env.submit(vec![spec(0, &[])]);
        env.fail(1, 0, 1);
        env.client(0, FromClient::Retry { token: 1, tasks: vec![task(0)] });
    });
    assert_eq!(outcomes(&env), Outcomes::default());
    env.discarding_effects(|env| env.finish(1, 0, 2));
    assert_eq!(outcomes(&env), Outcomes { succeeded: 1, ..Outcomes::default() });
}

#[test]
fn after_a_failover_the_ancestors_of_an_output_have_succeeded() {
    let mut env = Env::recovering(Term(2), |_| {});
    env.discarding_effects(|env| {
        env.join(1, 1);
        env.inventory(1, &[(2, 1, 100)], &[]);
        env.resume(0);
        env.restore(0, vec![intermediate(0, &[]), intermediate(1, &[0]), spec(2, &[1])], 3);
        env.input(Input::Recovered);
    });
    assert_eq!(outcomes(&env), Outcomes { succeeded: 3, ..Outcomes::default() });
}

#[test]
fn a_failure_outlasts_its_task_and_names_its_worker() {
    let mut env = Env::new(&[2]);
    env.discarding_effects(|env| {
        env.submit(vec![spec(0, &[]), spec(1, &[0]), spec(2, &[])]);
        env.fail(1, 0, 1);
        env.client(0, FromClient::Cancel { tasks: vec![task(2)] });
        env.release(&[0, 1, 2]);
    });
    let page = failures(&env, 0);
    assert_eq!((page.end, page.failures.len()), (1, 1));
    assert!(page.failures[0].message.starts_with("task work (0.0) on worker 1 failed: it broke"), "{page:?}");
    assert_eq!(failures(&env, 1).failures, []);
}

#[test]
fn only_the_latest_failures_are_kept() {
    let mut env = Env::new(&[1]);
    for index in 0..FAILURES_MAX as u32 + 5 {
        env.discarding_effects(|env| {
            env.submit(vec![spec(index, &[])]);
            env.fail(1, index, 1);
            env.release(&[index]);
        });
    }
    let page = failures(&env, 0);
    assert_eq!((page.failures.len(), page.failures[0].task), (FAILURES_MAX, task(5)));
}
