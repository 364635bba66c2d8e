//! A slot: the handle through which an executor thread runs one task at a time in a Python process.
//!
//! A process runs its tasks sequentially, but may start another while a task is suspended.
//!
//! Initially the task's thread reads the socket itself, and the next tasks are [prefetched](crate::prefetch_queue).
//! When a task first uses the cluster, a dedicated reader thread takes over, because client requests must be served at
//! any time.

use std::collections::VecDeque;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde_json::json;
use starling_client::{Cluster, CurrentNode};
use starling_core::allocation::Allocation;
use starling_core::failure::FailureCause;
use starling_core::ids::{Attempt, JobId, TaskId};
use starling_runtime::executor::{
    Cancellation, TaskPipeline, begin_step, block_on, current_task, forward_next_task, preparing,
    recall_forwarded_tasks,
};
use starling_runtime::os;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use crate::allocation::{allocated_ids, environment};
use crate::cancellation::GracePeriod;
use crate::error::HostError;
use crate::finishing::FinishingCall;
use crate::fork_server::{ForkServer, SlotProcess};
use crate::frame::{
    FOR_STORE, Frame, KEEPS_PROCESS, Kind, NOT_FOR_TASKS, OUTDATED_FORK, PROTOCOL, SEQUENTIAL, take_u32,
};
use crate::interpreter::{Interpreter, START_TIMEOUT, parse_handshake_version};
use crate::memory::WorkerMemory;
use crate::origin;
use crate::outcome::{Invoked, Outcome};
use crate::pool::PythonHost;
use crate::prefetch::PrefetchFiles;
use crate::prefetch_queue::PrefetchQueue;
use crate::process::{KeepAlivePipe, Process, TaskState};
use crate::profile::ProfileSocket;
use crate::router::Router;
use crate::seceded::OpenWaits;
use crate::session::{ClientLocation, Session};
use crate::setup::{PendingCall, Purpose, SetUpCall};
use crate::socket::{FrameReader, FrameWriter, Received, task_frames};
use crate::state::results::Reference;
use crate::task::PYTHON;
use crate::trailer::{SiblingGroup, Trailer};
use crate::value::PyValue;
use crate::worker::PythonWorker;

/// The interval between checks for cancellation.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The minimum interval between polls for a task's result in the prefetch buffer.
const PREFETCH_POLL_MIN: Duration = Duration::from_micros(50);
/// The poll interval is the task's elapsed time divided by this.
const PREFETCH_DELAY_DIVISOR: u32 = 4;
/// While results are already buffered, the prefetch queue is refilled once per this many tasks.
const REFILL_PERIOD: u64 = 32;

/// The writing side of a socket, which the task's thread shares with the client's replies.
pub(crate) type SharedFrameWriter = Arc<Mutex<FrameWriter>>;

/// Runs one task at a time in a process. Dropping it during a task aborts the task.
pub(crate) struct Slot {
    process: Arc<Process>,
    frame_writer: SharedFrameWriter,
    incoming: Incoming,
    /// The process's prefetched tasks; `None` once it is a client of the cluster.
    queue: Option<Arc<PrefetchQueue>>,
    /// Results that were read before they were needed: from the prefetch buffer, or of tasks that overtook the current
    /// task while it was recalled.
    buffered_results: VecDeque<Frame>,
    /// The number of the current task, or of the last one.
    task: u64,
    state: TaskState,
    /// The origin of the latest task that has one.
    origin: Option<JobId>,
    /// The flags of the last frame about a task.
    reported_flags: u16,
    grace: GracePeriod,
    /// `Some` once the current task is known to be unneeded.
    finishing: Option<Arc<FinishingCall>>,
    /// `Some` if the current task may be speculated.
    siblings: Option<SiblingGroup>,
    /// True if the current task is the second copy of one. It must not be suspended: it may wait for the original.
    pub(crate) is_copy: bool,
    /// The file descriptors to send in the handshake.
    files: Vec<(Kind, OwnedFd)>,
    /// In the portable implementation, keeps these descriptors open until the first task finishes. macOS may discard an
    /// in-flight socket that no process has open.
    files_in_flight: Vec<(Kind, OwnedFd)>,
    /// The node, during a call that runs outside of its executor.
    out_of_band: Option<CurrentNode>,
}

/// The reading side of the socket.
enum Incoming {
    /// The thread that runs the task reads.
    Direct(FrameReader),
    /// A dedicated thread reads, serves client requests, and forwards the frames of this slot's task.
    Routed { frames: mpsc::Receiver<Frame>, router: Arc<Router> },
    /// The socket has failed.
    Closed,
}

impl Slot {
    /// Starts a process for tasks of this worker. It is ready after [`Slot::handshake`].
    pub(crate) fn spawn(
        interpreter: &Interpreter,
        worker: &Arc<PythonWorker>,
        allocation: &Allocation,
        fork_server: Option<&ForkServer>,
    ) -> Result<Slot, HostError> {
        // macOS sets close-on-exec only after it has opened a pipe or socket. Another slot must not inherit these.
        static SPAWNING: Mutex<()> = Mutex::new(());
        let _spawning = os::is_portable().then(|| SPAWNING.lock());
        let (host_end, child_end) = os::sockets::stream_pair()?;
        host_end.set_read_timeout(Some(POLL_INTERVAL))?;
        let (write_end, shutdown_end) = (host_end.try_clone()?, host_end.try_clone()?);
        let (profiles, child_profiles) = ProfileSocket::pair()?;
        let (frame_writer, incoming) =
            (Arc::new(Mutex::new(FrameWriter::new(write_end))), Incoming::Direct(FrameReader::new(host_end)));
        if let Some(threads) = &interpreter.threads {
            let child_end = OwnedFd::from(child_end);
            threads.start_thread(&child_end)?;
            let process = Process::from_thread(shutdown_end, Arc::clone(worker)).with_profile_socket(profiles);
            process.input_ids.release_through(&threads.frame_writer);
            let mut slot = Slot::new(Arc::new(process), frame_writer, incoming);
            slot.files.push((Kind::Profile, child_profiles));
            slot.files_in_flight.extend(os::is_portable().then_some((Kind::Hello, child_end)));
            return Ok(slot);
        }
        let (lifeline, child_lifeline) = KeepAlivePipe::pair()?;
        let child_end = OwnedFd::from(child_end);
        let child = match fork_server.map(|server| server.fork(&child_end)) {
            Some(Some(forked)) => forked,
            // The server may still have this socket.
            Some(None) => return Slot::spawn(interpreter, worker, allocation, None),
            None => interpreter
                .command()
                .args(["--fd", "0"])
                .envs(worker.setup.environment())
                .envs(environment(allocation, worker.devices()))
                .stdin(Stdio::from(child_end))
                // Ctrl-C in the terminal must reach only the node, which lets its tasks finish.
                .process_group(0)
                .spawn()
                .map(SlotProcess::Spawned)
                .map_err(|source| HostError::Start { python: interpreter.path.clone(), source })?,
        };
        starling_runtime::processes::attribute(child.id(), worker.node);
        let process = Arc::new(
            Process::new(child, shutdown_end, Arc::clone(worker))
                .with_profile_socket(profiles)
                .with_lifeline(lifeline)
                .with_allocation(allocation.clone()),
        );
        process.input_ids.release_through(&frame_writer);
        let (queue, PrefetchFiles { memory, spans }) = PrefetchQueue::new(&process)?;
        let files = vec![
            (Kind::KeepAlivePipe, child_lifeline),
            (Kind::Profile, child_profiles),
            (Kind::Prefetch, memory),
            (Kind::Ahead, spans),
        ];
        let mut slot = Slot::new(process, frame_writer, incoming);
        (slot.queue, slot.files) = (Some(Arc::new(queue)), files);
        Ok(slot)
    }

    fn new(process: Arc<Process>, frame_writer: SharedFrameWriter, incoming: Incoming) -> Slot {
        let (buffered_results, files) = (VecDeque::new(), Vec::new());
        Slot {
            process,
            frame_writer,
            incoming,
            queue: None,
            buffered_results,
            task: 0,
            state: TaskState::None,
            origin: None,
            reported_flags: 0,
            grace: GracePeriod::None,
            finishing: None,
            siblings: None,
            is_copy: false,
            files,
            files_in_flight: Vec::new(),
            out_of_band: None,
        }
    }

    /// Performs the handshake with a new process: sends its file descriptors, and waits for its reply.
    pub(crate) fn handshake(&mut self, interpreter: &Interpreter, node: &CurrentNode) -> Result<(), HostError> {
        let mut files = std::mem::take(&mut self.files);
        if files.is_empty() {
            return Ok(());
        }
        // Only a worker monitors its memory and frees spare segments.
        if node.worker_info().is_some() && !os::is_portable() && !self.process.is_thread() {
            let segment_bytes_max =
                self.process.worker.memory.as_deref().map_or(u64::MAX, WorkerMemory::segment_bytes_max);
            files.extend(self.process.loans.start(Arc::clone(node.store().segments()), segment_bytes_max)?);
        }
        if !os::is_portable() {
            files.extend(crate::kernels::library().map(|library| (Kind::Kernels, library)));
        }
        files.push((Kind::Events, crate::events::open(node, self.process.id)?));
        let mut hello = crate::worker::describe_local_worker(node);
        hello["protocol"] = json!(PROTOCOL);
        hello["counts_steps"] = json!(true);
        hello["takes_import_times"] = json!(true);
        hello["overlaps_tasks"] = json!(true);
        hello["finishes_calls"] = json!(true);
        hello["finishes_writes"] = json!(true);
        hello["lists_unneeded_calls"] = json!(true);
        hello["process_number"] = json!(self.process.worker.native_calls.add_process(&self.process.task_jobs));
        hello["node"] = json!(node.node().hex());
        hello["task_devices"] = json!(allocated_ids(&self.process.allocation, self.process.worker.devices()));
        let started = Instant::now();
        // A process that has already exited is detected below.
        let _ = self.write(|writer| {
            writer.frame(Kind::Hello, 0, hello.to_string().as_bytes(), None)?;
            files.iter().try_for_each(|(kind, file)| writer.send_descriptor(*kind, file))
        });
        if os::is_portable() {
            self.files_in_flight.extend(files);
        }
        match self.next() {
            Ok(frame) if frame.kind == Kind::Hello => {
                let python = parse_handshake_version(&frame.body)?;
                let handshake: serde_json::Value = serde_json::from_slice(&frame.body).unwrap_or_default();
                if let Some(message) = handshake["set_up_error"].as_str() {
                    self.process.setup.record_start_failure(message);
                }
                tracing::debug!(python, after = ?started.elapsed(), "a Python process is ready");
                Ok(())
            }
            Ok(frame) => Err(HostError::Protocol(format!("a message {:?} before its handshake", frame.kind))),
            // A signal has an external cause, so the next process may start normally.
            Err(HostError::Ended { status }) if status.signal().is_none() => {
                Err(HostError::NotReady { python: interpreter.path.clone(), status })
            }
            Err(error) => Err(error),
        }
    }

    pub(crate) fn process(&self) -> &Arc<Process> {
        &self.process
    }

    pub(crate) fn frame_writer(&self) -> SharedFrameWriter {
        Arc::clone(&self.frame_writer)
    }

    /// True if a task may start here: the process is alive and not retired, and all of its tasks are suspended.
    pub(crate) fn is_free(&self) -> bool {
        self.process.is_free() && !self.process.is_retired() && self.process.is_alive()
    }

    /// True if the process of this idle slot has neither suspended nor prefetched tasks.
    pub(crate) fn is_process_idle(&self) -> bool {
        !self.has_prefetched_tasks() && !matches!(&self.incoming, Incoming::Routed { router, .. } if router.has_tasks())
    }

    /// True if the process has prefetched tasks.
    pub(crate) fn has_prefetched_tasks(&self) -> bool {
        self.queue.as_ref().is_some_and(|queue| queue.has_tasks())
    }

    /// Makes a prefetched task the current one, and returns its number. `None` if it was not prefetched here.
    pub(crate) fn make_current(&self, task: TaskId, attempt: Attempt) -> Option<u64> {
        self.queue.as_ref()?.make_current(task, attempt)
    }

    /// True if both slots belong to the same process.
    pub(crate) fn shares_process_with(&self, sibling: &Slot) -> bool {
        Arc::ptr_eq(&self.process, &sibling.process)
    }

    /// True if the process had other tasks when it exited, any of which may have crashed it.
    pub(crate) fn was_shared(&self) -> bool {
        self.process.has_abandoned_task()
            || matches!(&self.incoming, Incoming::Routed { router, .. } if router.was_shared())
    }

    /// Creates a slot for another task in the same process.
    fn new_sibling(&self) -> Option<Slot> {
        let Incoming::Routed { router, .. } = &self.incoming else { return None };
        // Each task subscribes to its own frames when it starts.
        let incoming = Incoming::Routed { frames: mpsc::channel(1).1, router: Arc::clone(router) };
        let mut sibling = Slot::new(Arc::clone(&self.process), Arc::clone(&self.frame_writer), incoming);
        sibling.task = self.task;
        Some(sibling)
    }

    /// Runs the setup calls that the process has not seen. That does not count toward the time limit of a task.
    pub(crate) fn run_setup_calls(&mut self) -> Result<(), HostError> {
        if self.process.worker.setup.is_caught_up(&self.process.setup) {
            return Ok(());
        }
        // One thread of a worker runs the calls for all, and the others wait for it.
        let shared = self.process.is_thread().then(|| Arc::clone(&self.process.setup));
        let _replay_guard = shared.as_ref().map(|progress| preparing(|| progress.replay_lock.lock()));
        while let Some(PendingCall { call, purpose }) = self.process.worker.setup.next_call_for(&self.process.setup) {
            if let Purpose::RepeatRun(_) = purpose {
                self.announce_run(true);
            }
            let failure = preparing(|| self.run_call(&call))?.into_result().err();
            self.process.worker.setup.record(&self.process.setup, purpose, failure);
        }
        Ok(())
    }

    /// Tells the process that its next call is one of `client.run`, and whether another process has made it before.
    pub(crate) fn announce_run(&self, is_repetition: bool) {
        // The call notices if the process has exited.
        let _ = self.write(|writer| writer.frame(Kind::SetUp, 0, &[u8::from(is_repetition)], None));
    }

    /// The error of a setup call that has failed in this process, if tasks of this origin depend on it.
    pub(crate) fn setup_failure(&self, origin: Option<JobId>) -> Option<FailureCause> {
        self.process.worker.setup.failure_for(&self.process.setup, origin)
    }

    /// True if the last frame about a task had this flag.
    pub(crate) fn has_reported(&self, flag: u16) -> bool {
        self.reported_flags & flag != 0
    }

    /// Lets `work` run out-of-band calls in the process, from a thread that does not belong to the executor.
    pub(crate) fn out_of_band<T>(&mut self, node: &CurrentNode, work: impl FnOnce(&mut Slot) -> T) -> T {
        self.out_of_band = Some(node.clone());
        self.process.set_running_call(true);
        let result = work(self);
        self.process.set_running_call(false);
        self.out_of_band = None;
        result
    }

    pub(crate) fn run_call(&mut self, call: &SetUpCall) -> Result<Outcome, HostError> {
        let inputs: Vec<Arc<PyValue>> = call.inputs.iter().cloned().map(Arc::new).collect();
        let outcome = self.run(&call.call, &inputs)?;
        // With threads, the parent program retrieves such a result directly.
        if let Outcome::Returned(value) = &outcome
            && !self.process.is_thread()
            && let Some(reference) = Reference::of(value)
        {
            reference.release(self);
        }
        Ok(outcome)
    }

    /// Sends a call to this process's actor, concurrently with earlier calls. The outcome is `None` if the process
    /// exits.
    pub(crate) fn invoke(&self, call: &PyValue) -> Result<impl Future<Output = Option<Invoked>> + use<>, HostError> {
        let Incoming::Routed { router, .. } = &self.incoming else {
            return Err(HostError::Protocol("an actor that is not a client".to_owned()));
        };
        let (router, number) = (Arc::clone(router), self.process.next_task_number());
        let mut frames = router.subscribe(number);
        self.write(|writer| writer.frame(Kind::Invoke, number, &[], Some(call)))?;
        let loans = Arc::clone(&self.process.loans);
        Ok(async move {
            let frame = frames.recv().await?;
            router.unsubscribe(number);
            let is_sequential = frame.flags & SEQUENTIAL != 0;
            let outcome =
                if frame.kind == Kind::Return { Outcome::returned(frame, &loans) } else { Outcome::raised(frame.body) };
            Some(Invoked { outcome, is_sequential })
        })
    }

    /// Runs a call that shares its process with no other.
    pub(crate) fn run(&mut self, call: &PyValue, inputs: &[Arc<PyValue>]) -> Result<Outcome, HostError> {
        self.start(call, inputs, None)?;
        self.wait(None)
    }

    /// Sends a task to the process. While the task is suspended, `host` may run another one there. After an error of
    /// this or of a wait, the slot cannot be used again.
    pub(crate) fn start(
        &mut self,
        call: &PyValue,
        inputs: &[Arc<PyValue>],
        host: Option<&PythonHost>,
    ) -> Result<(), HostError> {
        let (task, trailer) = (self.process.next_task_number(), Trailer::of(call, inputs));
        if let Some(current) = current_task() {
            self.process.task_jobs.record(task, current.task.job);
        }
        self.origin = origin::of_current_task(call).or(self.origin);
        self.begin_task(task)?;
        // The executor reports a timeout like a cancellation, and the task must stop then.
        self.grace =
            if host.is_some() && !trailer.has_time_limit { GracePeriod::NotStarted } else { GracePeriod::None };
        self.siblings = trailer.siblings;
        let sent = self.write(|writer| {
            if self.process.is_thread() {
                // A thread submits through the program's client, which knows nothing of this task.
                let priority = current_task().map_or(0, |current| current.user_priority.saturating_add(1));
                writer.frame(Kind::Priority, task, &priority.to_le_bytes(), None)?;
            }
            let inputs = self.process.bundles.send(call, inputs);
            task_frames(call, &inputs, |kind, body, value| {
                writer.frame(kind, self.process.input_ids.frame_number(kind, value, task), body, value)
            })
        });
        if sent.is_err() {
            return Err(self.exit_error()?);
        }
        Ok(())
    }

    /// As [`Slot::start`], for a prefetched task.
    pub(crate) fn start_prefetched(&mut self, task: u64) -> Result<(), HostError> {
        self.grace = GracePeriod::NotStarted;
        self.siblings = self.queue.as_ref().and_then(|queue| queue.siblings());
        self.origin = current_task().map(|current| current.task.job);
        self.begin_task(task)
    }

    /// For a process that has exited: true if it has not claimed the current, prefetched task.
    pub(crate) fn has_exited_before_task(&self) -> bool {
        self.queue.as_ref().is_some_and(|queue| matches!(queue.close(), Ok(Some(_))))
    }

    /// The number by which the process knows the current task, or the last one.
    pub(crate) fn task_number(&self) -> u64 {
        self.task
    }

    pub(crate) fn siblings(&self) -> Option<SiblingGroup> {
        self.siblings
    }

    fn begin_task(&mut self, task: u64) -> Result<(), HostError> {
        (self.task, self.is_copy) = (task, false);
        *self.process.latest_start.lock() = current_task().map(|current| (current.task, Instant::now()));
        if let Incoming::Routed { frames, router } = &mut self.incoming {
            // Subtasks take precedence over other tasks of their parent's priority.
            router.session.use_cluster(cluster(self.out_of_band.as_ref())?);
            router.session.use_origin(self.origin, &self.process.worker.setup);
            *frames = router.subscribe(task);
        }
        self.set_state(TaskState::Running);
        Ok(())
    }

    /// Waits for the outcome of the current task.
    pub(crate) fn wait(&mut self, host: Option<&PythonHost>) -> Result<Outcome, HostError> {
        loop {
            if let Some(outcome) = self.outcome(None, host)? {
                self.end_task();
                return Ok(outcome);
            }
        }
    }

    /// As [`Slot::wait`], but gives `None` if a poll ends after the deadline, unless the task is suspended.
    pub(crate) fn wait_until(
        &mut self,
        deadline: Instant,
        host: Option<&PythonHost>,
    ) -> Result<Option<Outcome>, HostError> {
        Ok(self.outcome(Some(deadline), host)?.inspect(|_| self.end_task()))
    }

    fn end_task(&mut self) {
        self.files_in_flight.clear();
        self.finishing = None;
        self.queue.iter().for_each(|queue| queue.free_finished());
        self.set_state(TaskState::None);
        if let Incoming::Routed { router, .. } = &self.incoming {
            router.unsubscribe(self.task);
        }
    }

    /// Refills the prefetch queue, so that the process does not idle between tasks. If many small tasks are queued and
    /// no result is buffered, sleeps while the process runs some.
    pub(crate) fn refill_prefetch_queue(&mut self) -> io::Result<()> {
        let (Some(queue), Incoming::Direct(reader)) = (&self.queue, &self.incoming) else { return Ok(()) };
        if self.buffered_results.is_empty() {
            self.buffered_results = queue.buffered_results()?.into();
        }
        let has_to_wait = self.buffered_results.is_empty() && reader.is_empty();
        if has_to_wait || self.task.is_multiple_of(REFILL_PERIOD) {
            let prefetcher: Arc<dyn TaskPipeline> = Arc::<PrefetchQueue>::clone(queue);
            while queue.has_capacity() && self.process.allows_prefetch() && forward_next_task(&PYTHON, &prefetcher) {}
            if let Err(error) = queue.publish_pending() {
                tracing::debug!(%error, "a Python process cannot prefetch tasks");
                recall_forwarded_tasks();
            }
        }
        if let Some(time) = has_to_wait.then(|| queue.batch_delay()).flatten() {
            std::thread::sleep(time);
        }
        Ok(())
    }

    /// Waits for the next frame of a running task. Its result may arrive in the prefetch buffer instead of the socket.
    fn next_report(&mut self, deadline: Option<Instant>) -> Result<Option<Frame>, HostError> {
        let (Some(queue), Incoming::Direct(reader)) = (&self.queue, &self.incoming) else {
            return self.next_until(deadline);
        };
        let started_at = Instant::now();
        while queue.is_quiet() && !self.grace.is_over(&self.process) {
            // Check the prefetch buffer last, since data in the socket may belong to a later task.
            let is_readable = reader.is_readable();
            let mut results = queue.buffered_results()?.into_iter();
            if let Some(result_frame) = results.next() {
                self.buffered_results.extend(results);
                return Ok(Some(result_frame));
            }
            if is_readable {
                break;
            }
            let waited = started_at.elapsed();
            if waited >= POLL_INTERVAL && deadline.is_some_and(|deadline| started_at + waited >= deadline) {
                return Ok(None);
            }
            if self.finishing.is_none() {
                self.finishing = FinishingCall::begin_if_unneeded(&self.process, self.task);
            }
            std::thread::sleep((waited / PREFETCH_DELAY_DIVISOR).clamp(PREFETCH_POLL_MIN, POLL_INTERVAL));
        }
        self.next_until(deadline)
    }

    /// Stops prefetching. Returns the current task's message if the process has not claimed it.
    fn stop_prefetching(&mut self) -> io::Result<Option<Vec<u8>>> {
        let Some(queue) = self.queue.take() else { return Ok(None) };
        let unclaimed = queue.close();
        recall_forwarded_tasks();
        unclaimed
    }

    /// Sets the task's state, and updates the process's counters.
    pub(crate) fn set_state(&mut self, state: TaskState) {
        self.process.record_transition(std::mem::replace(&mut self.state, state), state);
    }

    /// Handles the frames of the current task until its outcome, or the deadline.
    fn outcome(&mut self, deadline: Option<Instant>, host: Option<&PythonHost>) -> Result<Option<Outcome>, HostError> {
        let (task, mut waits) = (self.task, OpenWaits::default());
        loop {
            let position = self.buffered_results.iter().position(|frame| frame.number <= task);
            let frame = match position.and_then(|index| self.buffered_results.remove(index)) {
                Some(frame) => frame,
                None if self.state != TaskState::Running => self.next_frame_suspended()?,
                None if let Some(frame) = self.next_report(deadline.filter(|_| waits.is_empty()))? => frame,
                None => return Ok(None),
            };
            self.reported_flags = frame.flags;
            if matches!(frame.kind, Kind::Return | Kind::Raised) && frame.flags & OUTDATED_FORK != 0 {
                self.process.fork.mark_outdated();
            }
            match frame.kind {
                Kind::Return if frame.number == task => return Outcome::returned(frame, &self.process.loans).map(Some),
                Kind::Raised if frame.number == task => return Outcome::raised(frame.body).map(Some),
                Kind::Step if frame.number == task => begin_step(take_u32(&mut frame.body.clone())?),
                // The result of its task has come through the prefetch buffer.
                Kind::Step => {}
                // This is the result of a prefetched task that the node no longer needs.
                Kind::Return | Kind::Raised if frame.number < task => {}
                Kind::Return | Kind::Raised
                    if self.queue.as_ref().is_some_and(|queue| queue.has_task(frame.number)) =>
                {
                    self.buffered_results.push_back(frame);
                }
                // A copy has no slot to give up, and an isolated task shares its process with no other.
                Kind::Waits if frame.flags & FOR_STORE != 0 && (self.is_copy || host.is_none()) => {}
                Kind::Waits if self.is_copy => return Err(HostError::State("it waits for the cluster".to_owned())),
                Kind::Waits => {
                    waits.open(frame.flags);
                    if self.state == TaskState::Running {
                        self.suspend(frame.flags, host);
                    }
                }
                Kind::GoesOn => {
                    waits.close(frame.flags);
                    if waits.is_empty() {
                        self.set_state(TaskState::Running);
                        if let Some(host) = host {
                            host.remove_idle_siblings(self);
                        }
                    }
                }
                kind => return Err(HostError::Protocol(format!("a message {kind:?} in the middle of a task"))),
            }
        }
    }

    /// Lets another task run while the current one is suspended, if the frame's flags and the limits allow it.
    fn suspend(&mut self, flags: u16, host: Option<&PythonHost>) {
        if flags & FOR_STORE != 0
            && let Some(host) = host
        {
            host.exempt_from_task_limit();
            self.set_state(TaskState::Overlapping);
            return self.new_sibling().into_iter().for_each(|sibling| host.return_slot(sibling));
        }
        // Any number of tasks may wait for a lock. Tasks that would exceed the limit stay queued instead of failing.
        if flags & NOT_FOR_TASKS != 0 && host.is_some_and(PythonHost::is_near_task_limit) {
            return;
        }
        // Its dependencies must not wait for its memory, or they would deadlock.
        self.process.memory.expect(0);
        match host {
            _ if self.process.is_thread() => self.set_state(TaskState::SuspendedExclusive),
            Some(host) if flags & KEEPS_PROCESS == 0 => {
                self.set_state(TaskState::Suspended);
                self.new_sibling().into_iter().for_each(|sibling| host.return_slot(sibling));
            }
            Some(host) if !host.may_reserve(&self.process.worker) => {}
            _ => self.set_state(TaskState::SuspendedExclusive),
        }
    }

    fn write(&self, write: impl FnOnce(&mut FrameWriter) -> io::Result<()>) -> io::Result<()> {
        let mut writer = self.frame_writer.lock();
        write(&mut writer)?;
        writer.flush()
    }

    /// Waits for the next frame that concerns a task, or for its cancellation.
    fn next(&mut self) -> Result<Frame, HostError> {
        loop {
            if let Some(frame) = self.next_until(None)? {
                return Ok(frame);
            }
        }
    }

    /// As [`Slot::next`], but gives `None` if a poll ends after the deadline.
    fn next_until(&mut self, deadline: Option<Instant>) -> Result<Option<Frame>, HostError> {
        let started_at = Instant::now();
        loop {
            // A thread cannot be stopped, so a cancelled task keeps its slot there until it returns, or until a
            // restart.
            if self.grace.is_over(&self.process) && (!self.process.is_thread() || self.process.is_retired()) {
                return Err(HostError::Cancelled);
            }
            self.notice_if_unneeded();
            let received = match &mut self.incoming {
                Incoming::Direct(reader) => reader.next()?,
                Incoming::Routed { frames, .. } => {
                    let next = async { tokio::time::timeout(POLL_INTERVAL, frames.recv()).await };
                    match Handle::current().block_on(next) {
                        Ok(Some(frame)) => Received::Frame(frame),
                        Ok(None) => Received::Eof,
                        Err(_) => Received::TimedOut,
                    }
                }
                Incoming::Closed => Received::Eof,
            };
            match received {
                Received::Frame(frame) if frame.kind.is_task_report() || frame.kind == Kind::Hello => {
                    return Ok(Some(frame));
                }
                Received::Frame(frame) => self.route(frame)?,
                Received::TimedOut
                    if self.task == 0 && started_at.elapsed() > START_TIMEOUT && !crate::debugger::is_attached() =>
                {
                    return Err(HostError::Protocol(format!("nothing in its first {} s", START_TIMEOUT.as_secs())));
                }
                Received::TimedOut if deadline.is_some_and(|deadline| Instant::now() >= deadline) => return Ok(None),
                Received::TimedOut => {}
                Received::Eof => return Err(self.exit_error()?),
            }
        }
    }

    /// As [`Slot::next`], but lets another task use the executor's slot meanwhile. Unwinds if the task is cancelled.
    fn next_frame_suspended(&mut self) -> Result<Frame, HostError> {
        loop {
            let was_closing = self.process.worker.finishing.is_cluster_closing();
            self.notice_if_unneeded();
            let Incoming::Routed { frames, .. } = &mut self.incoming else { return self.next() };
            let (cancellation, is_needed) = (Cancellation::current(), self.finishing.is_none());
            let finishing = &self.process.worker.finishing;
            let frame_unless_unneeded = block_on(async {
                tokio::select! {
                    frame = frames.recv() => Some(frame),
                    () = cancellation.unneeded(), if is_needed => None,
                    () = finishing.cluster_closing(), if is_needed && !was_closing => None,
                }
            });
            match frame_unless_unneeded {
                Some(Some(frame)) => return Ok(frame),
                Some(None) => return Err(self.exit_error()?),
                None => {}
            }
        }
    }

    /// Tells the process once if the current task has become unneeded.
    fn notice_if_unneeded(&mut self) {
        if self.finishing.is_none() && self.state != TaskState::None {
            self.finishing = FinishingCall::begin_if_unneeded(&self.process, self.task);
        }
    }

    /// Creates a client session for this process, whose first request is `frame`, and starts the reader thread.
    fn route(&mut self, frame: Frame) -> Result<(), HostError> {
        let session = Session::new(
            cluster(self.out_of_band.as_ref())?,
            Arc::clone(&self.frame_writer),
            Handle::current(),
            ClientLocation::Task,
        )?;
        session.use_python(&PythonHost::get()?.interpreter.version);
        session.use_origin(self.origin, &self.process.worker.setup);
        let router = Arc::new(Router::new(Arc::clone(&session)));
        let routed = Incoming::Routed { frames: router.subscribe(self.task), router: Arc::clone(&router) };
        let Incoming::Direct(mut reader) = std::mem::replace(&mut self.incoming, routed) else {
            return Err(HostError::Protocol("an unexpected client message".to_owned()));
        };
        if let Some(message) = self.stop_prefetching()? {
            // The process has not claimed this task, so send it through the socket.
            self.write(|writer| {
                writer.frames(&message);
                Ok(())
            })?;
        }
        session.handle(frame)?;
        let read_loop = move || {
            let result = loop {
                match reader.next() {
                    Ok(Received::Frame(frame)) if frame.kind.is_task_report() => router.deliver(frame),
                    Ok(Received::Frame(frame)) => {
                        if let Err(error) = session.handle(frame) {
                            break Err(error);
                        }
                    }
                    Ok(Received::TimedOut) => {}
                    Ok(Received::Eof) => break Ok(()),
                    Err(error) => break Err(error),
                }
            };
            if let Err(error) = result {
                tracing::warn!(%error, "a Python process is discarded");
            }
            session.end();
            router.close();
            if router.has_aborted_task.load(Ordering::Acquire) {
                session.kill_subtasks();
            }
        };
        std::thread::Builder::new().name("python-client".to_owned()).spawn(read_loop)?;
        Ok(())
    }

    /// The error for a process that has closed its socket, which it does only when it exits.
    fn exit_error(&mut self) -> Result<HostError, HostError> {
        self.set_state(TaskState::None);
        if let Incoming::Direct(_) = self.incoming {
            self.incoming = Incoming::Closed;
        }
        // Kill it, or a process that closed the socket but keeps running would block this forever.
        let status = self.process.kill()?;
        Ok(self.process.memory.over_limit.get().map_or(HostError::Ended { status }, |over| HostError::OverLimit(*over)))
    }

    /// Aborts the current task.
    fn abort_task(&mut self) {
        if self.state == TaskState::None {
            if self.has_prefetched_tasks() {
                let _ = self.process.kill();
            }
            return;
        }
        self.set_state(TaskState::None);
        if let Incoming::Routed { router, .. } = &self.incoming {
            router.has_aborted_task.store(true, Ordering::Release);
        }
        if let Incoming::Routed { router, .. } = &self.incoming
            && router.unsubscribe(self.task) > 0
        {
            // The other tasks continue. Python raises an exception in this task when it next executes bytecode.
            self.process.mark_task_abandoned();
            if router.expect_cancel_ack(self.task, &self.process).is_ok() {
                let _ = self.write(|writer| writer.frame(Kind::Cancel, self.task, &[], None));
                return;
            }
        }
        // If this fails, the process has exited.
        let _ = self.process.kill();
    }
}

/// The cluster for the current task, or for an out-of-band call on this node.
fn cluster(out_of_band: Option<&CurrentNode>) -> Result<Cluster, HostError> {
    Ok(out_of_band.map_or_else(Cluster::current, CurrentNode::cluster)?)
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.abort_task();
        // Prefetched tasks remain only if the process has exited. They are rescheduled.
        let _ = self.stop_prefetching();
    }
}
