//! The graceful end of a whole node, which its owner or any handle may ask for.

use std::sync::{Arc, OnceLock};

use starling_runtime::inbox::Inbox;
use starling_runtime::mesh::Mesh;
use starling_runtime::store::Store;
use tokio::runtime::Handle;
use tokio::sync::{OnceCell, watch};
use tokio::task::AbortHandle;

use super::departure::Departure;
use super::directory_actor::{self, DirectoryInput};
use super::quorum_member::QuorumMember;
use super::snapshots::SnapshotServer;
use super::threads::StopRequest;
use crate::node_config::Stopped;

pub(super) struct Shutdown {
    pub(super) departure: Arc<Departure>,
    /// The task that keeps the worker registered, once it runs.
    pub(super) registration_task: OnceLock<AbortHandle>,
    /// The snapshots that this node keeps for spawned actors.
    pub(super) snapshots: Arc<SnapshotServer>,
    pub(super) quorum_member: Option<QuorumMember>,
    /// The directory, on a node that may lead.
    pub(super) directory: Option<Inbox<DirectoryInput>>,
    pub(super) mesh: Mesh,
    pub(super) store: Arc<Store>,
    /// The runtime on which the node has started.
    pub(super) runtime: Handle,
    pub(super) stop: watch::Sender<Option<Stopped>>,
    pub(super) finished: OnceCell<()>,
}

impl Shutdown {
    /// Shuts the node down, or waits for the call that does.
    pub(super) async fn run(&self, request: StopRequest) {
        self.finished.get_or_init(|| self.take_steps(request)).await;
    }

    async fn take_steps(&self, request: StopRequest) {
        let departure = &self.departure;
        departure.drain().await;
        departure.finish(request).await;
        // Until here, a handler may need a task that only this node's worker has.
        if let Some(registration_task) = self.registration_task.get() {
            registration_task.abort();
        }
        self.snapshots.flush_hosts().await;
        if let Some(quorum_member) = &self.quorum_member {
            departure.hand_over(quorum_member).await;
        }
        // A leader without a successor still reads the table, and would log errors once the quorum has closed it.
        #[cfg(feature = "entities")]
        departure.entities.close();
        if let Some(quorum_member) = &self.quorum_member {
            quorum_member.quorum.clone().shutdown().await;
        }
        if let Some(directory) = &self.directory {
            directory_actor::leave(directory).await;
        }
        departure.actors.close();
        self.mesh.shutdown().await;
        // Deleting files may take long. This fails only if the runtime ends first, and then dropping the node closes
        // the store.
        let store = Arc::clone(&self.store);
        let _ = tokio::task::spawn_blocking(move || store.close()).await;
        self.report_stopped();
    }

    /// Shuts the node down when one of the program's actors calls `System::current().stop()`.
    pub(super) async fn run_on_system_stop(self: Arc<Shutdown>) {
        let exit_code = self.departure.threads.wait_for_system_stop().await;
        tracing::info!(exit_code, "an actor has stopped its actix system, so the node shuts down");
        Box::pin(self.run(StopRequest::default())).await;
    }

    /// Wakes those who wait for the node's end. An earlier reason stays.
    pub(super) fn report_stopped(&self) {
        self.stop.send_modify(|reason| {
            reason.get_or_insert(Stopped::Shutdown);
        });
    }
}
