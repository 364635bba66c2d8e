//! Stops a worker that outlived its cluster from joining a new cluster at the same address, because its Python
//! processes still have the old cluster's modules.

use std::time::Duration;

use starling_core::ids::Term;
use starling_link::LinkRefusal;
use starling_runtime::mesh::Mesh;
use tokio::time::{Instant, sleep};

use crate::data_dir::joining::bootstrap_time;
use crate::node_config::JoinedByFile;

/// How long to wait for an elected scheduler to write its scheduler file.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// The time between two reads of the file.
const READ_INTERVAL: Duration = Duration::from_millis(100);

/// Checks that the leader of term `next` belongs to the cluster that the worker served in term `last`. A cluster that
/// was bootstrapped again counts as the same if it has the same scheduler file.
pub(super) async fn check(
    file: &JoinedByFile,
    mesh: &Mesh,
    last_term: Term,
    next_term: Term,
) -> Result<(), LinkRefusal> {
    let deadline = Instant::now() + WRITE_TIMEOUT;
    while bootstrap_time(last_term) != bootstrap_time(next_term) && !(file.is_written_by_member)(&file.path, mesh) {
        if Instant::now() >= deadline {
            let path = file.path.display();
            let reason =
                format!("it belongs to another cluster than that of {path}, which has ended; start the worker again");
            return Err(LinkRefusal::NotAllowed(reason));
        }
        sleep(READ_INTERVAL).await;
    }
    Ok(())
}
