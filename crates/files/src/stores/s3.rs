//! Configures the object store for a bucket in S3 or an S3-compatible service.
//!
//! Credentials come from the first of: keys in variables, the profile that `AWS_PROFILE` names, a web identity, the
//! container's role, the machine's role.

use object_store::aws::AmazonS3Builder;
use object_store::{Certificate, ClientOptions};

use super::aws_profile::{Profile, ProfileError};
use super::connection::{Connector, StoreProtocol, io_runtime};
use super::factory::{CreateStoreError, Remote, bucket_retries};
use super::ranges::StoreKind;
use super::variables::Variables;

const ENDPOINT: &[&str] = &["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];
const REGION: &[&str] = &["AWS_REGION", "AWS_DEFAULT_REGION"];
const KEY_ID: &str = "AWS_ACCESS_KEY_ID";
const SECRET_KEY: &str = "AWS_SECRET_ACCESS_KEY";

const CREDENTIALS_HINT: &str =
    "set it and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE, or AWS_SKIP_SIGNATURE=true for a public bucket";

pub(super) fn s3(bucket: &str, environment: &[(String, String)]) -> Result<Remote, CreateStoreError> {
    let mut variables = Variables::new(environment);
    for (one, other) in [(KEY_ID, SECRET_KEY), (SECRET_KEY, KEY_ID)] {
        if variables.has(one) && !variables.has(other) {
            return Err(CreateStoreError::Environment(format!("{one} is set, and {other} is not")));
        }
    }
    let mut origin = String::new();
    if let Some((variable, name)) = variables.first_of(&["AWS_PROFILE", "AWS_DEFAULT_PROFILE"]) {
        let name = name.to_owned();
        apply_profile(&name, &mut variables)
            .map_err(|error| CreateStoreError::Environment(format!("{variable} is {name}, but {error}")))?;
        origin = format!(" and its profile {name} ({variable})");
    }
    if let Some((name, endpoint)) = variables.first_of(ENDPOINT) {
        variables.check_endpoint(name, endpoint, "AWS_ALLOW_HTTP")?;
    }
    let has_credentials = has_credentials(&variables);
    if !has_credentials {
        check_machine_role(&variables)?;
    }

    let mut builder = AmazonS3Builder::new().with_client_options(client_options(&variables)?);
    if let Some(endpoint) = variables.get("AWS_EC2_METADATA_SERVICE_ENDPOINT") {
        builder = builder.with_metadata_endpoint(endpoint.trim_end_matches('/'));
    }
    for (key, value) in variables.settings("AWS_") {
        builder = builder.with_config(key, value);
    }
    let region = variables.first_of(REGION).map(|(_, region)| region.to_owned());
    let store = builder
        .with_bucket_name(bucket)
        .with_http_connector(Connector { runtime: io_runtime()?, protocol: StoreProtocol::S3 { region } })
        .with_retry(bucket_retries(has_credentials))
        .build()?;
    let remedy =
        format!("s3://{bucket} is accessed with each node's own environment{origin}; {}", describe(&variables));
    Remote::for_bucket(store, StoreKind::Bucket, "S3", &remedy)
}

/// Fills in unset variables from a profile.
fn apply_profile(name: &str, variables: &mut Variables) -> Result<(), ProfileError> {
    let needs_keys = !variables.has(KEY_ID) && !variables.is_true("AWS_SKIP_SIGNATURE");
    let profile = match Profile::read(name, variables) {
        // Keys that were exported from a profile also work on machines without its files.
        Err(_) if !needs_keys => return Ok(()),
        profile => profile?,
    };
    for (names, setting) in [(REGION, "region"), (ENDPOINT, "endpoint_url"), (&["AWS_CA_BUNDLE"], "ca_bundle")] {
        if variables.first_of(names).is_none() {
            variables.set(names[0], profile.get(setting));
        }
    }
    if needs_keys {
        for (name, value) in profile.credentials()? {
            variables.set(name, value);
        }
    }
    if has_credentials(variables) { Ok(()) } else { Err(ProfileError::NoKeys) }
}

/// False if `object_store` would ask the instance metadata service for the machine's role.
fn has_credentials(variables: &Variables) -> bool {
    let sources: [&[&str]; 4] = [
        &[KEY_ID],
        &["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"],
        &["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"],
        &["AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"],
    ];
    variables.is_true("AWS_SKIP_SIGNATURE") || sources.iter().any(|names| names.iter().all(|name| variables.has(name)))
}

/// Fails if the machine's role is forbidden, and warns if the user probably expects another identity.
fn check_machine_role(variables: &Variables) -> Result<(), CreateStoreError> {
    if variables.is_true("AWS_EC2_METADATA_DISABLED") {
        return Err(CreateStoreError::Environment(format!(
            "AWS_EC2_METADATA_DISABLED forbids the machine's role, and {KEY_ID} is not set: {CREDENTIALS_HINT}"
        )));
    }
    let has_identity = |profile: Profile| !profile.credentials().is_ok_and(|found| found.is_empty());
    if Profile::read("default", variables).is_ok_and(has_identity) {
        tracing::warn!("S3 is accessed with the machine's role; set AWS_PROFILE=default to use your default profile");
    }
    Ok(())
}

fn client_options(variables: &Variables) -> Result<ClientOptions, CreateStoreError> {
    let options = ClientOptions::new().with_timeout_disabled();
    let Some(path) = variables.get("AWS_CA_BUNDLE") else { return Ok(options) };
    let read_error = |error: &dyn std::fmt::Display| {
        CreateStoreError::Environment(format!("AWS_CA_BUNDLE is {path}, which cannot be read: {error}"))
    };
    let pem = std::fs::read(path).map_err(|error| read_error(&error))?;
    let certificates = Certificate::from_pem_bundle(&pem).map_err(|error| read_error(&error))?;
    if certificates.is_empty() {
        return Err(read_error(&"it has no certificates in PEM"));
    }
    Ok(certificates.into_iter().fold(options, ClientOptions::with_root_certificate))
}

/// The settings for error messages, without secrets.
fn describe(variables: &Variables) -> String {
    let is_set = |name: &str| format!("{name} is {}", if variables.has(name) { "set" } else { "not set" });
    let endpoint = match variables.first_of(ENDPOINT) {
        Some((name, endpoint)) => format!("{name} is {endpoint}"),
        None => "AWS_ENDPOINT_URL is not set, so the server is Amazon's".to_owned(),
    };
    let remedy = if has_credentials(variables) { String::new() } else { format!(": {CREDENTIALS_HINT}") };
    format!("here {endpoint}, {}, {}{remedy}", is_set("AWS_REGION"), is_set(KEY_ID))
}
