//! Finds and loads the credentials for S3, in botocore's order: keys in variables, the profile's role, a web identity,
//! the profile's other credentials, the container's role, the machine's role.

use chrono::{DateTime, Utc};
use futures::FutureExt;
use futures::future::BoxFuture;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsAuthorizer, AwsCredential};
use serde_json::{Value, json};

use super::authorization::xml_element;
use super::aws_profile::{PROFILE, Profile};
use super::credential_sources::{ask_package, connector, form_request, parse_json, run_program, send};
use super::credentials::{CredentialError, Credentials, is_header_safe};
use super::factory::metadata_retries;
use super::s3::{client_options, region};
use super::variables::Variables;

pub(super) const KEY_ID: &str = "AWS_ACCESS_KEY_ID";
pub(super) const SECRET_KEY: &str = "AWS_SECRET_ACCESS_KEY";
pub(super) const SESSION_TOKEN: &[&str] = &["AWS_SESSION_TOKEN", "AWS_SECURITY_TOKEN", "AWS_TOKEN"];

pub(super) const CREDENTIALS_HINT: &str = "set it and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE, or storage_options, or \
                                           AWS_SKIP_SIGNATURE=true for a public bucket";

/// The longest chain of `source_profile`s. A longer one is taken for a cycle.
const ROLE_CHAIN_MAX: usize = 16;

/// Where the credentials come from. There is no `Debug`, since they are secret.
pub(super) enum Source {
    Keys(AwsCredential),
    /// The command of `credential_process`.
    Process(String),
    WebIdentity {
        role: Role,
        token_file: String,
    },
    AssumeRole {
        role: Role,
        source: Box<Source>,
    },
    /// A profile with a login, which Amazon's tools have cached.
    Login {
        profile: String,
    },
    Container {
        url: String,
    },
    Machine,
}

/// The parameters of a request to STS.
pub(super) struct Role(Vec<(&'static str, String)>);

impl Role {
    fn new(arn: &str, session_name: Option<&str>) -> Role {
        Role(vec![("RoleArn", arn.to_owned()), ("RoleSessionName", session_name.unwrap_or("starling").to_owned())])
    }

    fn of_profile(arn: &str, profile: &Profile) -> Role {
        let mut role = Role::new(arn, profile.get("role_session_name"));
        for (parameter, setting) in [("ExternalId", "external_id"), ("DurationSeconds", "duration_seconds")] {
            role.0.extend(profile.get(setting).map(|value| (parameter, value.to_owned())));
        }
        role
    }
}

/// The loader of a store's credentials.
pub(super) fn load(variables: Variables) -> BoxFuture<'static, Result<Credentials<AwsCredential>, CredentialError>> {
    async move {
        match Source::find(&variables).map_err(CredentialError::Settings)? {
            Source::Machine => Credentials::of_provider(machine_role(&variables)?).await,
            source => source.fetch(&variables).await.map(|(keys, expires)| Credentials::new(keys, expires)),
        }
    }
    .boxed()
}

type TemporaryKeys = (AwsCredential, Option<DateTime<Utc>>);

impl Source {
    /// Reads only files. The error says what to correct.
    pub(super) fn find(variables: &Variables) -> Result<Source, String> {
        if let Some(keys) = Source::of_variables(variables)? {
            return Ok(keys);
        }
        let in_profile = match Profile::selected(variables)? {
            Some(profile) => Source::of_profile(&profile, variables, 0).map_err(|problem| {
                let origin = variables.first_of(PROFILE).map(|(variable, _)| format!(" ({variable})"));
                format!("the profile {}{} cannot be used: {problem}", profile.name, origin.unwrap_or_default())
            })?,
            None => None,
        };
        let web_identity = || {
            let role = Role::new(variables.get("AWS_ROLE_ARN")?, variables.get("AWS_ROLE_SESSION_NAME"));
            Some(Source::WebIdentity { role, token_file: variables.get("AWS_WEB_IDENTITY_TOKEN_FILE")?.to_owned() })
        };
        let source = match in_profile {
            Some(role @ Source::AssumeRole { .. }) => Some(role),
            other => web_identity().or(other),
        };
        source.or_else(|| Source::of_container(variables)).map_or_else(|| Source::of_machine(variables), Ok)
    }

    fn of_variables(variables: &Variables) -> Result<Option<Source>, String> {
        match (variables.get(KEY_ID), variables.get(SECRET_KEY)) {
            (Some(id), Some(secret)) => {
                let token = variables.first_of(SESSION_TOKEN).map(|(_, token)| token);
                keys(id, secret, token).map(|keys| Some(Source::Keys(keys)))
            }
            (Some(_), None) => Err(format!("{KEY_ID} is set, and {SECRET_KEY} is not")),
            (None, Some(_)) => Err(format!("{SECRET_KEY} is set, and {KEY_ID} is not")),
            (None, None) => Ok(None),
        }
    }

    fn of_container(variables: &Variables) -> Option<Source> {
        let relative = variables.get("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI");
        let relative = relative.map(|path| format!("http://169.254.170.2{path}"));
        let url = relative.or_else(|| variables.get("AWS_CONTAINER_CREDENTIALS_FULL_URI").map(str::to_owned))?;
        Some(Source::Container { url })
    }

    fn of_machine(variables: &Variables) -> Result<Source, String> {
        if variables.is_true("AWS_EC2_METADATA_DISABLED") {
            return Err(format!(
                "AWS_EC2_METADATA_DISABLED forbids the machine's role, and {KEY_ID} is not set: {CREDENTIALS_HINT}"
            ));
        }
        Ok(Source::Machine)
    }

    /// `depth` is the number of profiles whose roles lead to this one.
    fn of_profile(profile: &Profile, variables: &Variables, depth: usize) -> Result<Option<Source>, String> {
        let own_keys = || match (profile.get("aws_access_key_id"), profile.get("aws_secret_access_key")) {
            (Some(id), Some(secret)) => {
                let token = profile.get("aws_session_token").or(profile.get("aws_security_token"));
                keys(id, secret, token).map(|keys| Some(Source::Keys(keys)))
            }
            (None, None) => Ok(None),
            _ => Err("it lacks aws_access_key_id or aws_secret_access_key".to_owned()),
        };
        // A source profile gives its keys even if it has a role, so it may be its own source.
        if depth > 0
            && let Some(keys) = own_keys()?
        {
            return Ok(Some(keys));
        }
        if let Some(arn) = profile.get("role_arn") {
            let role = Role::of_profile(arn, profile);
            let has_source = profile.get("source_profile").or(profile.get("credential_source")).is_some();
            let inherited_file = variables.get("AWS_WEB_IDENTITY_TOKEN_FILE").filter(|_| !has_source);
            return Ok(Some(match profile.get("web_identity_token_file").or(inherited_file) {
                Some(file) => Source::WebIdentity { role, token_file: file.to_owned() },
                None => Source::AssumeRole { role, source: Box::new(Source::of_role(profile, variables, depth)?) },
            }));
        }
        if ["sso_account_id", "sso_role_name", "login_session"].iter().any(|setting| profile.get(setting).is_some()) {
            return Ok(Some(Source::Login { profile: profile.name.clone() }));
        }
        match profile.get("credential_process") {
            Some(command) if !profile.has_keys_in_credentials_file => Ok(Some(Source::Process(command.to_owned()))),
            _ => own_keys(),
        }
    }

    /// The credentials with which a profile's role is assumed.
    fn of_role(profile: &Profile, variables: &Variables, depth: usize) -> Result<Source, String> {
        if profile.get("mfa_serial").is_some() {
            return Err("it has mfa_serial, and a node cannot ask for a code: set the variables that `aws configure \
                        export-credentials --format env` prints"
                .to_owned());
        }
        let source = match (profile.get("source_profile"), profile.get("credential_source")) {
            (Some(_), None) if depth == ROLE_CHAIN_MAX => return Err("its source profiles form a cycle".to_owned()),
            (Some(name), None) => {
                let source =
                    Profile::read(name, variables).map_err(|error| format!("its source is {name}: {error}"))?;
                Source::of_profile(&source, variables, depth + 1)?
            }
            // With keys in the environment, a profile is used only if `storage_options` has replaced them by it.
            (None, Some("Environment")) => Source::of_variables(&variables.removed())?,
            (None, Some("EcsContainer")) => Source::of_container(variables),
            (None, Some("Ec2InstanceMetadata")) => Some(Source::of_machine(variables)?),
            _ => return Err("role_arn needs either source_profile or a valid credential_source".to_owned()),
        };
        source.ok_or_else(|| "the source of its role has no credentials".to_owned())
    }

    /// Completes "the credentials come from".
    pub(super) fn describe(&self) -> &'static str {
        match self {
            Source::Keys(_) => "keys",
            Source::Process(_) => "credential_process",
            Source::WebIdentity { .. } => "a web identity",
            Source::AssumeRole { .. } => "an assumed role",
            Source::Login { .. } => "a login",
            Source::Container { .. } => "the container's role",
            Source::Machine => "the machine's role",
        }
    }

    fn fetch(self, variables: &Variables) -> BoxFuture<'_, Result<TemporaryKeys, CredentialError>> {
        let origin = self.describe();
        Box::pin(async move {
            let response = match self {
                Source::Keys(keys) => return Ok((keys, None)),
                Source::Process(command) => run_program(origin, "/bin/sh", &["-c", &command], variables).await?,
                Source::WebIdentity { mut role, token_file } => {
                    role.0.push(("WebIdentityToken", read_token(origin, &token_file)?));
                    ask_sts("AssumeRoleWithWebIdentity", role, None, variables).await?
                }
                Source::AssumeRole { role, source } => {
                    let (keys, _) = source.fetch(variables).await?;
                    ask_sts("AssumeRole", role, Some(keys), variables).await?
                }
                Source::Login { profile } => export_login(&profile, variables).await?,
                Source::Container { url } => ask_container(origin, &url, variables).await?,
                Source::Machine => {
                    let role = machine_role(variables)?.get_credential().await?;
                    json!({"AccessKeyId": role.key_id, "SecretAccessKey": role.secret_key, "Token": role.token})
                }
            };
            parse_keys(&response).map_err(|problem| CredentialError::refused(origin, problem))
        })
    }
}

fn keys(id: &str, secret: &str, token: Option<&str>) -> Result<AwsCredential, String> {
    let token = token.map(str::trim).filter(|token| !token.is_empty());
    if !is_header_safe(id.trim()) || !token.is_none_or(is_header_safe) {
        return Err("the key id or the session token has a line break or a character that is not ASCII".to_owned());
    }
    Ok(AwsCredential { key_id: id.trim().into(), secret_key: secret.trim().into(), token: token.map(str::to_owned) })
}

/// Reads the JSON of `credential_process` or of a container's endpoint.
fn parse_keys(response: &Value) -> Result<TemporaryKeys, String> {
    let (Some(id), Some(secret)) = (response["AccessKeyId"].as_str(), response["SecretAccessKey"].as_str()) else {
        return Err("its answer lacks AccessKeyId or SecretAccessKey".to_owned());
    };
    let parse_time = |text: &str| text.parse().or_else(|_| format!("{text}Z").parse());
    let expires = response["Expiration"].as_str().map(parse_time).transpose();
    let token = response["SessionToken"].as_str().or(response["Token"].as_str());
    Ok((keys(id, secret, token)?, expires.map_err(|_| "its Expiration is not a time in ISO 8601")?))
}

fn read_token(origin: &str, path: &str) -> Result<String, CredentialError> {
    let to_error = |error| CredentialError::refused(origin, format_args!("{path} cannot be read: {error}"));
    Ok(std::fs::read_to_string(path).map_err(to_error)?.trim().to_owned())
}

async fn ask_sts(
    action: &'static str,
    role: Role,
    keys: Option<AwsCredential>,
    variables: &Variables,
) -> Result<Value, CredentialError> {
    let region = region(variables);
    let url = match variables.first_of(&["AWS_ENDPOINT_URL_STS", "AWS_ENDPOINT_URL"]) {
        Some((name, url)) => {
            let checked = variables.check_endpoint(name, url, "AWS_ALLOW_HTTP");
            checked.map_err(|error| CredentialError::Settings(error.to_string()))?;
            url.to_owned()
        }
        None => format!("https://sts.{region}.amazonaws.com{}", if region.starts_with("cn-") { ".cn" } else { "" }),
    };
    let mut fields = vec![("Action", action), ("Version", "2011-06-15")];
    fields.extend(role.0.iter().map(|(name, value)| (*name, value.as_str())));
    let mut request = form_request(action, &url, &fields)?;
    if let Some(keys) = &keys {
        AwsAuthorizer::new(keys, "sts", region).authorize(&mut request, None);
    }
    let body = send(action, request, client_options(variables).map_err(CredentialError::Settings)?).await?;
    let names = ["AccessKeyId", "SecretAccessKey", "SessionToken", "Expiration"];
    Ok(names.into_iter().map(|name| (name, xml_element(&body, name))).collect())
}

async fn ask_container(origin: &str, url: &str, variables: &Variables) -> Result<Value, CredentialError> {
    let mut request = form_request(origin, url, &[])?;
    let in_file = variables.get("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE").map(|path| read_token(origin, path));
    if let Some(token) = in_file.transpose()?.as_deref().or(variables.get("AWS_CONTAINER_AUTHORIZATION_TOKEN")) {
        let token = token.parse().map_err(|_| CredentialError::refused(origin, "its token has a line break"))?;
        request.headers_mut().insert("authorization", token);
    }
    let options = client_options(variables).map_err(CredentialError::Settings)?;
    Ok(parse_json(send(origin, request, options).await?.as_bytes()))
}

/// Amazon's tools know the format of their token cache, and renew its tokens.
async fn export_login(profile: &str, variables: &Variables) -> Result<Value, CredentialError> {
    match ask_package("botocore", json!({"profile": profile}), variables).await {
        Err(CredentialError::NotInstalled(_)) => {}
        outcome => return outcome,
    }
    let arguments = ["configure", "export-credentials", "--format=process", &format!("--profile={profile}")];
    run_program("`aws configure export-credentials`", "aws", &arguments, variables).await.map_err(|error| match error {
        CredentialError::NotInstalled(_) => CredentialError::Settings(format!(
            "the profile {profile} has a login, which needs botocore or the program `aws`: install one on this node"
        )),
        error => error,
    })
}

fn machine_role(variables: &Variables) -> Result<object_store::aws::AwsCredentialProvider, CredentialError> {
    let mut builder = AmazonS3Builder::new().with_bucket_name("unused");
    if let Some((_, url)) = variables.first_of(&["AWS_METADATA_ENDPOINT", "AWS_EC2_METADATA_SERVICE_ENDPOINT"]) {
        builder = builder.with_metadata_endpoint(url.trim_end_matches('/'));
    }
    let default_fallback = (!variables.is_true("AWS_EC2_METADATA_V1_DISABLED")).to_string();
    let fallback = variables.get("AWS_IMDSV1_FALLBACK").unwrap_or(&default_fallback);
    let builder = builder.with_config(AmazonS3ConfigKey::ImdsV1Fallback, fallback);
    Ok(builder.with_http_connector(connector()).with_retry(metadata_retries()).build()?.credentials().clone())
}
