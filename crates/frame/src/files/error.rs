//! Errors of a query's files and their stores.

use datafusion::error::DataFusionError;

/// The reason why a query cannot read its files. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The URL has an unknown scheme.
    #[error(
        "{url} cannot be read: only paths and the URLs file://, http://, https://, s3://, s3a://, gs://, az://, \
         abfss:// and hdfs:// are known; copy the file to one of these, or register a store for it on every node"
    )]
    UnknownScheme {
        /// The URL.
        url: String,
    },
    /// The URL lacks a necessary part.
    #[error("{url} is incomplete: {problem}")]
    BadUrl {
        /// The URL.
        url: String,
        /// The part to add.
        problem: &'static str,
    },
    /// An environment variable is missing or wrong.
    #[error("{store} cannot be reached with the settings on this node: {problem}")]
    Environment {
        /// The store.
        store: String,
        /// The variable, and the value that it needs.
        problem: String,
    },
    /// The store failed.
    #[error("{source}; {remedy}")]
    Store {
        /// The store's error.
        source: Box<object_store::Error>,
        /// The setting or place to check.
        remedy: String,
    },
    /// The threads for remote files could not be started.
    #[error("the threads that read remote files could not be started: {0}")]
    Threads(#[source] std::io::Error),
    /// A file has changed since the query was planned.
    #[error("{path} has changed on {node} while the query ran: {what}; run the query again when nothing writes to it")]
    Changed {
        /// The file.
        path: String,
        /// The node.
        node: String,
        /// The difference.
        what: String,
    },
    /// A file has disappeared since the query was planned.
    #[error("{path} is no longer on {node}; put it back if it was removed by mistake, and run the query again")]
    Gone {
        /// The file.
        path: String,
        /// The node.
        node: String,
    },
    /// Files that one task has to read are on different nodes.
    #[error(
        "no node has all of the files that are to be read together, such as {one} and {other}; copy them to the same nodes, for \
         example with `{command} put`",
        command = starling_runtime::command::command_name()
    )]
    Apart {
        /// One of the files.
        one: String,
        /// A file that none of the first file's nodes has.
        other: String,
    },
}

impl From<StoreError> for DataFusionError {
    fn from(error: StoreError) -> DataFusionError {
        DataFusionError::External(Box::new(error))
    }
}
