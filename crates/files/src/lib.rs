//! File access for bags and tables: listing, reading, writing and copying.
//!
//! - [`input`] lists, opens and decompresses files on disks and in object stores.
//! - `stores` implements `http://`, `https://`, `s3://`, `gs://`, `az://`, `abfss://` and `hdfs://`.
//! - `csv_parse` sniffs and tokenizes CSV.
//!
//! The other modules handle files on the workers' disks, of which the client knows only the paths. [`list`] merges the
//! listings of all workers. [`put`] and [`get`] copy files over the mesh, in chunks and with a checksum. These
//! operations run as tasks, so they need no port or protocol of their own and see the same files as other tasks. Such a
//! task waits for a slot on its worker, but has the highest priority in the queue.
//!
//! Only copying compares file contents. Elsewhere two copies count as equal if their sizes are. Modification times may
//! differ, since many tools do not preserve them.
//!
//! Hidden items are for Starling's own crates.

#[cfg(feature = "object-store")]
#[doc(hidden)]
pub mod blobs;
#[doc(hidden)]
pub mod csv_parse;
mod error;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
pub mod input;
mod listing;
mod mesh;
#[doc(hidden)]
pub mod output_commit;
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
pub use mesh::{list, read};
#[doc(hidden)]
pub use mesh::{list_files, list_shared_files};
pub use paths::Paths;
pub use progress::CopyProgress;
pub use read::{FILES_MAX, READ_BYTES_MAX};
pub use transfer::{GetOptions, Got, Put, PutOptions, Targets, get, get_counted, put, put_counted};
