//! Translates the options of s3fs, gcsfs and adlfs into the variables that configure a store, and reads those in
//! fsspec's configuration.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::{Map, Value};

use super::aws_credentials::{KEY_ID, SECRET_KEY};
use super::aws_profile::parse_section;
use super::cloud::Cloud;
use super::credential_sources::parse_json;
use super::variables::Variables;

/// Options by name. Never print the values.
pub type StorageOptions = Map<String, Value>;

// The settings that no environment variable has. Their names appear in errors.
pub(super) const CREDENTIAL_OBJECT: &str = "the credential object in storage_options";
pub(super) const GCS_TOKEN: &str = "the token in storage_options";
pub(super) const GCS_INFO: &str = "the dict in storage_options";
pub(super) const GCS_MACHINE: &str = "the machine's service account";
pub(super) const AZURE_ANY_ACCOUNT: &str = "the key in storage_options is for any account";
pub(super) const S3_VIRTUAL_HOST: &str = "addressing_style";

/// The options that hold further options.
const GROUPS: [&str; 4] = ["client_kwargs", "config_kwargs", "config_kwargs.s3", "s3_additional_kwargs"];

/// The options that tune the caches, buffers and connections of fsspec, or concern what the engine never does.
const WITHOUT_EFFECT: &str = "access assume_container_exists asynchronous block_size blocksize cache_regions \
    cache_timeout cache_type check_connection client_kwargs.use_ssl config_kwargs.connect_timeout \
    config_kwargs.max_pool_connections config_kwargs.read_timeout config_kwargs.request_checksum_calculation \
    config_kwargs.response_checksum_validation config_kwargs.retries config_kwargs.tcp_keepalive \
    config_kwargs.user_agent config_kwargs.user_agent_extra connection_timeout consistency default_block_size \
    default_cache_type default_fill_cache default_location fixed_upload_size listings_expiry_time local_expiry_check \
    location_mode max_concurrency max_paths project read_timeout requests_timeout secure_serialize \
    skip_instance_cache socket_timeout timeout use_listings_cache use_ssl version_aware";

/// The variables that an option sets; `None` if it is not supported.
type Translation = Option<Vec<(&'static str, String)>>;

/// Sets the variables for these options. Returns the names of those that are not supported.
pub(super) fn apply(cloud: Cloud, options: &StorageOptions, variables: &mut Variables) -> Vec<String> {
    let (mut settings, mut unsupported) = (Vec::new(), Vec::new());
    for (name, value) in flatten("", options) {
        let translation = match cloud {
            _ if WITHOUT_EFFECT.split_whitespace().any(|other| other == name) => continue,
            Cloud::S3 => translate_s3(&name, value),
            Cloud::Gcs => translate_gcs(&name, value),
            Cloud::Azure => translate_azure(&name, value),
        };
        match translation {
            Some(more) => settings.extend(more),
            None => unsupported.push(name),
        }
    }
    settings.retain(|(_, value)| !value.is_empty());
    let sets = |variable: &str| settings.iter().any(|(name, _)| *name == variable);
    let replaces_identity = match cloud {
        Cloud::S3 => [KEY_ID, SECRET_KEY, "AWS_PROFILE"].into_iter().any(sets),
        Cloud::Gcs => [CREDENTIAL_OBJECT, GCS_TOKEN, GCS_INFO, GCS_MACHINE, GCS_FILE].into_iter().any(sets),
        Cloud::Azure => [CREDENTIAL_OBJECT, AZURE_KEY, AZURE_SAS, AZURE_CONNECTION_STRING].into_iter().any(sets),
    };
    if replaces_identity {
        variables.remove_identity(cloud);
    } else if sets("AZURE_STORAGE_CLIENT_SECRET") {
        variables.stop_following_host();
        // The options may give only a part of the service principal.
        variables.retain(|name| !cloud.is_identity_variable(name) || name.ends_with("_ID"));
    }
    if (sets(AZURE_KEY) || sets(AZURE_SAS)) && !sets("AZURE_STORAGE_ACCOUNT_NAME") {
        variables.set(AZURE_ANY_ACCOUNT, Some("true"));
    }
    for (name, value) in &settings {
        variables.set(name, Some(value));
    }
    unsupported
}

/// Fails if one of these unsupported options of fsspec's configuration concerns encryption. Ignoring it would store
/// objects without the key that the user has chosen.
pub(super) fn refuse_ignored_encryption(unsupported: &[String]) -> Result<(), String> {
    let concerns_encryption = |name: &&str| {
        let name = name.to_ascii_lowercase();
        ["ssecustomer", "encryption", "kms", "cpk"].iter().any(|word| name.contains(word))
    };
    let names: Vec<&str> = unsupported.iter().map(String::as_str).filter(concerns_encryption).collect();
    if names.is_empty() {
        return Ok(());
    }
    Err(format!(
        "fsspec's configuration has {}, which the SQL engine does not support: use dask.dataframe, or for a \
         customer's key in S3 set AWS_SSE_CUSTOMER_KEY_BASE64 instead",
        names.join(", ")
    ))
}

/// The options that are not `null`, with names such as `client_kwargs.region_name` for those in groups.
fn flatten<'a>(prefix: &str, options: &'a StorageOptions) -> Vec<(String, &'a Value)> {
    let entries = |(name, value): (&String, &'a Value)| match (format!("{prefix}{name}"), value) {
        (_, Value::Null) => Vec::new(),
        (name, Value::Object(group)) if GROUPS.contains(&name.as_str()) => flatten(&format!("{name}."), group),
        entry => vec![entry],
    };
    options.iter().flat_map(entries).collect()
}

fn text_of(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

fn is_true(value: &Value) -> bool {
    !matches!(&*text_of(value).to_ascii_lowercase(), "" | "0" | "f" | "false")
}

fn translate_s3(name: &str, value: &Value) -> Translation {
    let text = text_of(value);
    let setting = match (name, text.as_str()) {
        ("key" | "username" | "client_kwargs.aws_access_key_id", _) => (KEY_ID, text),
        ("secret" | "password" | "client_kwargs.aws_secret_access_key", _) => (SECRET_KEY, text),
        ("token" | "client_kwargs.aws_session_token", _) => ("AWS_SESSION_TOKEN", text),
        ("profile", _) => ("AWS_PROFILE", text),
        ("anon", _) => ("AWS_SKIP_SIGNATURE", is_true(value).to_string()),
        ("config_kwargs.signature_version", "UNSIGNED") => ("AWS_SKIP_SIGNATURE", true.to_string()),
        ("config_kwargs.signature_version", "s3v4" | "v4") => return Some(Vec::new()),
        ("endpoint_url" | "client_kwargs.endpoint_url", _) => ("AWS_ENDPOINT_URL_S3", text),
        ("client_kwargs.region_name" | "config_kwargs.region_name", _) => ("AWS_REGION", text),
        ("client_kwargs.verify", "true" | "false") => ("AWS_ALLOW_INVALID_CERTIFICATES", (!is_true(value)).to_string()),
        ("client_kwargs.verify", _) => ("AWS_CA_BUNDLE", text),
        ("config_kwargs.s3.addressing_style", style) => (S3_VIRTUAL_HOST, (style == "virtual").to_string()),
        ("requester_pays" | "s3_additional_kwargs.RequestPayer", _) => {
            ("AWS_REQUEST_PAYER", is_true(value).to_string())
        }
        ("s3_additional_kwargs.ServerSideEncryption", _) => ("AWS_SERVER_SIDE_ENCRYPTION", text),
        ("s3_additional_kwargs.SSEKMSKeyId", _) => ("AWS_SSE_KMS_KEY_ID", text),
        _ => return None,
    };
    Some(vec![setting])
}

const GCS_FILE: &str = "GOOGLE_APPLICATION_CREDENTIALS";

fn translate_gcs(name: &str, value: &Value) -> Translation {
    let text = text_of(value);
    let is_path = |text: &str| text.starts_with('/') || text.ends_with(".json") || Path::new(text).exists();
    Some(match (name, text.as_str()) {
        ("endpoint_url", _) => vec![("GOOGLE_BASE_URL", text), ("GOOGLE_ALLOW_HTTP", true.to_string())],
        ("requester_pays", _) if !is_true(value) => Vec::new(),
        ("token", "google_default") => Vec::new(),
        ("token", "anon") => vec![("GOOGLE_SKIP_SIGNATURE", true.to_string())],
        ("token", "cloud") => vec![(GCS_MACHINE, text)],
        ("token", "browser" | "cache") => return None,
        ("token", _) if value["pickle"].is_string() => vec![(CREDENTIAL_OBJECT, text_of(&value["pickle"]))],
        ("token", _) if value.is_object() => vec![(GCS_INFO, text)],
        ("token", path) if is_path(path) => vec![(GCS_FILE, text)],
        ("token", _) => vec![(GCS_TOKEN, text)],
        _ => return None,
    })
}

const AZURE_KEY: &str = "AZURE_STORAGE_ACCOUNT_KEY";
const AZURE_SAS: &str = "AZURE_STORAGE_SAS_TOKEN";
const AZURE_CONNECTION_STRING: &str = "AZURE_STORAGE_CONNECTION_STRING";

fn translate_azure(name: &str, value: &Value) -> Translation {
    let text = text_of(value);
    let setting = match name {
        "account_name" => ("AZURE_STORAGE_ACCOUNT_NAME", text),
        "account_host" => ("AZURE_STORAGE_ENDPOINT", format!("https://{text}")),
        "account_key" => (AZURE_KEY, text),
        "sas_token" => (AZURE_SAS, text),
        "connection_string" => (AZURE_CONNECTION_STRING, text),
        "client_id" => ("AZURE_STORAGE_CLIENT_ID", text),
        "client_secret" => ("AZURE_STORAGE_CLIENT_SECRET", text),
        "tenant_id" => ("AZURE_STORAGE_TENANT_ID", text),
        "anon" => ("AZURE_STORAGE_ANON", is_true(value).to_string()),
        "credential" if value["pickle"].is_string() => (CREDENTIAL_OBJECT, text_of(&value["pickle"])),
        "credential" if value["account_key"].is_string() => (AZURE_KEY, text_of(&value["account_key"])),
        "credential" if value.is_string() => (if text.contains("sig=") { AZURE_SAS } else { AZURE_KEY }, text),
        _ => return None,
    };
    Some(vec![setting])
}

/// The options of a cloud in fsspec's configuration: the files of its directory, then `FSSPEC_S3` with JSON, then
/// variables such as `FSSPEC_S3_ENDPOINT_URL`. Files that cannot be read are skipped.
pub(super) fn read_fsspec_config(cloud: Cloud, variables: &Variables) -> StorageOptions {
    let in_home = || Some(Path::new(variables.get("HOME")?).join(".config/fsspec"));
    let directory = variables.get("FSSPEC_CONFIG_DIR").map(PathBuf::from).or_else(in_home);
    let entries = directory.and_then(|directory| fs::read_dir(directory).ok()).into_iter().flatten().flatten();
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    paths.sort();
    let mut options = StorageOptions::new();
    for protocol in cloud.protocols() {
        options.extend(paths.iter().filter_map(|path| read_config_file(path, protocol)).flatten());
        let name = format!("FSSPEC_{}", protocol.to_ascii_uppercase());
        if let Value::Object(all) = parse_json(variables.get(&name).unwrap_or_default().as_bytes()) {
            options.extend(all);
        }
        for (other, text) in variables.iter() {
            if let Some(option) = other.strip_prefix(&name).and_then(|rest| rest.strip_prefix('_')) {
                let value = serde_json::from_str(text).ok().filter(|value: &Value| !value.is_number());
                options.insert(option.to_ascii_lowercase(), value.unwrap_or_else(|| text.into()));
            }
        }
    }
    options
}

fn read_config_file(path: &Path, protocol: &str) -> Option<StorageOptions> {
    match path.extension()?.to_str()? {
        "json" => parse_json(&fs::read(path).ok()?)[protocol].as_object().cloned(),
        "ini" => {
            let section = parse_section(&fs::read_to_string(path).ok()?, protocol)?;
            Some(section.into_iter().map(|(name, value)| (name, value.into())).collect())
        }
        _ => None,
    }
}
