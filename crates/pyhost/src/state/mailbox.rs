//! The actix proxy of a Python actor: holds its name, and forwards calls to its process.
//!
//! A value that is too large for one message travels in chunks: arguments before their call, a result after it.

use std::collections::HashMap;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use actix::fut::{ActorFutureExt, ready, wrap_future};
use actix::{Actor, Addr, ArbiterHandle, AsyncContext, Context, Handler, Message, ResponseActFuture, System};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use starling_core::failure::FailureCause;
use starling_remote::{MESSAGE_BYTES_MAX, RemoteMessage};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};

use crate::value::PyValue;

/// The size of a chunk, and of the largest value that needs none.
pub(crate) const CHUNK_BYTES: usize = MESSAGE_BYTES_MAX / 2;
/// The idle time after which an unfinished transfer may be evicted by a new one.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(300);

/// The reply channel of a call.
pub(super) type Reply = oneshot::Sender<Result<PyValue, FailureCause>>;
pub(super) type Invocation = (PyValue, Reply);

/// A Python actor as the cluster sees it.
pub(crate) struct PythonActor {
    calls: mpsc::Sender<Invocation>,
    /// The encoded values that travel in chunks, by their ids, each with the time of its last chunk.
    transfers: HashMap<u64, (Instant, Vec<u8>)>,
}

/// Arguments or a result.
#[derive(Serialize, Deserialize)]
pub(crate) enum Payload {
    Whole(PyValue),
    Chunked { id: u64, nbytes: usize },
}

/// Calls a method. The answer is `None` if the process exits first.
#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "Option<Result<Payload, FailureCause>>")]
#[remote(PythonActor, crate = starling_remote)]
pub(crate) struct Invoke(pub(crate) Payload);

/// Checks whether the actor accepts calls.
#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "bool")]
#[remote(PythonActor, crate = starling_remote)]
pub(crate) struct Ping;

/// Uploads the next chunk of arguments.
#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "()")]
#[remote(PythonActor, crate = starling_remote)]
pub(crate) struct Upload {
    pub(crate) id: u64,
    pub(crate) chunk: Bytes,
}

/// Asks for a chunk of a result. The last one drops the result.
#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "Option<Bytes>")]
#[remote(PythonActor, crate = starling_remote)]
pub(crate) struct Download {
    pub(crate) id: u64,
    pub(crate) offset: usize,
}

impl PythonActor {
    /// Starts an actor on the thread that all of them share. `None` if the system has no thread for that.
    pub(super) fn start_with(calls: mpsc::Sender<Invocation>) -> Option<Addr<PythonActor>> {
        static ARBITER: OnceLock<Option<ArbiterHandle>> = OnceLock::new();
        let arbiter = ARBITER.get_or_init(|| {
            let (sender, started) = std::sync::mpsc::sync_channel(1);
            let run = move || {
                let system = System::new();
                sender.send(System::current().arbiter().clone()).ok().map(|()| system.run())
            };
            std::thread::Builder::new().name("python-actors".to_owned()).spawn(run).ok()?;
            started.recv().ok()
        });
        Some(PythonActor::start_in_arbiter(arbiter.as_ref()?, |_| PythonActor { calls, transfers: HashMap::new() }))
    }

    fn transfer(&mut self, id: u64) -> &mut Vec<u8> {
        self.transfers.retain(|_, (last_used, _)| last_used.elapsed() < TRANSFER_TIMEOUT);
        let (last_used, bytes) = self.transfers.entry(id).or_insert_with(|| (Instant::now(), Vec::new()));
        *last_used = Instant::now();
        bytes
    }

    fn unpack(&mut self, payload: Payload) -> Option<PyValue> {
        match payload {
            Payload::Whole(value) => Some(value),
            Payload::Chunked { id, nbytes } => {
                let (_, bytes) = self.transfers.remove(&id).filter(|(_, bytes)| bytes.len() == nbytes)?;
                postcard::from_bytes(&bytes).ok()
            }
        }
    }

    fn pack(&mut self, value: PyValue) -> Payload {
        let (payload, bytes) = Payload::of(value);
        if let Payload::Chunked { id, .. } = payload {
            *self.transfer(id) = bytes;
        }
        payload
    }
}

impl Payload {
    /// The payload for a value, and the bytes that have to travel in chunks.
    pub(crate) fn of(value: PyValue) -> (Payload, Vec<u8>) {
        if value.nbytes() <= CHUNK_BYTES {
            return (Payload::Whole(value), Vec::new());
        }
        // Every value can be encoded.
        let bytes = postcard::to_stdvec(&value).unwrap_or_default();
        (Payload::Chunked { id: rand::random(), nbytes: bytes.len() }, bytes)
    }
}

impl Actor for PythonActor {
    type Context = Context<PythonActor>;
}

impl Handler<Invoke> for PythonActor {
    type Result = ResponseActFuture<PythonActor, Option<Result<Payload, FailureCause>>>;

    fn handle(&mut self, Invoke(payload): Invoke, context: &mut Context<PythonActor>) -> Self::Result {
        let Some(call) = self.unpack(payload) else { return Box::pin(ready(None)) };
        let (reply, outcome) = oneshot::channel();
        if let Err(TrySendError::Full(invocation)) = self.calls.try_send((call, reply)) {
            let calls = self.calls.clone();
            context.wait(wrap_future(async move { drop(calls.send(invocation).await) }));
        }
        let outcome = wrap_future::<_, PythonActor>(outcome);
        Box::pin(outcome.map(|outcome, actor, _| Some(outcome.ok()?.map(|value| actor.pack(value)))))
    }
}

impl Handler<Ping> for PythonActor {
    type Result = bool;

    fn handle(&mut self, _: Ping, _: &mut Context<PythonActor>) -> bool {
        !self.calls.is_closed()
    }
}

impl Handler<Upload> for PythonActor {
    type Result = ();

    fn handle(&mut self, Upload { id, chunk }: Upload, _: &mut Context<PythonActor>) {
        self.transfer(id).extend_from_slice(&chunk);
    }
}

impl Handler<Download> for PythonActor {
    type Result = Option<Bytes>;

    fn handle(&mut self, Download { id, offset }: Download, _: &mut Context<PythonActor>) -> Option<Bytes> {
        let rest = self.transfer(id).get(offset..).unwrap_or_default();
        let chunk = rest.chunks(CHUNK_BYTES).next().map(Bytes::copy_from_slice);
        if rest.len() <= CHUNK_BYTES {
            self.transfers.remove(&id);
        }
        chunk
    }
}
