//! The place of a task in a Python process.
//!
//! A process runs one task after the other, and while a task waits for others, the next one beside it.
//!
//! The thread that runs the task reads the socket itself. When a task of the process first uses the cluster, another
//! thread takes that over, since the answers to a client do not wait for the end of a task. Until then the process gets
//! its next tasks [ahead](crate::ahead).

use std::collections::VecDeque;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde_json::json;
use starling_client::{Cluster, CurrentNode};
use starling_core::ids::{Attempt, TaskId};
use starling_runtime::executor::{TakesAhead, block_on, current_task, is_cancelled, pass_on, preparing, take_all_back};
use starling_runtime::os;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use crate::ahead::Ahead;
use crate::error::HostError;
use crate::frame::{Frame, KEEPS_PROCESS, Kind, NOT_FOR_TASKS, PROTOCOL};
use crate::interpreter::{Interpreter, START_MAX, version_in};
use crate::memory::WorkerMemory;
use crate::outcome::Outcome;
use crate::pool::PythonHost;
use crate::prefetch::PrefetchFiles;
use crate::process::{Lifeline, Process, TaskState};
use crate::profile::ProfileSocket;
use crate::router::Router;
use crate::seceded::OpenWaits;
use crate::session::{Session, Whereabouts};
use crate::setup::SetUpCall;
use crate::socket::{FrameReader, FrameWriter, Received, task_frames};
use crate::state::results::Reference;
use crate::task::PYTHON;
use crate::value::PyValue;
use crate::worker::PythonWorker;

/// The time between two looks at whether the task was cancelled.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The shortest time between two looks for a task's end in the prefetch buffer.
const PREFETCH_POLL_MIN: Duration = Duration::from_micros(50);
/// The divisor of the time that a task has taken so far, which gives the time until the next of these looks.
const PREFETCH_DELAY_PART: u32 = 4;
/// The number of tasks after which a process gets further ones, while their ends are there already.
const GIVE_AHEAD_EVERY: u64 = 32;

/// The writing side of a socket, which the task's thread shares with the client's replies.
pub(crate) type Outlet = Arc<Mutex<FrameWriter>>;

/// A place for one task in a process. Dropping it in the middle of a task gives the task up.
pub(crate) struct Slot {
    process: Arc<Process>,
    outlet: Outlet,
    incoming: Incoming,
    /// The next tasks of the process; `None` once it is a client of the cluster.
    ahead: Option<Arc<Ahead>>,
    /// The ends of tasks that were read before their turn: those from the prefetch buffer, and those of tasks that the
    /// process has run before the current one, while that was taken out of the prefetch buffer.
    early: VecDeque<Frame>,
    /// The number of the current task, or of the last one.
    task: u64,
    state: TaskState,
    /// The files for a process that has not been greeted yet.
    files: Vec<(Kind, OwnedFd)>,
    /// In the portable form, these files from the greeting until the end of the first task. macOS may discard a socket
    /// in flight that no process has open.
    files_in_flight: Vec<(Kind, OwnedFd)>,
    /// The node, during a call that is no task of its executor.
    outside: Option<CurrentNode>,
}

/// The reading side of the socket.
enum Incoming {
    /// The thread that runs the task reads.
    Direct(FrameReader),
    /// A thread reads, answers the client, and passes on what concerns this slot's task.
    Routed { frames: mpsc::Receiver<Frame>, router: Arc<Router> },
    /// The socket has failed.
    Closed,
}

impl Slot {
    /// Starts a process for tasks of this worker. It is ready after [`Slot::greet`].
    pub(crate) fn spawn(interpreter: &Interpreter, worker: &Arc<PythonWorker>) -> Result<Slot, HostError> {
        // macOS sets close-on-exec only after it has opened a pipe or socket. Another slot must not inherit these.
        static SPAWNING: Mutex<()> = Mutex::new(());
        let _spawning = os::is_portable().then(|| SPAWNING.lock());
        let (own, its) = os::sockets::stream_pair()?;
        own.set_read_timeout(Some(POLL_INTERVAL))?;
        let (written, closed) = (own.try_clone()?, own.try_clone()?);
        let (profiles, its_profiles) = ProfileSocket::pair()?;
        let (outlet, incoming) =
            (Arc::new(Mutex::new(FrameWriter::new(written))), Incoming::Direct(FrameReader::new(own)));
        if let Some(threads) = &interpreter.threads {
            let its = OwnedFd::from(its);
            threads.start_thread(&its)?;
            let process = Process::of_thread(closed, Arc::clone(worker)).profiled_by(profiles);
            let mut slot = Slot::new(Arc::new(process), outlet, incoming);
            slot.files.push((Kind::Profile, its_profiles));
            slot.files_in_flight.extend(os::is_portable().then_some((Kind::Hello, its)));
            return Ok(slot);
        }
        let (lifeline, its_lifeline) = Lifeline::pair()?;
        let child = interpreter
            .command()
            .args(["--fd", "0"])
            .envs(worker.setup.environment())
            .stdin(Stdio::from(OwnedFd::from(its)))
            // Ctrl-C in the node's terminal is for the node, which lets its tasks end.
            .process_group(0)
            .spawn()
            .map_err(|source| HostError::Start { python: interpreter.path.clone(), source })?;
        starling_runtime::processes::attribute(child.id(), worker.node);
        let process = Arc::new(Process::new(child, closed, Arc::clone(worker)).profiled_by(profiles).held_by(lifeline));
        let (ahead, PrefetchFiles { memory, tickets }) = Ahead::new(&process)?;
        let files = vec![
            (Kind::Lifeline, its_lifeline),
            (Kind::Profile, its_profiles),
            (Kind::Prefetch, memory),
            (Kind::Ahead, tickets),
        ];
        let mut slot = Slot::new(process, outlet, incoming);
        (slot.ahead, slot.files) = (Some(Arc::new(ahead)), files);
        Ok(slot)
    }

    fn new(process: Arc<Process>, outlet: Outlet, incoming: Incoming) -> Slot {
        let (early, files) = (VecDeque::new(), Vec::new());
        Slot {
            process,
            outlet,
            incoming,
            ahead: None,
            early,
            task: 0,
            state: TaskState::None,
            files,
            files_in_flight: Vec::new(),
            outside: None,
        }
    }

    /// Greets a new process, which gets its other files, and waits for its answer.
    pub(crate) fn greet(&mut self, interpreter: &Interpreter, node: &CurrentNode) -> Result<(), HostError> {
        let mut files = std::mem::take(&mut self.files);
        if files.is_empty() {
            return Ok(());
        }
        // Only a worker watches its memory, and frees spare segments.
        if node.worker_info().is_some() && !os::is_portable() && !self.process.is_thread() {
            let segment_bytes_max =
                self.process.worker.memory.as_ref().map_or(u64::MAX, WorkerMemory::segment_bytes_max);
            files.extend(self.process.loans.start(Arc::clone(node.store().segments()), segment_bytes_max)?);
        }
        files.push((Kind::Events, crate::events::open(node, self.process.id)?));
        let mut hello = crate::worker::describe_own(node);
        hello["protocol"] = json!(PROTOCOL);
        hello["node"] = json!(node.node().hex());
        let started = Instant::now();
        // A process that has ended already is noticed below.
        let _ = self.write(|writer| {
            writer.frame(Kind::Hello, 0, hello.to_string().as_bytes(), None)?;
            files.iter().try_for_each(|(kind, file)| writer.frame_with(*kind, file))
        });
        if os::is_portable() {
            self.files_in_flight.extend(files);
        }
        match self.next() {
            Ok(frame) if frame.kind == Kind::Hello => {
                let python = version_in(&frame.body)?;
                tracing::debug!(python, after = ?started.elapsed(), "a Python process is ready");
                Ok(())
            }
            Ok(frame) => Err(HostError::Protocol(format!("a message {:?} before its handshake", frame.kind))),
            // A signal comes from outside, and says nothing about the next process.
            Err(HostError::Ended { status }) if status.signal().is_none() => {
                Err(HostError::NotReady { python: interpreter.path.clone(), status })
            }
            Err(error) => Err(error),
        }
    }

    pub(crate) fn process(&self) -> &Arc<Process> {
        &self.process
    }

    pub(crate) fn outlet(&self) -> Outlet {
        Arc::clone(&self.outlet)
    }

    /// True if a task may begin here: the process is there and stays, and all of its tasks wait for others.
    pub(crate) fn is_free(&self) -> bool {
        self.process.is_free() && !self.process.is_retired() && self.process.is_alive()
    }

    /// True if the process of this idle slot has no task, neither one that waits nor one ahead.
    pub(crate) fn is_alone_in_process(&self) -> bool {
        !self.has_tasks_ahead() && !matches!(&self.incoming, Incoming::Routed { router, .. } if router.has_tasks())
    }

    /// True if the process has tasks before their turn.
    pub(crate) fn has_tasks_ahead(&self) -> bool {
        self.ahead.as_ref().is_some_and(|ahead| ahead.has_tasks())
    }

    /// The number of this task in the process, if the process was given it before its turn.
    pub(crate) fn come_to(&self, task: TaskId, attempt: Attempt) -> Option<u64> {
        self.ahead.as_ref()?.come_to(task, attempt)
    }

    /// True if both are places in the same process.
    pub(crate) fn is_beside(&self, other: &Slot) -> bool {
        Arc::ptr_eq(&self.process, &other.process)
    }

    /// True if the process had further tasks when it ended, one of which may have ended it.
    pub(crate) fn was_shared(&self) -> bool {
        self.process.is_left() || matches!(&self.incoming, Incoming::Routed { router, .. } if router.was_shared())
    }

    /// A place for another task in the same process.
    fn another(&self) -> Option<Slot> {
        let Incoming::Routed { router, .. } = &self.incoming else { return None };
        // Each task gets frames of its own when it begins.
        let incoming = Incoming::Routed { frames: mpsc::channel(1).1, router: Arc::clone(router) };
        let mut other = Slot::new(Arc::clone(&self.process), Arc::clone(&self.outlet), incoming);
        other.task = self.task;
        Some(other)
    }

    /// Runs the set-up calls that the process has not seen. That does not count toward the time limit of a task.
    pub(crate) fn set_up(&mut self) -> Result<(), HostError> {
        if self.process.worker.setup.is_seen(&self.process.setup) {
            return Ok(());
        }
        // One thread of a worker runs the calls for all, and the others wait for it.
        let shared = self.process.is_thread().then(|| Arc::clone(&self.process.setup));
        let _turn = shared.as_ref().map(|progress| preparing(|| progress.turn.lock()));
        while let Some(call) = self.process.worker.setup.next_for(&self.process.setup) {
            // It has worked once. A call that makes a folder, say, need not work again.
            if let Outcome::Raised { message, .. } = preparing(|| self.run_call(&call))? {
                tracing::warn!(error = message, "a call of client.run has failed in a further process of this worker");
            }
        }
        Ok(())
    }

    /// Has `work` run calls in the process, on a thread that is not one of the executor's.
    pub(crate) fn outside<T>(&mut self, node: &CurrentNode, work: impl FnOnce(&mut Slot) -> T) -> T {
        self.outside = Some(node.clone());
        self.process.set_called(true);
        let done = work(self);
        self.process.set_called(false);
        self.outside = None;
        done
    }

    pub(crate) fn run_call(&mut self, call: &SetUpCall) -> Result<Outcome, HostError> {
        let inputs: Vec<Arc<PyValue>> = call.inputs.iter().cloned().map(Arc::new).collect();
        let outcome = self.run(&call.call, &inputs, None)?;
        // The program whose thread has made such a result takes it out itself.
        if let Outcome::Returned(value) = &outcome
            && !self.process.is_thread()
            && let Some(reference) = Reference::of(value)
        {
            reference.release(self);
        }
        Ok(outcome)
    }

    /// Sends a call to the actor of this process, beside those that it has. The outcome is `None` if the process ends.
    pub(crate) fn invoke(
        &self,
        call: &PyValue,
    ) -> Result<impl Future<Output = Option<Result<Outcome, HostError>>> + use<>, HostError> {
        let Incoming::Routed { router, .. } = &self.incoming else {
            return Err(HostError::Protocol("an actor that is not a client".to_owned()));
        };
        let (router, number) = (Arc::clone(router), self.process.number_task());
        let mut frames = router.follow(number);
        self.write(|writer| writer.frame(Kind::Invoke, number, &[], Some(call)))?;
        let loans = Arc::clone(&self.process.loans);
        Ok(async move {
            let frame = frames.recv().await?;
            router.forget(number);
            Some(if frame.kind == Kind::Return {
                Outcome::returned(frame, &loans)
            } else {
                Outcome::raised(frame.body)
            })
        })
    }

    /// Runs a call to its end. While it waits for others, `host` may run another task in the process. On an error the
    /// slot cannot be used again.
    pub(crate) fn run(
        &mut self,
        call: &PyValue,
        inputs: &[Arc<PyValue>],
        host: Option<&PythonHost>,
    ) -> Result<Outcome, HostError> {
        let task = self.process.number_task();
        self.begin(task)?;
        let written = self.write(|writer| {
            if self.process.is_thread() {
                // A thread submits through the program's client, which knows nothing of this task.
                let priority = current_task().map_or(0, |current| current.user_priority.saturating_add(1));
                writer.frame(Kind::Priority, task, &priority.to_le_bytes(), None)?;
            }
            task_frames(call, inputs, |kind, body, value| writer.frame(kind, task, body, value))
        });
        if written.is_err() {
            return Err(self.ended()?);
        }
        self.run_to_end(task, host)
    }

    /// As [`Slot::run`], for a task that the process was given ahead. `None` if the process ended before it had begun the
    /// task.
    pub(crate) fn run_given(&mut self, task: u64, host: &PythonHost) -> Result<Option<Outcome>, HostError> {
        self.begin(task)?;
        let outcome = self.run_to_end(task, Some(host));
        let has_ended = matches!(outcome, Err(HostError::Ended { .. } | HostError::OverLimit(_)));
        if has_ended && self.ahead.as_ref().is_some_and(|ahead| matches!(ahead.end(), Ok(Some(_)))) {
            return Ok(None);
        }
        outcome.map(Some)
    }

    fn begin(&mut self, task: u64) -> Result<(), HostError> {
        self.task = task;
        if let Incoming::Routed { frames, router } = &mut self.incoming {
            // The tasks that this one submits go before others of its own priority.
            router.session.use_cluster(cluster(self.outside.as_ref())?);
            *frames = router.follow(task);
        }
        self.enter(TaskState::Runs);
        Ok(())
    }

    fn run_to_end(&mut self, task: u64, host: Option<&PythonHost>) -> Result<Outcome, HostError> {
        if host.is_some() {
            self.look_ahead(task)?;
        }
        let outcome = self.outcome(task, host)?;
        self.files_in_flight.clear();
        self.ahead.iter().for_each(|ahead| ahead.free_ended());
        self.enter(TaskState::None);
        if let Incoming::Routed { router, .. } = &self.incoming {
            router.forget(task);
        }
        Ok(outcome)
    }

    /// Gives the process its next tasks, so that it need not wait for them. If it has many small ones and no end is read
    /// yet, sleeps while it runs some.
    fn look_ahead(&mut self, task: u64) -> io::Result<()> {
        let (Some(ahead), Incoming::Direct(reader)) = (&self.ahead, &self.incoming) else { return Ok(()) };
        if self.early.is_empty() {
            self.early = ahead.left_ends()?.into();
        }
        let has_to_wait = self.early.is_empty() && reader.is_empty();
        if has_to_wait || task.is_multiple_of(GIVE_AHEAD_EVERY) {
            let taker: Arc<dyn TakesAhead> = Arc::<Ahead>::clone(ahead);
            while ahead.has_room() && self.process.takes_tasks_ahead() && pass_on(&PYTHON, &taker) {}
            if let Err(error) = ahead.hand_over() {
                tracing::debug!(%error, "a Python process cannot prefetch tasks");
                take_all_back();
            }
        }
        if let Some(time) = has_to_wait.then(|| ahead.busy_for()).flatten() {
            std::thread::sleep(time);
        }
        Ok(())
    }

    /// Waits for the end of the current task in the prefetch buffer, if it may come there. `None` if the socket has to
    /// be read.
    fn next_prefetched_end(&mut self) -> Result<Option<Frame>, HostError> {
        let (Some(ahead), Incoming::Direct(reader)) = (&self.ahead, &self.incoming) else { return Ok(None) };
        let began = Instant::now();
        while ahead.is_quiet() && !is_cancelled() {
            // The prefetch buffer is looked at last, since what is in the socket may come from a later task.
            let has_news = reader.has_news();
            let mut ends = ahead.left_ends()?.into_iter();
            if let Some(end) = ends.next() {
                self.early.extend(ends);
                return Ok(Some(end));
            }
            if has_news {
                break;
            }
            std::thread::sleep((began.elapsed() / PREFETCH_DELAY_PART).clamp(PREFETCH_POLL_MIN, POLL_INTERVAL));
        }
        Ok(None)
    }

    /// Lets the process run no more tasks ahead. Returns the message of the current task if the process has not taken it.
    fn take_back_ahead(&mut self) -> io::Result<Option<Vec<u8>>> {
        let Some(ahead) = self.ahead.take() else { return Ok(None) };
        let left = ahead.end();
        take_all_back();
        left
    }

    /// Changes the task's state, and counts it among those of the process.
    fn enter(&mut self, state: TaskState) {
        self.process.count(std::mem::replace(&mut self.state, state), state);
    }

    /// Waits for the end of a task.
    fn outcome(&mut self, task: u64, host: Option<&PythonHost>) -> Result<Outcome, HostError> {
        let mut waits = OpenWaits::default();
        loop {
            let early = self.early.iter().position(|frame| frame.number <= task);
            let frame = match early.and_then(|at| self.early.remove(at)) {
                Some(frame) => frame,
                None if self.state != TaskState::Runs => self.next_lending_slot()?,
                None if let Some(end) = self.next_prefetched_end()? => end,
                None => self.next()?,
            };
            match frame.kind {
                Kind::Return if frame.number == task => return Outcome::returned(frame, &self.process.loans),
                Kind::Raised if frame.number == task => return Outcome::raised(frame.body),
                // The node had no use for this one any more, which the process was given ahead.
                Kind::Return | Kind::Raised if frame.number < task => {}
                Kind::Return | Kind::Raised if self.ahead.as_ref().is_some_and(|it| it.has_task(frame.number)) => {
                    self.early.push_back(frame);
                }
                Kind::Waits => {
                    waits.open(frame.flags);
                    if self.state == TaskState::Runs {
                        self.wait(frame.flags, host);
                    }
                }
                Kind::GoesOn => {
                    waits.close(frame.flags);
                    if waits.is_empty() {
                        self.enter(TaskState::Runs);
                        if let Some(host) = host {
                            host.take_back(self);
                        }
                    }
                }
                kind => return Err(HostError::Protocol(format!("a message {kind:?} in the middle of a task"))),
            }
        }
    }

    /// Lets another task run while the current one waits, as far as the flags of its message and the limits allow.
    fn wait(&mut self, flags: u16, host: Option<&PythonHost>) {
        // Any number of tasks may wait for a lock. Those that would fail here stay in the queue.
        if flags & NOT_FOR_TASKS != 0 && host.is_some_and(PythonHost::is_crowded) {
            return;
        }
        // The tasks that it waits for must not wait for its memory.
        self.process.memory.expect(0);
        match host {
            _ if self.process.is_thread() => self.enter(TaskState::WaitsAlone),
            Some(host) if flags & KEEPS_PROCESS == 0 => {
                self.enter(TaskState::Waits);
                self.another().into_iter().for_each(|other| host.put_back(other));
            }
            Some(host) if !host.may_reserve(&self.process.worker) => {}
            _ => self.enter(TaskState::WaitsAlone),
        }
    }

    fn write(&self, write: impl FnOnce(&mut FrameWriter) -> io::Result<()>) -> io::Result<()> {
        let mut writer = self.outlet.lock();
        write(&mut writer)?;
        writer.flush()
    }

    /// Waits for the next frame that concerns a task, or for its cancellation.
    fn next(&mut self) -> Result<Frame, HostError> {
        let began = Instant::now();
        loop {
            // A thread cannot be stopped, so a cancelled task keeps its slot there until it returns, or until a restart.
            if is_cancelled() && (!self.process.is_thread() || self.process.is_retired()) {
                return Err(HostError::Cancelled);
            }
            let received = match &mut self.incoming {
                Incoming::Direct(reader) => reader.next()?,
                Incoming::Routed { frames, .. } => {
                    let next = async { tokio::time::timeout(POLL_INTERVAL, frames.recv()).await };
                    match Handle::current().block_on(next) {
                        Ok(Some(frame)) => Received::Frame(frame),
                        Ok(None) => Received::End,
                        Err(_) => Received::Nothing,
                    }
                }
                Incoming::Closed => Received::End,
            };
            match received {
                Received::Frame(frame) if frame.kind.is_of_slot() || frame.kind == Kind::Hello => return Ok(frame),
                Received::Frame(frame) => self.route(frame)?,
                Received::Nothing if self.task == 0 && began.elapsed() > START_MAX => {
                    return Err(HostError::Protocol(format!("nothing in its first {} s", START_MAX.as_secs())));
                }
                Received::Nothing => {}
                Received::End => return Err(self.ended()?),
            }
        }
    }

    /// As [`Slot::next`], while another task may run in this one's place. Unwinds if the task is cancelled.
    fn next_lending_slot(&mut self) -> Result<Frame, HostError> {
        let Incoming::Routed { frames, .. } = &mut self.incoming else { return self.next() };
        match block_on(frames.recv()) {
            Some(frame) => Ok(frame),
            None => Err(self.ended()?),
        }
    }

    /// Makes a client for this process, whose first request is `frame`, and has a thread read from now on.
    fn route(&mut self, frame: Frame) -> Result<(), HostError> {
        let session = Session::new(
            cluster(self.outside.as_ref())?,
            Arc::clone(&self.outlet),
            Handle::current(),
            Whereabouts::Task,
        )?;
        session.use_python(&PythonHost::get()?.interpreter.version);
        let router = Arc::new(Router::new(Arc::clone(&session)));
        let routed = Incoming::Routed { frames: router.follow(self.task), router: Arc::clone(&router) };
        let Incoming::Direct(mut reader) = std::mem::replace(&mut self.incoming, routed) else {
            return Err(HostError::Protocol("an unexpected client message".to_owned()));
        };
        if let Some(message) = self.take_back_ahead()? {
            // The process has stopped before this task, and takes it from the socket.
            self.write(|writer| {
                writer.frames(&message);
                Ok(())
            })?;
        }
        session.handle(frame)?;
        let read = move || {
            let read = loop {
                match reader.next() {
                    Ok(Received::Frame(frame)) if frame.kind.is_of_slot() => router.pass(frame),
                    Ok(Received::Frame(frame)) => {
                        if let Err(error) = session.handle(frame) {
                            break Err(error);
                        }
                    }
                    Ok(Received::Nothing) => {}
                    Ok(Received::End) => break Ok(()),
                    Err(error) => break Err(error),
                }
            };
            if let Err(error) = read {
                tracing::warn!(%error, "a Python process is discarded");
            }
            session.end();
            router.close();
        };
        std::thread::Builder::new().name("python-client".to_owned()).spawn(read)?;
        Ok(())
    }

    /// The error of a process that has closed its socket, which it does only when it ends.
    fn ended(&mut self) -> Result<HostError, HostError> {
        self.enter(TaskState::None);
        if let Incoming::Direct(_) = self.incoming {
            self.incoming = Incoming::Closed;
        }
        // A process that has closed the socket and goes on would never be done.
        let status = self.process.end()?;
        Ok(self.process.memory.over_limit.get().map_or(HostError::Ended { status }, |it| HostError::OverLimit(*it)))
    }

    /// Ends the current task.
    fn give_up(&mut self) {
        if self.state == TaskState::None {
            if self.has_tasks_ahead() {
                let _ = self.process.end();
            }
            return;
        }
        self.enter(TaskState::None);
        if let Incoming::Routed { router, .. } = &self.incoming
            && router.forget(self.task) > 0
        {
            // The other tasks go on. Python raises an exception in this task, once it runs Python's own code.
            self.process.leave();
            if router.expect_answer(self.task, &self.process).is_ok() {
                let _ = self.write(|writer| writer.frame(Kind::Cancel, self.task, &[], None));
                return;
            }
        }
        // If this fails, the process has ended.
        let _ = self.process.end();
    }
}

/// The cluster for the current task, or for a call that runs `outside` of the executor on this node.
fn cluster(outside: Option<&CurrentNode>) -> Result<Cluster, HostError> {
    Ok(outside.map_or_else(Cluster::current, CurrentNode::cluster)?)
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.give_up();
        // The process has ended if it had any. They run elsewhere.
        let _ = self.take_back_ahead();
    }
}
