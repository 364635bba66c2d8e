//! Exports the spans of a node's tasks to an OpenTelemetry collector, as OTLP over HTTP.
//!
//! Spans are encoded as JSON, which every OTLP collector accepts on its HTTP port. The `opentelemetry-otlp` crate would
//! add a second version of the HTTP client and the gRPC types, for an encoding that takes a page of code ([`otlp`]).
//!
//! An unreachable collector only loses spans: they wait in a bounded queue, and one warning is logged.

use std::fmt::Display;
use std::time::Duration;

use clap::Args;
use reqwest::Url;
use reqwest::header::HeaderMap;
use starling_runtime::spans::Spans;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use self::collector::Collector;
use self::headers::parse_headers;
use crate::config::environment::env_override;
use crate::config::file::ConfigFile;
use crate::error::CliError;
use crate::error::config::ConfigError;
use crate::output::print::eprint_line;

mod collector;
mod headers;
mod otlp;

const HEADERS_VARIABLE: &str = "OTEL_EXPORTER_OTLP_HEADERS";
/// How long a stopped node waits for its last spans to be exported.
const FINISH_TIMEOUT: Duration = Duration::from_secs(3);

/// The options of a node's traces.
#[derive(Debug, Args)]
pub(crate) struct TraceOptions {
    /// Send traces of the tasks to this OpenTelemetry collector, such as http://localhost:4318, or to `none`. The
    /// environment variable OTEL_EXPORTER_OTLP_ENDPOINT does the same. The default is none.
    #[arg(long, value_name = "URL", value_parser = parse_endpoint)]
    otlp_endpoint: Option<Endpoint>,
}

/// The address to which spans are posted; `None` for no traces.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Endpoint(Option<Url>);

/// Parses the address of a collector, to which the usual path is added unless it is there.
fn parse_endpoint(text: &str) -> Result<Endpoint, String> {
    const PATH: &str = "/v1/traces";
    if text.trim().eq_ignore_ascii_case("none") {
        return Ok(Endpoint(None));
    }
    let url = Url::parse(text.trim()).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    let mut url =
        url.ok_or_else(|| format!("{text} is not the address of a collector: write it as http://HOST:4318"))?;
    let path = url.path().trim_end_matches('/').to_owned();
    url.set_path(&if path.ends_with(PATH) { path } else { path + PATH });
    Ok(Endpoint(Some(url)))
}

/// OpenTelemetry's environment variables. Unset ones are empty.
#[derive(Default)]
struct Environment {
    /// The variable's name and value.
    endpoint: Option<(&'static str, String)>,
    headers: String,
    disabled: String,
}

impl Environment {
    fn of_process() -> Environment {
        let read = |name| std::env::var_os(name).unwrap_or_default().to_string_lossy().into_owned();
        Environment {
            endpoint: env_override("otlp-endpoint"),
            headers: read(HEADERS_VARIABLE),
            disabled: read("OTEL_SDK_DISABLED"),
        }
    }
}

/// Where a node will send its traces, and with which headers; `None` for no traces.
pub(crate) struct TracePlan(Option<(Url, HeaderMap)>);

impl TraceOptions {
    /// The traces of a node with these options.
    pub(crate) fn plan(&self, file: &ConfigFile) -> Result<TracePlan, CliError> {
        self.plan_with(&Environment::of_process(), file)
    }

    fn plan_with(&self, environment: &Environment, file: &ConfigFile) -> Result<TracePlan, CliError> {
        if environment.disabled.trim().eq_ignore_ascii_case("true") {
            return Ok(TracePlan(None));
        }
        let Some(Endpoint(Some(url))) = self.endpoint(environment, file)? else { return Ok(TracePlan(None)) };
        let headers = warn_if_invalid(HEADERS_VARIABLE, parse_headers(&environment.headers));
        Ok(TracePlan(headers.map(|headers| (url, headers))))
    }

    /// The command line overrides the environment, and that overrides the file.
    fn endpoint(&self, environment: &Environment, file: &ConfigFile) -> Result<Option<Endpoint>, ConfigError> {
        if self.otlp_endpoint.is_some() {
            return Ok(self.otlp_endpoint.clone());
        }
        if let Some((name, text)) = &environment.endpoint {
            return Ok(warn_if_invalid(name, parse_endpoint(text)));
        }
        let invalid = |problem| ConfigError::Value { option: "otlp-endpoint", problem };
        file.otlp_endpoint.as_deref().map(parse_endpoint).transpose().map_err(invalid)
    }
}

/// An invalid variable does not stop the node: it is shared by all programs on the machine, and some accept other
/// forms.
fn warn_if_invalid<T>(variable: &str, parsed: Result<T, impl Display>) -> Option<T> {
    parsed
        .inspect_err(|problem| {
            eprint_line(format_args!("warning: no traces are sent, because of {variable}: {problem}"))
        })
        .ok()
}

impl TracePlan {
    /// Enables task spans for the nodes of this process, and starts exporting them under this name.
    pub(crate) fn start(self, name: &str) -> TraceExport {
        let Some((url, headers)) = self.0 else { return TraceExport(None) };
        match Collector::new(url, headers, name.to_owned()) {
            Ok(collector) => {
                let (spans, receiver) = Spans::queue();
                Spans::install(Some(spans));
                TraceExport(Some(tokio::spawn(collector.export(receiver))))
            }
            Err(error) => {
                eprint_line(format_args!("warning: no traces are sent: {error}"));
                TraceExport(None)
            }
        }
    }
}

/// The task that sends spans, if there is one.
pub(crate) struct TraceExport(Option<JoinHandle<()>>);

impl TraceExport {
    /// Flushes the last spans of a stopped node, with a short timeout.
    pub(crate) async fn finish(self) {
        if let Some(export_task) = self.0 {
            // The queue closes when its last sender is dropped.
            Spans::install(None);
            // The process is about to exit anyway.
            let _ = timeout(FINISH_TIMEOUT, export_task).await;
        }
    }
}

#[cfg(test)]
mod mock_collector;
#[cfg(test)]
mod tests;
