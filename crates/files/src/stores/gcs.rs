//! Configures the object store for a bucket in Google Cloud Storage.
//!
//! Credentials come from the first of: the settings of [`CREDENTIALS`], the application default credentials of
//! `gcloud`, the machine's service account. Without any, and to an emulator, requests are anonymous.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::BoxFuture;
use object_store::ClientOptions;
use object_store::gcp::{GcpCredential, GoogleCloudStorageBuilder};
use serde_json::{Value, json};

use super::connection::{Connector, StoreProtocol, io_runtime};
use super::credential_sources::{ask_package, connector, form_request, parse_json, send};
use super::credentials::{CredentialError, Credentials, RenewingProvider};
use super::factory::{CreateStoreError, Remote, store_retries};
use super::ranges::StoreKind;
use super::storage_options::{CREDENTIAL_OBJECT, GCS_INFO, GCS_MACHINE, GCS_TOKEN};
use super::variables::Variables;

const CREDENTIALS: &[&str] = &[
    CREDENTIAL_OBJECT,
    GCS_TOKEN,
    GCS_INFO,
    GCS_MACHINE,
    "GOOGLE_SERVICE_ACCOUNT",
    "GOOGLE_SERVICE_ACCOUNT_PATH",
    "GOOGLE_SERVICE_ACCOUNT_KEY",
    "GOOGLE_APPLICATION_CREDENTIALS",
];

/// The time within which a metadata server must accept a connection. Most machines have none.
const METADATA_CONNECT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(1);

pub(super) fn gcs(bucket: &str, mut variables: Variables) -> Result<Remote, CreateStoreError> {
    let mut endpoint = variables.first_of(&["GOOGLE_BASE_URL"]).map(|(name, url)| (name, url.to_owned()));
    let is_overridden = endpoint.is_some() && variables.has(super::variables::CLIENT_SETTINGS);
    let emulator = variables.first_of(&["STORAGE_EMULATOR_HOST"]).filter(|(_, it)| *it != "default" && !is_overridden);
    if let Some((name, host)) = emulator {
        endpoint = Some((name, if host.contains("://") { host.to_owned() } else { format!("http://{host}") }));
        variables.set("GOOGLE_ALLOW_HTTP", Some("true"));
        if variables.first_of(&[CREDENTIAL_OBJECT, GCS_TOKEN, GCS_INFO, GCS_MACHINE]).is_none() {
            variables.set("GOOGLE_SKIP_SIGNATURE", Some("true"));
        }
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

    let (_, credentials) = Source::find(&variables).map_err(CreateStoreError::Environment)?;
    let endpoint = endpoint.map(|(name, url)| format!("{name} is {url}, and ")).unwrap_or_default();
    let remedy = format!("gs://{bucket} is accessed with {}; here {endpoint}{credentials}", variables.origin());
    let provider = RenewingProvider::new(load, variables, io_runtime()?);
    let builder = builder
        .with_bucket_name(bucket)
        .with_http_connector(Connector { runtime: io_runtime()?, protocol: StoreProtocol::Gcs(Arc::clone(&provider)) })
        .with_credentials(provider)
        .with_retry(store_retries());
    let store = builder.build().map_err(|error| CreateStoreError::Environment(format!("{error}; {credentials}")))?;
    Remote::for_bucket(store, StoreKind::Bucket, "GCS", &remedy, None)
}

/// Where the credentials come from. There is no `Debug`, since they are secret.
enum Source {
    /// An access token, which is empty for anonymous access.
    Token(String),
    /// The content of a credentials file.
    Info(Value),
    /// The pickle of an object of google-auth.
    Object(String),
    Machine {
        is_required: bool,
    },
}

impl Source {
    /// Returns the source, and its description for error messages.
    fn find(variables: &Variables) -> Result<(Source, String), String> {
        let anonymous = || (Source::Token(String::new()), "requests have no credentials".to_owned());
        if variables.is_true("GOOGLE_SKIP_SIGNATURE") {
            return Ok(anonymous());
        }
        let login = gcloud_file(variables).map(|path| path.display().to_string());
        let Some((name, value)) = variables.first_of(CREDENTIALS).or(login.as_deref().map(|path| (path, path))) else {
            let description = "the machine's service account is used, or no credentials if it has none: set \
                               GOOGLE_APPLICATION_CREDENTIALS or storage_options";
            let machine = (Source::Machine { is_required: false }, description.to_owned());
            return Ok(if variables.is_true("NO_GCE_CHECK") { anonymous() } else { machine });
        };
        let description = format!("the credentials come from {name}");
        let source = match name {
            CREDENTIAL_OBJECT => Source::Object(value.to_owned()),
            GCS_TOKEN => Source::Token(value.to_owned()),
            GCS_MACHINE => Source::Machine { is_required: true },
            GCS_INFO | "GOOGLE_SERVICE_ACCOUNT_KEY" => Source::Info(parse_json(value.as_bytes())),
            // The value is not shown, since it may be the file's content by mistake.
            _ => Source::Info(parse_json(
                &std::fs::read(value).map_err(|error| format!("{description}, whose file cannot be read: {error}"))?,
            )),
        };
        if matches!(&source, Source::Info(info) if !info.is_object()) {
            return Err(format!("{description}, which does not give a JSON object"));
        }
        Ok((source, description))
    }
}

/// The file of `gcloud auth application-default login`, if it exists.
fn gcloud_file(variables: &Variables) -> Option<PathBuf> {
    let in_home = || Some(Path::new(variables.get("HOME")?).join(".config/gcloud"));
    let directory = variables.get("CLOUDSDK_CONFIG").map(PathBuf::from).or_else(in_home)?;
    Some(directory.join("application_default_credentials.json")).filter(|path| path.exists())
}

fn load(variables: Variables) -> BoxFuture<'static, Result<Credentials<GcpCredential>, CredentialError>> {
    Box::pin(async move {
        let response = match Source::find(&variables).map_err(CredentialError::Settings)?.0 {
            Source::Token(token) => json!({"access_token": token}),
            Source::Object(pickle) => ask_package("google-auth", json!({"pickle": pickle}), &variables).await?,
            Source::Info(info) => match info["type"].as_str() {
                Some("service_account") | None if info["private_key"].is_string() => {
                    let builder = GoogleCloudStorageBuilder::new().with_service_account_key(info.to_string());
                    let store = builder.with_bucket_name("unused").with_http_connector(connector()).build()?;
                    return Credentials::of_provider(Arc::clone(store.credentials())).await;
                }
                Some("authorized_user") | None => refresh_user_token(&info).await?,
                Some(_) => ask_package("google-auth", json!({"info": info}), &variables).await?,
            },
            Source::Machine { is_required: true } => machine_token().await?,
            Source::Machine { is_required: false } => machine_token().await.unwrap_or_else(|error| {
                tracing::info!(%error, "GCS is accessed without credentials");
                json!({"access_token": ""})
            }),
        };
        Credentials::of_token(&response, "Google", |bearer| GcpCredential { bearer })
    })
}

async fn refresh_user_token(info: &Value) -> Result<Value, CredentialError> {
    let origin = "Google's token service";
    let mut fields = vec![("grant_type", "refresh_token")];
    for name in ["client_id", "client_secret", "refresh_token"] {
        let missing = || CredentialError::Settings(format!("the credentials have neither private_key nor {name}"));
        fields.push((name, info[name].as_str().ok_or_else(missing)?));
    }
    let request =
        form_request(origin, info["token_uri"].as_str().unwrap_or("https://oauth2.googleapis.com/token"), &fields)?;
    Ok(parse_json(send(origin, request, ClientOptions::new()).await?.as_bytes()))
}

async fn machine_token() -> Result<Value, CredentialError> {
    let origin = "the metadata server";
    let host =
        ["GCE_METADATA_HOST", "GCE_METADATA_ROOT", "GCE_METADATA_IP"].iter().find_map(|it| std::env::var(it).ok());
    let host = host.as_deref().unwrap_or("169.254.169.254");
    let url = format!("http://{host}/computeMetadata/v1/instance/service-accounts/default/token");
    let mut request = form_request(origin, &url, &[])?;
    request.headers_mut().insert("metadata-flavor", object_store::HeaderValue::from_static("Google"));
    let options = ClientOptions::new().with_connect_timeout(METADATA_CONNECT_TIMEOUT);
    Ok(parse_json(send(origin, request, options).await?.as_bytes()))
}
