//! Gets credentials from outside the process: from identity services, programs, and the clouds' Python packages.

use std::io;
use std::path::PathBuf;
use std::process::{Output, Stdio};
use std::time::Duration;

use object_store::ClientOptions;
use object_store::client::{HttpConnector, HttpRequest};
use serde_json::Value;
use starling_client::PYTHON_INTERPRETER;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use super::authorization::xml_element;
use super::connection::{Connector, StoreProtocol};
use super::credentials::CredentialError;
use super::variables::{Variables, environment, is_store_variable};

const PROGRAM_TIMEOUT: Duration = Duration::from_secs(120);

/// The number of retries if an identity service does not answer, or has an internal error.
const RETRIES_MAX: u32 = 3;

/// The connector for identity services. Like the rest of this module, it is used only on the I/O runtime.
pub(super) fn connector() -> Connector {
    Connector { runtime: tokio::runtime::Handle::current(), protocol: StoreProtocol::Http }
}

/// A `POST` of these fields, or a `GET` if there are none.
pub(super) fn form_request(origin: &str, url: &str, fields: &[(&str, &str)]) -> Result<HttpRequest, CredentialError> {
    let body = url::form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
    let mut request = HttpRequest::new(body.into());
    let uri = url::Url::parse(url).ok().filter(url::Url::has_host).and_then(|url| url.as_str().parse().ok());
    *request.uri_mut() = uri.ok_or_else(|| CredentialError::refused(origin, "its address is not a URL"))?;
    if !fields.is_empty() {
        *request.method_mut() = "POST".parse().unwrap_or_default();
        let content_type = object_store::HeaderValue::from_static("application/x-www-form-urlencoded");
        request.headers_mut().insert("content-type", content_type);
    }
    Ok(request)
}

/// The body of a successful response. An error has only the status and the error code, since a body may repeat the
/// request.
pub(super) async fn send(
    origin: &str,
    request: HttpRequest,
    options: ClientOptions,
) -> Result<String, CredentialError> {
    let client = connector().connect(&options.with_allow_http(true))?;
    let mut retries = 0;
    let response = loop {
        match client.execute(request.clone()).await {
            Ok(response) if !response.status().is_server_error() => break response,
            outcome if retries == RETRIES_MAX => {
                break outcome.map_err(|error| CredentialError::refused(origin, error))?;
            }
            _ => tokio::time::sleep(Duration::from_millis(200 << retries)).await,
        }
        retries += 1;
    };
    let status = response.status();
    let body = response.into_body().bytes().await.map_err(|error| CredentialError::refused(origin, error))?;
    let body = String::from_utf8_lossy(&body).into_owned();
    if status.is_success() {
        return Ok(body);
    }
    let json = parse_json(body.as_bytes());
    let code = xml_element(&body, "Code").or(json["error"].as_str()).map(|code| format!(", {code}"));
    Err(CredentialError::refused(origin, format_args!("{status}{}", code.unwrap_or_default())))
}

/// `Null` for invalid JSON. The parser's error is dropped, since it may quote a secret.
pub(super) fn parse_json(bytes: &[u8]) -> Value {
    serde_json::from_slice(bytes).unwrap_or_default()
}

/// Runs a program that prints credentials as JSON.
pub(super) async fn run_program(
    origin: &'static str,
    program: &str,
    arguments: &[&str],
    variables: &Variables,
) -> Result<Value, CredentialError> {
    let output = run(origin, Command::new(program).args(arguments), "", variables).await?;
    if !output.status.success() {
        let problem = format!("it ended with {}; run it in a shell on this node to see why", output.status);
        return Err(CredentialError::refused(origin, problem));
    }
    Ok(parse_json(&output.stdout))
}

/// Runs `sdk_credentials.py`, which describes the request.
pub(super) async fn ask_package(
    package: &'static str,
    mut request: Value,
    variables: &Variables,
) -> Result<Value, CredentialError> {
    request["package"] = package.into();
    let mut command = Command::new(python());
    command.args(["-c", include_str!("sdk_credentials.py")]);
    let output = run(package, &mut command, &request.to_string(), variables).await?;
    // Startup hooks of the environment may print other lines first.
    let response = parse_json(output.stdout.trim_ascii_end().rsplit(|byte| *byte == b'\n').next().unwrap_or_default());
    match response["error"].as_str() {
        Some("not installed") => Err(CredentialError::NotInstalled(package)),
        Some(problem) => Err(CredentialError::refused(package, problem)),
        None => Ok(response),
    }
}

/// The interpreter of the node's tasks, or the one that a wheel was installed for, or the one on the path.
fn python() -> PathBuf {
    let beside_program = || Some(std::env::current_exe().ok()?.with_file_name("python3")).filter(|path| path.exists());
    PYTHON_INTERPRETER.get().cloned().or_else(beside_program).unwrap_or_else(|| "python3".into())
}

/// Runs a program with these variables in place of the node's own. Secrets go to its input, never to its arguments.
async fn run(
    origin: &'static str,
    command: &mut Command,
    input: &str,
    variables: &Variables,
) -> Result<Output, CredentialError> {
    for (name, _) in environment() {
        command.env_remove(name);
    }
    command.envs(variables.iter().filter(|(name, _)| is_store_variable(name)));
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).kill_on_drop(true);
    let running = async {
        let mut child = command.spawn()?;
        if let Some(mut stdin) = child.stdin.take() {
            // If the program has ended without reading, its status tells why.
            let _ = stdin.write_all(input.as_bytes()).await;
        }
        child.wait_with_output().await
    };
    match tokio::time::timeout(PROGRAM_TIMEOUT, running).await {
        Ok(Ok(output)) => Ok(output),
        Ok(Err(error)) if error.kind() == io::ErrorKind::NotFound => Err(CredentialError::NotInstalled(origin)),
        Ok(Err(error)) => Err(CredentialError::refused(origin, error)),
        Err(_) => Err(CredentialError::refused(origin, format_args!("it has not ended after {PROGRAM_TIMEOUT:?}"))),
    }
}
