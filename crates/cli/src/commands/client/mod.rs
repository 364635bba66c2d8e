//! `starling client`: the companion process that connects a Python program to the mesh. It is internal, and started by
//! `starling.Client`.

mod hosted;
mod local_worker;
mod shared_machine;
mod worker;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use starling_actors::{Cluster, LocalOptions, NodeConfig, NodeRole, is_loopback};
use starling_core::spec::Resources;
use starling_pyhost::companion::{Companion, HostedInfo};
use starling_pyhost::{HostError, Interpreter, PythonPoolGuard};
use starling_runtime::mesh::Multiaddr;
use starling_runtime::secret::ClusterSecret;
use starling_runtime::store::MemoryConfig;

use self::hosted::HostedCluster;
use self::shared_machine::SharedMachine;
use crate::cluster::connection::ConnectionOptions;
use crate::cluster::{connect, join_failure};
use crate::config::dask_settings::DaskSettings;
use crate::config::parse::{MemoryLimit, parse_addrs, parse_duration, parse_memory_limit, parse_resources};
use crate::error::CliError;
use crate::node::dashboard::DashboardOptions;
use crate::node::devices::{self, DeviceOptions};
use crate::node::interface;
use crate::process::runtime::{io_threads, start_runtime};
use crate::process::signals::ignore_group_signals;

/// The options of `starling client`.
#[derive(Debug, Args)]
pub(crate) struct ClientOptions {
    /// The file descriptor of the socket to the Python program.
    #[arg(long, value_name = "NUMBER")]
    fd: u16,

    /// The client's name in lists and logs.
    #[arg(long)]
    name: Option<String>,

    #[command(flatten)]
    connection: ConnectionOptions,

    /// Read one more value of --join from standard input: a ticket, which other users could see among the arguments.
    #[arg(long)]
    join_from_stdin: bool,

    /// How long to look for a scheduler after the cluster's has been lost.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, conflicts_with = "workers")]
    reconnect_timeout: Option<Duration>,

    /// Start a cluster with this number of workers in this process, and use that.
    #[arg(long, value_name = "N", conflicts_with = "join")]
    workers: Option<usize>,

    /// Let these workers divide the threads of a single one, and share its memory limit.
    #[arg(long, requires = "workers")]
    shared: bool,

    /// Run one worker of this name in this process, which joins the running cluster. The process exits with it.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["workers", "insecure"])]
    worker: Option<String>,

    /// The address on which that cluster or worker listens.
    #[arg(long, value_name = "IP", default_value = "127.0.0.1")]
    host: IpAddr,

    /// The network interface on which it listens instead.
    #[arg(long, value_name = "NAME")]
    interface: Option<String>,

    /// The port of its scheduler, or of that worker; 0 for any.
    #[arg(long, default_value_t = 0)]
    port: u16,

    /// The address of its dashboard. Without it there is none.
    #[arg(long, value_name = "ADDRESS")]
    dashboard_address: Option<String>,

    /// The number of tasks that each of these workers runs at the same time; 0 for an equal share of the cores that
    /// this process may use.
    #[arg(long, value_name = "N", default_value_t = 1)]
    threads: u32,

    /// The memory that each of these workers may use.
    #[arg(long, value_name = "SIZE", value_parser = parse_memory_limit)]
    memory_limit: Option<MemoryLimit>,

    /// The same as a fraction of the memory that this process may use.
    #[arg(long, value_name = "FRACTION", conflicts_with = "memory_limit")]
    memory_fraction: Option<f64>,

    /// The resources of each of these workers.
    #[arg(long, value_name = "NAME=AMOUNT,...", value_parser = parse_resources)]
    resources: Option<Resources>,

    #[command(flatten)]
    devices: DeviceOptions,

    /// The interpreter that runs the tasks of these workers.
    #[arg(long, value_name = "PATH")]
    python: Option<PathBuf>,

    /// The version of that interpreter. Without it, the interpreter is started once to find out.
    #[arg(long, value_name = "VERSION")]
    python_version: Option<String>,

    /// The file descriptor of a socket on which the Python program starts threads for tasks, in place of processes.
    #[arg(long, value_name = "NUMBER", requires = "python")]
    threads_fd: Option<u16>,
}

/// Serves the Python program's requests until it exits.
pub(crate) fn client(options: &ClientOptions) -> Result<(), CliError> {
    ignore_group_signals();
    let companion = Companion::open(options.fd).map_err(HostError::from)?;
    let runtime = start_runtime(io_threads())?;
    if let Some(name) = &options.worker {
        return worker::serve(options, name, companion, runtime);
    }
    let (cluster, hosted, hosting) = match runtime.block_on(cluster(options)) {
        Ok(started) => started,
        Err(error) => {
            join_failure::report(&companion, &error);
            return Ok(());
        }
    };
    let result = companion.serve(cluster.clone(), hosted, runtime.handle().clone());
    drop(hosting);
    runtime.block_on(cluster.shutdown());
    runtime.shutdown_background();
    Ok(result?)
}

/// The cluster, and the Python processes of its workers if these are in this process.
async fn cluster(options: &ClientOptions) -> Result<(Cluster, Option<HostedInfo>, Option<PythonPoolGuard>), CliError> {
    let Some(workers) = options.workers else {
        let connection = options.connection()?;
        return Ok((
            connect::connect_as(&connection, options.name.clone(), options.reconnect_timeout).await?,
            None,
            None,
        ));
    };
    let mut worker_config = options.worker_config(if options.shared { 1 } else { workers })?;
    let hosting = options.host_python(&mut worker_config)?;
    let secret = match &options.connection.secret_file {
        Some(path) => ClusterSecret::create(path)?.0,
        None => ClusterSecret::generate(),
    };
    let dashboard = DashboardOptions::at(options.dashboard_address.as_deref())?;
    let machine = options.shared.then(|| SharedMachine::divide(&mut worker_config, workers)).transpose()?;
    let threads = worker_config.nthreads;
    let memory_limit = machine.as_ref().map_or(worker_config.memory.limit, |machine| machine.share_bytes(threads));
    let device_shares = devices::divide(&options.devices.resolve(None)?, workers);
    device_shares.iter().try_for_each(|ids| devices::declare(&mut worker_config.resources.clone(), ids))?;
    let listen = options.listen_addrs(options.port)?;
    let hosted = HostedCluster::start(listen, secret, &dashboard, worker_config, machine).await?;
    let hosted = Arc::new(hosted.with_devices(device_shares));
    hosted.start_workers(workers).await?;
    let cluster = hosted.connect().await?;
    cluster.wait_for_workers(workers).await?;
    let info = HostedInfo {
        secret_file: hosted.published_secret.as_ref().and_then(|secret| secret.path()),
        threads,
        memory_limit,
        is_local: options.python.is_some() && hosted.addrs.iter().all(is_loopback),
        worker: None,
    };
    Ok((cluster, Some(info), hosting))
}

impl ClientOptions {
    /// The connection options, with the ticket from standard input.
    fn connection(&self) -> Result<ConnectionOptions, CliError> {
        let mut connection = self.connection.clone();
        if self.join_from_stdin {
            connection.join.push(std::io::read_to_string(std::io::stdin()).map_err(HostError::from)?);
        }
        Ok(connection)
    }

    /// Lets workers with this configuration run Python tasks, if an interpreter is given.
    fn host_python(&self, config: &mut NodeConfig) -> Result<Option<PythonPoolGuard>, CliError> {
        let Some(path) = self.python.clone() else { return Ok(None) };
        let mut interpreter = match self.python_version.clone() {
            Some(version) => Interpreter::of_version(path, version),
            None => Interpreter::probe(path)?,
        };
        if let Some(fd) = self.threads_fd {
            interpreter = interpreter.in_threads(fd).map_err(HostError::from)?;
        }
        interpreter.add_to(&mut config.resources);
        Ok(Some(starling_pyhost::host(interpreter, 0)))
    }

    fn listen_addrs(&self, port: u16) -> Result<Vec<Multiaddr>, CliError> {
        match &self.interface {
            Some(name) => parse_addrs(&interface::listen_addrs(name, port)?),
            None => parse_addrs(&[SocketAddr::new(self.host, port).to_string()]),
        }
    }

    /// The configuration of each worker. The given number of workers share the machine; 0 derives it from the core
    /// count.
    fn worker_config(&self, workers: usize) -> Result<NodeConfig, CliError> {
        let default_workers = (LocalOptions::new(1).nthreads / self.threads.max(1)).max(1) as usize;
        let share = LocalOptions::new(if workers == 0 { default_workers } else { workers });
        let fraction_bytes = |fraction: f64| (MemoryConfig::of_each(1).limit as f64 * fraction) as u64;
        let limit = self.memory_limit.and_then(MemoryLimit::bytes).or(self.memory_fraction.map(fraction_bytes));
        let memory = limit.map_or(share.memory, MemoryConfig::limited);
        let defaults =
            DaskSettings::load(None)?.node_config(NodeConfig { memory, ..NodeConfig::new(NodeRole::Worker) });
        Ok(NodeConfig {
            listen: self.listen_addrs(0)?,
            nthreads: if self.threads == 0 { share.nthreads } else { self.threads },
            resources: self.resources.clone().unwrap_or_else(|| defaults.resources.clone()),
            ..defaults
        })
    }
}
