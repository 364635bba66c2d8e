//! Finds, reads and copies files, for bags and for tables.
//!
//! - [`input`] finds and opens files on disks and in stores, and unpacks them.
//! - `stores` reaches `http://`, `https://`, `s3://`, `gs://`, `az://`, `abfss://` and `hdfs://`.
//! - `csv_parse` detects the dialect of CSV files and finds their fields.
//!
//! The other modules handle files on the workers' disks. The client has only paths. [`list`] asks each worker for its
//! files under a path and merges the answers. [`put`] and [`get`] copy files over the mesh, in pieces and with a
//! checksum. Tasks do all of this. So it needs no port or protocol of its own, and sees the same files as other tasks.
//! Such a task waits for a slot on its worker, but goes before all others in the queue.
//!
//! Only copying compares the content of files. Elsewhere two copies are the same if their sizes are. Their times may
//! differ, since many tools copy files without them.
//!
//! Hidden items are for Starling's own crates.

#[cfg(feature = "object-store")]
#[doc(hidden)]
pub mod blobs;
#[doc(hidden)]
pub mod csv_parse;
#[doc(hidden)]
pub mod drafts;
mod error;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
pub mod input;
mod listing;
mod mesh;
#[doc(hidden)]
pub mod paths;
#[doc(hidden)]
pub mod plain;
mod progress;
mod read;
#[doc(hidden)]
pub mod scratch;
#[doc(hidden)]
pub mod stamp;
#[cfg(feature = "object-store")]
#[doc(hidden)]
pub mod stores;
mod tasks;
mod transfer;
mod write;

#[cfg(test)]
mod tests;

// `Cluster::local` needs the nodes of this crate.
#[cfg(test)]
use starling_actors as _;

pub use error::FilesError;
pub use listing::{Copy, FileEntry, Found, Listing, MeshFile};
#[doc(hidden)]
pub use mesh::list_files;
pub use mesh::{list, read};
pub use paths::Paths;
pub use progress::CopyProgress;
pub use read::{FILES_MAX, READ_BYTES_MAX};
pub use transfer::{GetOptions, Got, Put, PutOptions, Targets, get, get_counted, put, put_counted};
