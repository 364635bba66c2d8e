//! State that lives in Python processes: unpicklable results, and actors.
//!
//! Each is created by a task, whose output is a stub pinned to the worker. The state lives as long as the store
//! holds the stub. If the state is lost first, the pin is released and the scheduler reruns the task. The task of
//! an actor without a name fails instead.

pub(crate) mod actor;
mod call_timer;
pub(crate) mod mailbox;
pub(crate) mod results;

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use starling_client::{CurrentNode, OutputPin};
use starling_core::ids::TaskId;
use starling_core::wire::PinKind;
use starling_runtime::store::Store;
use starling_runtime::value::Value;

use crate::error::HostError;
use crate::value::PyValue;

/// The interval at which pinned outputs and their processes are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum number of crashes within [`CRASH_WINDOW`] after which a worker still recreates the same state.
const CRASHES_MAX: usize = 5;
const CRASH_WINDOW: Duration = Duration::from_secs(60);

/// The stub output of some state. Dropping this releases its pin.
struct PinnedOutput {
    pin: OutputPin,
    /// Shared with the executor, and then with the store, which therefore does not spill it.
    value: Arc<PyValue>,
    store: Weak<Store>,
    /// True if an earlier poll has found the output in the store.
    was_stored: bool,
    crashes: Arc<CrashHistory>,
}

/// The recent crashes of a worker's state, each with the task that created the state.
#[derive(Default)]
struct CrashHistory(Mutex<VecDeque<(Instant, TaskId)>>);

impl PinnedOutput {
    /// Pins the output of the current task, and returns it with the value that the task has to return.
    fn new(node: &CurrentNode, kind: PinKind, value: PyValue) -> Result<(PinnedOutput, Value), HostError> {
        let pin = OutputPin::of_current_task(kind).ok_or(HostError::NoPython)?;
        let crashes = node.extension(CrashHistory::default);
        let mut recent = crashes.0.lock();
        recent.retain(|(crashed_at, _)| crashed_at.elapsed() < CRASH_WINDOW);
        if recent.iter().filter(|(_, task)| *task == pin.task()).count() > CRASHES_MAX {
            return Err(HostError::State(format!(
                "the process that holds this actor or result has ended more than {CRASHES_MAX} times in a minute: it \
                 crashes, or needs a larger memory limit"
            )));
        }
        drop(recent);
        let (value, store) = (Arc::new(value), Arc::downgrade(node.store()));
        let output = Value::Live(Arc::<PyValue>::clone(&value));
        Ok((PinnedOutput { pin, value, store, was_stored: false, crashes }, output))
    }

    /// True if the pin must be released: the output was released, or its state `is_lost`. A loss is deferred until the
    /// worker has reported the output, since the scheduler cannot lose an output that it does not know.
    fn should_release(&mut self, is_lost: bool) -> bool {
        let is_in_transit = !self.was_stored && Arc::strong_count(&self.value) > 1;
        let is_stored = self.store.upgrade().is_some_and(|store| store.nbytes_of(self.pin.task()) > 0);
        let was_stored = std::mem::replace(&mut self.was_stored, is_stored);
        if is_stored { is_lost && was_stored } else { !is_in_transit }
    }

    fn count_crash(&self) {
        self.crashes.0.lock().push_back((Instant::now(), self.pin.task()));
    }
}
