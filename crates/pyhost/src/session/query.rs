//! SQL queries of a client. The program supplies the function that answers them, so this crate needs no DataFusion.

use std::sync::OnceLock;

use bytes::Bytes;
use futures::future::BoxFuture;
use starling_client::Cluster;

use super::replies::Failure;
use crate::value::PyValue;

/// Answers a query, which the Python package writes in JSON. Returns the rows in Arrow's stream format, or the message
/// of the exception that the client raises.
pub type AnswerQuery = fn(Cluster, Bytes) -> BoxFuture<'static, Result<Bytes, String>>;

static ANSWER_QUERY: OnceLock<AnswerQuery> = OnceLock::new();

/// Sets the function that answers `client.sql` in this process. The first call wins. Without one, queries are refused.
pub fn answer_queries_with(answer: AnswerQuery) {
    ANSWER_QUERY.get_or_init(|| answer);
}

/// The rows of the query. A program without SQL refuses it, and names a program that answers it.
pub(super) async fn rows(cluster: Cluster, query: Bytes) -> Result<PyValue, Failure> {
    let Some(answer) = ANSWER_QUERY.get() else {
        let program = std::env::current_exe().unwrap_or_default();
        return Err(Failure::other(format!(
            "{} was built without SQL: name another program in STARLING_PROGRAM, such as the `node` that `cargo build \
             --release -p node` builds",
            program.display()
        )));
    };
    answer(cluster, query).await.map(PyValue::of).map_err(Failure::other)
}
