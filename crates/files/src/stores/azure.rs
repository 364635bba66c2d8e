//! Configures the object store for a container in Azure Blob Storage or Data Lake Storage Gen2.
//!
//! ```text
//! az://CONTAINER/PATH                                    the environment names the account
//! abfss://CONTAINER@ACCOUNT.dfs.core.windows.net/PATH
//! ```
//!
//! Each scheme of Azure may have either form. Requests go to the account's blob endpoint.

use std::sync::Arc;

use futures::future::BoxFuture;
use object_store::ClientOptions;
use object_store::azure::{AzureConfigKey, AzureCredential, MicrosoftAzureBuilder};
use serde_json::{Value, json};

use super::connection::{Connector, StoreProtocol, io_runtime};
use super::credential_sources::{ask_package, connector};
use super::credentials::{CredentialError, Credentials, RenewingProvider, is_header_safe};
use super::factory::{CreateStoreError, Remote, metadata_retries, store_retries};
use super::ranges::StoreKind;
use super::single_deletes::{DeleteTarget, SharedConnector};
use super::storage_options::{AZURE_ANY_ACCOUNT, CREDENTIAL_OBJECT};
use super::variables::Variables;

// The environment variables of each setting, in order of precedence.
const ACCOUNT: &[&str] = &["AZURE_STORAGE_ACCOUNT_NAME", "AZURE_STORAGE_ACCOUNT"];
const KEY: &[&str] =
    &["AZURE_STORAGE_ACCOUNT_KEY", "AZURE_STORAGE_ACCESS_KEY", "AZURE_STORAGE_MASTER_KEY", "AZURE_STORAGE_KEY"];
const SAS: &[&str] = &["AZURE_STORAGE_SAS_TOKEN", "AZURE_STORAGE_SAS_KEY"];
const ENDPOINT: &[&str] = &["AZURE_STORAGE_ENDPOINT", "AZURE_ENDPOINT"];
const CLIENT: &[&str] = &["AZURE_STORAGE_CLIENT_ID", "AZURE_CLIENT_ID"];
const TENANT: &[&str] =
    &["AZURE_STORAGE_TENANT_ID", "AZURE_TENANT_ID", "AZURE_AUTHORITY_ID", "AZURE_STORAGE_AUTHORITY_ID"];
const CLIENT_CREDENTIAL: &[&str] =
    &["AZURE_STORAGE_CLIENT_SECRET", "AZURE_FEDERATED_TOKEN_FILE", "AZURE_CLIENT_SECRET"];
/// The settings that select an identity which only the package azure-identity can resolve.
const PACKAGE_CREDENTIAL: &[&str] =
    &[CREDENTIAL_OBJECT, "AZURE_CLIENT_CERTIFICATE_PATH", "AZURE_USERNAME", "AZURE_TOKEN_CREDENTIALS"];
const TOKEN: &str = "AZURE_STORAGE_TOKEN";
const ANON: &str = "AZURE_STORAGE_ANON";
const CONNECTION_STRING: &str = "AZURE_STORAGE_CONNECTION_STRING";

/// The domains that a URL may name. With any other, a query could send the node's token to a host of its choice.
const DOMAINS: [&str; 4] =
    ["core.windows.net", "core.chinacloudapi.cn", "core.usgovcloudapi.net", "fabric.microsoft.com"];

/// `authority` is the part of the URL between the scheme and the path.
pub(super) fn azure(scheme: &str, authority: &str, mut variables: Variables) -> Result<Remote, CreateStoreError> {
    let address = ContainerAddress::parse(authority).ok_or(CreateStoreError::NoHost(
        "write it as az://CONTAINER/PATH or abfss://CONTAINER@ACCOUNT.dfs.core.windows.net/PATH",
    ))?;
    let credentials = credentials_variable(&variables)?;
    apply_connection_string(&mut variables)?;
    let account = choose_account(address.account, &variables)?;
    let endpoint = match variables.first_of(ENDPOINT) {
        Some((name, endpoint)) => {
            variables.check_endpoint(name, endpoint, "AZURE_ALLOW_HTTP")?;
            endpoint.trim_end_matches('/').to_owned()
        }
        None => format!("https://{account}.blob.{}", address.domain),
    };

    if variables.get(TOKEN).is_some_and(|token| !is_header_safe(token)) {
        return Err(CreateStoreError::Environment(format!(
            "{TOKEN} has a line break or a character that is not ASCII"
        )));
    }

    let mut builder = configure(&variables).with_account(account).with_container_name(address.container);
    let provider = match credentials {
        Some("AZURE_SKIP_SIGNATURE" | ANON) => {
            builder = builder.with_skip_signature(true);
            None
        }
        Some(name) if [&[TOKEN, CONNECTION_STRING], KEY, SAS].concat().contains(&name) => None,
        _ if variables.is_true("AZURE_STORAGE_USE_EMULATOR") => None,
        _ => Some(RenewingProvider::new(load_token, variables.clone(), io_runtime()?)),
    };
    if let Some(provider) = provider.clone() {
        builder = builder.with_credentials(provider);
    }
    let connector =
        SharedConnector::new(Connector { runtime: io_runtime()?, protocol: StoreProtocol::Azure(provider) });
    let builder =
        builder.with_endpoint(endpoint.clone()).with_http_connector(connector.clone()).with_retry(store_retries());
    // The emulator has the batch API, at an endpoint of its own.
    let may_lack_batches =
        !matches!(credentials, Some("AZURE_SKIP_SIGNATURE" | ANON)) && !variables.is_true("AZURE_STORAGE_USE_EMULATOR");
    let credentials = match credentials {
        Some(name) => format!("access is by {name}"),
        None => "the machine's managed identity or a login is used: set AZURE_STORAGE_ACCOUNT_KEY, \
                 AZURE_STORAGE_SAS_TOKEN or storage_options, or AZURE_STORAGE_ANON=true for a public container"
            .to_owned(),
    };
    let store = builder.build().map_err(|error| CreateStoreError::Environment(format!("{error}; {credentials}")))?;
    let container_url = format!("{endpoint}/{}", address.container);
    let target = DeleteTarget::Azure {
        credentials: Arc::clone(store.credentials()),
        account: account.to_owned(),
        container_url,
    };
    let single_deletes = connector.single_deletes(target).filter(|_| may_lack_batches);
    let (origin, endpoint) = (variables.origin(), crate::paths::shown_url(&endpoint));
    let remedy =
        format!("{scheme}://{authority} is accessed with {origin}; here the server is {endpoint}, and {credentials}");
    Remote::for_bucket(store, StoreKind::Container, "Azure", &remedy, single_deletes)
}

/// A builder with the settings of these variables. Of several variables for one setting, the first in its list counts.
fn configure(variables: &Variables) -> MicrosoftAzureBuilder {
    let mut builder = MicrosoftAzureBuilder::new().with_client_options(ClientOptions::new().with_timeout_disabled());
    if let Some(endpoint) = variables.get("IDENTITY_ENDPOINT") {
        builder = builder.with_msi_endpoint(endpoint);
    }
    // `object_store` would prefer these to a shared access signature, and a token file to a secret.
    let mut variables = variables.clone();
    let has_sas = variables.first_of(SAS).is_some();
    let client_credential = variables.first_of(CLIENT_CREDENTIAL).map(|(name, _)| name).filter(|_| !has_sas);
    variables.retain(|name| !CLIENT_CREDENTIAL.contains(&name) || Some(name) == client_credential);
    for (key, value) in variables.settings("AZURE_") {
        builder = builder.with_config(key, value);
    }
    for (key, names) in
        [(AzureConfigKey::AccessKey, KEY), (AzureConfigKey::ClientId, CLIENT), (AzureConfigKey::AuthorityId, TENANT)]
    {
        if let Some((_, value)) = variables.first_of(names) {
            builder = builder.with_config(key, value);
        }
    }
    builder
}

/// Gets a token of the identity that the variables select. Without one, it tries the machine's managed identity, then
/// the logins that azure-identity knows, or without that package the one of `az`.
fn load_token(variables: Variables) -> BoxFuture<'static, Result<Credentials<AzureCredential>, CredentialError>> {
    Box::pin(async move {
        let from_builder = async |builder: MicrosoftAzureBuilder| {
            let builder = builder.with_account("unused").with_container_name("unused").with_http_connector(connector());
            let provider = Arc::clone(builder.build()?.credentials());
            Credentials::of_provider(provider).await
        };
        let from_package = async |request: Value| {
            let response = ask_package("azure-identity", request, &variables).await?;
            Credentials::of_token(&response, "azure-identity", AzureCredential::BearerToken)
        };
        match credentials_variable(&variables).map_err(|error| CredentialError::Settings(error.to_string()))? {
            Some(CREDENTIAL_OBJECT) => return from_package(json!({"pickle": variables.get(CREDENTIAL_OBJECT)})).await,
            Some(name) if PACKAGE_CREDENTIAL.contains(&name) => return from_package(json!({})).await,
            Some(_) => return from_builder(configure(&variables).with_retry(store_retries())).await,
            None => {}
        }
        let machine_error = match from_builder(configure(&variables).with_retry(metadata_retries())).await {
            Ok(credentials) => return Ok(credentials),
            Err(error) => error,
        };
        let login = match from_package(json!({})).await {
            Err(CredentialError::NotInstalled(_)) => from_builder(configure(&variables).with_use_azure_cli(true)).await,
            login => login,
        };
        login.map_err(|error| {
            CredentialError::Settings(format!("no managed identity ({machine_error}), and no login ({error})"))
        })
    })
}

/// Removes a shared access signature from the URL in an error. `object_store` does so except when it deletes files.
pub(super) fn hide_signature(error: object_store::Error) -> object_store::Error {
    let object_store::Error::Generic { store, source } = &error else { return error };
    let text = source.to_string();
    let Some((before, rest)) = text.split_once("&sig=").or_else(|| text.split_once("?sig=")) else { return error };
    let after = rest.trim_start_matches(|letter| !matches!(letter, '&' | ' '));
    hide_signature(object_store::Error::Generic { store, source: format!("{before}{after}").into() })
}

/// The parts of `CONTAINER`, `CONTAINER@ACCOUNT` or `CONTAINER@ACCOUNT.dfs.DOMAIN`.
struct ContainerAddress<'a> {
    container: &'a str,
    account: Option<&'a str>,
    domain: &'a str,
}

impl ContainerAddress<'_> {
    fn parse(authority: &str) -> Option<ContainerAddress<'_>> {
        let (container, host) = authority.split_once('@').map_or((authority, None), |(user, host)| (user, Some(host)));
        let (account, domain) = match host.and_then(|host| host.split_once('.')) {
            Some((account, rest)) => (Some(account), rest.strip_prefix("dfs.").or(rest.strip_prefix("blob."))?),
            None => (host, DOMAINS[0]),
        };
        let is_valid = is_name(container.trim_start_matches('$')) && account.is_none_or(is_name);
        (is_valid && DOMAINS.contains(&domain)).then_some(ContainerAddress { container, account, domain })
    }
}

fn is_name(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
}

/// The variable that selects the authentication method; `None` if the identity is searched for.
fn credentials_variable(variables: &Variables) -> Result<Option<&'static str>, CreateStoreError> {
    let flag = |name: &'static str| variables.is_true(name).then_some(name);
    let first_of = |names: &[&[&'static str]]| variables.first_of(&names.concat()).map(|(name, _)| name);
    // As in adlfs, anonymous access takes the place only of the identities that Azure's own tools would find.
    let is_anonymous = variables.get(ANON).is_some_and(|it| !matches!(&*it.to_ascii_lowercase(), "false" | "0" | "f"));
    let name = flag("AZURE_SKIP_SIGNATURE")
        .or(first_of(&[&[CREDENTIAL_OBJECT, TOKEN, CONNECTION_STRING], KEY, SAS, &CLIENT_CREDENTIAL[..1]]))
        .or(is_anonymous.then_some(ANON))
        .or(first_of(&[CLIENT_CREDENTIAL, PACKAGE_CREDENTIAL]));
    // With an incomplete service principal, `object_store` would fall back to the managed identity.
    if let Some(name) = name.filter(|name| CLIENT_CREDENTIAL.contains(name))
        && let Some(missing) = [CLIENT, TENANT].into_iter().find(|names| variables.first_of(names).is_none())
    {
        return Err(CreateStoreError::Environment(format!("{name} is set, and {} is not", missing[0])));
    }
    Ok(name.or(flag("AZURE_USE_AZURE_CLI")))
}

/// Replaces the account, its keys and its endpoint by those of the connection string, if there is one.
fn apply_connection_string(variables: &mut Variables) -> Result<(), CreateStoreError> {
    let Some(text) = variables.get(CONNECTION_STRING).map(str::to_owned) else { return Ok(()) };
    let field = |name: &str| {
        let mut fields = text.split(';').filter_map(|field| field.trim().split_once('='));
        fields.find(|(other, _)| other.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    };
    let account_of_endpoint = || Some(field("BlobEndpoint")?.split_once("://")?.1.split_once(".blob.")?.0);
    let (key, sas) = (field("AccountKey"), field("SharedAccessSignature"));
    let Some(account) = field("AccountName").or_else(account_of_endpoint).filter(|_| key.or(sas).is_some()) else {
        return Err(CreateStoreError::Environment(format!(
            "{CONNECTION_STRING} is incomplete: it needs AccountName, and AccountKey or SharedAccessSignature"
        )));
    };
    let default_endpoint = format!("https://{account}.blob.{}", field("EndpointSuffix").unwrap_or(DOMAINS[0]));
    let endpoint = field("BlobEndpoint")
        .or(variables.first_of(ENDPOINT).map(|(_, url)| url))
        .map_or(default_endpoint, str::to_owned);
    for (names, value) in
        [(ACCOUNT, Some(account)), (KEY, key), (SAS, sas), (ENDPOINT, Some(&endpoint)), (CLIENT_CREDENTIAL, None)]
    {
        names.iter().for_each(|name| variables.set(name, value));
    }
    let has_http_endpoint = field("BlobEndpoint").is_some_and(|url| url.starts_with("http://"));
    if has_http_endpoint || field("DefaultEndpointsProtocol") == Some("http") {
        variables.set("AZURE_ALLOW_HTTP", Some("true"));
    }
    Ok(())
}

fn choose_account<'a>(url_account: Option<&'a str>, variables: &'a Variables) -> Result<&'a str, CreateStoreError> {
    let has_account_key = variables.first_of(&[KEY, SAS].concat()).is_some() && !variables.has(AZURE_ANY_ACCOUNT);
    let is_for_one_account = has_account_key || variables.first_of(ENDPOINT).is_some();
    let problem = match (url_account, variables.first_of(ACCOUNT)) {
        (Some(account), Some((_, other))) if account != other && is_for_one_account => format!(
            "the URL names the account {account}, but the key or endpoint is that of {other}: correct the URL, or use \
             a service principal (AZURE_CLIENT_ID) or storage_options for several accounts"
        ),
        (None, Some((name, account))) if !is_name(account) => {
            format!("{name} is not the name of an account: use only the part before .blob.core.windows.net")
        }
        (Some(account), _) | (None, Some((_, account))) => return Ok(account),
        (None, None) => format!(
            "the storage account is unknown: set AZURE_STORAGE_ACCOUNT_NAME or {CONNECTION_STRING}, or write the URL as \
             abfss://CONTAINER@ACCOUNT.dfs.core.windows.net/PATH"
        ),
    };
    Err(CreateStoreError::Environment(problem))
}
