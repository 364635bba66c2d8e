//! Creates the object store for a URL, configured from the node's environment and the settings of a client.
//!
//! Credentials and other settings use the variable names of each service's own tools.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use object_store::http::HttpBuilder;
use object_store::{ClientOptions, ObjectStore, RetryConfig};

use super::azure::azure;
use super::client_settings::resolve;
use super::cloud::Cloud;
use super::connection::{Connector, StoreProtocol, io_runtime};
use super::gcs::gcs;
use super::hdfs::hdfs;
use super::ranges::{RangedStore, StoreKind};
use super::s3::s3;
use super::single_deletes::SingleDeletes;
use crate::paths::{is_azure, split_scheme};

/// The number of retries if a server does not answer. The last one comes after about ten seconds.
const RETRIES_MAX: usize = 7;
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

/// An object store, with the hints for its error messages.
#[derive(Clone, Debug)]
pub struct Remote {
    pub store: Arc<RangedStore>,
    /// The name of the service in errors of tables.
    pub name: &'static str,
    /// The remedy if a file cannot be read or written.
    pub remedy: Arc<str>,
    /// The remedy if files cannot be listed.
    pub list_hint: Arc<str>,
}

impl Remote {
    /// Wraps a cloud store, with the same hint for all its errors.
    pub(super) fn for_bucket(
        store: impl ObjectStore,
        kind: StoreKind,
        name: &'static str,
        remedy: &str,
        single_deletes: Option<SingleDeletes>,
    ) -> Result<Remote, CreateStoreError> {
        let single_deletes = single_deletes.map(Arc::new);
        let store = RangedStore { store: Arc::new(store), runtime: io_runtime()?, service: kind, single_deletes };
        Ok(Remote { store: Arc::new(store), name, remedy: remedy.into(), list_hint: remedy.into() })
    }
}

/// An error from creating a store.
#[derive(Debug, thiserror::Error)]
pub enum CreateStoreError {
    /// No store has URLs of this scheme.
    #[error("only paths and URLs with http://, https://, s3://, s3a://, gs://, az://, abfss:// and hdfs:// are known")]
    UnknownScheme,
    /// The URL lacks a host or bucket.
    #[error("{0}")]
    NoHost(&'static str),
    /// A variable of the environment is wrong. The text names it and the remedy.
    #[error("{0}")]
    Environment(String),
    #[error(transparent)]
    Store(#[from] object_store::Error),
    /// The configuration of HDFS is wrong.
    #[error("{source}; {remedy}")]
    Hdfs { source: object_store::Error, remedy: Arc<str> },
    #[error("the threads that read remote files could not be started: {0}")]
    Threads(#[from] io::Error),
}

/// Creates the store for URLs that begin with `scheme://host`, from these environment variables. Sends no request to
/// it, but blocks to fetch the settings of a client that the scheme refers to.
/// For Azure, `host` includes the container before an `@`.
pub fn open(scheme: &str, host: &str, environment: &[(String, String)]) -> Result<Remote, CreateStoreError> {
    let (scheme, reference) = split_scheme(scheme);
    let variables = |cloud| resolve(cloud, reference, environment).map_err(CreateStoreError::Environment);
    match scheme {
        "http" | "https" if host.is_empty() => Err(CreateStoreError::NoHost("write it as http://HOST/PATH")),
        "http" | "https" => http(&format!("{scheme}://{host}")),
        "s3" | "s3a" if host.is_empty() => Err(CreateStoreError::NoHost("write it as s3://BUCKET/PATH")),
        "s3" | "s3a" => s3(host, variables(Cloud::S3)?),
        "gs" | "gcs" if host.is_empty() => Err(CreateStoreError::NoHost("write it as gs://BUCKET/PATH")),
        "gs" | "gcs" => gcs(host, variables(Cloud::Gcs)?),
        _ if is_azure(scheme) => azure(scheme, host, variables(Cloud::Azure)?),
        "hdfs" => hdfs(host),
        _ => Err(CreateStoreError::UnknownScheme),
    }
}

/// Returns true if the stores of this scheme support listing and writing.
pub fn is_writable(scheme: &str) -> bool {
    scheme == "hdfs" || Cloud::of_scheme(split_scheme(scheme).0).is_some()
}

pub(super) fn remote(store: impl ObjectStore, service: StoreKind) -> io::Result<Arc<RangedStore>> {
    Ok(Arc::new(RangedStore { store: Arc::new(store), runtime: io_runtime()?, service, single_deletes: None }))
}

fn retries(max_retries: usize) -> RetryConfig {
    RetryConfig { max_retries, retry_timeout: RETRY_TIMEOUT, ..RetryConfig::default() }
}

pub(super) fn store_retries() -> RetryConfig {
    retries(RETRIES_MAX)
}

/// Most machines have no instance metadata service, so a few retries are enough.
pub(super) fn metadata_retries() -> RetryConfig {
    retries(2)
}

/// Creates the store for the web server at `base`, a URL without a path.
pub(super) fn http(base: &str) -> Result<Remote, CreateStoreError> {
    // The connector has an idle timeout instead of a total one.
    let options = ClientOptions::new().with_timeout_disabled().with_allow_http(base.starts_with("http://"));
    let store = HttpBuilder::new()
        .with_url(base)
        .with_client_options(options)
        .with_http_connector(Connector { runtime: io_runtime()?, protocol: StoreProtocol::Http })
        .with_retry(store_retries())
        .build()?;
    Ok(Remote {
        store: remote(store, StoreKind::Web)?,
        name: "HTTP",
        remedy: format!(
            "{base} must answer on every node{}",
            if base.starts_with("https:") {
                "; if it has a certificate from a private CA, name that CA's file in SSL_CERT_FILE"
            } else {
                ""
            }
        )
        .into(),
        list_hint: format!(
            "{base} does not list files, as only servers with WebDAV do: name each file by its whole URL, and check that it \
             exists"
        )
        .into(),
    })
}
