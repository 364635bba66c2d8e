//! `node backup`, `node restore` and `node recover`. `node entities` has the same three subcommands.

use std::path::{Path, PathBuf};

use clap::Args;
use starling_actors::backup;

use crate::cluster::connect::connect;
use crate::cluster::connection::ConnectionOptions;
use crate::error::CliError;
use crate::output::print::print;
use crate::process::runtime::block_on;
use crate::process::signals::StopSignals;

/// The options of `node backup`.
#[derive(Debug, Args)]
pub(crate) struct BackupOptions {
    /// The backup file.
    pub(crate) file: PathBuf,

    #[command(flatten)]
    pub(crate) connection: ConnectionOptions,
}

/// The options of `node restore`.
#[derive(Debug, Args)]
pub(crate) struct RestoreOptions {
    /// The backup file.
    file: PathBuf,

    /// The new data directory.
    #[arg(long, value_name = "DIRECTORY")]
    data_dir: PathBuf,

    /// Stop the original cluster when the two clusters meet, even if the original is still serving requests.
    #[arg(long)]
    replace: bool,
}

/// The options of `node recover`.
#[derive(Debug, Args)]
pub(crate) struct RecoverOptions {
    /// The node's data directory.
    #[arg(long, value_name = "DIRECTORY")]
    data_dir: PathBuf,
}

/// Runs `node backup`.
pub(crate) fn back_up(file: &Path, connection: &ConnectionOptions) -> Result<(), CliError> {
    block_on(async {
        let cluster = connect(connection).await?;
        let mut signals = StopSignals::listen()?;
        // Dropping the backup deletes its unfinished file.
        let written = tokio::select! {
            written = backup::create(&cluster, file) => written.map_err(CliError::from),
            () = signals.next() => Err(CliError::BackupStopped),
        };
        cluster.shutdown().await;
        print(format_args!("wrote {} to {}", bytesize::ByteSize(written?), file.display()))
    })
}

/// Runs `node restore`.
pub(crate) fn restore(RestoreOptions { file, data_dir, replace }: &RestoreOptions) -> Result<(), CliError> {
    if *replace {
        backup::restore_replacing(file, data_dir)?;
    } else {
        backup::restore(file, data_dir)?;
    }
    print_next_steps(data_dir)
}

/// Runs `node recover`.
pub(crate) fn recover(RecoverOptions { data_dir }: &RecoverOptions) -> Result<(), CliError> {
    backup::recover(data_dir)?;
    print_next_steps(data_dir)
}

fn print_next_steps(data_dir: &Path) -> Result<(), CliError> {
    print(format_args!(
        "{} has the only voter of a new cluster: start a node on it, and let the others join with empty directories",
        data_dir.display()
    ))
}
