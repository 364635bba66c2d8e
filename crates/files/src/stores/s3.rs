//! Configures the object store for a bucket in S3 or an S3-compatible service.

use std::sync::Arc;

use object_store::aws::AmazonS3Builder;
use object_store::{Certificate, ClientOptions};

use super::authorization::S3Signer;
use super::aws_credentials::{self, CREDENTIALS_HINT, KEY_ID, Source};
use super::aws_profile::{PROFILE, Profile};
use super::connection::{Connector, StoreProtocol, io_runtime};
use super::credentials::{RenewingProvider, is_header_safe};
use super::factory::{CreateStoreError, Remote, store_retries};
use super::ranges::StoreKind;
use super::single_deletes::{DeleteTarget, SharedConnector};
use super::storage_options::S3_VIRTUAL_HOST;
use super::variables::Variables;

const ENDPOINT: &[&str] = &["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];
const REGION: &[&str] = &["AWS_REGION", "AWS_DEFAULT_REGION"];
pub(super) const CUSTOMER_KEY: &str = "AWS_SSE_CUSTOMER_KEY_BASE64";
pub(super) const ENCRYPTION: &str = "AWS_SERVER_SIDE_ENCRYPTION";

pub(super) fn s3(bucket: &str, mut variables: Variables) -> Result<Remote, CreateStoreError> {
    let is_anonymous = variables.is_true("AWS_SKIP_SIGNATURE");
    let source =
        (!is_anonymous).then(|| Source::find(&variables)).transpose().map_err(CreateStoreError::Environment)?;
    // Keys that were exported from a profile also work on machines without its files.
    if let Ok(Some(profile)) = Profile::selected(&variables) {
        apply_profile(&profile, &mut variables);
    }
    // Only Amazon's host names contain the region. Other services have names such as `zone.a`.
    let is_valid_region = if variables.first_of(ENDPOINT).is_some() { is_header_safe } else { is_region };
    if !is_valid_region(region(&variables)) {
        let problem = format!("the region is {:?}: set AWS_REGION to one such as eu-west-1", region(&variables));
        return Err(CreateStoreError::Environment(problem));
    }
    // A signed request does not reveal the secret key, so an endpoint without TLS needs no second setting.
    if !variables.has("AWS_ALLOW_HTTP") {
        variables.set("AWS_ALLOW_HTTP", Some("true"));
    }
    if let Some((name, endpoint)) = variables.first_of(ENDPOINT) {
        variables.check_endpoint(name, endpoint, "AWS_ALLOW_HTTP")?;
    }
    let remedy = format!("s3://{bucket} is accessed with {}", describe(&variables, source.as_ref()));
    if variables.is_true(S3_VIRTUAL_HOST) {
        let endpoint = variables.first_of(ENDPOINT).map(|(_, url)| url.replacen("://", &format!("://{bucket}."), 1));
        variables.set(ENDPOINT[0], endpoint.as_deref().map(|url| url.trim_end_matches('/')));
        variables.set("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", Some("true"));
    }
    use_customer_key(&mut variables)?;

    let options = client_options(&variables).map_err(CreateStoreError::Environment)?;
    let mut builder = AmazonS3Builder::new().with_client_options(options);
    for (key, value) in variables.settings("AWS_") {
        builder = builder.with_config(key, value);
    }
    let region = region(&variables).to_owned();
    let requester_pays = variables.is_true("AWS_REQUEST_PAYER");
    let credentials = RenewingProvider::new(aws_credentials::load, variables, io_runtime()?);
    let signer = S3Signer {
        credentials: Arc::clone(&credentials),
        configured_region: region.clone(),
        region: region.clone().into(),
    };
    let connector =
        SharedConnector::new(Connector { runtime: io_runtime()?, protocol: StoreProtocol::S3(Arc::new(signer)) });
    let store = builder
        .with_bucket_name(bucket)
        .with_region(&region)
        .with_credentials(credentials)
        .with_http_connector(connector.clone())
        .with_retry(store_retries())
        .build()?;
    let target = DeleteTarget::S3 { store: store.clone(), region, requester_pays };
    let single_deletes = connector.single_deletes(target).filter(|_| !is_anonymous);
    Remote::for_bucket(store, StoreKind::Bucket, "S3", &remedy, single_deletes)
}

/// `object_store` ignores a customer's key unless the kind of encryption asks for one.
fn use_customer_key(variables: &mut Variables) -> Result<(), CreateStoreError> {
    if !variables.has(CUSTOMER_KEY) {
        return Ok(());
    }
    if let Some(kind) = variables.get(ENCRYPTION).filter(|kind| *kind != "sse-c") {
        let problem = format!("{CUSTOMER_KEY} is set, but the encryption is {kind}, which uses no such key: unset one");
        return Err(CreateStoreError::Environment(problem));
    }
    variables.set(ENCRYPTION, Some("sse-c"));
    Ok(())
}

/// Fills in unset variables from a profile.
fn apply_profile(profile: &Profile, variables: &mut Variables) {
    for (names, value) in [
        (REGION, profile.get("region")),
        (ENDPOINT, profile.endpoint("s3")),
        (&["AWS_ENDPOINT_URL_STS", "AWS_ENDPOINT_URL"], profile.endpoint("sts")),
        (&["AWS_CA_BUNDLE"], profile.get("ca_bundle")),
    ] {
        if variables.first_of(names).is_none() {
            variables.set(names[0], value);
        }
    }
}

/// The region of the first request. The server names the right one if it is wrong.
pub(super) fn region(variables: &Variables) -> &str {
    variables.first_of(REGION).map_or("us-east-1", |(_, region)| region)
}

/// True if this may be part of a host name.
pub(super) fn is_region(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
}

pub(super) fn client_options(variables: &Variables) -> Result<ClientOptions, String> {
    let options = ClientOptions::new().with_timeout_disabled();
    let Some(path) = variables.get("AWS_CA_BUNDLE") else { return Ok(options) };
    let read_error = |error: &dyn std::fmt::Display| format!("AWS_CA_BUNDLE is {path}, which cannot be read: {error}");
    let pem = std::fs::read(path).map_err(|error| read_error(&error))?;
    let certificates = Certificate::from_pem_bundle(&pem).map_err(|error| read_error(&error))?;
    if certificates.is_empty() {
        return Err(read_error(&"it has no certificates in PEM"));
    }
    Ok(certificates.into_iter().fold(options, ClientOptions::with_root_certificate))
}

/// The settings for error messages, without secrets. `source` is `None` for anonymous access.
fn describe(variables: &Variables, source: Option<&Source>) -> String {
    let is_set = |name: &str| format!("{name} is {}", if variables.has(name) { "set" } else { "not set" });
    let profile = variables.first_of(PROFILE).map(|(variable, name)| format!(" and the profile {name} ({variable})"));
    let endpoint = match variables.first_of(ENDPOINT) {
        Some((name, endpoint)) => format!("{name} is {}", crate::paths::shown_url(endpoint)),
        None => "AWS_ENDPOINT_URL is not set, so the server is Amazon's".to_owned(),
    };
    let credentials = match source {
        None => "requests have no credentials".to_owned(),
        Some(Source::Machine) => format!("{}: {CREDENTIALS_HINT}", is_set(KEY_ID)),
        Some(Source::Keys(_)) if variables.has(KEY_ID) => is_set(KEY_ID),
        Some(Source::Keys(_)) => "the keys are those of the profile".to_owned(),
        Some(source) => format!("the credentials come from {}", source.describe()),
    };
    let (origin, profile) = (variables.origin(), profile.unwrap_or_default());
    format!("{origin}{profile}; here {endpoint}, {}, {credentials}", is_set("AWS_REGION"))
}
