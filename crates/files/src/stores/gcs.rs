//! Configures the object store for a bucket in Google Cloud Storage.
//!
//! Credentials come from the first of: the variables of [`CREDENTIALS`], the application default credentials of
//! `gcloud`, the machine's service account. An emulator and a public bucket get none.

use std::path::Path;
use std::sync::Arc;

use object_store::gcp::{GcpCredential, GoogleCloudStorageBuilder};
use object_store::{ClientOptions, StaticCredentialProvider};

use super::connection::{Connector, StoreProtocol, io_runtime};
use super::factory::{CreateStoreError, Remote, bucket_retries};
use super::ranges::StoreKind;
use super::variables::Variables;

const CREDENTIALS: &[&str] = &[
    "GOOGLE_SERVICE_ACCOUNT",
    "GOOGLE_SERVICE_ACCOUNT_PATH",
    "GOOGLE_SERVICE_ACCOUNT_KEY",
    "GOOGLE_APPLICATION_CREDENTIALS",
];

/// The file of `gcloud auth application-default login`, in the home directory.
const GCLOUD_FILE: &str = ".config/gcloud/application_default_credentials.json";

pub(super) fn gcs(bucket: &str, environment: &[(String, String)]) -> Result<Remote, CreateStoreError> {
    let mut variables = Variables::new(environment);
    let mut endpoint = variables.first_of(&["GOOGLE_BASE_URL"]).map(|(name, url)| (name, url.to_owned()));
    if let Some((name, host)) = variables.first_of(&["STORAGE_EMULATOR_HOST"]) {
        endpoint = Some((name, if host.contains("://") { host.to_owned() } else { format!("http://{host}") }));
        variables.set("GOOGLE_ALLOW_HTTP", Some("true"));
        variables.set("GOOGLE_SKIP_SIGNATURE", Some("true"));
    }
    let mut builder =
        GoogleCloudStorageBuilder::new().with_client_options(ClientOptions::new().with_timeout_disabled());
    for (key, value) in variables.settings("GOOGLE_") {
        builder = builder.with_config(key, value);
    }
    if let Some((name, url)) = &endpoint {
        variables.check_endpoint(name, url, "GOOGLE_ALLOW_HTTP")?;
        builder = builder.with_base_url(url.trim_end_matches('/'));
    }
    if variables.is_true("GOOGLE_SKIP_SIGNATURE") {
        // For writes `object_store` ignores this setting, and would ask for the machine's token.
        let none = StaticCredentialProvider::new(GcpCredential { bearer: String::new() });
        builder = builder.with_credentials(Arc::new(none));
    }

    let credentials = describe_credentials(&variables);
    let builder = builder
        .with_bucket_name(bucket)
        .with_http_connector(Connector { runtime: io_runtime()?, protocol: StoreProtocol::Gcs })
        .with_retry(bucket_retries(credentials.is_some()));
    let credentials = credentials.as_deref().unwrap_or(
        "the machine's service account is used: set GOOGLE_APPLICATION_CREDENTIALS, or GOOGLE_SKIP_SIGNATURE=true for \
         a public bucket",
    );
    let store = builder.build().map_err(|error| CreateStoreError::Environment(format!("{error}; {credentials}")))?;
    let endpoint = endpoint.map(|(name, url)| format!("{name} is {url}, and ")).unwrap_or_default();
    let remedy = format!("gs://{bucket} is accessed with each node's own environment; here {endpoint}{credentials}");
    Remote::for_bucket(store, StoreKind::Bucket, "GCS", &remedy)
}

/// The source of the credentials for error messages; `None` for the machine's service account.
fn describe_credentials(variables: &Variables) -> Option<String> {
    if variables.is_true("GOOGLE_SKIP_SIGNATURE") {
        return Some("requests have no credentials".to_owned());
    }
    if let Some((name, _)) = variables.first_of(CREDENTIALS) {
        return Some(format!("the credentials come from {name}"));
    }
    let has_login = Path::new(variables.get("HOME")?).join(GCLOUD_FILE).exists();
    has_login.then(|| format!("the credentials come from ~/{GCLOUD_FILE}"))
}
