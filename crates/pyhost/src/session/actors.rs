//! A client's calls of Python actors. They go straight to the actor's node, in their order, and at most once.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use starling_remote::{Actors, RemoteAddr};
use tokio::sync::mpsc;

use super::Session;
use super::options::Request;
use super::replies::{Failure, Reply};
use crate::error::HostError;
use crate::frame::Frame;
use crate::lock;
use crate::state::mailbox::{CHUNK_BYTES, Download, Invoke, Payload, Ping, PythonActor, Upload};
use crate::value::PyValue;

/// The number of a client's calls of one actor that may wait here. Python waits before it makes more.
const CALLS_MAX: usize = 4096;
/// The longest time that calls wait for an actor to restart.
const RESTART_TIMEOUT: Duration = Duration::from_secs(60);
const LOOKUP_INTERVAL: Duration = Duration::from_millis(50);
/// The time without calls after which the address of an actor is forgotten.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// A method may take any time.
const NO_DEADLINE: Duration = Duration::from_secs(365 * 24 * 3600);

/// The queues of calls with their numbers, by the names of the actors.
pub(super) type ActorQueues = Arc<Mutex<HashMap<String, mpsc::Sender<(u64, PyValue)>>>>;

impl Session {
    /// Queues a call of the actor that its options name.
    pub(super) fn invoke(&self, frame: Frame) -> Result<(), HostError> {
        let Request { options, value, .. } = Request::read(frame.body, frame.descriptor)?;
        let name = options.ok().and_then(|options| options.actor);
        let name = name.ok_or_else(|| HostError::Protocol("a call without its actor".to_owned()))?;
        let mut queues = lock(&self.actors);
        let queue = queues.entry(name).or_insert_with_key(|name| {
            let (queue, calls) = mpsc::channel(CALLS_MAX);
            let (actors, queues) = (self.cluster().actors().clone(), Arc::clone(&self.actors));
            self.runtime
                .spawn(Caller { name: name.clone(), actors, queues, calls, replies: self.replies.clone() }.run());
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
struct Caller {
    name: String,
    actors: Actors,
    queues: ActorQueues,
    calls: mpsc::Receiver<(u64, PyValue)>,
    replies: mpsc::Sender<Reply>,
}

impl Caller {
    async fn run(mut self) {
        while let Some(first) = self.next_call() {
            let (failed, problem) = match self.find().await {
                Ok(address) => {
                    let problem = "has ended or lost its worker, perhaps after it had run this call";
                    (self.call_while_alive(&address, first).await, problem)
                }
                Err(problem) => {
                    let queued = std::iter::from_fn(|| self.calls.try_recv().ok());
                    (std::iter::once(first).chain(queued).map(|(number, _)| number).collect(), problem)
                }
            };
            for number in failed {
                self.reply(number, Err(Failure::worker_lost(format!("the actor {} {problem}", self.name)))).await;
            }
        }
    }

    /// The next call that is queued. Without one, the queue is removed.
    fn next_call(&mut self) -> Option<(u64, PyValue)> {
        let mut queues = lock(&self.queues);
        self.calls.try_recv().inspect_err(|_| drop(queues.remove(&self.name))).ok()
    }

    /// Waits until an actor of this name answers. The directory may still name one that has ended.
    async fn find(&self) -> Result<RemoteAddr<PythonActor>, &'static str> {
        let deadline = Instant::now() + RESTART_TIMEOUT;
        while Instant::now() < deadline {
            if let Ok(address) = self.actors.lookup::<PythonActor>(&self.name).await
                && address.send(Ping).await == Ok(true)
            {
                return Ok(address);
            }
            tokio::time::sleep(LOOKUP_INTERVAL).await;
        }
        Err("has not been there for a minute: it was released or stopped, or no worker can restart it")
    }

    /// Sends calls until the actor ends or they stay away. Returns the numbers of those without an answer.
    async fn call_while_alive(&mut self, address: &RemoteAddr<PythonActor>, first: (u64, PyValue)) -> BTreeSet<u64> {
        let (mut open, mut running, mut next) = (BTreeSet::new(), FuturesUnordered::new(), Some(first));
        let mut ended = std::pin::pin!(address.ended());
        loop {
            if let Some((number, call)) = next.take() {
                open.insert(number);
                let Some(payload) = upload(address, call).await else { return open };
                // A call is sent by its first poll, which tokio's budget must not put off behind that of a later one.
                running.push(tokio::task::unconstrained(invoke(address, payload).map(move |it| (number, it))));
            }
            tokio::select! {
                biased;
                Some((number, outcome)) = running.next() => {
                    let Some(outcome) = outcome else { break };
                    open.remove(&number);
                    self.reply(number, outcome).await;
                }
                _ = &mut ended => break,
                Some(call) = self.calls.recv() => next = Some(call),
                () = tokio::time::sleep(IDLE_TIMEOUT), if open.is_empty() => break,
            }
        }
        open
    }

    async fn reply(&self, number: u64, outcome: Result<PyValue, Failure>) {
        // The client may have gone.
        let _ = self.replies.send(Reply::of(number, outcome.map(Arc::new))).await;
    }
}

/// Sends the chunks of a large call. `None` if the actor is lost.
async fn upload(address: &RemoteAddr<PythonActor>, call: PyValue) -> Option<Payload> {
    let (payload, bytes) = Payload::of(call);
    if let Payload::Chunked { id, .. } = payload {
        let bytes = Bytes::from(bytes);
        for chunk in bytes.chunks(CHUNK_BYTES) {
            address.send(Upload { id, chunk: bytes.slice_ref(chunk) }).deadline(RESTART_TIMEOUT).await.ok()?;
        }
    }
    Some(payload)
}

/// The outcome of a call. `None` if the actor is lost.
async fn invoke(address: &RemoteAddr<PythonActor>, call: Payload) -> Option<Result<PyValue, Failure>> {
    match address.send(Invoke(call)).deadline(NO_DEADLINE).await.ok()?? {
        Err(cause) => Some(Err(Failure::of_cause(&cause, format!("the call {cause}")))),
        Ok(Payload::Whole(value)) => Some(Ok(value)),
        Ok(Payload::Chunked { id, nbytes }) => {
            let mut bytes = Vec::new();
            while bytes.len() < nbytes {
                let chunk = address.send(Download { id, offset: bytes.len() }).deadline(NO_DEADLINE).await.ok()??;
                bytes.extend_from_slice(&chunk);
            }
            postcard::from_bytes(&bytes).ok().map(Ok)
        }
    }
}
