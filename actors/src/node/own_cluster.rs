//! Keeps a worker that has outlived its cluster out of the next one at the same address. Its Python processes still
//! have the old cluster's modules.

use std::time::Duration;

use starling_core::ids::Term;
use starling_link::LinkRefusal;
use starling_runtime::mesh::Mesh;
use tokio::time::{Instant, sleep};

use crate::node_config::JoinedByFile;

/// The longest wait for a scheduler that leads already to write its file.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// The time between two reads of the file.
const READ_INTERVAL: Duration = Duration::from_millis(100);

/// Checks that the leader of the term `next` belongs to the worker's cluster, in which it has worked in the term `last`.
/// A cluster that was founded anew is still the same if it has the same scheduler file.
pub(super) async fn check(file: &JoinedByFile, mesh: &Mesh, last: Term, next: Term) -> Result<(), LinkRefusal> {
    let founding = |term: Term| term.0 - term.number();
    let deadline = Instant::now() + WRITE_TIMEOUT;
    while founding(last) != founding(next) && !(file.is_written_by_member)(&file.path, mesh) {
        if Instant::now() >= deadline {
            let path = file.path.display();
            let why =
                format!("it belongs to another cluster than that of {path}, which has ended; start the worker again");
            return Err(LinkRefusal::NotAllowed(why));
        }
        sleep(READ_INTERVAL).await;
    }
    Ok(())
}
