//! The Rust backend of a Python client, which is either the user's program or a task that uses the cluster.
//!
//! One thread dispatches the client's frames in order ([`Session::handle`]), and never waits for the cluster. Slow work
//! runs on the async runtime, and another thread writes the replies.

mod actors;
mod coordination;
mod debugging;
mod finishing;
mod fire_and_forget;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
mod inspection;
mod lineage;
mod logs;
mod metrics;
mod options;
mod order;
mod panics;
mod plugins;
mod publishing;
mod query;
mod questions;
mod recreation;
mod replies;
mod scaling;
mod scattering;
mod shared_futures;
mod suspension;
mod tallies;
mod task_stream;
mod workers;

use std::collections::HashMap;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use serde_json::json;
use starling_client::Cluster;
use starling_client::coordination::LockGuard;
use starling_core::fixed::FixedMap;
use starling_core::ids::JobId;
use starling_core::spec::Requirements;
use starling_runtime::task::{Call, Future};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;

use self::actors::ActorQueues;
use self::lineage::{Lineage, RetentionBudget};
use self::options::{Options, Request};
use self::panics::catch_panic;
use self::publishing::PendingReport;
use self::query::QueryResult;
pub(crate) use self::query::no_sql_reason;
use self::questions::JsonRequest;
use self::recreation::{CallLog, CallRecord};
use self::replies::{Completions, Failure, REPLIES_MAX, Reply, write_replies};
pub(crate) use self::suspension::watch_for_suspensions;
use self::tallies::Tallies;
use self::task_stream::StreamState;
use crate::error::HostError;
use crate::frame::{Frame, Kind, SILENT, numbers};
use crate::interpreter::{parse_handshake_version, requirements_of};
use crate::origin;
use crate::setup::SetupLog;
use crate::slot::SharedFrameWriter;
use crate::state::actor;
use crate::task;
use crate::value::PyValue;

/// The state of one client. Its tasks are identified by numbers that the client assigns.
pub(crate) struct Session {
    cluster: Mutex<Cluster>,
    location: ClientLocation,
    /// `Some` for the client in a task's process.
    origin: Mutex<Option<ParentOrigin>>,
    /// What all tasks of the client require: its version of Python.
    requirements: OnceLock<Arc<Requirements>>,
    budget: Arc<RetentionBudget>,
    /// The lineages of the data sets that the client has published, by their names.
    published: Mutex<HashMap<String, Option<Arc<Lineage>>>>,
    /// The [shares](shared_futures) that the client has used, with the lineages of its own.
    shares: Mutex<HashMap<String, Option<Arc<Lineage>>>>,
    actors: ActorQueues,
    runtime: Handle,
    replies: mpsc::Sender<Reply>,
    completions: Arc<Completions>,
    outputs: Mutex<FixedMap<u64, Output>>,
    /// The locks that the client holds, by the id of the request that acquired them.
    locks: Mutex<HashMap<u64, LockGuard>>,
    /// The reports in progress, by the id of the request that started them.
    reports: Mutex<HashMap<u64, PendingReport>>,
    stream: Mutex<StreamState>,
    tallies: Tallies,
    calls: Arc<Mutex<CallLog>>,
    /// The pending requests. Dropping a sender cancels its request.
    pending_requests: Mutex<HashMap<u64, oneshot::Sender<()>>>,
}

/// Where a client runs, which determines how its scattered values are protected against loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClientLocation {
    /// In a process of its own.
    OwnProcess,
    /// In the same process as all workers, so it cannot outlive them.
    WithWorkers,
    /// In a task, whose worker has no memory to spare.
    Task,
}

/// The [origin] of the task that submits subtasks.
#[derive(Clone, Copy, Debug)]
struct ParentOrigin {
    job: JobId,
    /// True if tasks of this origin depend on setup calls. Only then do subtasks need to carry it.
    has_setup_calls: bool,
}

/// An output that the client needs.
struct Output {
    state: OutputState,
    lineage: Option<Arc<Lineage>>,
    /// The background task that computes a response, or awaits a completion that [`Completions`] is not notified of.
    watcher: Option<AbortHandle>,
}

enum OutputState {
    Submitted(Future<PyValue>),
    /// A value that goes to the client and nowhere else.
    Answer,
    /// A query, whose rows may stay on the workers.
    Query(Arc<QueryResult>),
    /// A call or value that the cluster rejected.
    Refused(Failure),
}

/// The futures that a request names, and their lineage.
type ResolvedInputs = (Vec<Future<PyValue>>, Option<Arc<Lineage>>);

impl Output {
    fn of(state: OutputState) -> Output {
        Output { state, lineage: None, watcher: None }
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        if let Some(watcher) = &self.watcher {
            watcher.abort();
        }
    }
}

impl Session {
    /// A session whose replies go to `frame_writer`.
    pub(crate) fn new(
        cluster: Cluster,
        frame_writer: SharedFrameWriter,
        runtime: Handle,
        location: ClientLocation,
    ) -> io::Result<Arc<Session>> {
        let (replies, reply_rx) = mpsc::channel(REPLIES_MAX);
        let calls = Arc::new(Mutex::new(CallLog::new(location)));
        let completions = Arc::new(Completions::new(&replies, &frame_writer, Arc::clone(&calls)));
        let pending = Arc::clone(&completions);
        let write = move || {
            if catch_unwind(AssertUnwindSafe(|| write_replies(reply_rx, &pending, &frame_writer))).is_err() {
                // The client then fails all its pending futures.
                frame_writer.lock().close();
            }
        };
        std::thread::Builder::new().name("python-replies".to_owned()).spawn(write)?;
        // The client of a task belongs to its node, whose log gets the warnings.
        if location != ClientLocation::Task {
            let replies = replies.downgrade();
            cluster.listen_for_warnings(move |text| {
                replies.upgrade().is_some_and(|replies| replies.try_send(Reply::Warning(text.to_owned())).is_ok())
            });
        }
        cluster.let_calls_finish(&[]);
        Ok(Arc::new(Session {
            cluster: Mutex::new(cluster),
            location,
            origin: Mutex::default(),
            requirements: OnceLock::new(),
            budget: location.budget(),
            published: Mutex::default(),
            shares: Mutex::default(),
            actors: ActorQueues::default(),
            runtime,
            replies,
            completions,
            outputs: Mutex::default(),
            locks: Mutex::default(),
            reports: Mutex::default(),
            stream: Mutex::default(),
            tallies: Tallies::default(),
            calls,
            pending_requests: Mutex::default(),
        }))
    }

    /// Cancels all pending requests of a client that has disconnected.
    pub(crate) fn end(&self) {
        self.pending_requests.lock().clear();
    }

    /// Sets the handle for later submissions, which carries the current task's priority.
    pub(crate) fn use_cluster(&self, cluster: Cluster) {
        *self.cluster.lock() = cluster;
    }

    /// Sets the origin of later submissions, which is that of the current task.
    pub(crate) fn use_origin(&self, origin: Option<JobId>, setup: &SetupLog) {
        *self.origin.lock() = origin.map(|job| ParentOrigin { job, has_setup_calls: setup.has_calls_for(job) });
    }

    /// Lets only workers with this version of Python run the client's tasks.
    pub(crate) fn use_python(&self, version: &str) {
        self.requirements.get_or_init(|| requirements_of(version));
    }

    fn cluster(&self) -> Cluster {
        self.cluster.lock().clone()
    }

    /// Handles a request of the client, or starts it in the background. Does not wait for the cluster.
    ///
    /// # Errors
    /// The client violated the protocol, and cannot be served any longer.
    pub(crate) fn handle(self: &Arc<Session>, frame: Frame) -> Result<(), HostError> {
        let number = frame.number;
        match frame.kind {
            Kind::Hello => parse_handshake_version(&frame.body)?.iter().for_each(|version| self.use_python(version)),
            Kind::Submit => self.submit(frame)?,
            Kind::SubmitAll => self.submit_all(frame)?,
            Kind::Scatter => self.scatter(frame)?,
            Kind::Fetch => self.fetch(number),
            Kind::Release => self.release(&frame)?,
            Kind::Cancel => {
                let request = self.pending_requests.lock().remove(&number);
                if request.is_none() {
                    self.cancel(number);
                }
            }
            Kind::LetCallsFinish => self.let_calls_finish(&frame)?,
            Kind::LetWritesFinish => self.let_writes_finish(&frame)?,
            Kind::Ask => self.ask(number, &frame.body),
            Kind::Query => self.query(number, frame.body),
            Kind::RunOn => self.run_on(frame)?,
            Kind::Invoke => self.invoke(frame)?,
            Kind::Order => self.order(frame)?,
            kind => return Err(HostError::Protocol(format!("a message {kind:?} from a client"))),
        }
        Ok(())
    }

    fn submit(&self, frame: Frame) -> Result<(), HostError> {
        let Request { options, inputs, value } = Request::read(frame.body, frame.descriptor)?.resolve_workers(self);
        self.submit_call(frame.number, value, options, &inputs, frame.flags & SILENT != 0);
        Ok(())
    }

    fn submit_all(&self, frame: Frame) -> Result<(), HostError> {
        let request = Request::read(frame.body, frame.descriptor)?.resolve_workers(self);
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
        let (options, (inputs, lineage)) = match options.and_then(|options| Ok((options, self.inputs(inputs)?))) {
            Ok(request) => request,
            Err(failure) => return self.refuse(number, failure),
        };
        let record = CallRecord::of(number, &value, &inputs, &options);
        let cluster = self.cluster();
        let scope = self.tallies.scope(&cluster, options.computation);
        let future = if options.is_input_set {
            scope.call(|| cluster.submit_input_set(&inputs))
        } else {
            let value = match *self.origin.lock() {
                Some(ParentOrigin { job, has_setup_calls: true }) => origin::attach(value, job),
                _ => value,
            };
            let call = match options.actor.clone() {
                Some(name) => actor::call(value, inputs, name),
                None => task::call(value, inputs, options.part()),
            };
            let call = options.apply(self.requiring_python(call));
            self.completions.set_latest(number);
            scope.call(|| match is_silent {
                true => cluster.submit(call),
                false => cluster.submit_with_listener(call, Arc::<Completions>::clone(&self.completions), number),
            })
        };
        self.stream.lock().add(future.task(), number);
        self.calls.lock().push(record(future.task()));
        self.register_output(number, Output { state: OutputState::Submitted(future), lineage, watcher: None });
    }

    fn requiring_python(&self, call: Call<PyValue>) -> Call<PyValue> {
        match self.requirements.get() {
            Some(requirements) => call.requiring(Arc::clone(requirements)),
            None => call,
        }
    }

    /// Reports to the client that its call or value was rejected.
    fn refuse(&self, number: u64, failure: Failure) {
        self.reply(Reply::Failed { number, failure: failure.clone() });
        self.register_output(number, Output::of(OutputState::Refused(failure)));
    }

    /// Releases the output or tally of the frame's number, and those of the numbers in its body.
    fn release(&self, frame: &Frame) -> Result<(), HostError> {
        let numbers: Vec<u64> = std::iter::once(frame.number).chain(numbers(&frame.body)?).collect();
        self.tallies.release(&numbers);
        let mut outputs = self.outputs.lock();
        let released: Vec<Output> = numbers.iter().filter_map(|number| outputs.remove(number)).collect();
        // Dropping a future takes the client's lock, so release this lock first.
        drop(outputs);
        drop(released);
        Ok(())
    }

    fn register_output(&self, number: u64, output: Output) {
        let replaced = self.outputs.lock().insert(number, output);
        drop(replaced);
    }

    /// The outputs with these numbers.
    fn inputs(&self, numbers: &[u64]) -> Result<ResolvedInputs, Failure> {
        let (mut futures, mut lineages) = (Vec::with_capacity(numbers.len()), Vec::new());
        for number in numbers {
            let outputs = self.outputs.lock();
            let output = outputs.get(number);
            match output.map(|output| &output.state) {
                None => return Err(Failure::other(format!("there is no task {number}, or it was released"))),
                Some(OutputState::Submitted(future)) => futures.push(future.clone()),
                Some(OutputState::Answer | OutputState::Query(_)) => {
                    return Err(Failure::other(format!("{number} is a response, not a task")));
                }
                Some(OutputState::Refused(failure)) => return Err(failure.clone()),
            }
            lineages.extend(output.and_then(|output| output.lineage.clone()));
        }
        Ok((futures, Lineage::of_inputs(lineages)))
    }

    fn future(&self, number: u64) -> Result<Future<PyValue>, Failure> {
        self.inputs(&[number]).map(|(mut futures, _)| futures.swap_remove(0))
    }

    /// Notifies the client when the task of a registered output finishes, and includes the output if it is small.
    fn watch_completion(&self, number: u64, future: Future<PyValue>) {
        let replies = self.replies.clone();
        let watcher_task = self.runtime.spawn(async move {
            let completion =
                async { future.wait().await.map(|()| future.at_hand()).map_err(|error| Failure::from(&error)) };
            let reply = match catch_panic(completion).await.flatten() {
                Err(failure) => Reply::Failed { number, failure },
                Ok(Some(value)) => Reply::Value { number, value },
                Ok(None) => Reply::Ended { number },
            };
            let _ = replies.send(reply).await;
        });
        if let Some(output) = self.outputs.lock().get_mut(&number) {
            output.watcher = Some(watcher_task.abort_handle());
        }
    }

    fn fetch(&self, number: u64) {
        let (future, replies) = (self.future(number), self.replies.clone());
        self.runtime.spawn(async move {
            let fetched = async { future?.shared().await.map_err(|error| Failure::from(&error)) };
            let _ = replies.send(Reply::of(number, catch_panic(fetched).await.flatten())).await;
        });
    }

    fn cancel(&self, number: u64) {
        self.future(number).iter().for_each(Future::cancel);
    }

    fn order(&self, frame: Frame) -> Result<(), HostError> {
        let graph = PyValue::read(frame.body, frame.descriptor)?;
        let ordering = self.runtime.spawn_blocking(move || order::order_of(&graph));
        self.respond_with(frame.number, async { ordering.await.map_err(|error| Failure::other(error.to_string()))? });
        Ok(())
    }

    /// Handles a JSON request. The response is empty if the client cancels the request first.
    fn ask(self: &Arc<Session>, number: u64, request: &[u8]) {
        let request = serde_json::from_slice(request);
        // The client may disconnect before the request is first polled.
        if let Ok(JsonRequest::FireAndForget { tasks }) = &request {
            self.fire_and_forget(tasks);
        }
        let (cancel_tx, cancel_rx) = oneshot::channel();
        self.pending_requests.lock().insert(number, cancel_tx);
        let (session, replies) = (Arc::clone(self), self.replies.clone());
        self.runtime.spawn(async move {
            let answer = tokio::select! {
                answer = catch_panic(Box::pin(Arc::clone(&session).answer(number, request))) => {
                    answer.unwrap_or_else(|failure| json!({"error": failure.text}))
                }
                _ = cancel_rx => json!({"ok": null}),
            };
            session.pending_requests.lock().remove(&number);
            // The client may have gone meanwhile.
            let _ = replies.send(Reply::Answer { number, answer }).await;
        });
    }

    /// Responds to a request with a value. The work is cancelled when the client releases the request's number.
    fn respond_with(
        &self,
        number: u64,
        response: impl std::future::Future<Output = Result<PyValue, Failure>> + Send + 'static,
    ) {
        self.respond_with_state(number, OutputState::Answer, response);
    }

    /// As [`respond_with`](Session::respond_with), for a request that leaves this state under its number.
    fn respond_with_state(
        &self,
        number: u64,
        state: OutputState,
        response: impl std::future::Future<Output = Result<PyValue, Failure>> + Send + 'static,
    ) {
        let replies = self.replies.clone();
        let running = self.runtime.spawn(async move {
            // The client may have gone meanwhile.
            let _ = replies.send(Reply::of(number, catch_panic(response).await.flatten().map(Arc::new))).await;
        });
        self.register_output(number, Output { state, lineage: None, watcher: Some(running.abort_handle()) });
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

    use bytes::Bytes;

    use super::*;
    use crate::socket::{FrameReader, FrameWriter, Received};

    /// A session, and the client's end of its socket.
    fn session(cluster: &Cluster) -> (Arc<Session>, UnixStream) {
        let (host_end, client_end) = UnixStream::pair().unwrap();
        let frame_writer = Arc::new(Mutex::new(FrameWriter::new(host_end)));
        (
            Session::new(cluster.clone(), frame_writer, Handle::current(), ClientLocation::OwnProcess).unwrap(),
            client_end,
        )
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_panic_reaches_the_client_as_a_failure() {
        let cluster = Cluster::local(1).await.unwrap();
        let (session, client_end) = session(&cluster);
        client_end.set_read_timeout(Some(std::time::Duration::from_secs(30))).unwrap();
        session.respond_with(7, async { panic!("out of order") });
        let received = tokio::task::spawn_blocking(move || FrameReader::new(client_end).next().unwrap()).await.unwrap();
        cluster.shutdown().await;
        let Received::Frame(frame) = received else { panic!("no reply") };
        assert_eq!((frame.kind, frame.number), (Kind::Failed, 7));
        assert!(frame.body.ends_with(b"out of order"));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_cancelled_wait_gets_no_lock() {
        let cluster = Cluster::local(1).await.unwrap();
        let guard = cluster.lock("a").acquire().await.unwrap();
        let (session, client_end) = session(&cluster);
        let send = |kind, body: &'static [u8]| {
            let frame = Frame { kind, flags: 0, number: 1, body: Bytes::from_static(body), descriptor: None };
            session.handle(frame).unwrap();
        };
        send(Kind::Ask, br#"{"ask": "acquire", "name": "a", "wait": null}"#);
        send(Kind::Cancel, b"");
        let received_reply = tokio::task::spawn_blocking(move || FrameReader::new(client_end).next().unwrap());
        assert!(matches!(received_reply.await.unwrap(), Received::Frame(frame) if frame.kind == Kind::Answer));
        guard.release().await.unwrap();
        let is_free = cluster.lock("a").try_acquire().await.unwrap().is_some();
        cluster.shutdown().await;
        assert!(is_free);
    }
}
