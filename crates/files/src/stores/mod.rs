//! Object stores for bags, arrays and tables: HTTP, S3, Google Cloud Storage, Azure and HDFS. They handle files of any
//! size in bounded memory.
//!
//! - [`open`] creates a store from a URL and the node's own environment, so that no plan holds a secret. `s3`, `gcs`
//!   and `azure` read the variables of each cloud.
//! - `ranges` reads files with bounded range requests and one range of read-ahead. Each range is retried separately,
//!   and all are pinned to one file version. Large writes are multipart uploads, which are aborted on failure.
//! - `connection` runs HTTP on a dedicated runtime, with backpressure, an idle timeout, and backoff when throttled.

#[cfg(test)]
mod access_tests;
mod aws_profile;
mod azure;
mod connection;
mod factory;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
mod gcs;
mod growing_parts;
mod ranges;
mod retry;
mod s3;
#[cfg(feature = "testing")]
#[allow(clippy::unwrap_used)]
pub mod server;
#[cfg(test)]
mod tests;
mod upload;
mod variables;

pub(crate) use connection::{AbortOnDrop, io_runtime};
pub use factory::{CreateStoreError, Remote, is_writable, open};
pub(crate) use ranges::is_same_etag;
pub use variables::environment;
