//! HTTP for stores. All remote stores of a process share the threads that run it.
//!
//! The connector of `object_store` buffers responses without a limit, and limits the time of a whole response. So it
//! cannot read a file that is larger than memory or takes longer than half a minute. Here a fast server waits for the
//! reader, and only the time without any data is limited.

use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use http_body::{Body, Frame};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
    ReqwestConnector,
};
use object_store::{ClientOptions, HeaderValue};
use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::answers::{PermanentError, pause};

/// A query's own runtime ends with the query. Its connections would then break for the next query.
static THREADS: Mutex<Option<Runtime>> = Mutex::new(None);
const THREADS_COUNT: usize = 2;

/// The longest time that a server may send nothing, before and within its response.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// The server may also take a second for this many bytes of the request.
const SENT_BYTES_A_SECOND: u64 = 64 << 10;
/// The time after which requests fail if there was never a connection to the server.
const UNREACHED_MAX: Duration = Duration::from_secs(10);
/// The number of pieces of a response that may wait for the reader. Each has some hundred KB at most.
const PIECES_MAX: usize = 8;

/// The size of a file whose server does not tell it.
pub(super) const UNKNOWN_SIZE: u64 = u64::MAX;

/// The threads for remote files, which start with the first call.
pub(crate) fn threads() -> io::Result<Handle> {
    let mut threads = THREADS.lock();
    if let Some(runtime) = threads.as_ref() {
        return Ok(runtime.handle().clone());
    }
    let runtime =
        Builder::new_multi_thread().worker_threads(THREADS_COUNT).thread_name("remote-files").enable_all().build()?;
    Ok(threads.insert(runtime).handle().clone())
}

/// The outcome of a request, since `object_store` hides it. The caller puts this into the request's extensions. If the
/// connection breaks, the response's body then ends without an error. With an error `object_store` would resume by
/// itself, ever more slowly.
#[derive(Clone, Debug, Default)]
pub(super) struct RequestOutcome {
    status: Arc<AtomicU16>,
    fault: Arc<OnceLock<String>>,
}

impl RequestOutcome {
    /// The status of the last response; 0 if there was none.
    pub(super) fn status(&self) -> u16 {
        self.status.load(Ordering::Relaxed)
    }

    /// The error that ended the body too early, if any.
    pub(super) fn fault(&self) -> Option<&str> {
        self.fault.get().map(String::as_str)
    }
}

/// A task on the threads. Dropping this aborts it.
#[derive(Debug)]
pub(crate) struct AbortOnDrop(pub(crate) JoinHandle<()>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The protocol of a store's servers.
#[derive(Clone, Debug)]
pub(super) enum StoreProtocol {
    Http,
    S3 {
        /// The configured region of the bucket.
        region: Option<String>,
    },
    Gcs,
    Azure,
}

/// Makes HTTP clients that use the threads.
#[derive(Debug)]
pub(super) struct Connector {
    pub(super) threads: Handle,
    pub(super) protocol: StoreProtocol,
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = ReqwestConnector::default().connect(options)?;
        let server = ServerClient { client, protocol: self.protocol.clone(), contact: Arc::default() };
        Ok(HttpClient::new(ThreadedService { server, threads: self.threads.clone() }))
    }
}

#[derive(Debug)]
struct ThreadedService {
    server: ServerClient,
    threads: Handle,
}

#[derive(Clone, Debug)]
struct ServerClient {
    client: HttpClient,
    protocol: StoreProtocol,
    contact: Arc<Mutex<Contact>>,
}

/// The state of the connection to a server.
#[derive(Debug, Default)]
enum Contact {
    #[default]
    Untried,
    /// There was never a connection, and the first failure was at this time.
    None(Instant),
    Made,
}

#[derive(Debug, thiserror::Error)]
enum ResponseError {
    #[error("the server has sent nothing for {} s", .0.as_secs())]
    Silent(Duration),
    #[error("the thread for remote files has ended")]
    Ended,
    /// An error with all its causes, since the outermost one only says that a request failed.
    #[error("{0}")]
    Told(String),
}

/// Converts an error to one with all causes in its text. An untrusted certificate is a permanent error.
fn with_causes(error: &HttpError) -> HttpError {
    let mut texts = Vec::new();
    let mut source = std::error::Error::source(error);
    while let Some(error) = source {
        texts.push(error.to_string());
        source = error.source();
    }
    let text = texts.join(": ");
    let kind = if text.contains("invalid peer certificate") { HttpErrorKind::Unknown } else { error.kind() };
    HttpError::new(kind, ResponseError::Told(text))
}

fn silent(time_limit: Duration) -> HttpError {
    HttpError::new(HttpErrorKind::Timeout, ResponseError::Silent(time_limit))
}

#[async_trait]
impl HttpService for ThreadedService {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let server = self.server.clone();
        let outcome = request.extensions().get::<RequestOutcome>().cloned();
        let (head_sender, head_receiver) = oneshot::channel();
        let (piece_sender, pieces) = mpsc::channel(PIECES_MAX);
        let work = AbortOnDrop(self.threads.spawn(async move {
            let (head, body) = match server.answer(request).await {
                Ok(answer) => answer.into_parts(),
                Err(error) => {
                    // The receiver is gone if the read was cancelled.
                    let _ = head_sender.send(Err(error));
                    return;
                }
            };
            if head_sender.send(Ok(head)).is_err() {
                return;
            }
            let mut body = body.bytes_stream();
            loop {
                let piece = match timeout(SILENCE_MAX, body.next()).await {
                    Ok(Some(piece)) => piece,
                    Ok(None) => return,
                    Err(_) => Err(silent(SILENCE_MAX)),
                };
                if let (Err(fault), Some(outcome)) = (&piece, &outcome) {
                    // Such a request has a single body, so this is set once.
                    let _ = outcome.fault.set(fault.to_string());
                    return;
                }
                let is_last = piece.is_err();
                if piece_sender.send(piece).await.is_err() || is_last {
                    return;
                }
            }
        }));
        let ended = || HttpError::new(HttpErrorKind::Interrupted, ResponseError::Ended);
        let head = head_receiver.await.map_err(|_| ended())??;
        Ok(HttpResponse::from_parts(head, HttpResponseBody::new(ResponseBody { pieces, _work: work })))
    }
}

/// The body of a response.
struct ResponseBody {
    pieces: mpsc::Receiver<Result<Bytes, HttpError>>,
    _work: AbortOnDrop,
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        self.pieces.poll_recv(context).map(|piece| piece.map(|piece| piece.map(Frame::data)))
    }
}

impl ServerClient {
    /// Sends the request until the server is not busy.
    async fn answer(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let to_send = request.body().content_length() as u64;
        let time_limit = SILENCE_MAX + Duration::from_secs(to_send / SENT_BYTES_A_SECOND);
        let mut put_off = Duration::ZERO;
        loop {
            let executed = timeout(time_limit, self.client.execute(request.clone())).await;
            let answer = match executed {
                Ok(answer) => answer.map_err(|error| with_causes(&error)),
                Err(_) => Err(silent(time_limit)),
            };
            let mut answer = self.note_contact(answer)?;
            let status = answer.status().as_u16();
            if let Some(pause) = pause(status, answer.headers(), self.is_cloud(), put_off) {
                tracing::info!(host = request.uri().host(), status, ?pause, "a server throttles requests");
                tokio::time::sleep(pause).await;
                put_off += pause;
                continue;
            }
            if let Some(outcome) = request.extensions().get::<RequestOutcome>() {
                outcome.status.store(status, Ordering::Relaxed);
            }
            // `object_store` needs a length, but servers do not send one for files that they make on the fly.
            if answer.status().is_success() && !answer.headers().contains_key("content-length") {
                answer.headers_mut().insert("content-length", HeaderValue::from(UNKNOWN_SIZE));
            }
            return self.without_permanent_error(answer).await;
        }
    }

    fn is_cloud(&self) -> bool {
        !matches!(self.protocol, StoreProtocol::Http)
    }

    /// Notes if there was a connection. If there never was one for [`UNREACHED_MAX`], the error becomes permanent.
    fn note_contact(&self, answer: Result<HttpResponse, HttpError>) -> Result<HttpResponse, HttpError> {
        let mut contact = self.contact.lock();
        let Err(error) = answer else {
            *contact = Contact::Made;
            return answer;
        };
        if !matches!(error.kind(), HttpErrorKind::Connect | HttpErrorKind::Timeout) {
            return Err(error);
        }
        match *contact {
            Contact::Made => Err(error),
            // `object_store` does not retry after this kind of error.
            Contact::None(since) if since.elapsed() > UNREACHED_MAX => {
                *contact = Contact::Untried;
                Err(HttpError::new(HttpErrorKind::Unknown, error))
            }
            Contact::None(_) => Err(error),
            Contact::Untried => {
                *contact = Contact::None(Instant::now());
                Err(error)
            }
        }
    }

    /// Returns the response, or the permanent error that it shows.
    async fn without_permanent_error(&self, answer: HttpResponse) -> Result<HttpResponse, HttpError> {
        let (code, missing) = match self.protocol {
            StoreProtocol::Http => return Ok(answer),
            StoreProtocol::S3 { .. } => ("NoSuchBucket", PermanentError::Bucket),
            StoreProtocol::Gcs => ("NoSuchBucket", PermanentError::GcsBucket),
            StoreProtocol::Azure => ("ContainerNotFound", PermanentError::Container),
        };
        let permanent = |error| HttpError::new(HttpErrorKind::Unknown, error);
        let status = answer.status().as_u16();
        if let StoreProtocol::S3 { region } = &self.protocol
            && let Some(error) = PermanentError::of_head(status, answer.headers(), region.as_deref())
        {
            return Err(permanent(error));
        }
        if status != 404 {
            return Ok(answer);
        }
        let (head, body) = answer.into_parts();
        let body = timeout(SILENCE_MAX, body.bytes()).await.map_err(|_| silent(SILENCE_MAX)).and_then(|body| body)?;
        match memchr::memmem::find(&body, code.as_bytes()) {
            Some(_) => Err(permanent(missing)),
            None => Ok(HttpResponse::from_parts(head, body.into())),
        }
    }
}
