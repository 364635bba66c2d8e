//! The cluster hosted in a companion process: a scheduler with its dashboard, and the workers of a `LocalCluster`.

use std::any::Any;
use std::collections::VecDeque;
use std::sync::Arc;

use futures::future::BoxFuture;
use starling_actors::{Cluster, Node, NodeConfig, NodeRole};
use starling_client::embed::{EmbeddedNodes, RECONNECT_TIMEOUT};
use starling_runtime::mesh::{Mesh, Multiaddr, link_in_memory};
use starling_runtime::secret::ClusterSecret;
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;

use super::local_worker::LocalWorker;
use super::shared_machine::SharedMachine;
use crate::cluster::local_secret::PublishedSecret;
use crate::config::dask_settings::{DaskSettings, Lifetime};
use crate::config::file::ConfigFile;
use crate::error::CliError;
use crate::node::dashboard::DashboardOptions;
use crate::node::devices;

/// The nodes of a companion. They shut down with its client.
pub(super) struct HostedCluster {
    /// The scheduler's addresses.
    pub(super) addrs: Vec<Multiaddr>,
    /// `None` if the secret file could not be written. In that case only the companion's client can use the cluster.
    pub(super) published_secret: Option<Arc<PublishedSecret>>,
    /// The scheduler's mesh, which has the current secret.
    mesh: Mesh,
    /// The scheduler's node and its dashboard, until they have left.
    scheduler: Mutex<Option<(Node, Box<dyn Any + Send>)>>,
    /// The configuration shared by all workers, except for name and secret.
    worker: NodeConfig,
    /// `None` if each worker has a memory limit and cores of its own.
    machine: Option<SharedMachine>,
    lifetime: Option<Lifetime>,
    /// The shares of the devices that no worker has. A worker that finds none has no devices.
    device_shares: Arc<Mutex<VecDeque<Vec<String>>>>,
    /// A task for each worker, which owns its node.
    workers: Mutex<JoinSet<()>>,
    is_closing: watch::Sender<bool>,
}

impl HostedCluster {
    /// Starts the scheduler.
    pub(super) async fn start(
        listen: Vec<Multiaddr>,
        secret: ClusterSecret,
        dashboard: &DashboardOptions,
        worker: NodeConfig,
        machine: Option<SharedMachine>,
    ) -> Result<HostedCluster, CliError> {
        link_in_memory();
        let name = "scheduler".to_owned();
        let config = NodeConfig { name, listen, secret: Some(secret.clone()), ..NodeConfig::new(NodeRole::Scheduler) };
        let settings = DaskSettings::load(None)?;
        let config = settings.node_config(config);
        let dashboard = dashboard.plan(&ConfigFile::default(), &config)?;
        let scheduler = Node::start_with(config, settings.mesh_options().in_memory()).await?;
        let dashboard: Box<dyn Any + Send> = Box::new(dashboard.start_quietly(&scheduler).await);
        let addrs = scheduler.listen_addrs();
        let published_secret = PublishedSecret::publish(&secret, &addrs)
            .inspect_err(|error| tracing::error!(%error, "other programs will not find this cluster's secret"));
        let (published_secret, mesh) = (published_secret.ok().map(Arc::new), scheduler.mesh().clone());
        if let Some(published_secret) = &published_secret {
            tokio::spawn(Arc::clone(published_secret).track_rotations(mesh.clone()));
        }
        Ok(HostedCluster {
            worker: NodeConfig { join: addrs.clone(), ..worker },
            machine,
            lifetime: settings.lifetime,
            addrs,
            published_secret,
            mesh,
            scheduler: Mutex::new(Some((scheduler, dashboard))),
            device_shares: Arc::default(),
            workers: Mutex::default(),
            is_closing: watch::Sender::new(false),
        })
    }

    /// Sets the devices of the workers, one share for each.
    pub(super) fn with_devices(self, shares: VecDeque<Vec<String>>) -> HostedCluster {
        HostedCluster { device_shares: Arc::new(Mutex::new(shares)), ..self }
    }

    /// Connects the client that owns the nodes' lifetime.
    pub(super) async fn connect(self: &Arc<Self>) -> Result<Cluster, CliError> {
        let nodes = Box::new(Embedded(Arc::clone(self)));
        Ok(Cluster::connect_to(&self.addrs, self.mesh.secret(), "local".into(), Some(nodes), RECONNECT_TIMEOUT).await?)
    }

    /// Starts the initial workers.
    pub(super) async fn start_workers(&self, workers: usize) -> Result<(), CliError> {
        for number in 0..workers {
            let nthreads = self.machine.as_ref().map_or(self.worker.nthreads, |machine| machine.threads_of(number));
            self.start_worker(format!("worker-{number}"), nthreads).await?;
        }
        Ok(())
    }

    /// Starts a worker, and waits until it has registered.
    async fn start_worker(&self, name: String, nthreads: u32) -> Result<(), CliError> {
        let mut config = NodeConfig { name, nthreads, ..self.worker.clone() };
        let options = self.machine.as_ref().map(|machine| machine.mesh_options(nthreads)).unwrap_or_default();
        let device_shares = Arc::clone(&self.device_shares);
        let mut free_shares = device_shares.lock().await;
        devices::declare(&mut config.resources, free_shares.front().map_or(&[], Vec::as_slice))?;
        let worker = LocalWorker::start(config, options, self.mesh.clone()).await?;
        let share = free_shares.pop_front();
        drop(free_shares);
        let free_devices = async move { device_shares.lock().await.extend(share) };
        let mut workers = self.workers.lock().await;
        while workers.try_join_next().is_some() {}
        workers.spawn(worker.run(self.lifetime, self.is_closing.subscribe(), free_devices));
        Ok(())
    }

    async fn leave(&self) {
        self.published_secret.iter().for_each(|published_secret| published_secret.unpublish());
        // The workers leave first, so that they do not look for another scheduler.
        self.is_closing.send_replace(true);
        while self.workers.lock().await.join_next().await.is_some() {}
        if let Some(machine) = &self.machine {
            machine.close().await;
        }
        if let Some((scheduler, _dashboard)) = self.scheduler.lock().await.take() {
            scheduler.shutdown().await;
        }
    }
}

struct Embedded(Arc<HostedCluster>);

impl EmbeddedNodes for Embedded {
    fn leave(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.0.leave())
    }

    fn start_worker(&self, name: String) -> Option<BoxFuture<'_, Result<(), String>>> {
        let nthreads = self.0.worker.nthreads;
        Some(Box::pin(async move { self.0.start_worker(name, nthreads).await.map_err(|error| error.to_string()) }))
    }
}
