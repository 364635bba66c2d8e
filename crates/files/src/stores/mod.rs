//! Object stores for bags, arrays and tables: HTTP, S3, Google Cloud Storage, Azure and HDFS. They handle files of any
//! size in bounded memory.
//!
//! - [`open`] creates a store from a URL and variables, so that no plan holds a secret. The variables are those of the
//!   node's environment, overridden by `storage_options` and `client_settings`. `s3`, `gcs` and `azure` read them.
//! - `credentials` renews credentials, also from `host_variables`. `authorization` repeats a refused request with new ones.
//! - `ranges` reads files with bounded range requests and one range of read-ahead. Each range is retried separately,
//!   and all are pinned to one file version. Large writes are multipart uploads, which are aborted on failure.
//! - `connection` runs HTTP on a dedicated runtime, with backpressure, an idle timeout, and backoff when throttled.
//! - `single_deletes` deletes objects one by one where a server has no batch API.

#[cfg(test)]
mod access_tests;
mod authorization;
mod aws_credentials;
mod aws_profile;
mod azure;
mod client_settings;
mod cloud;
mod connection;
mod credential_sources;
mod credentials;
mod factory;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
mod gcs;
mod growing_parts;
mod hdfs;
mod host_variables;
mod ranges;
mod retry;
mod s3;
#[cfg(feature = "testing")]
#[allow(clippy::unwrap_used)]
pub mod server;
mod single_deletes;
mod storage_options;
#[cfg(test)]
mod tests;
mod upload;
mod variables;

pub use client_settings::ClientEnvironment;
pub(crate) use connection::AbortOnDrop;
pub use connection::io_runtime;
pub use factory::{CreateStoreError, Remote, is_writable, open};
pub(crate) use hdfs::is_unfinished_upload;
pub use hdfs::{may_match_below, walk_folders};
pub use host_variables::environment_version;
pub(crate) use ranges::is_same_etag;
pub use storage_options::StorageOptions;
pub use upload::StopSignal;
pub use variables::environment;
