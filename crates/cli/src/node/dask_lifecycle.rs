//! The start and the end of a node that `node scheduler` or `node worker` has started. Such nodes end as Dask's do: the
//! scheduler on a client's request, and the workers with it.

use std::time::{Duration, Instant};

use starling_actors::Node;
use starling_pyhost::cluster_shutdown::{wait_for_request, wait_until_idle};
use starling_runtime::secret::SecretError;
use tokio::time::sleep;

use crate::cluster::connection::{ConnectionOptions, secret};
use crate::config::file::ConfigFile;
use crate::error::CliError;
use crate::output::print::eprint_line;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a worker waits for the secret before it says so.
const SILENT_WAIT: Duration = Duration::from_secs(5);

/// Blocks while there is no secret. A job script starts its scheduler and its workers at once, and the first scheduler
/// of a user creates the secret.
pub(crate) fn wait_for_secret(options: &ConnectionOptions, file: &ConfigFile, timeout: Duration) {
    // A pipe can be read only once.
    if options.secret_file.is_some() {
        return;
    }
    let (started_at, mut has_printed) = (Instant::now(), false);
    while started_at.elapsed() < timeout {
        let Err(CliError::Secret(error @ SecretError::Missing { .. })) = secret(options, file, false) else { return };
        if !has_printed && started_at.elapsed() >= SILENT_WAIT {
            eprint_line(format_args!("waiting for a secret, since {error}"));
            has_printed = true;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Waits until the cluster of this node is over, and returns the reason.
pub(crate) async fn wait_for_end(node: &Node, idle_timeout: Option<Duration>) -> &'static str {
    if node.role().runs_tasks() {
        wait_until_scheduler_has_left(node).await;
        return "the scheduler has shut down";
    }
    let cluster = loop {
        match node.cluster().await {
            Ok(cluster) => break cluster,
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    };
    tokio::select! {
        () = wait_for_request(&cluster) => "a client has shut the cluster down",
        () = wait_until_idle(&cluster, idle_timeout.unwrap_or_default()), if idle_timeout.is_some() => {
            "there was no task within the idle timeout"
        }
    }
}

/// Waits until a leader leaves that has neither a data directory to return with, nor a successor.
async fn wait_until_scheduler_has_left(node: &Node) {
    loop {
        let status = node.status();
        if let Some(leader) = status.members.iter().find(|member| Some(member.node) == status.leader) {
            while node.mesh().member(leader.node).is_some() {
                sleep(POLL_INTERVAL).await;
            }
            let has_successor = node.status().members.iter().any(|member| member.role == leader.role);
            if node.mesh().has_left(leader.node) && !leader.keeps && !has_successor {
                return;
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}
