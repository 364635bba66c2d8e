//! A client's calls to Python actors, which go directly to the actor's node, in order and at most once.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::OptionFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use starling_client::Cluster;
use starling_remote::{Actors, RemoteAddr, RemoteError};
use starling_runtime::task::ClientError;
use tokio::sync::mpsc;

use super::Session;
use super::options::Request;
use super::replies::{Failure, Reply};
use crate::error::HostError;
use crate::frame::Frame;
use crate::state::mailbox::{CHUNK_BYTES, Download, Invoke, Payload, Ping, PythonActor, Upload};
use crate::value::PyValue;

/// The maximum number of queued calls from a client to one actor. Python blocks before it exceeds this.
const CALLS_MAX: usize = 4096;
/// The longest time that calls wait for an actor to restart.
const RESTART_TIMEOUT: Duration = Duration::from_secs(60);
const LOOKUP_INTERVAL: Duration = Duration::from_millis(50);
/// The time without calls after which the address of an actor is forgotten.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const NOT_FOUND: &str = "has been missing for a minute: it was released or stopped, or its restart has failed";
/// The time between two checks whether a missing actor was stopped.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// An actor without a name never restarts. It counts as lost once the directory has denied it for so long.
const LOSS_TIMEOUT: Duration = Duration::from_secs(1);
const LOST: &str = "has ended or lost its worker, and its state is lost: submit it again";
const STOPPED: &str = "was stopped: start it again with start_actor";

/// The queues of calls with their numbers, by the names of the actors.
pub(super) type ActorQueues = Arc<Mutex<HashMap<String, mpsc::Sender<(u64, PyValue)>>>>;

impl Session {
    /// Queues a call of the actor that its options name.
    pub(super) fn invoke(&self, frame: Frame) -> Result<(), HostError> {
        let Request { options, value, .. } = Request::read(frame.body, frame.descriptor)?;
        let (name, kept_as) = options.map(|options| (options.actor, options.kept_as)).unwrap_or_default();
        let name = name.ok_or_else(|| HostError::Protocol("a call without its actor".to_owned()))?;
        let mut queues = self.actors.lock();
        let queue = queues.entry(name).or_insert_with_key(|name| {
            let (queue, calls) = mpsc::channel(CALLS_MAX);
            let (cluster, queues) = (self.cluster(), Arc::clone(&self.actors));
            self.runtime.spawn(
                ActorCaller { name: name.clone(), kept_as, cluster, queues, calls, replies: self.replies.clone() }
                    .run(),
            );
            queue
        });
        if queue.try_send((frame.number, value)).is_err() {
            let failure = Failure::other(format!("{CALLS_MAX} calls wait for this actor: wait for their results"));
            self.reply(Reply::Failed { number: frame.number, failure });
        }
        Ok(())
    }
}

/// Sends the calls of one client to one actor.
struct ActorCaller {
    name: String,
    /// The data set of a named actor.
    kept_as: Option<String>,
    cluster: Cluster,
    queues: ActorQueues,
    calls: mpsc::Receiver<(u64, PyValue)>,
    replies: mpsc::Sender<Reply>,
}

/// The outcome of one delivery attempt.
enum Delivery {
    Completed(Result<PyValue, Failure>),
    /// The call did not reach the actor, and can be retried.
    Undelivered(PyValue),
    /// The actor may have run the call.
    Lost,
}

impl ActorCaller {
    async fn run(mut self) {
        let (mut unsent, mut in_flight) = (BTreeMap::<u64, PyValue>::new(), FuturesUnordered::new());
        let mut address: Option<RemoteAddr<PythonActor>> = None;
        let mut pending_lookup = None;
        loop {
            if address.is_none() && pending_lookup.is_none() && !unsent.is_empty() {
                pending_lookup = Some(find(self.cluster.clone(), self.name.clone(), self.kept_as.clone()).boxed());
            }
            tokio::select! {
                biased;
                Some((number, delivery)) = in_flight.next() => {
                    self.complete(number, delivery, &mut address, &mut unsent).await;
                }
                Some(found) = OptionFuture::from(pending_lookup.as_mut()) => {
                    (address, pending_lookup) = (found.clone().ok(), None);
                    while let Err(reason) = found && let Some((number, _)) = unsent.pop_first() {
                        self.fail(number, reason).await;
                    }
                }
                Some(target) = std::future::ready(address.clone()), if !unsent.is_empty() => {
                    let Some((number, call)) = unsent.pop_first() else { continue };
                    let mut uploading = Box::pin(upload(&target, call.clone()));
                    // The chunks wait behind earlier calls that wait for room.
                    let payload = loop {
                        tokio::select! {
                            biased;
                            Some((number, delivery)) = in_flight.next() => {
                                self.complete(number, delivery, &mut address, &mut unsent).await;
                            }
                            payload = &mut uploading => break payload,
                        }
                    };
                    drop(uploading);
                    let delivery = invoke(target, payload, call).map(move |delivery| (number, delivery));
                    // A call is sent on its first poll, which tokio's cooperative budget must not delay past a later
                    // call's.
                    in_flight.push(tokio::task::unconstrained(delivery));
                }
                Some((number, call)) = self.calls.recv(), if unsent.len() < CALLS_MAX => drop(unsent.insert(number, call)),
                () = tokio::time::sleep(IDLE_TIMEOUT) => {
                    if unsent.is_empty() && in_flight.is_empty() && self.remove_empty_queue() {
                        return;
                    }
                }
            }
        }
    }

    /// Answers a call, or queues it again. Unless the actor has answered, its address is forgotten.
    async fn complete(
        &self,
        number: u64,
        delivery: Delivery,
        address: &mut Option<RemoteAddr<PythonActor>>,
        unsent: &mut BTreeMap<u64, PyValue>,
    ) {
        match delivery {
            Delivery::Completed(outcome) => return self.reply(number, outcome).await,
            Delivery::Undelivered(call) => drop(unsent.insert(number, call)),
            Delivery::Lost => {
                self.fail(number, "has ended or lost its worker, perhaps after it had run this call").await;
            }
        }
        *address = None;
    }

    /// False if a call has come meanwhile.
    fn remove_empty_queue(&self) -> bool {
        let mut queues = self.queues.lock();
        self.calls.is_empty() && queues.remove(&self.name).is_some()
    }

    async fn fail(&self, number: u64, reason: &str) {
        self.reply(number, Err(Failure::worker_lost(format!("the actor {} {reason}", self.name)))).await;
    }

    async fn reply(&self, number: u64, outcome: Result<PyValue, Failure>) {
        // The client may have gone.
        let _ = self.replies.send(Reply::of(number, outcome.map(Arc::new))).await;
    }
}

/// The address of an actor, or the reason why there is none.
async fn find(
    cluster: Cluster,
    name: String,
    kept_as: Option<String>,
) -> Result<RemoteAddr<PythonActor>, &'static str> {
    tokio::select! {
        address = wait_until_responsive(cluster.actors(), &name, kept_as.is_some()) => address,
        Some(()) = OptionFuture::from(kept_as.clone().map(|data_set| wait_for_stop(&cluster, data_set))) => Err(STOPPED),
    }
}

async fn wait_for_stop(cluster: &Cluster, data_set: String) {
    loop {
        tokio::time::sleep(STOP_CHECK_INTERVAL).await;
        if let Err(ClientError::NoSuchDataSet(_)) = cluster.data_set::<PyValue>(data_set.clone()).await {
            return;
        }
    }
}

/// Waits until an actor of this name responds. The directory may still list one that has stopped.
async fn wait_until_responsive(
    actors: &Actors,
    name: &str,
    may_restart: bool,
) -> Result<RemoteAddr<PythonActor>, &'static str> {
    let (deadline, mut denied_since) = (Instant::now() + RESTART_TIMEOUT, None);
    while Instant::now() < deadline {
        match actors.lookup::<PythonActor>(name).await {
            Ok(address) if address.send(Ping).await == Ok(true) => return Ok(address),
            Err(RemoteError::NotHeld { problem: None, .. }) if !may_restart => {
                if denied_since.get_or_insert_with(Instant::now).elapsed() >= LOSS_TIMEOUT {
                    return Err(LOST);
                }
            }
            _ => denied_since = None,
        }
        tokio::time::sleep(LOOKUP_INTERVAL).await;
    }
    Err(if may_restart { NOT_FOUND } else { LOST })
}

/// Sends the chunks of a large call. `None` if the actor is lost.
async fn upload(address: &RemoteAddr<PythonActor>, call: PyValue) -> Option<Payload> {
    let (payload, bytes) = Payload::of(call);
    if let Payload::Chunked { id, .. } = payload {
        let bytes = Bytes::from(bytes);
        for chunk in bytes.chunks(CHUNK_BYTES) {
            let sending = address.send_once(Upload { id, chunk: bytes.slice_ref(chunk) });
            tokio::time::timeout(RESTART_TIMEOUT, sending).await.ok()?.ok()?;
        }
    }
    Some(payload)
}

/// Sends a call, with the payload that its upload returned.
async fn invoke(address: RemoteAddr<PythonActor>, payload: Option<Payload>, call: PyValue) -> Delivery {
    let Some(payload) = payload else { return Delivery::Undelivered(call) };
    match address.send_once(Invoke(payload)).await {
        Err(Some(_)) => Delivery::Undelivered(call),
        Err(None) | Ok(None) => Delivery::Lost,
        Ok(Some(Err(cause))) => Delivery::Completed(Err(Failure::from_cause(&cause, format!("the call {cause}")))),
        Ok(Some(Ok(result))) => download(&address, result).await.map(Ok).map_or(Delivery::Lost, Delivery::Completed),
    }
}

/// Fetches the chunks of a large result. `None` if the actor is lost.
async fn download(address: &RemoteAddr<PythonActor>, result: Payload) -> Option<PyValue> {
    match result {
        Payload::Whole(value) => Some(value),
        Payload::Chunked { id, nbytes } => {
            let fetch = move |offset: usize| async move {
                address.send(Download { id, offset }).deadline(RESTART_TIMEOUT).await.ok().flatten()
            };
            join_chunks(nbytes, fetch).await
        }
    }
}

/// Decodes a value of `nbytes` from the chunks that `fetch` gives for their offsets. `None` if a chunk is missing,
/// empty or too long.
pub(super) async fn join_chunks<F>(nbytes: usize, mut fetch: impl FnMut(usize) -> F) -> Option<PyValue>
where
    F: Future<Output = Option<Bytes>>,
{
    let mut bytes = Vec::new();
    while bytes.len() < nbytes {
        let chunk = fetch(bytes.len()).await?;
        if chunk.is_empty() || chunk.len() > nbytes - bytes.len() {
            return None;
        }
        bytes.extend_from_slice(&chunk);
    }
    postcard::from_bytes(&bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_is_joined_from_its_chunks() {
        let value = PyValue::of(Bytes::from_static(b"pickle"));
        let bytes = Bytes::from(postcard::to_stdvec(&value).unwrap());
        let joined = join_chunks(bytes.len(), |offset| std::future::ready(Some(bytes.slice(offset..=offset))));
        assert_eq!(joined.now_or_never(), Some(Some(value)));
    }

    #[test]
    fn an_empty_chunk_ends_the_download() {
        let mut answers = vec![Bytes::new(); 10];
        let joined = join_chunks(1, |_| std::future::ready(answers.pop())).now_or_never();
        assert_eq!((joined, answers.len()), (Some(None), 9));
    }
}
