//! SQL queries of a client.

use bytes::Bytes;
use starling_client::{Cluster, QueryAnswerer};
#[cfg(feature = "frame")]
use starling_frame as _;

use super::replies::Failure;
use crate::value::PyValue;

/// The rows of the query. A program without SQL refuses it, and names a program that answers it.
pub(super) async fn rows(cluster: Cluster, query: Bytes) -> Result<PyValue, Failure> {
    let Some(QueryAnswerer(answer)) = QueryAnswerer::linked() else {
        let program = std::env::current_exe().unwrap_or_default();
        return Err(Failure::other(format!(
            "{} was built without SQL: name another program in STARLING_PROGRAM, such as the `node` that `cargo build \
             --release -p node` builds",
            program.display()
        )));
    };
    answer(cluster, query).await.map(PyValue::of).map_err(Failure::other)
}
