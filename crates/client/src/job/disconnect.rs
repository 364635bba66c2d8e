//! Graceful disconnect when the last handle on the client is dropped.
//!
//! If a client announces that it is leaving, the scheduler releases its outputs immediately. Otherwise the scheduler
//! notices the closed connections a second later. The announcement is therefore optional, but frees memory sooner.

use std::sync::mpsc;
use std::time::Duration;

use starling_runtime::mesh::Mesh;
use tokio::runtime::{Handle, RuntimeFlavor};

use starling_link::background::spawn_on;

use super::JobClient;
use super::fire_and_forget::HAND_OVER_TIMEOUT;

/// The maximum delay of program exit. Notifying the peers takes milliseconds, unless they are unresponsive.
const EXIT_DELAY_MAX: Duration = Duration::from_millis(300);

/// Notifies the other nodes that the client is leaving, and shuts down its mesh.
pub(super) fn disconnect(mesh: Mesh, runtime: &Handle) {
    run_before_exit(runtime, EXIT_DELAY_MAX, async move { mesh.shutdown().await });
}

/// Hands the fire-and-forget tasks over to the cluster, since the client may be about to disconnect.
pub(super) fn hand_over(client: &JobClient) {
    if client.owns_mesh()
        && client.task_to_hand_over().is_some()
        && let Some(route) = client.route()
    {
        run_before_exit(&route.runtime, HAND_OVER_TIMEOUT, client.hand_over_tasks());
    }
}

/// Runs `work` on the runtime of the client's links.
///
/// A program that returns from `main` drops its handles, then its runtime, and exits. So this blocks on the work when
/// called outside the runtime's tasks. Inside a task it does not block, since the runtime keeps running.
fn run_before_exit(runtime: &Handle, time_limit: Duration, work: impl Future<Output = ()> + Send + 'static) {
    let (done_tx, done_rx) = mpsc::sync_channel::<()>(1);
    // If the runtime has ended, the task is dropped at once, and the mesh closes.
    spawn_on(runtime, async move {
        work.await;
        drop(done_tx);
    });
    let is_multi_threaded = runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
    if is_multi_threaded && tokio::task::try_id().is_none() {
        // Both errors mean that there is nothing to wait for.
        let _ = done_rx.recv_timeout(time_limit);
    }
}
