//! The answer to SQL queries in programs that are built without DataFusion.

use starling_actors::Cluster;

use super::replies::Failure;
use crate::value::PyValue;

/// Refuses the query, and names a program that answers it.
pub(super) async fn rows(_cluster: &Cluster, _query: &[u8]) -> Result<PyValue, Failure> {
    let program = std::env::current_exe().unwrap_or_default();
    Err(Failure::other(format!(
        "{} was built without SQL: name another program in STARLING_PROGRAM, such as the `node` that `cargo build \
         --release -p node` builds",
        program.display()
    )))
}
