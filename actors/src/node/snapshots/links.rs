//! Requests about snapshots to other nodes. All requests to a node share one link, which closes when it is idle.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use starling_core::ids::NodeId;
use starling_link::background::spawn;
use starling_link::{Hello, encode_one};
use starling_runtime::mesh::{Link, Mesh};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::wire::{SnapshotRequest, SnapshotResponse};

/// The timeout of a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
/// The time without requests after which a link is closed. All of its requests have timed out by then.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of requests that may be queued for a link. Further callers wait.
const QUEUED_REQUESTS_MAX: usize = 64;
/// The number of requests between two searches for those whose callers have stopped waiting.
const CLEANUP_STRIDE: u64 = 256;

/// The reason why a request has had no effect, or may have had none.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct RequestError(pub(super) String);

type Responder = oneshot::Sender<Result<SnapshotResponse, RequestError>>;

pub(super) struct SnapshotLinks {
    mesh: Mesh,
    queues: Mutex<HashMap<NodeId, mpsc::Sender<(SnapshotRequest, Responder)>>>,
}

impl SnapshotLinks {
    pub(super) fn new(mesh: Mesh) -> SnapshotLinks {
        SnapshotLinks { mesh, queues: Mutex::default() }
    }

    /// Sends a request to a node, which may be this one. The response is never [`SnapshotResponse::Failed`].
    pub(super) async fn ask(&self, node: NodeId, request: SnapshotRequest) -> Result<SnapshotResponse, RequestError> {
        let attempts = async {
            // The first link may have been closing. All requests are idempotent.
            match self.ask_once(node, request.clone()).await {
                None => self.ask_once(node, request).await,
                response => response,
            }
        };
        match timeout(REQUEST_TIMEOUT, attempts).await.ok().flatten() {
            Some(Ok(SnapshotResponse::Failed(problem))) => Err(RequestError(problem)),
            Some(response) => response,
            None => Err(RequestError("it does not answer".to_owned())),
        }
    }

    /// `None` if the link is closed before the response.
    async fn ask_once(&self, node: NodeId, request: SnapshotRequest) -> Option<Result<SnapshotResponse, RequestError>> {
        let (responder, response) = oneshot::channel();
        self.queue(node).send((request, responder)).await.ok()?;
        response.await.ok()
    }

    fn queue(&self, node: NodeId) -> mpsc::Sender<(SnapshotRequest, Responder)> {
        let mut queues = self.queues.lock();
        if let Some(queue) = queues.get(&node).filter(|queue| !queue.is_closed()) {
            return queue.clone();
        }
        queues.retain(|_, queue| !queue.is_closed());
        let (queue, requests) = mpsc::channel(QUEUED_REQUESTS_MAX);
        spawn(run_link(self.mesh.clone(), node, requests));
        queues.insert(node, queue.clone());
        queue
    }
}

async fn run_link(mesh: Mesh, node: NodeId, mut requests: mpsc::Receiver<(SnapshotRequest, Responder)>) {
    let opened = Hello::Snapshots.open(&mesh, node).await;
    // The link must not keep the mesh alive.
    drop(mesh);
    let error = match opened {
        Ok(link) => return exchange(link, requests).await,
        Err(error) => RequestError(error.to_string()),
    };
    requests.close();
    while let Some((_, responder)) = requests.recv().await {
        // An error means that the caller has stopped waiting.
        let _ = responder.send(Err(error.clone()));
    }
}

/// Sends the requests and delivers the responses, until the link is closed or idle.
async fn exchange(link: Link, mut requests: mpsc::Receiver<(SnapshotRequest, Responder)>) {
    let protocol = link.protocol();
    let Link { tx, mut rx, .. } = link;
    let pending = Mutex::new(HashMap::<u64, Responder>::new());
    let sending = async {
        for number in 0_u64.. {
            let Ok(Some((request, responder))) = timeout(IDLE_TIMEOUT, requests.recv()).await else { return };
            if responder.is_closed() {
                continue;
            }
            if number.is_multiple_of(CLEANUP_STRIDE) {
                pending.lock().retain(|_, responder| !responder.is_closed());
            }
            pending.lock().insert(number, responder);
            let Ok(frame) = encode_one(&(number, request.for_protocol(protocol))) else { return };
            if tx.send(frame).await.is_err() {
                return;
            }
        }
    };
    let receiving = async {
        while let Some(frame) = rx.recv().await {
            let Ok((number, response)) = postcard::from_bytes::<(u64, SnapshotResponse)>(&frame) else { return };
            if let Some(responder) = pending.lock().remove(&number) {
                // An error means that the caller has stopped waiting.
                let _ = responder.send(Ok(response));
            }
        }
    };
    tokio::select! {
        () = sending => {}
        () = receiving => {}
    }
    // Callers that retry must find this queue closed.
    requests.close();
}
