//! Posts spans to a collector in batches, and retries the failures that OTLP defines as transient.

use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use reqwest::header::{CONTENT_TYPE, HeaderMap, RETRY_AFTER};
use reqwest::redirect::Policy;
use reqwest::{Client, StatusCode, Url};
use starling_runtime::spans::{Span, SpanReceiver};
use tokio::time::{Instant, sleep_until, timeout};

use super::{HEADERS_VARIABLE, otlp};

/// The maximum number of spans in one request.
const BATCH_MAX: usize = 2_048;
/// How long a batch collects spans before it is sent.
const BATCH_DELAY: Duration = Duration::from_millis(500);
/// The timeout for one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of times that a batch is sent before it is dropped.
const ATTEMPTS_MAX: u32 = 3;
/// The pause after a transient failure, unless the collector asks for a longer one.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);
/// The cap on `Retry-After`, so that a bad value or clock cannot stop a node's traces permanently.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(300);

/// A node's HTTP client for an OTLP collector.
pub(super) struct Collector {
    client: Client,
    url: Url,
    node: String,
    /// The end of the backoff after the last transient failure. It also applies to later batches.
    paused_until: Instant,
    has_warned: bool,
}

impl Collector {
    pub(super) fn new(url: Url, headers: HeaderMap, node: String) -> Result<Collector, reqwest::Error> {
        // Collectors do not move, and a redirect could carry a password elsewhere.
        let client = Client::builder().default_headers(headers).timeout(REQUEST_TIMEOUT).redirect(Policy::none());
        // A proxy does not reach a collector on this machine.
        let client = if is_loopback(&url) { client.no_proxy() } else { client };
        Ok(Collector { client: client.build()?, url, node, paused_until: Instant::now(), has_warned: false })
    }

    /// Sends spans until the node has stopped.
    pub(super) async fn export(mut self, mut queue: SpanReceiver) {
        let mut batch = Vec::new();
        while queue.take(&mut batch, BATCH_MAX).await > 0 {
            let fill_batch = async {
                while batch.len() < BATCH_MAX {
                    let remaining = BATCH_MAX - batch.len();
                    if queue.take(&mut batch, remaining).await == 0 {
                        return;
                    }
                }
            };
            // Spans that arrive before the timeout join the batch.
            let _ = timeout(BATCH_DELAY, fill_batch).await;
            self.send(&batch).await;
            batch.clear();
            if queue.lost() > 0 {
                self.warn("it accepts spans more slowly than tasks produce them");
            }
        }
    }

    /// Sends a batch, or drops it with a warning.
    async fn send(&mut self, spans: &[Span]) {
        let body = otlp::request(&self.node, spans).to_string();
        for attempt in 1..=ATTEMPTS_MAX {
            sleep_until(self.paused_until).await;
            let Err(ExportFailure { problem, retry_delay }) = self.post(body.clone()).await else { return };
            self.paused_until = Instant::now() + retry_delay.unwrap_or_default();
            if retry_delay.is_none() || attempt == ATTEMPTS_MAX {
                return self.warn(&problem);
            }
        }
    }

    async fn post(&self, body: String) -> Result<(), ExportFailure> {
        let request = self.client.post(self.url.clone()).header(CONTENT_TYPE, "application/json").body(body);
        match request.send().await {
            Ok(response) if response.status().is_success() => Ok(()),
            Ok(response) => Err(ExportFailure::of_response(response.status(), response.headers())),
            Err(error) => Err(ExportFailure { problem: root_cause(&error), retry_delay: Some(RETRY_DELAY_MIN) }),
        }
    }

    /// Logs a warning for the first problem only.
    fn warn(&mut self, problem: &str) {
        if !std::mem::replace(&mut self.has_warned, true) {
            // The address may contain a password.
            let collector = self.url.origin().ascii_serialization();
            tracing::warn!(collector, "traces are incomplete, but tasks are not affected: {problem}");
        }
    }
}

/// A request that has failed.
struct ExportFailure {
    problem: String,
    /// `None` if the same request would fail again.
    retry_delay: Option<Duration>,
}

impl ExportFailure {
    fn of_response(status: StatusCode, headers: &HeaderMap) -> ExportFailure {
        let problem = match status.as_u16() {
            401 | 403 => format!("it answers {status}; check the credentials in {HEADERS_VARIABLE}"),
            404 | 405 | 415 => format!("it answers {status}; the port for HTTP is usually 4318"),
            _ => format!("it answers {status}"),
        };
        let is_transient = matches!(status.as_u16(), 429 | 502..=504);
        let delay = parse_retry_after(headers).unwrap_or_default().clamp(RETRY_DELAY_MIN, RETRY_DELAY_MAX);
        ExportFailure { problem, retry_delay: is_transient.then_some(delay) }
    }
}

/// The delay that `Retry-After` asks for, as seconds or as a date.
fn parse_retry_after(headers: &HeaderMap) -> Option<Duration> {
    let value = headers.get(RETRY_AFTER)?.to_str().ok()?;
    match value.parse() {
        Ok(seconds) => Some(Duration::from_secs(seconds)),
        Err(_) => httpdate::parse_http_date(value).ok()?.duration_since(SystemTime::now()).ok(),
    }
}

/// The root cause of an error, which is the most informative and contains no password.
fn root_cause(error: &reqwest::Error) -> String {
    let sources = std::iter::successors(std::error::Error::source(error), |&error| error.source());
    sources.last().map_or_else(|| "the request failed".to_owned(), ToString::to_string)
}

/// True for a loopback URL.
fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

#[cfg(test)]
mod tests;
