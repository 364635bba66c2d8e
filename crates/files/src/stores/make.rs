//! Makes the store of a URL, with settings from the node's environment.
//!
//! The environment holds the keys and other settings, under the names that the tools of each service use. So no secret
//! is in a plan or crosses the mesh.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use hdfs_native_object_store::HdfsObjectStoreBuilder;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::http::HttpBuilder;
use object_store::{Certificate, ClientOptions, ObjectStore, RetryConfig};

use super::connection::{Connector, StoreProtocol, threads};
use super::ranges::{Ranged, StoreKind};

/// The number of retries if a server does not answer. The last one comes after about ten seconds.
const RETRIES_MAX: usize = 7;
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

/// A store, and the remedies for its errors.
#[derive(Clone, Debug)]
pub struct Remote {
    pub store: Arc<Ranged>,
    /// The name of the service in errors of tables.
    pub name: &'static str,
    /// The remedy if a file cannot be read or written.
    pub remedy: Arc<str>,
    /// The remedy if files cannot be listed.
    pub list_remedy: Arc<str>,
}

/// The reason why a store could not be made.
#[derive(Debug, thiserror::Error)]
pub enum MakeError {
    /// No store has URLs of this scheme.
    #[error("only paths and URLs with http://, https://, s3://, s3a:// and hdfs:// are known")]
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

/// Makes the store for URLs that begin with `scheme://host`, with these variables of the environment. Sends no request.
pub fn open(scheme: &str, host: &str, environment: &[(String, String)]) -> Result<Remote, MakeError> {
    match scheme {
        "http" | "https" if host.is_empty() => Err(MakeError::NoHost("write it as http://HOST/PATH")),
        "http" | "https" => http(&format!("{scheme}://{host}")),
        "s3" | "s3a" if host.is_empty() => Err(MakeError::NoHost("write it as s3://BUCKET/PATH")),
        "s3" | "s3a" => s3(host, environment),
        "hdfs" if host.is_empty() => Err(MakeError::NoHost("write it as hdfs://NAMENODE:PORT/PATH")),
        "hdfs" => hdfs(&format!("hdfs://{host}")),
        _ => Err(MakeError::UnknownScheme),
    }
}

fn remote(store: impl ObjectStore, service: StoreKind) -> io::Result<Arc<Ranged>> {
    Ok(Arc::new(Ranged { store: Arc::new(store), threads: threads()?, service }))
}

fn retries(max_retries: usize) -> RetryConfig {
    RetryConfig { max_retries, retry_timeout: RETRY_TIMEOUT, ..RetryConfig::default() }
}

/// Makes the store of the web server at `base`, a URL without a path.
pub(super) fn http(base: &str) -> Result<Remote, MakeError> {
    // Only the time without any data is limited. A whole response may take longer.
    let options = ClientOptions::new().with_timeout_disabled().with_allow_http(base.starts_with("http://"));
    let store = HttpBuilder::new()
        .with_url(base)
        .with_client_options(options)
        .with_http_connector(Connector { threads: threads()?, protocol: StoreProtocol::Http })
        .with_retry(retries(RETRIES_MAX))
        .build()?;
    Ok(Remote {
        store: remote(store, StoreKind::Web)?,
        name: "HTTP",
        remedy: format!(
            "{base} must answer on every node{}",
            if base.starts_with("https:") {
                "; if it has a certificate of your own authority, name that authority's file in SSL_CERT_FILE"
            } else {
                ""
            }
        )
        .into(),
        list_remedy: format!(
            "{base} does not list files, as only servers with WebDAV do: name each file by its whole URL, and check that it \
             exists"
        )
        .into(),
    })
}

/// Makes the store of a bucket in S3, or in another service with its protocol. `environment` holds the `AWS_...`
/// variables.
pub(super) fn s3(bucket: &str, environment: &[(String, String)]) -> Result<Remote, MakeError> {
    let value = |name: &str| environment.iter().find(|(other, _)| other == name).map(|(_, value)| value.as_str());
    let has = |name: &str| value(name).is_some();
    let is_true = |name: &str| value(name).is_some_and(|value| value.eq_ignore_ascii_case("true") || value == "1");
    let problem = |text: String| Err(MakeError::Environment(text));
    let endpoint = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"]
        .into_iter()
        .find_map(|name| Some((name, value(name)?)));
    if let Some((name, endpoint)) = endpoint {
        if endpoint.starts_with("http://") && !is_true("AWS_ALLOW_HTTP") {
            return problem(format!(
                "{name} is {endpoint}, which has no TLS: use https://, or set AWS_ALLOW_HTTP=true"
            ));
        }
        if url::Url::parse(endpoint).ok().is_none_or(|url| !url.has_host()) {
            return problem(format!(
                "{name} is {endpoint:?}, which is not a URL: set it to one such as https://HOST:PORT"
            ));
        }
    }
    for (one, other) in [("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"), ("AWS_SECRET_ACCESS_KEY", "AWS_ACCESS_KEY_ID")]
    {
        if has(one) && !has(other) {
            return problem(format!("{one} is set, and {other} is not"));
        }
    }
    let is_signed = has("AWS_ACCESS_KEY_ID")
        || is_true("AWS_SKIP_SIGNATURE")
        || environment
            .iter()
            .any(|(name, _)| name.starts_with("AWS_CONTAINER_") || name.starts_with("AWS_WEB_IDENTITY_"));

    let mut options = ClientOptions::new().with_timeout_disabled();
    if let Some(path) = value("AWS_CA_BUNDLE") {
        let certificates = std::fs::read(path).map_err(|error| error.to_string()).and_then(|pem| {
            let certificates = Certificate::from_pem_bundle(&pem).map_err(|error| error.to_string())?;
            if certificates.is_empty() { Err("it has no certificates in PEM".to_owned()) } else { Ok(certificates) }
        });
        match certificates {
            Ok(certificates) => {
                options = certificates.into_iter().fold(options, ClientOptions::with_root_certificate);
            }
            Err(error) => return problem(format!("AWS_CA_BUNDLE is {path}, which cannot be read: {error}")),
        }
    }
    let mut builder = AmazonS3Builder::new().with_client_options(options);
    for (name, value) in environment {
        // Other variables belong to other tools.
        if let Ok(key) = name.to_ascii_lowercase().parse::<AmazonS3ConfigKey>() {
            builder = builder.with_config(key, value);
        }
    }
    let region = value("AWS_REGION").or(value("AWS_DEFAULT_REGION")).map(str::to_owned);
    let store = builder
        .with_bucket_name(bucket)
        .with_http_connector(Connector { threads: threads()?, protocol: StoreProtocol::S3 { region } })
        // Without keys `object_store` asks for the machine's role. On most machines nothing answers, so a few retries
        // are enough.
        .with_retry(retries(if is_signed { RETRIES_MAX } else { 2 }))
        .build()?;

    let is_set = |name: &str| if has(name) { format!("{name} is set") } else { format!("{name} is not set") };
    let endpoint = match endpoint {
        Some((name, endpoint)) => format!("{name} is {endpoint}"),
        None => "AWS_ENDPOINT_URL is not set, so the server is Amazon's".to_owned(),
    };
    let remedy: Arc<str> = format!(
        "s3://{bucket} is reached by each node's own environment; here {endpoint}, {}, {}{}",
        is_set("AWS_REGION"),
        is_set("AWS_ACCESS_KEY_ID"),
        if is_signed {
            ""
        } else {
            ": set it and AWS_SECRET_ACCESS_KEY, or AWS_SKIP_SIGNATURE=true for a public bucket"
        }
    )
    .into();
    Ok(Remote { store: remote(store, StoreKind::Bucket)?, name: "S3", list_remedy: Arc::clone(&remedy), remedy })
}

/// Makes the store of a name node, or of a name service in the configuration under `HADOOP_CONF_DIR`.
fn hdfs(namenode: &str) -> Result<Remote, MakeError> {
    let remedy: Arc<str> = format!(
        "{namenode} and its data nodes must be reachable from every node; the name of a name service needs HADOOP_CONF_DIR, the \
         directory with its core-site.xml and hdfs-site.xml"
    )
    .into();
    let store = HdfsObjectStoreBuilder::new().with_url(namenode).with_io_runtime(threads()?).build();
    let store = store.map_err(|source| MakeError::Hdfs { source, remedy: Arc::clone(&remedy) })?;
    Ok(Remote { store: remote(store, StoreKind::Hdfs)?, name: "HDFS", list_remedy: Arc::clone(&remedy), remedy })
}

/// The variables of the environment that stores need.
pub fn environment() -> Vec<(String, String)> {
    let text = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
        Some((name.into_string().ok()?, value.into_string().ok()?))
    };
    std::env::vars_os().filter_map(text).filter(|(name, _)| name.starts_with("AWS_")).collect()
}
