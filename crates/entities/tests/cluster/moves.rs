//! Planned moves of shards, and the time that running handlers get.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::{join, try_join_all};
use serde::{Deserialize, Serialize};
use starling_entities::embed::ServiceConfig;
use starling_entities::{Context, Durable, Entity, Handler, Registered, entity};
use tokio::time::Instant;

use crate::network::{Node, pass_seconds};

#[derive(Default, Serialize, Deserialize)]
struct Job;

impl Entity for Job {
    const NAME: &str = "job";
}

impl Durable for Job {}

/// Takes this many seconds.
#[derive(Serialize, Deserialize)]
struct Work(u64);

impl Handler<Work> for Job {
    type Reply = ();

    async fn handle(&mut self, Work(seconds): Work, context: &mut Context<Job>) {
        context.resource::<Arc<AtomicUsize>>().unwrap().fetch_add(1, Ordering::Relaxed);
        pass_seconds(seconds).await;
    }
}

entity!(durable Job: Work);

/// Starts a host whose handlers count their starts.
async fn add_host(leader: &Node, number: u8, drain_seconds: u64, starts: &Arc<AtomicUsize>) -> Node {
    let config = ServiceConfig {
        drain_timeout: Duration::from_secs(drain_seconds),
        ..ServiceConfig::new(vec![Job::definition()])
    };
    config.resources.insert(Arc::clone(starts));
    leader.add_node(number, 16, config).await
}

async fn work(node: &Node, keys: usize, seconds: u64) {
    let job = |key: usize| node.entity::<Job>(key.to_string()).deadline(Duration::from_hours(1)).send(Work(seconds));
    try_join_all((0..keys).map(job)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_join_cuts_only_the_handlers_that_outlast_the_drain_timeout() {
    for (drain_seconds, must_cut) in [(20, false), (2, true)] {
        let (leader, starts) = (Node::leader().await, Arc::default());
        let first = add_host(&leader, 1, drain_seconds, &starts).await;
        let add_second = async {
            pass_seconds(1).await;
            add_host(&leader, 2, drain_seconds, &starts).await
        };
        let _second = join(work(&first, 2_000, 10), add_second).await;
        assert_eq!(starts.load(Ordering::Relaxed) > 2_000, must_cut);
    }
}

#[tokio::test(start_paused = true)]
async fn a_stopping_leader_waits_for_handlers_and_pauses_for_at_most_twenty_seconds() {
    let (leader, starts) = (Node::leader().await, Arc::default());
    let host = add_host(&leader, 1, 600, &starts).await;
    let pause = async || {
        pass_seconds(1).await;
        let started = Instant::now();
        leader.service.pause_before_new_leader(Some(started + Duration::from_secs(600))).await;
        started
    };
    let ((), started) = join(work(&host, 50, 10), pause()).await;
    assert_eq!((starts.load(Ordering::Relaxed), started.elapsed().as_secs()), (50, 9));

    pass_seconds(5).await;
    host.entity::<Job>("stuck").tell(Work(3_000)).await.unwrap();
    let started = pause().await;
    work(&host, 1, 0).await;
    assert_eq!(started.elapsed().as_secs(), 20);
}

#[tokio::test(start_paused = true)]
async fn a_tell_outlasts_a_move_that_takes_longer_than_its_deadline() {
    let (leader, starts) = (Node::leader().await, Arc::default());
    let (first, second) = (add_host(&leader, 1, 60, &starts).await, add_host(&leader, 2, 60, &starts).await);
    let jobs =
        Vec::from_iter((0..20).map(|key| second.entity::<Job>(key.to_string()).deadline(Duration::from_secs(25))));
    for job in &jobs {
        job.tell(Work(20)).await.unwrap();
    }
    let tell_during_move = async {
        pass_seconds(1).await;
        let job = |key: usize| second.entity::<Job>(format!("idle {key}")).deadline(Duration::from_secs(2));
        let idle_jobs = Vec::from_iter((0..500).map(job));
        pass_seconds(6).await;
        try_join_all(idle_jobs.iter().map(|job| job.tell(Work(0)))).await.unwrap();
        try_join_all(idle_jobs.iter().map(|job| job.flush())).await.unwrap();
    };
    join(first.service.leave(), tell_during_move).await;
    assert_eq!(starts.load(Ordering::Relaxed), 520);
}

#[tokio::test(start_paused = true)]
async fn a_node_leaves_at_the_deadline_of_its_shutdown() {
    let (leader, starts) = (Node::leader().await, Arc::default());
    let (first, second) = (add_host(&leader, 1, 30, &starts).await, add_host(&leader, 2, 30, &starts).await);
    let leave = async {
        pass_seconds(1).await;
        let started = Instant::now();
        first.service.leave_by(started + Duration::from_secs(10)).await;
        started.elapsed().as_secs()
    };
    assert_eq!(join(work(&second, 20, 100), leave).await.1, 10);
}
