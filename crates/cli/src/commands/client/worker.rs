//! `starling client --worker`: the companion of Python's `Worker` or `Nanny`. It is both a worker and a client of a
//! running cluster, and exits when the worker stops, the scheduler leaves for good, or the program disconnects.

use starling_actors::{Cluster, Node, NodeConfig};
use starling_pyhost::companion::{Companion, HostedInfo};
use starling_pyhost::{AddedSlots, HostError, PythonPoolGuard};
use tokio::runtime::Runtime;
use tokio::sync::oneshot;

use super::ClientOptions;
use crate::cluster::connect::resolve_connection;
use crate::cluster::{join_failure, scheduler_file};
use crate::config::parse::parse_addrs;
use crate::error::CliError;
use crate::node::dask_lifecycle::wait_for_end;
use crate::node::devices;

/// A worker that has registered, and the client beside it.
struct HostedWorker {
    node: Node,
    slots: AddedSlots,
    hosting: Option<PythonPoolGuard>,
    cluster: Cluster,
    info: HostedInfo,
}

/// Runs the worker, and serves the program's requests meanwhile.
pub(super) fn serve(
    options: &ClientOptions,
    name: &str,
    companion: Companion,
    runtime: Runtime,
) -> Result<(), CliError> {
    let HostedWorker { node, slots, hosting, cluster, info } = match runtime.block_on(start(options, name)) {
        Ok(worker) => worker,
        Err(error) => {
            join_failure::report(&companion, &error);
            return Ok(());
        }
    };
    let (served_tx, served_rx) = oneshot::channel();
    let (client, handle) = (cluster.clone(), runtime.handle().clone());
    let session = move || drop(served_tx.send(companion.serve(client, Some(info), handle)));
    std::thread::Builder::new().name("companion".to_owned()).spawn(session).map_err(HostError::from)?;
    let result = runtime.block_on(async {
        tokio::select! {
            served = served_rx => served.unwrap_or(Ok(())),
            _ = node.stopped() => Ok(()),
            _ = wait_for_end(&node, None) => Ok(()),
        }
    });
    // The worker leaves first, or the scheduler would blame its tasks for the end of their processes.
    let id = node.id();
    runtime.block_on(async { tokio::join!(node.shutdown(), cluster.shutdown()) });
    slots.end_processes_of(id);
    drop(hosting);
    runtime.shutdown_background();
    Ok(result?)
}

async fn start(options: &ClientOptions, name: &str) -> Result<HostedWorker, CliError> {
    let (addrs, mut connect_options) = resolve_connection(&options.connection()?, scheduler_file::WAIT_TIMEOUT).await?;
    let secret = Some(connect_options.secret.clone().ok_or(CliError::InsecurePython)?);
    let (join, listen) = (parse_addrs(&addrs)?, options.listen_addrs(options.port)?);
    let mut config =
        NodeConfig { name: name.to_owned(), join: join.clone(), listen, secret, ..options.worker_config(1)? };
    devices::declare(&mut config.resources, &options.devices.resolve(None)?)?;
    let hosting = options.host_python(&mut config)?;
    let (threads, memory_limit) = (config.nthreads, config.memory.limit);
    let slots = AddedSlots::new(threads as usize);
    connect_options.name = Some(format!("worker {name}"));
    let cluster = Cluster::connect_any(&join, connect_options).await?;
    let node = match Node::start(config).await {
        Ok(node) => node,
        Err(error) => {
            cluster.shutdown().await;
            return Err(error.into());
        }
    };
    let info = HostedInfo { secret_file: None, threads, memory_limit, is_local: false, worker: Some(node.id().hex()) };
    Ok(HostedWorker { node, slots, hosting, cluster, info })
}
