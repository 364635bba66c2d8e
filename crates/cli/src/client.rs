//! `starling client`: the companion of a Python program. `starling.Client` starts it, and people have no use for it.

use std::path::PathBuf;

use clap::Args;
use starling_actors::{Cluster, LocalOptions};
use starling_core::spec::Resources;
use starling_pyhost::HostError;
use starling_pyhost::companion::Companion;
use starling_runtime::store::MemoryConfig;

use super::connection::ConnectionOptions;
use super::parse::{parse_memory_limit, parse_resources};
use super::{CliError, ask, io_threads, start_runtime};

/// The options of `starling client`.
#[derive(Debug, Args)]
pub(super) struct ClientOptions {
    /// The number of the open socket to the Python program.
    #[arg(long, value_name = "NUMBER")]
    fd: u16,

    /// The client's name in lists and logs.
    #[arg(long)]
    name: Option<String>,

    #[command(flatten)]
    connection: ConnectionOptions,

    /// Start a cluster with this number of workers in this process, and use that.
    #[arg(long, value_name = "N", conflicts_with = "join")]
    workers: Option<usize>,

    /// The number of tasks that each of these workers runs at the same time.
    #[arg(long, value_name = "N", default_value_t = 1)]
    threads: u32,

    /// The memory for the outputs of each of these workers.
    #[arg(long, value_name = "SIZE", value_parser = parse_memory_limit)]
    memory_limit: Option<u64>,

    /// The resources of each of these workers.
    #[arg(long, value_name = "NAME=AMOUNT,...", value_parser = parse_resources)]
    resources: Option<Resources>,

    /// The interpreter that runs the tasks of these workers.
    #[arg(long, value_name = "PATH")]
    python: Option<PathBuf>,
}

/// Carries out the requests of the Python program until it ends.
pub(super) fn client(options: &ClientOptions) -> Result<(), CliError> {
    let companion = Companion::open(options.fd).map_err(HostError::from)?;
    let runtime = start_runtime(io_threads())?;
    let cluster = match runtime.block_on(cluster(options)) {
        Ok(cluster) => cluster,
        Err(error) => {
            // The program raises it as an exception, so it is not printed as well.
            companion.refuse(&error.to_string());
            return Ok(());
        }
    };
    let served = companion.serve(cluster.clone(), runtime.handle().clone());
    runtime.block_on(cluster.shutdown());
    runtime.shutdown_background();
    Ok(served?)
}

async fn cluster(options: &ClientOptions) -> Result<Cluster, CliError> {
    let Some(workers) = options.workers else {
        return ask::connect_as(&options.connection, options.name.clone()).await;
    };
    if let Some(python) = options.python.clone().or_else(starling_pyhost::beside_program) {
        starling_pyhost::host(python, workers * options.threads as usize);
    }
    let defaults = LocalOptions::new(workers);
    let memory = options.memory_limit.map_or(defaults.memory.clone(), MemoryConfig::limited);
    let resources = options.resources.clone().unwrap_or_default();
    Ok(Cluster::local_with(LocalOptions { nthreads: options.threads, memory, resources, ..defaults }).await?)
}
