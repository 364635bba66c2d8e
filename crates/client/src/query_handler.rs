//! The interface between the Python host and the query engine, so that neither crate depends on the other.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use serde::Deserialize;
use starling_runtime::task::Future;
use starling_runtime::value::Value;

use crate::Cluster;

/// An error is the message of the exception that the client raises.
type QueryFuture<'a, T> = BoxFuture<'a, Result<T, String>>;

/// The handler of a JSON-encoded query from the Python package. The futures are the partitions of the query's tables.
#[derive(Debug)]
pub struct QueryHandler(pub fn(Cluster, Bytes, Vec<Future<Value>>) -> QueryFuture<'static, QueryRows>);

inventory::collect!(QueryHandler);

impl QueryHandler {
    /// Returns the handler that `starling-frame` registers, if that crate is linked in.
    pub fn linked() -> Option<&'static QueryHandler> {
        inventory::iter::<QueryHandler>.into_iter().next()
    }
}

/// The result of a query.
pub enum QueryRows {
    /// The rows in Arrow's stream format.
    Fetched(Bytes),
    /// The rows are on the workers.
    Stored(Arc<dyn StoredRows>),
}

/// Rows that the workers keep until this is dropped.
pub trait StoredRows: Send + Sync {
    /// An Arrow stream without rows.
    fn schema(&self) -> &[u8];

    /// The rows in Arrow's stream format.
    fn fetch(&self) -> QueryFuture<'_, Bytes>;

    /// The rows as outputs that Python tasks can take. There is at least one.
    fn partitions(&self, layout: PartitionLayout) -> QueryFuture<'_, Vec<Future<Value>>>;
}

/// The partitioning that a client requests for a result.
#[derive(Debug, PartialEq, Eq, Deserialize)]
pub struct PartitionLayout {
    /// The columns whose hash chooses the partition of a row, if any.
    pub by: Vec<String>,
    /// The number of partitions. By default it depends on the size of the result.
    pub count: Option<usize>,
}
