//! Tests of the demand for workers, and of workers that an autoscaler retires.

use std::sync::Arc;

use super::env::{Env, spec, task};
use crate::ids::{ClientId, JobId, NodeId, Term};
use crate::protocol::{ClientMessage, Input, WorkerMessage};
use crate::scaling::Demand;
use crate::spec::{Amount, Requirements, TaskSpec};
use crate::wire::PinKind;

const TARGET_US: u64 = 5_000_000;

fn demand(env: &Env) -> Demand {
    env.scheduler.cluster.demand(TARGET_US)
}

fn with_tasks(nthreads: &[u32], count: u32, requirements: Requirements) -> Env {
    let requiring = |mut spec: TaskSpec| {
        spec.options.requirements = Some(Arc::new(requirements.clone()));
        spec
    };
    let mut env = Env::new(nthreads);
    env.discarding_effects(|env| env.submit((0..count).map(|index| requiring(spec(index, &[]))).collect()));
    env
}

fn shrink(env: &mut Env, workers: &[u8]) {
    env.client(0, ClientMessage::Shrink { nodes: workers.iter().map(|worker| NodeId([*worker; 32])).collect() });
}

#[test]
fn the_demand_follows_the_measured_run_time() {
    let mut env = with_tasks(&[1], 101, Requirements::default());
    assert_eq!(demand(&env).threads, 11);
    env.finish_with(1, 0, 1, 10, 2_000_000);
    assert_eq!((demand(&env).threads, demand(&env).desired_workers()), (40, 40));
}

#[test]
fn long_tasks_get_a_thread_each_before_the_first_has_ended() {
    let mut env = with_tasks(&[2], 7, Requirements::default());
    env.tick_after(60_000_000);
    assert_eq!((demand(&env).threads, demand(&env).desired_workers()), (7, 4));
}

#[test]
fn chains_get_a_thread_each() {
    let mut env = Env::new(&[1]);
    env.submit((0..300_u32).map(|index| spec(index, index.checked_sub(3).as_slice())).collect());
    assert_eq!(demand(&env).threads, 3);
}

#[test]
fn large_job_is_estimated_from_a_sample() {
    assert_eq!(demand(&with_tasks(&[], 30_000, Requirements::default())).threads, 3_000);
}

#[test]
fn tasks_that_new_workers_could_not_run_add_no_demand() {
    let gpu = Requirements { resources: [("gpu".to_owned(), Amount::whole(1))].into(), ..Requirements::default() };
    let demand = demand(&with_tasks(&[1], 100, gpu));
    assert_eq!((demand.threads, demand.lacks_worker), (0, true));
}

#[test]
fn worker_named_by_a_restriction_stays() {
    let mut env =
        with_tasks(&[1, 1], 100, Requirements { workers: vec!["worker 1".into()], ..Requirements::default() });
    assert_eq!(demand(&env).desired_workers(), 1);
    shrink(&mut env, &[1]);
    env.expect(&[]);
}

#[test]
fn a_leaving_worker_stays_if_its_task_pins_an_output() {
    let mut env = with_tasks(&[1], 1, Requirements::default());
    env.join(2, 1);
    env.discarding_effects(|env| shrink(env, &[1]));
    env.worker(1, WorkerMessage::Pin { task: task(0), kind: Some(PinKind::Local) });
    env.finish(1, 0, 1);
    shrink(&mut env, &[1]);
    env.expect(&["c0 < finished 0: 10 bytes at 1"]);
    assert!(demand(&env).workers.last().is_some_and(|worker| worker.is_pinned && !worker.is_retiring));
}

#[test]
fn the_workers_with_the_least_data_are_surplus() {
    let mut env = Env::new(&[1, 1, 1]);
    env.scatter(0, 100, &[1]);
    env.scatter(1, 50, &[1, 2]);
    let demand = demand(&env);
    let surplus: Vec<&str> = demand.surplus().iter().map(|worker| worker.name.as_str()).collect();
    assert_eq!((surplus, demand.nbytes), (vec!["worker 3", "worker 2"], 150));
}

#[test]
fn the_last_workers_leave_only_when_they_are_empty() {
    let mut env = Env::new(&[1, 1]);
    env.discarding_effects(|env| env.scatter(0, 100, &[1]));
    shrink(&mut env, &[1, 2]);
    env.expect(&[]);
    env.discarding_effects(|env| env.release(&[0]));
    shrink(&mut env, &[1, 2]);
    env.expect(&["w1 < leave", "w2 < leave"]);
}

#[test]
fn value_on_a_dismissed_worker_is_requested_again() {
    let mut env = Env::new(&[1]);
    env.client(0, ClientMessage::OfferResend { job: JobId(0) });
    env.discarding_effects(|env| shrink(env, &[1]));
    env.scatter(0, 100, &[1]);
    assert!(env.take().contains(&"c0 < recomputing 0".to_owned()));
    env.lose(1);
    assert_eq!(demand(&env).desired_workers(), 1);
}

#[test]
fn a_new_scheduler_reports_no_demand_before_it_knows_its_workers() {
    let mut env = Env::recovering(Term(2), |_| {});
    env.input(Input::ClientJoined { client: ClientId(0) });
    env.client(0, ClientMessage::Demand { token: 1, target_us: TARGET_US });
    env.expect(&[]);
    env.input(Input::Recovered);
    assert!(env.take()[0].starts_with("c0 < report: Demand"));
}

#[test]
fn client_without_resend_learns_immediately_of_a_dismissed_worker() {
    let mut env = Env::new(&[1]);
    env.discarding_effects(|env| shrink(env, &[1]));
    env.scatter(0, 100, &[1]);
    let effects = env.take();
    assert!(effects.iter().any(|effect| effect.starts_with("c0 < failed 0")), "{effects:?}");
}
