//! The cluster's side of a Python client: the user's program, or the tasks of a slot.
//!
//! One thread hands over the client's frames in their order ([`Session::handle`]), and never waits for the cluster. Work
//! that takes time runs on the async runtime, and one more thread writes the replies. A scattered value may be an input
//! before it is with the workers: then the call is submitted a little later, and is on its way itself until then.

mod keeping;
mod options;
mod query;
mod questions;
mod replies;
mod shared;

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use serde_json::json;
use starling_client::Cluster;
use starling_client::coordination::LockGuard;
use starling_core::fixed::FixedMap;
use starling_runtime::task::Future;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::AbortHandle;

use self::keeping::Report;
use self::options::{Options, Request};
use self::replies::{Ends, Failure, REPLIES_MAX, Reply, write_replies};
use crate::error::HostError;
use crate::frame::{Frame, Kind, SILENT, numbers};
use crate::slot::Outlet;
use crate::task;
use crate::value::PyValue;

/// A client's tasks, by the numbers that it gave them.
pub(crate) struct Session {
    cluster: Mutex<Cluster>,
    runtime: Handle,
    replies: mpsc::Sender<Reply>,
    ends: Arc<Ends>,
    outputs: Mutex<FixedMap<u64, Output>>,
    /// The locks that the client holds, by the numbers of the questions that got them.
    locks: Mutex<HashMap<u64, LockGuard>>,
    /// The reports that the client has begun, by the numbers of these questions.
    reports: Mutex<HashMap<u64, Report>>,
    /// The questions without an answer. Dropping one of these withdraws the question.
    questions: Mutex<HashMap<u64, oneshot::Sender<()>>>,
}

/// An output that the client needs.
struct Output {
    state: OutputState,
    /// The wait for an end that [`Ends`] does not hear of, or the query.
    watch: Option<AbortHandle>,
}

enum OutputState {
    Submitted(Future<PyValue>),
    /// A value that is on its way to workers, or a call with such an input.
    Coming(Coming),
    /// The rows of a query, which go to the client and nowhere else.
    Query,
    /// A call or value that the cluster did not take.
    Refused(Failure),
}

/// An output of the cluster, or the reason why there is none.
type Found = Result<Future<PyValue>, Failure>;
/// Has an output once the cluster does.
type Coming = watch::Receiver<Option<Found>>;

/// An output that a request names.
enum Sought {
    Found(Found),
    Coming(Coming),
}

impl Sought {
    /// The output if it is not on its way.
    fn at_once(&self) -> Option<Found> {
        match self {
            Sought::Found(found) => Some(found.clone()),
            Sought::Coming(_) => None,
        }
    }

    /// Waits for the output.
    async fn found(self) -> Found {
        match self {
            Sought::Found(found) => found,
            Sought::Coming(mut coming) => {
                let found = coming.wait_for(Option::is_some).await.ok().and_then(|found| found.clone());
                found.unwrap_or_else(|| Err(Failure::other("the cluster is shutting down".to_owned())))
            }
        }
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        if let Some(watch) = &self.watch {
            watch.abort();
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Session {
    /// A session whose replies go to `outlet`.
    pub(crate) fn new(cluster: Cluster, outlet: Outlet, runtime: Handle) -> io::Result<Arc<Session>> {
        let (replies, written) = mpsc::channel(REPLIES_MAX);
        let ends = Arc::new(Ends::new(&replies));
        let heard = Arc::clone(&ends);
        let write = move || write_replies(written, &heard, &outlet);
        std::thread::Builder::new().name("python-replies".to_owned()).spawn(write)?;
        Ok(Arc::new(Session {
            cluster: Mutex::new(cluster),
            runtime,
            replies,
            ends,
            outputs: Mutex::default(),
            locks: Mutex::default(),
            reports: Mutex::default(),
            questions: Mutex::default(),
        }))
    }

    /// Withdraws all questions of a client that is gone.
    pub(crate) fn end(&self) {
        lock(&self.questions).clear();
    }

    /// Submits later tasks by this handle, which has the priority of the current task.
    pub(crate) fn use_cluster(&self, cluster: Cluster) {
        *lock(&self.cluster) = cluster;
    }

    fn cluster(&self) -> Cluster {
        lock(&self.cluster).clone()
    }

    /// Carries out a request of the client, or begins to. Does not wait for the cluster.
    ///
    /// # Errors
    /// The client does not keep to the protocol. Then it cannot be served any longer.
    pub(crate) fn handle(self: &Arc<Session>, frame: Frame) -> Result<(), HostError> {
        let number = frame.number;
        match frame.kind {
            Kind::Hello => {}
            Kind::Submit => self.submit(frame)?,
            Kind::SubmitAll => self.submit_all(frame)?,
            Kind::Scatter => self.scatter(frame)?,
            Kind::Fetch => self.fetch(number),
            Kind::Release => self.release(&frame)?,
            Kind::Cancel => {
                let question = lock(&self.questions).remove(&number);
                if question.is_none() {
                    self.cancel(number);
                }
            }
            Kind::Ask => self.ask(number, frame.body),
            Kind::Query => self.query(number, frame.body),
            kind => return Err(HostError::Protocol(format!("a message {kind:?} from a client"))),
        }
        Ok(())
    }

    fn submit(&self, frame: Frame) -> Result<(), HostError> {
        let Request { options, inputs, value } = Request::read(frame.body, frame.descriptor)?;
        self.submit_call(frame.number, value, options, &inputs, frame.flags & SILENT != 0);
        Ok(())
    }

    fn submit_all(&self, frame: Frame) -> Result<(), HostError> {
        let request = Request::read(frame.body, frame.descriptor)?;
        for (number, value) in request.calls()? {
            self.submit_call(number, value, request.options.clone(), &request.inputs, false);
        }
        Ok(())
    }

    fn submit_call(
        &self,
        number: u64,
        value: PyValue,
        options: Result<Options, Failure>,
        inputs: &[u64],
        is_silent: bool,
    ) {
        let inputs: Vec<Sought> = inputs.iter().map(|&input| self.seek(input)).collect();
        let cluster = self.cluster();
        let call_with = move |inputs: Vec<Future<PyValue>>| {
            options.map(|options| {
                let call = task::call(value, inputs, options.part());
                options.apply(call)
            })
        };
        let Some(at_once) = inputs.iter().map(Sought::at_once).collect::<Option<Vec<Found>>>() else {
            let coming = self.find(async move {
                let mut found = Vec::with_capacity(inputs.len());
                for input in inputs {
                    found.push(input.found().await?);
                }
                Ok(cluster.submit(call_with(found)?))
            });
            let watch = self.watch(number, Sought::Coming(coming.clone()), is_silent);
            return self.keep(number, Output { state: OutputState::Coming(coming), watch: Some(watch) });
        };
        let state = match at_once.into_iter().collect::<Result<Vec<_>, Failure>>().and_then(call_with) {
            Ok(call) if is_silent => OutputState::Submitted(cluster.submit(call)),
            Ok(call) => OutputState::Submitted(cluster.submit_heard(call, Arc::<Ends>::clone(&self.ends), number)),
            Err(failure) => {
                self.reply(Reply::Failed { number, failure: failure.clone() });
                OutputState::Refused(failure)
            }
        };
        self.keep(number, Output { state, watch: None });
    }

    /// Releases the output of the frame's number, and those of the numbers in its body.
    fn release(&self, frame: &Frame) -> Result<(), HostError> {
        let numbers = std::iter::once(frame.number).chain(numbers(&frame.body)?);
        let mut outputs = lock(&self.outputs);
        let released: Vec<Output> = numbers.filter_map(|number| outputs.remove(&number)).collect();
        // Dropping a future takes the client's lock, which needs none of this one.
        drop(outputs);
        drop(released);
        Ok(())
    }

    fn scatter(&self, frame: Frame) -> Result<(), HostError> {
        let number = frame.number;
        let Request { options, value, .. } = Request::read(frame.body, frame.descriptor)?;
        let (cluster, replies) = (self.cluster(), self.replies.clone());
        let (has_backup, options) = match options {
            Ok(options) => (options.backup, options.for_scatter()),
            Err(failure) => {
                self.reply(Reply::Failed { number, failure: failure.clone() });
                self.keep(number, Output { state: OutputState::Refused(failure), watch: None });
                return Ok(());
            }
        };
        let coming = self.find(async move {
            // Without workers a value waits, as a task does.
            let scattering = async {
                cluster.wait_for_workers(1).await?;
                cluster.scatter_with(value, options).await
            };
            let scattered = scattering.await.map_err(|error| Failure::from(&error));
            if has_backup && let Ok(future) = scattered.clone() {
                // If this fails, the value has one copy.
                tokio::spawn(async move { cluster.replicate(&[future], 2).await });
            }
            let reply = match &scattered {
                Ok(_) => Reply::Ended { number },
                Err(failure) => Reply::Failed { number, failure: failure.clone() },
            };
            let _ = replies.send(reply).await;
            scattered
        });
        self.keep(number, Output { state: OutputState::Coming(coming), watch: None });
        Ok(())
    }

    fn keep(&self, number: u64, output: Output) {
        let before = lock(&self.outputs).insert(number, output);
        drop(before);
    }

    /// The output with this number.
    fn seek(&self, number: u64) -> Sought {
        let none = |reason: String| Sought::Found(Err(Failure::other(reason)));
        match lock(&self.outputs).get(&number).map(|output| &output.state) {
            None => none(format!("there is no task {number}, or it was released")),
            Some(OutputState::Submitted(future)) => Sought::Found(Ok(future.clone())),
            Some(OutputState::Coming(coming)) => {
                let found = coming.borrow().clone();
                found.map_or_else(|| Sought::Coming(coming.clone()), Sought::Found)
            }
            Some(OutputState::Query) => none(format!("{number} is a query and no task")),
            Some(OutputState::Refused(failure)) => Sought::Found(Err(failure.clone())),
        }
    }

    /// The future with this number, once the cluster has it. Waits for that, so only for threads that may block.
    fn future(&self, number: u64) -> Found {
        self.runtime.block_on(self.seek(number).found())
    }

    /// Finds an output on the runtime. It is given up if the client has released it by then and no call needs it.
    fn find(&self, finding: impl std::future::Future<Output = Found> + Send + 'static) -> Coming {
        let (sender, coming) = watch::channel(None);
        self.runtime.spawn(async move {
            // An error means that nobody needs the output.
            let _ = sender.send(Some(finding.await));
        });
        coming
    }

    /// As [`watch`](Session::watch), for an output that is kept already.
    fn watch_again(&self, number: u64, future: Future<PyValue>) {
        let watch = self.watch(number, Sought::Found(Ok(future)), false);
        if let Some(output) = lock(&self.outputs).get_mut(&number) {
            output.watch = Some(watch);
        }
    }

    /// Tells the client when the task has ended, with its output if that is small. The task may not be submitted yet. If
    /// `is_silent`, the client hears only if the cluster does not take the task.
    fn watch(&self, number: u64, sought: Sought, is_silent: bool) -> AbortHandle {
        let replies = self.replies.clone();
        let watching = async move {
            let reply = match sought.found().await {
                Err(failure) => Reply::Failed { number, failure },
                Ok(_) if is_silent => return,
                Ok(future) => match future.wait().await {
                    Err(error) => Reply::Failed { number, failure: (&error).into() },
                    Ok(()) => match future.at_hand() {
                        Some(value) => Reply::Value { number, value },
                        None => Reply::Ended { number },
                    },
                },
            };
            let _ = replies.send(reply).await;
        };
        self.runtime.spawn(watching).abort_handle()
    }

    fn fetch(&self, number: u64) {
        let (sought, replies) = (self.seek(number), self.replies.clone());
        self.runtime.spawn(async move {
            let fetched = match sought.found().await {
                Ok(future) => future.shared().await.map_err(|error| Failure::from(&error)),
                Err(failure) => Err(failure),
            };
            let reply = match fetched {
                Ok(value) => Reply::Value { number, value },
                Err(failure) => Reply::Failed { number, failure },
            };
            let _ = replies.send(reply).await;
        });
    }

    /// Cancels a task, or a call that is on its way.
    fn cancel(&self, number: u64) {
        match self.seek(number) {
            Sought::Found(Ok(future)) => future.cancel(),
            Sought::Found(Err(_)) => {}
            coming @ Sought::Coming(_) => {
                self.runtime.spawn(async move {
                    if let Ok(future) = coming.found().await {
                        future.cancel();
                    }
                });
            }
        }
    }

    /// Answers a question. The answer is empty if the client withdraws the question first.
    fn ask(self: &Arc<Session>, number: u64, question: Bytes) {
        let (open, withdrawn) = oneshot::channel();
        lock(&self.questions).insert(number, open);
        let (session, replies) = (Arc::clone(self), self.replies.clone());
        self.runtime.spawn(async move {
            let answer = tokio::select! {
                answer = Arc::clone(&session).answer(number, &question) => answer,
                _ = withdrawn => json!({"ok": null}),
            };
            lock(&session.questions).remove(&number);
            // The client may have gone meanwhile.
            let _ = replies.send(Reply::Answer { number, answer }).await;
        });
    }

    /// Answers a query. It ends when the client releases its number.
    fn query(&self, number: u64, query: Bytes) {
        let (cluster, replies) = (self.cluster(), self.replies.clone());
        let running = self.runtime.spawn(async move {
            let reply = match query::rows(cluster, query).await {
                Ok(rows) => Reply::Value { number, value: Arc::new(rows) },
                Err(failure) => Reply::Failed { number, failure },
            };
            // The client may have gone meanwhile.
            let _ = replies.send(reply).await;
        });
        self.keep(number, Output { state: OutputState::Query, watch: Some(running.abort_handle()) });
    }

    fn reply(&self, reply: Reply) {
        let replies = self.replies.clone();
        self.runtime.spawn(async move {
            let _ = replies.send(reply).await;
        });
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;
    use std::sync::mpsc::sync_channel;
    use std::time::Duration;

    use super::*;
    use crate::socket::{FrameReader, FrameWriter, Received};

    /// A session, and the client's end of its socket.
    fn session(cluster: &Cluster) -> (Arc<Session>, UnixStream) {
        let (own, its) = UnixStream::pair().unwrap();
        let outlet = Arc::new(Mutex::new(FrameWriter::new(own)));
        (Session::new(cluster.clone(), outlet, Handle::current()).unwrap(), its)
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn no_request_waits_for_a_value_that_is_on_its_way() {
        let cluster = Cluster::local(1).await.unwrap();
        let (session, _its) = session(&cluster);
        let never = session.find(std::future::pending());
        session.keep(1, Output { state: OutputState::Coming(never), watch: None });
        // A call without options, whose only input is that value.
        let mut body = [0_u32.to_le_bytes(), 1_u32.to_le_bytes()].concat();
        body.extend(1_u64.to_le_bytes());
        PyValue::default().write(&mut body).unwrap();
        let (done, is_done) = sync_channel(1);
        std::thread::spawn(move || {
            let frame = Frame { kind: Kind::Submit, flags: 0, number: 2, body: body.into(), descriptor: None };
            done.send(session.handle(frame).is_ok())
        });
        let handled = is_done.recv_timeout(Duration::from_secs(20));
        cluster.shutdown().await;
        assert_eq!(handled, Ok(true));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_withdrawn_wait_gets_no_lock() {
        let cluster = Cluster::local(1).await.unwrap();
        let held = cluster.lock("a").acquire().await.unwrap();
        let (session, its) = session(&cluster);
        let say = |kind, body: &'static [u8]| {
            let frame = Frame { kind, flags: 0, number: 1, body: Bytes::from_static(body), descriptor: None };
            session.handle(frame).unwrap();
        };
        say(Kind::Ask, br#"{"ask": "acquire", "name": "a", "wait": null}"#);
        say(Kind::Cancel, b"");
        let answered = tokio::task::spawn_blocking(move || FrameReader::new(its).next().unwrap());
        assert!(matches!(answered.await.unwrap(), Received::Frame(frame) if frame.kind == Kind::Answer));
        held.release().await.unwrap();
        let is_free = cluster.lock("a").try_acquire().await.unwrap().is_some();
        cluster.shutdown().await;
        assert!(is_free);
    }
}
