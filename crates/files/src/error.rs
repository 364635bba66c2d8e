//! Errors from listing, reading and copying files on nodes.

use std::io;

use starling_runtime::command::command_name;
use starling_runtime::task::ClientError;

/// An error from listing, reading or copying files. No file was changed, unless the variant documents otherwise.
#[derive(Debug, thiserror::Error)]
pub enum FilesError {
    /// A file or directory could not be read or written.
    #[error("{path}: {source}")]
    Io {
        /// The file or directory.
        path: String,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The pattern is invalid.
    #[error("{pattern} is not a valid pattern: {message}")]
    Pattern {
        /// The pattern.
        pattern: String,
        /// The reason why it is invalid.
        message: String,
    },
    /// A path has more files than can be listed.
    #[error("there are more than {limit} files under {path}; name a smaller directory or a narrower pattern")]
    TooMany {
        /// The path or pattern.
        path: String,
        /// The largest number of files in a listing.
        limit: usize,
    },
    /// A name is not UTF-8, so it cannot be sent to other nodes.
    #[error("{path} is not UTF-8; rename it")]
    NotUtf8 {
        /// The name, with replacement characters.
        path: String,
    },
    /// A path on a node is not absolute.
    #[error("{path} is not an absolute path: start it with /, since each node has its own working directory")]
    Relative {
        /// The path.
        path: String,
    },
    /// The cluster has no workers.
    #[error(
        "the cluster has no workers, and only workers have files: start some with `{command} --join ADDRESS`",
        command = command_name()
    )]
    NoWorkers,
    /// No worker has the path.
    #[error(
        "no worker has {path} (asked: {asked}); correct the path, or, if only the client has the file, copy it to nodes with \
         `{command} put`",
        command = command_name()
    )]
    Nowhere {
        /// The path or pattern.
        path: String,
        /// The workers that were asked.
        asked: String,
    },
    /// Nodes have different copies of a file.
    #[error(
        "{path} is not the same file on all nodes: {sizes}; replace the wrong copies, for example with \
         `{command} put --force`, or remove them",
        command = command_name()
    )]
    Differs {
        /// The file.
        path: String,
        /// The sizes of the copies, with their nodes.
        sizes: String,
    },
    /// Some workers lack a file that all should have.
    #[error(
        "{path} is not on every node: {lacking} lack it; copy it there, for example with \
         `{command} put {path} --to all`",
        command = command_name()
    )]
    NotEverywhere {
        /// The file.
        path: String,
        /// The workers that lack it.
        lacking: String,
    },
    /// The file has changed on a node since it was found.
    #[error("{path} has changed on {node} since it was found; try again when nothing writes to it")]
    Changed {
        /// The file.
        path: String,
        /// The node.
        node: String,
    },
    /// Another file already has this path.
    #[error(
        "{on} has another {path} already, which was not changed; overwrite it with --force, or choose another path"
    )]
    Exists {
        /// The file.
        path: String,
        /// The node that has it.
        on: String,
    },
    /// The directory for a new file does not exist.
    #[error("{on} has no directory {path}; create it, or add --make-directories")]
    NoDirectory {
        /// The directory.
        path: String,
        /// The node.
        on: String,
    },
    /// A path is a directory, where a file is needed.
    #[error("{path} is a directory; name one file")]
    IsDirectory {
        /// The path.
        path: String,
    },
    /// A copy differs from its original. It was removed.
    #[error("the copy of {path} on {on} has a different checksum than the original; it was removed, so try again")]
    Damaged {
        /// The file.
        path: String,
        /// The node with the copy.
        on: String,
    },
    /// The node for a task has left the cluster, so that another one ran the task.
    #[error("the node {0} has left the cluster")]
    NodeGone(String),
    /// A name matches no worker.
    #[error("there is no worker {name}: the cluster has {known}")]
    NoSuchWorker {
        /// The name.
        name: String,
        /// The existing workers.
        known: String,
    },
    /// A name matches several workers.
    #[error("{name} may be any of {matching}: use the first digits of its node's id")]
    AmbiguousWorker {
        /// The name.
        name: String,
        /// The matching workers.
        matching: String,
    },
    /// There are fewer workers than requested copies.
    #[error("there are only {workers} workers for {copies} copies; pass --to all")]
    TooFewWorkers {
        /// The number of workers.
        workers: usize,
        /// The number of requested copies.
        copies: usize,
    },
    /// A file could not be copied to a node. Other nodes may have a copy.
    #[error("{path} was not copied to {on}: {source}")]
    NotCopied {
        /// The file.
        path: String,
        /// The node.
        on: String,
        /// The reason.
        source: Box<FilesError>,
    },
    /// A task failed, or the client cannot reach the cluster.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The client's connection is closed.
    #[error("the connection to the cluster is closed; connect again")]
    Closed,
}

impl FilesError {
    pub(crate) fn io(path: impl Into<String>) -> impl FnOnce(io::Error) -> FilesError {
        let path = path.into();
        move |source| FilesError::Io { path, source }
    }
}
