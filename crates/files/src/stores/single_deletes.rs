//! Deletes objects one by one in stores without a batch API, such as OneLake and Alibaba's OSS.
//!
//! `object_store` sends even a single delete to S3 and Azure as a batch, and has no setting against that. If the server
//! rejects the batch as a whole, each object gets a plain `DELETE`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use object_store::aws::{AmazonS3, AwsAuthorizer};
use object_store::azure::{AzureAuthorizer, AzureCredentialProvider};
use object_store::client::{HttpClient, HttpConnector, HttpRequest, HttpRequestBody};
use object_store::path::Path;
use object_store::signer::Signer;
use object_store::{ClientOptions, Error, ObjectStore, Result};
use url::Url;

use super::connection::Connector;

/// The largest batch that both S3 and Azure accept.
const BATCH_OBJECTS_MAX: usize = 256;
const CONCURRENT_BATCHES: usize = 8;
/// The number of concurrent requests for the objects of one batch.
const CONCURRENT_DELETES: usize = 8;
/// The pauses before the retries of a request.
const RETRY_DELAYS: [Duration; 3] = [Duration::from_millis(100), Duration::from_secs(1), Duration::from_secs(5)];
/// The statuses with which servers answer a call that they do not know.
const UNSUPPORTED_STATUSES: [u16; 4] = [400, 404, 405, 501];

/// A connector that shares its store's HTTP client, so that plain deletes have the same settings.
#[derive(Clone, Debug)]
pub(super) struct SharedConnector {
    connector: Arc<Connector>,
    client: Arc<OnceLock<HttpClient>>,
}

impl SharedConnector {
    pub(super) fn new(connector: Connector) -> SharedConnector {
        SharedConnector { connector: Arc::new(connector), client: Arc::default() }
    }

    /// `None` before the store is built.
    pub(super) fn single_deletes(&self, target: DeleteTarget) -> Option<SingleDeletes> {
        Some(SingleDeletes { client: self.client.get()?.clone(), target, lacks_batches: AtomicBool::new(false) })
    }
}

impl HttpConnector for SharedConnector {
    fn connect(&self, options: &ClientOptions) -> Result<HttpClient> {
        let client = self.connector.connect(options)?;
        self.client.get_or_init(|| client.clone());
        Ok(client)
    }
}

/// What is needed to address and to sign a request for an object.
#[derive(Debug)]
pub(super) enum DeleteTarget {
    S3 { store: AmazonS3, region: String, requester_pays: bool },
    Azure { credentials: AzureCredentialProvider, account: String, container_url: String },
}

impl DeleteTarget {
    async fn request(&self, path: &Path) -> Result<HttpRequest> {
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.method_mut() = "DELETE".parse().map_err(|error| delete_error(path, error))?;
        match self {
            DeleteTarget::S3 { store, region, requester_pays } => {
                // Only the store knows the object's URL. A signature in a header stays out of logs.
                let mut url = store.signed_url(request.method().clone(), path, Duration::ZERO).await?;
                url.set_query(None);
                *request.uri_mut() = url.as_str().parse().map_err(|error| delete_error(path, error))?;
                let credential = store.credentials().get_credential().await?;
                let authorizer = AwsAuthorizer::new(&credential, "s3", region).with_request_payer(*requester_pays);
                authorizer.authorize(&mut request, None);
            }
            DeleteTarget::Azure { credentials, account, container_url } => {
                let mut url = Url::parse(container_url).map_err(|error| delete_error(path, error))?;
                url.path_segments_mut().map_err(|()| delete_error(path, "its URL has no path"))?.extend(path.parts());
                *request.uri_mut() = url.as_str().parse().map_err(|error| delete_error(path, error))?;
                let credential = credentials.get_credential().await?;
                AzureAuthorizer::new(&credential, account).authorize(&mut request);
            }
        }
        Ok(request)
    }
}

/// The fallback of one store.
#[derive(Debug)]
pub(super) struct SingleDeletes {
    client: HttpClient,
    target: DeleteTarget,
    /// Set once a plain delete has succeeded where a batch was rejected.
    lacks_batches: AtomicBool,
}

impl SingleDeletes {
    /// Deletes the objects by the batches of `store` if its server has them, and otherwise one by one.
    pub(super) fn delete_stream(
        self: Arc<Self>,
        store: Arc<dyn ObjectStore>,
        locations: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let batches = locations.try_chunks(BATCH_OBJECTS_MAX).map_err(|error| error.1);
        let deletions = batches.map_ok(move |paths| {
            let (fallback, store) = (Arc::clone(&self), Arc::clone(&store));
            async move { Ok::<_, Error>(fallback.delete_batch(store, paths).await) }
        });
        deletions.try_buffered(CONCURRENT_BATCHES).try_flatten().boxed()
    }

    async fn delete_batch(
        self: Arc<Self>,
        store: Arc<dyn ObjectStore>,
        paths: Vec<Path>,
    ) -> BoxStream<'static, Result<Path>> {
        if !self.lacks_batches.load(Ordering::Relaxed) {
            let outcomes: Vec<_> = store.delete_stream(stream::iter(paths.clone()).map(Ok).boxed()).collect().await;
            if !matches!(&outcomes[..], [Err(error)] if is_unsupported(error)) {
                return stream::iter(outcomes).boxed();
            }
        }
        stream::iter(paths).map(move |path| Arc::clone(&self).delete(path)).buffered(CONCURRENT_DELETES).boxed()
    }

    async fn delete(self: Arc<Self>, path: Path) -> Result<Path> {
        let mut delays = RETRY_DELAYS.into_iter();
        loop {
            let request = self.target.request(&path).await?;
            let (problem, may_pass) = match self.client.execute(request).await {
                Ok(response) if response.status().is_success() => {
                    self.lacks_batches.store(true, Ordering::Relaxed);
                    return Ok(path);
                }
                // An earlier attempt may have deleted the object.
                Ok(response) if response.status().as_u16() == 404 => return Ok(path),
                Ok(response) => {
                    let status = response.status();
                    let body = response.into_body().bytes().await.unwrap_or_default();
                    (format!("{status}: {}", String::from_utf8_lossy(&body)), status.is_server_error())
                }
                Err(error) => (error.to_string(), true),
            };
            match delays.next().filter(|_| may_pass) {
                Some(delay) => tokio::time::sleep(delay).await,
                None => return Err(delete_error(&path, problem)),
            }
        }
    }
}

/// True if the server has rejected a batch as a whole. The error's type is private, so only its text has the status.
fn is_unsupported(error: &Error) -> bool {
    let text = error.to_string();
    UNSUPPORTED_STATUSES.iter().any(|status| text.contains(&format!("status code: {status} ")))
}

fn delete_error(path: &Path, problem: impl std::fmt::Display) -> Error {
    Error::Generic { store: "files", source: format!("{path} cannot be deleted: {problem}").into() }
}
