//! Web servers, S3, Google Cloud Storage, Azure and HDFS, for bags, arrays and tables. They handle files of any size
//! in bounded memory.
//!
//! - [`open`] makes a store from a URL and the node's own environment, so that no plan holds a secret. `s3`,
//!   `gcs` and `azure` know the variables of each cloud.
//! - `ranges` reads files in bounded ranges, one ahead of the reader. It retries each range by itself, and all ranges
//!   are of one version of the file. It writes files in parts, and leaves none after a failure.
//! - `connection` runs HTTP on threads of its own. It bounds the data that waits for the reader, limits the time
//!   without any data instead of the time of a response, and waits when a busy server asks for it.

#[cfg(test)]
mod access_tests;
mod answers;
mod aws_profile;
mod azure;
mod connection;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
mod gcs;
mod growing_parts;
mod make;
mod ranges;
mod s3;
#[cfg(feature = "testing")]
#[allow(clippy::unwrap_used)]
pub mod server;
#[cfg(test)]
mod tests;
mod upload;
mod variables;

pub(crate) use connection::{AbortOnDrop, threads};
pub use make::{MakeError, Remote, is_writable, open};
pub(crate) use ranges::is_same_tag;
pub use variables::environment;
