//! Profiles of running tasks, on real clusters inside this process.

use std::sync::atomic::{AtomicBool, Ordering};

use starling::inspect::NodeId;
use starling::{ClientError, Cluster, LocalOptions, Profile, ProfileError};

use crate::common::with_timeout;

/// The duration of each profile.
const SECONDS: f32 = 0.1;

/// Spins until the flag is set.
#[inline(never)]
fn turn_the_crank(should_stop: &AtomicBool) {
    while !should_stop.load(Ordering::Relaxed) {
        std::hint::spin_loop();
    }
}

static SHOULD_STOP: AtomicBool = AtomicBool::new(false);

#[starling::task]
fn grind() {
    turn_the_crank(&SHOULD_STOP);
}

/// Starts a cluster with one worker that has one thread.
async fn cluster() -> Cluster {
    Cluster::local_with(LocalOptions { nthreads: 1, ..LocalOptions::new(1) }).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_profile_names_the_hot_function_of_a_busy_worker() {
    let cluster = cluster().await;
    let grinding = cluster.submit(grind::task());
    let profile = with_timeout(async {
        loop {
            let profile = cluster.profile(None, SECONDS).await.unwrap();
            if profile.samples > 0 {
                return profile;
            }
        }
    })
    .await;
    SHOULD_STOP.store(true, Ordering::Relaxed);
    grinding.wait().await.unwrap();
    let is_named = |frame: &String| frame.ends_with("turn_the_crank");
    let is_expected =
        profile.stacks.iter().any(|stack| stack.function.ends_with("::grind") && stack.frames.iter().any(is_named));
    assert!(is_expected, "{profile:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_without_tasks_has_an_empty_profile() {
    assert_eq!(cluster().await.profile(None, SECONDS).await.unwrap(), Profile::default());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_a_worker_cannot_be_profiled() {
    let refused = cluster().await.profile(Some(NodeId::default()), SECONDS).await;
    assert!(matches!(refused, Err(ProfileError::Client(ClientError::NoSuchWorker { .. }))), "{refused:?}");
}
