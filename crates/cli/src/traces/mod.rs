//! Sends the spans of a node's tasks to a collector of OpenTelemetry, by HTTP.
//!
//! The spans go as JSON, which every collector of the protocol OTLP takes at its port for HTTP. The crate
//! `opentelemetry-otlp` would add another version of the HTTP client and the types of gRPC to the program, for a form
//! that takes a page of code ([`otlp`]).
//!
//! A collector that does not answer costs spans, and nothing else: they wait in a queue with a bound, and the log has
//! one warning.

use std::net::IpAddr;
use std::time::Duration;

use clap::Args;
use reqwest::header::CONTENT_TYPE;
use reqwest::redirect::Policy;
use reqwest::{Client, Url};
use starling_runtime::spans::{Span, Spans, WaitingSpans};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::config::{ConfigError, ConfigFile};
use super::settings::variable_of;
use super::{CliError, eprint_line};

mod otlp;

/// The largest number of spans in one request.
const BATCH_MAX: usize = 2_048;
/// The time for which spans wait for others.
const GATHER: Duration = Duration::from_millis(500);
/// The longest time that a request takes.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of times that a batch is sent before it is dropped, and the pause between them.
const TRIES: u32 = 3;
const AGAIN_AFTER: Duration = Duration::from_secs(1);
/// The longest time that a node that has stopped waits for the collector.
const FINISH_TIMEOUT: Duration = Duration::from_secs(3);

/// The options of a node's traces.
#[derive(Debug, Args)]
pub(super) struct TraceOptions {
    /// Send traces of the tasks to this collector of OpenTelemetry, such as http://localhost:4318, or to `none`. The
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

/// The traces that a node will send.
pub(super) struct TracePlan(Endpoint);

impl TraceOptions {
    /// The traces of a node with these options. The command line goes before the environment, and that before the file.
    pub(super) fn plan(&self, file: &ConfigFile) -> Result<TracePlan, CliError> {
        self.plan_with(variable_of("otlp-endpoint"), file)
    }

    fn plan_with(&self, variable: Option<(&str, String)>, file: &ConfigFile) -> Result<TracePlan, CliError> {
        if let Some(endpoint) = &self.otlp_endpoint {
            return Ok(TracePlan(endpoint.clone()));
        }
        // The variable is for all programs of the machine, and some take other addresses.
        if let Some((name, text)) = variable {
            return Ok(TracePlan(parse_endpoint(&text).unwrap_or_else(|problem| {
                eprint_line(format_args!("warning: no traces are sent, because of {name}: {problem}"));
                Endpoint(None)
            })));
        }
        let wrong = |problem| ConfigError::Value { option: "otlp-endpoint", problem };
        let in_file = file.otlp_endpoint.as_deref().map(parse_endpoint).transpose().map_err(wrong)?;
        Ok(TracePlan(in_file.unwrap_or(Endpoint(None))))
    }
}

impl TracePlan {
    /// Has the nodes of this process describe their tasks, and sends that from now on under this name.
    pub(super) fn start(self, name: &str) -> TraceExport {
        let Endpoint(Some(url)) = self.0 else { return TraceExport(None) };
        match Collector::new(url, name.to_owned()) {
            Ok(collector) => {
                let (spans, waiting) = Spans::queue();
                Spans::install(Some(spans));
                TraceExport(Some(tokio::spawn(collector.export(waiting))))
            }
            Err(error) => {
                eprint_line(format_args!("warning: no traces are sent: {error}"));
                TraceExport(None)
            }
        }
    }
}

/// The task that sends spans, if there is one.
pub(super) struct TraceExport(Option<JoinHandle<()>>);

impl TraceExport {
    /// Waits until the last spans of a node that has stopped are sent, but not for long.
    pub(super) async fn finish(self) {
        if let Some(sending) = self.0 {
            // The queue ends with its last user.
            Spans::install(None);
            // The process ends soon, in any case.
            let _ = timeout(FINISH_TIMEOUT, sending).await;
        }
    }
}

/// A collector, as one node uses it.
struct Collector {
    client: Client,
    url: Url,
    node: String,
    has_warned: bool,
}

impl Collector {
    fn new(url: Url, node: String) -> Result<Collector, reqwest::Error> {
        // Collectors do not move, and a redirect could carry a password elsewhere.
        let client = Client::builder().timeout(REQUEST_TIMEOUT).redirect(Policy::none());
        // A proxy does not reach a collector on this machine.
        let client = if is_here(&url) { client.no_proxy() } else { client };
        Ok(Collector { client: client.build()?, url, node, has_warned: false })
    }

    /// Sends spans until the node has stopped.
    async fn export(mut self, mut waiting: WaitingSpans) {
        let mut batch = Vec::new();
        while waiting.take(&mut batch, BATCH_MAX).await > 0 {
            let gathering = async {
                while batch.len() < BATCH_MAX {
                    let room = BATCH_MAX - batch.len();
                    if waiting.take(&mut batch, room).await == 0 {
                        return;
                    }
                }
            };
            // What has come until then is in the batch.
            let _ = timeout(GATHER, gathering).await;
            self.send(&batch).await;
            batch.clear();
            if waiting.lost() > 0 {
                self.warn("it takes spans more slowly than tasks end");
            }
        }
    }

    /// Sends a batch, or drops it after some tries.
    async fn send(&mut self, spans: &[Span]) {
        let body = otlp::request(&self.node, spans).to_string();
        let mut problem = String::new();
        for number in 0..TRIES {
            if number > 0 {
                sleep(AGAIN_AFTER).await;
            }
            match self.post(body.clone()).await {
                Ok(()) => return,
                Err(error) => problem = error,
            }
        }
        self.warn(&problem);
    }

    async fn post(&self, body: String) -> Result<(), String> {
        let request = self.client.post(self.url.clone()).header(CONTENT_TYPE, "application/json").body(body);
        match request.send().await.map_err(|error| reason(&error))?.status() {
            status if status.is_success() => Ok(()),
            status => Err(format!("it answers {status}; the port for HTTP is usually 4318")),
        }
    }

    /// Warns of the first problem.
    fn warn(&mut self, problem: &str) {
        if !std::mem::replace(&mut self.has_warned, true) {
            // The address may contain a password.
            let collector = self.url.origin().ascii_serialization();
            tracing::warn!(collector, "traces are incomplete, and tasks go on: {problem}");
        }
    }
}

/// The first cause of an error, which tells most and names no password.
fn reason(error: &reqwest::Error) -> String {
    let sources = std::iter::successors(std::error::Error::source(error), |&error| error.source());
    sources.last().map_or_else(|| "the request failed".to_owned(), ToString::to_string)
}

/// True if the address is one of this machine alone.
fn is_here(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;

    use starling_core::ids::JobId;
    use starling_runtime::spans::Subject;

    use super::*;

    fn url(text: &str) -> String {
        parse_endpoint(text).unwrap().0.unwrap().to_string()
    }

    fn plan(given: Option<&str>, variable: Option<&str>, in_file: Option<&str>) -> Option<String> {
        let options = TraceOptions { otlp_endpoint: given.map(|text| parse_endpoint(text).unwrap()) };
        let file = ConfigFile { otlp_endpoint: in_file.map(str::to_owned), ..ConfigFile::default() };
        let variable = variable.map(|text| ("VARIABLE", text.to_owned()));
        options.plan_with(variable, &file).unwrap().0.0.and_then(|url| url.host_str().map(str::to_owned))
    }

    #[test]
    fn the_usual_path_is_added() {
        assert_eq!(url("http://localhost:4318/"), "http://localhost:4318/v1/traces");
    }

    #[test]
    fn a_path_that_is_there_stays() {
        assert_eq!(url("https://x.invalid/otlp/v1/traces"), "https://x.invalid/otlp/v1/traces");
    }

    #[test]
    fn an_address_without_http_is_refused() {
        assert!(parse_endpoint("localhost:4318").unwrap_err().contains("write it as http://HOST:4318"));
    }

    #[test]
    fn the_command_line_goes_before_the_environment() {
        assert_eq!(plan(Some("http://a"), Some("http://b"), None).as_deref(), Some("a"));
    }

    #[test]
    fn the_environment_goes_before_the_file() {
        assert_eq!(plan(None, Some("http://b"), Some("http://c")).as_deref(), Some("b"));
    }

    #[test]
    fn none_turns_the_variable_off() {
        assert_eq!(plan(Some("none"), Some("http://b"), None), None);
    }

    #[test]
    fn a_variable_for_other_programs_does_not_stop_the_node() {
        assert_eq!(plan(None, Some("collector:4317"), None), None);
    }

    #[tokio::test]
    async fn a_node_without_a_collector_describes_nothing() {
        assert!(TracePlan(Endpoint(None)).start("alpha").0.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn a_collector_that_does_not_answer_is_given_up_with_a_warning() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let Endpoint(url) = parse_endpoint(&format!("http://{}", listener.local_addr().unwrap())).unwrap();
        // It hangs up.
        std::thread::spawn(move || listener.incoming().for_each(drop));
        let mut collector = Collector::new(url.unwrap(), "alpha".to_owned()).unwrap();
        collector.send(&[]).await;
        assert!(collector.has_warned);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_last_spans_are_sent_before_the_end() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = parse_endpoint(&format!("http://{}", listener.local_addr().unwrap())).unwrap();
        let export = TracePlan(endpoint).start("alpha");
        let name = "nightly".into();
        let subject = Subject::Job(JobId(7));
        let (facts, moments) = (Vec::new(), Vec::new());
        Spans::installed().unwrap().add(Span { subject, name, begin_us: 1, end_us: 2, facts, moments, failure: None });
        let collecting = tokio::task::spawn_blocking(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let (mut request, mut piece) = (Vec::new(), [0; 4096]);
            while !request.ends_with(b"}]}]}]}") {
                let read = stream.read(&mut piece).unwrap();
                assert!(read > 0, "the request is cut");
                request.extend_from_slice(&piece[..read]);
            }
            stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n").unwrap();
            String::from_utf8(request).unwrap()
        });
        export.finish().await;
        assert!(collecting.await.unwrap().starts_with("POST /v1/traces HTTP/1.1\r\n"));
    }
}
