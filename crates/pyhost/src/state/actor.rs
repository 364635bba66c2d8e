//! The task that starts a Python actor in a process of its own, and the thread that serves it afterwards.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use starling_client::CurrentNode;
use starling_core::failure::FailureCause;
use starling_core::ids::JobId;
use starling_core::wire::PinKind;
use starling_remote::{ProxyMetrics, RegisterError};
use starling_runtime::executor::{is_cancelled, preparing};
use starling_runtime::task::{Call, Entries, Future, Linked, TaskArgs, TaskDef, inventory};
use starling_runtime::value::Value;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use super::call_timer::CallTimer;
use super::mailbox::{Invocation, PythonActor, Reply};
use super::{POLL_INTERVAL, PinnedOutput};
use crate::error::HostError;
use crate::origin;
use crate::outcome::{Invoked, Outcome};
use crate::pool::{ProcessRequirement, PythonHost};
use crate::slot::Slot;
use crate::value::PyValue;

/// Runs a call that creates an actor and returns its handle. The actor is then registered under the name.
static ACTOR: TaskDef = TaskDef {
    name: "starling::python_actor",
    signature: "(call: PyValue, inputs: Vec<PyValue>, name: String) -> PyValue",
    version: 0,
    json: None,
    entries: || Entries { call: Arc::new(run), items: None },
};

inventory::submit! { Linked(&ACTOR) }

/// The maximum number of calls waiting to be written to the process. Beyond it, the mailbox applies backpressure.
const CALLS_MAX: usize = 1024;
/// The timeout for acquiring a name. The directory releases the names of a lost node after 5 s.
const NAME_TIMEOUT: Duration = Duration::from_secs(30);

/// The call that starts an actor of this name.
pub(crate) fn call(call: PyValue, inputs: Vec<Future<PyValue>>, name: String) -> Call<PyValue> {
    Call::new(&ACTOR).arg::<PyValue>(call).arg::<Vec<PyValue>>(inputs).arg::<String>(name)
}

fn run(args: &mut TaskArgs) -> Result<Value, FailureCause> {
    crate::inputs::share_received(args, 1);
    let (call, inputs, name) = (args.shared::<PyValue>(0)?, args.list_shared(1)?, args.owned(2)?);
    let node = CurrentNode::get().ok_or_else(|| HostError::NoPython.into_cause())?;
    let mut slot = prepare_process(&node).map_err(HostError::into_cause)?;
    let origin = origin::of_current_task(&call);
    if let Some(cause) = slot.setup_failure(origin) {
        return Err(cause);
    }
    let handle = slot.run(&call, &inputs).map_err(HostError::into_cause)?.into_result()?;
    slot.process().memory.expect(0);
    HostedActor::start(node, slot, name, origin, handle).map_err(HostError::into_cause)
}

/// Starts a process, and runs the setup calls in it.
fn prepare_process(node: &CurrentNode) -> Result<Slot, HostError> {
    let mut slot = PythonHost::get()?.acquire(node, ProcessRequirement::Isolated)?;
    // The process no longer belongs to the pool.
    slot.process().retire();
    slot.run_setup_calls()?;
    if PythonHost::get()?.end_if_outdated(slot.process()) {
        return prepare_process(node);
    }
    Ok(slot)
}

/// A registered actor. Dropping this releases the name, and shuts the process down gracefully.
struct HostedActor {
    node: CurrentNode,
    name: String,
    origin: Option<JobId>,
    slot: Slot,
    calls: mpsc::Receiver<Invocation>,
    /// The calls in flight. If the process exits first, each yields its reply sender. The sender is dropped only after
    /// the name is released, so that the caller's next call waits for the restart.
    running: FuturesUnordered<BoxFuture<'static, Option<Reply>>>,
    timer: Arc<CallTimer>,
}

impl HostedActor {
    /// Serves the actor in this process. Returns the output of its task.
    fn start(
        node: CurrentNode,
        slot: Slot,
        name: String,
        origin: Option<JobId>,
        handle: PyValue,
    ) -> Result<Value, HostError> {
        let (mut pinned, output) = PinnedOutput::new(&node, PinKind::Handle, handle)?;
        let calls = preparing(|| register(&node, &name))?;
        let metrics = Arc::new(ProxyMetrics::default());
        node.actors().report_as_proxy(&name, Arc::clone(&metrics));
        let timer = Arc::new(CallTimer::new(Arc::clone(&metrics)));
        let mut actor = HostedActor { node, name, origin, slot, calls, running: FuturesUnordered::new(), timer };
        actor.request_class_name(metrics);
        let runtime = Handle::current();
        std::thread::Builder::new().name("python-actor".to_owned()).spawn(move || {
            let _entered = runtime.enter();
            let Err(unanswered) = actor.serve(&runtime, &mut pinned) else { return drop(actor) };
            if PythonHost::get().is_ok_and(|host| !host.is_closed()) && !actor.calls.is_closed() {
                tracing::warn!(actor = actor.name, "the process of a Python actor has ended, with the actor's state");
            }
            pinned.count_crash();
            drop((actor, unanswered));
            while !pinned.should_release(true) {
                std::thread::sleep(POLL_INTERVAL);
            }
        })?;
        Ok(output)
    }

    /// Asks the process for the name of the actor's class, by a call without a name.
    fn request_class_name(&mut self, metrics: Arc<ProxyMetrics>) {
        // If the process has exited, `serve` reports that.
        let Ok(invoked) = self.slot.invoke(&PyValue::of(Bytes::new())) else { return };
        self.running.push(Box::pin(async move {
            if let Ok(Outcome::Returned(value)) = invoked.await?.outcome
                && let [class_name] = value.pieces()
            {
                metrics.set_type_name(String::from_utf8_lossy(class_name).into_owned());
            }
            None
        }));
    }

    /// Forwards calls to the process until the actor is released.
    ///
    /// # Errors
    /// The name was lost, or the process exited. The error holds the reply sender of the interrupted call, if any.
    fn serve(&mut self, runtime: &Handle, pinned: &mut PinnedOutput) -> Result<(), Option<Reply>> {
        let mut next_poll = Instant::now();
        loop {
            if Instant::now() >= next_poll {
                next_poll = Instant::now() + POLL_INTERVAL;
                if pinned.should_release(false) {
                    return Ok(());
                } else if !self.slot.process().is_alive() {
                    return Err(None);
                }
            }
            let next = runtime.block_on(async {
                tokio::select! {
                    Some(unanswered) = self.running.next() => unanswered.map_or(Ok(None), |reply| Err(Some(reply))),
                    invocation = self.calls.recv() => invocation.map(Some).ok_or(None),
                    () = tokio::time::sleep_until(next_poll.into()) => Ok(None),
                }
            });
            if let Some((call, reply)) = next? {
                self.invoke(&call, reply)?;
            }
        }
    }

    fn invoke(&mut self, call: &PyValue, reply: Reply) -> Result<(), Reply> {
        let Ok(()) = self.slot.out_of_band(&self.node, Slot::run_setup_calls) else { return Err(reply) };
        if let Some(cause) = self.slot.setup_failure(self.origin) {
            // The caller may have gone.
            let _ = reply.send(Err(cause));
            return Ok(());
        }
        let (timer, sent_at) = (Arc::clone(&self.timer), Instant::now());
        let Ok(invoked) = self.slot.invoke(call) else { return Err(reply) };
        self.running.push(Box::pin(async move {
            let Some(Invoked { outcome, is_sequential }) = invoked.await else { return Some(reply) };
            timer.record(sent_at, is_sequential);
            // The caller may have gone.
            let _ = reply.send(outcome.map_err(HostError::into_cause).and_then(Outcome::into_result));
            None
        }));
        Ok(())
    }
}

impl Drop for HostedActor {
    fn drop(&mut self) {
        // Otherwise the name was taken away, and may have another holder.
        if !self.calls.is_closed() {
            self.node.actors().unregister(&self.name);
        }
    }
}

/// Registers the name as soon as its previous holder has lost it. Returns the receiver of the actor's calls.
fn register(node: &CurrentNode, name: &str) -> Result<mpsc::Receiver<Invocation>, HostError> {
    let (sender, calls) = mpsc::channel(CALLS_MAX);
    let address = PythonActor::start_with(sender).ok_or(HostError::Closed)?;
    let deadline = Instant::now() + NAME_TIMEOUT;
    loop {
        match Handle::current().block_on(node.actors().register(name, address.clone())) {
            Ok(_) => return Ok(calls),
            Err(_) if is_cancelled() => return Err(HostError::Cancelled),
            Err(RegisterError::NotKnown { .. }) => {}
            Err(RegisterError::NameTaken { .. }) if Instant::now() < deadline => {}
            Err(error) => return Err(HostError::State(error.to_string())),
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
