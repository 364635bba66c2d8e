//! A worker of a `LocalCluster`, from its start to the end of its lifetime.

use std::time::Duration;

use starling_actors::{MeshOptions, Node, NodeConfig};
use starling_pyhost::{AddedSlots, has_seceded_work};
use starling_runtime::mesh::Mesh;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::config::dask_settings::Lifetime;
use crate::error::CliError;
use crate::node::launch::lifetime::add_jitter;
use crate::node::run_loop::RETIRE_TIMEOUT;

/// A worker in the companion's process.
pub(super) struct LocalWorker {
    node: Node,
    slots: AddedSlots,
    config: NodeConfig,
    options: MeshOptions,
    /// The scheduler's mesh, which has the current secret.
    scheduler: Mesh,
}

impl LocalWorker {
    /// Starts a worker, and waits until it has registered.
    pub(super) async fn start(
        config: NodeConfig,
        options: MeshOptions,
        scheduler: Mesh,
    ) -> Result<LocalWorker, CliError> {
        let slots = AddedSlots::new(config.nthreads as usize);
        let node =
            Node::start_with(NodeConfig { secret: scheduler.secret(), ..config.clone() }, options.clone()).await?;
        Ok(LocalWorker { node, slots, config, options, scheduler })
    }

    /// Returns once the worker and its successors have stopped. `on_last_stop` runs before the last node has left.
    pub(super) async fn run(
        mut self,
        lifetime: Option<Lifetime>,
        mut is_closing: watch::Receiver<bool>,
        on_last_stop: impl Future<Output = ()>,
    ) {
        loop {
            let mut successor = None;
            tokio::select! {
                _ = is_closing.wait_for(|is_closing| *is_closing) => {}
                () = self.serve(lifetime, &mut successor) => {}
            }
            let Some(successor) = successor else { break };
            std::mem::replace(&mut self, successor).stop().await;
        }
        on_last_stop.await;
        self.stop().await;
    }

    /// Returns when the node has stopped, or has retired after its lifetime.
    async fn serve(&self, lifetime: Option<Lifetime>, successor: &mut Option<LocalWorker>) {
        let Some(Lifetime { duration_ms, stagger_ms, restart }) = lifetime else {
            self.node.stopped().await;
            return;
        };
        let duration =
            add_jitter(Duration::from_millis(duration_ms), Duration::from_millis(stagger_ms), rand::random());
        if timeout(duration, self.node.stopped()).await.is_ok() {
            return;
        }
        // A successor that starts first can take over the outputs, but must not offer the same resources meanwhile.
        if restart && self.config.resources.values().all(|amount| amount.0 == 0) {
            *successor = self.start_successor().await;
        }
        self.node.retire_after_tasks(RETIRE_TIMEOUT, has_seceded_work).await;
        if restart && successor.is_none() {
            *successor = self.start_successor().await;
        }
    }

    async fn start_successor(&self) -> Option<LocalWorker> {
        let started = LocalWorker::start(self.config.clone(), self.options.clone(), self.scheduler.clone()).await;
        started.inspect_err(|error| tracing::error!(%error, "a worker could not be restarted")).ok()
    }

    async fn stop(self) {
        let LocalWorker { node, slots, .. } = self;
        // This blocks while a process starts, and must not delay the other nodes' gossip.
        let id = node.id();
        let _ = tokio::task::spawn_blocking(move || slots.end_processes_of(id)).await;
        node.shutdown().await;
    }
}
