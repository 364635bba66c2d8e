//! Connects subcommands to the cluster.

use std::time::Duration;

use starling_actors::{Cluster, ConnectOptions};
use starling_runtime::secret::SecretError;

use crate::cluster::connection::{ConnectionOptions, JoinTarget, secret};
use crate::cluster::scheduler_file;
use crate::config::parse::parse_addrs;
use crate::error::CliError;

/// Connects to the cluster that the options or the configuration file name.
pub(crate) async fn connect(options: &ConnectionOptions) -> Result<Cluster, CliError> {
    connect_as(options, None, None).await
}

/// Connects as [`connect`] does, and gives the client's job a name. `patience` replaces the time for which it
/// looks for a lost scheduler.
pub(crate) async fn connect_as(
    options: &ConnectionOptions,
    name: Option<String>,
    patience: Option<Duration>,
) -> Result<Cluster, CliError> {
    let (addrs, options) = resolve_connection(options, scheduler_file::WAIT_TIMEOUT).await?;
    Ok(Cluster::connect_any(&parse_addrs(&addrs)?, ConnectOptions { name, patience, ..options }).await?)
}

/// Resolves the cluster's addresses (at least one) and connection options from the command line and the configuration
/// file. If a scheduler file is specified, waits up to `file_timeout` for it.
pub(crate) async fn resolve_connection(
    options: &ConnectionOptions,
    file_timeout: Duration,
) -> Result<(Vec<String>, ConnectOptions), CliError> {
    let file = options.config_file()?;
    let target = options.join_target(&file)?.ok_or(CliError::NoCluster)?;
    let secret = match (secret(options, &file, false), &target) {
        // A user's first scheduler creates the secret, and then writes the file.
        (Err(CliError::Secret(SecretError::Missing { .. })), JoinTarget::SchedulerFile(path)) => {
            scheduler_file::wait_until_written(path, file_timeout).await;
            secret(options, &file, false)?
        }
        (found, _) => found?,
    };
    let connect_options = ConnectOptions { insecure: secret.is_none(), secret, ..ConnectOptions::default() };
    let addrs = match target {
        JoinTarget::Addresses(addrs) => addrs,
        JoinTarget::SchedulerFile(path) => scheduler_file::find_cluster(path, &connect_options, file_timeout).await?,
    };
    Ok((addrs, connect_options))
}
