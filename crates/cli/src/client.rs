//! `starling client`: the companion of a Python program. `starling.Client` starts it, and people have no use for it.

use std::path::PathBuf;

use clap::Args;
use starling_actors::{Cluster, LocalOptions};
use starling_core::spec::Resources;
use starling_pyhost::companion::Companion;
use starling_pyhost::{HostError, Hosting, Interpreter};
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

    /// The number of tasks that each of these workers runs at the same time; 0 for an equal share of the cores that this
    /// process may use.
    #[arg(long, value_name = "N", default_value_t = 1)]
    threads: u32,

    /// The memory that each of these workers may use.
    #[arg(long, value_name = "SIZE", value_parser = parse_memory_limit)]
    memory_limit: Option<u64>,

    /// The same as a fraction of the memory that this process may use.
    #[arg(long, value_name = "FRACTION", conflicts_with = "memory_limit")]
    memory_fraction: Option<f64>,

    /// The resources of each of these workers.
    #[arg(long, value_name = "NAME=AMOUNT,...", value_parser = parse_resources)]
    resources: Option<Resources>,

    /// The interpreter that runs the tasks of these workers.
    #[arg(long, value_name = "PATH")]
    python: Option<PathBuf>,

    /// The version of that interpreter. Without it, the interpreter is started once to find out.
    #[arg(long, value_name = "VERSION")]
    python_version: Option<String>,
}

/// Carries out the requests of the Python program until it ends.
pub(super) fn client(options: &ClientOptions) -> Result<(), CliError> {
    let companion = Companion::open(options.fd).map_err(HostError::from)?;
    let runtime = start_runtime(io_threads())?;
    let (cluster, hosting) = match runtime.block_on(cluster(options)) {
        Ok(started) => started,
        Err(error) => {
            // The program raises it as an exception, so it is not printed as well.
            companion.refuse(&error.to_string());
            return Ok(());
        }
    };
    let served = companion.serve(cluster.clone(), runtime.handle().clone());
    drop(hosting);
    runtime.block_on(cluster.shutdown());
    runtime.shutdown_background();
    Ok(served?)
}

/// The cluster, and the Python processes of its workers if these are in this process.
async fn cluster(options: &ClientOptions) -> Result<(Cluster, Option<Hosting>), CliError> {
    let Some(workers) = options.workers else {
        return Ok((ask::connect_as(&options.connection, options.name.clone()).await?, None));
    };
    let mut local =
        LocalOptions { resources: options.resources.clone().unwrap_or_default(), ..LocalOptions::new(workers) };
    if options.threads > 0 {
        local.nthreads = options.threads;
    }
    let of_fraction = |fraction: f64| (MemoryConfig::of_each(1).limit as f64 * fraction) as u64;
    if let Some(limit) = options.memory_limit.or(options.memory_fraction.map(of_fraction)) {
        local.memory = MemoryConfig::limited(limit);
    }
    let interpreter = options.python.clone().or_else(starling_pyhost::beside_program).map(|path| {
        match options.python_version.clone() {
            Some(version) => Ok(Interpreter::of_version(path, version)),
            None => Interpreter::probe(path),
        }
    });
    let hosting = interpreter.transpose()?.map(|interpreter| {
        interpreter.add_to(&mut local.resources);
        starling_pyhost::host(interpreter, workers * local.nthreads as usize)
    });
    Ok((Cluster::local_with(local).await?, hosting))
}
