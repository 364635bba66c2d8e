//! Connects the host of Python clients with the query engine, neither of which imports the other.

use bytes::Bytes;
use futures::future::BoxFuture;

use crate::Cluster;

/// Answers a query, which the Python package writes in JSON. Returns the rows in Arrow's stream format, or the message
/// of the exception that the client raises.
#[derive(Debug)]
pub struct QueryAnswerer(pub fn(Cluster, Bytes) -> BoxFuture<'static, Result<Bytes, String>>);

inventory::collect!(QueryAnswerer);

impl QueryAnswerer {
    /// That of `starling-frame`, if the program contains it.
    pub fn linked() -> Option<&'static QueryAnswerer> {
        inventory::iter::<QueryAnswerer>.into_iter().next()
    }
}
