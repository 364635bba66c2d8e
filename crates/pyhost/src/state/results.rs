//! Results that cannot be pickled. They stay in their process, and the tasks that take them run there.
//!
//! Python returns a *reference* instead: one piece with a pickle, the node's id, the result's id and [`SUFFIX`]. Every
//! other first piece ends with a full stop, as pickles do. `_protocol/pinned_results.py` is the other side.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use starling_client::CurrentNode;
use starling_core::ids::NodeId;
use starling_core::wire::PinKind;
use starling_runtime::executor::{is_cancelled, preparing, take_all_back};
use starling_runtime::value::Value;

use super::{POLL_INTERVAL, PinnedOutput};
use crate::error::HostError;
use crate::frame::Kind;
use crate::pool::PythonHost;
use crate::process::Process;
use crate::slot::{Outlet, Slot};
use crate::value::PyValue;

const SUFFIX: &[u8] = b"pinned";
/// The largest number of ids in one frame.
const RELEASED_MAX: usize = 4096;
/// The longest pause between two tries to get a busy process.
const RETRY_INTERVAL_MAX: Duration = Duration::from_millis(10);
/// The longest time that a task whose input is lost waits for the scheduler to take it back.
const RECALL_TIMEOUT: Duration = Duration::from_secs(10);

type ResultId = [u8; 16];

/// The place of a result that cannot be pickled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Reference {
    pub(crate) node: NodeId,
    id: ResultId,
}

/// The results that one process holds.
#[derive(Default)]
pub(crate) struct HeldResults {
    /// A thread polls these as long as there are any.
    outputs: Mutex<HashMap<ResultId, PinnedOutput>>,
    /// The number of tasks that wait for this very process.
    waiting: AtomicUsize,
    is_over_limit: AtomicBool,
}

impl Reference {
    /// `None` for an ordinary value.
    pub(crate) fn of(value: &PyValue) -> Option<Reference> {
        let (rest, id) = value.pieces().first()?.strip_suffix(SUFFIX)?.split_last_chunk()?;
        Some(Reference { node: NodeId(*rest.last_chunk()?), id: *id })
    }

    /// The first one among the inputs of a task.
    pub(crate) fn among(inputs: &[Arc<PyValue>]) -> Option<Reference> {
        inputs.iter().find_map(|input| Reference::of(input))
    }

    /// Has the slot's process keep the result as long as `value`, the output of the current task, is needed.
    pub(crate) fn pin(self, value: PyValue, slot: &Slot) -> Result<Value, HostError> {
        let node = CurrentNode::get().ok_or(HostError::NoPython)?;
        let (pinned, output) = PinnedOutput::new(&node, PinKind::Local, value).inspect_err(|_| self.release(slot))?;
        let (held, process, outlet) = match PythonHost::threads() {
            Some(threads) => (&threads.results, None, Arc::clone(&threads.outlet)),
            None => (&slot.process().results, Some(Arc::downgrade(slot.process())), slot.outlet()),
        };
        let mut outputs = held.outputs.lock();
        if outputs.is_empty() {
            let held = Arc::clone(held);
            std::thread::Builder::new()
                .name("python-results".to_owned())
                .spawn(move || held.poll(process.as_ref(), &outlet))?;
        }
        outputs.insert(self.id, pinned);
        Ok(output)
    }

    /// Has the slot's process drop a result that is not a task's output.
    pub(crate) fn release(self, slot: &Slot) {
        release(&[self.id], &PythonHost::threads().map_or_else(|| slot.outlet(), |it| Arc::clone(&it.outlet)));
    }

    /// Waits until the result's process is free. That does not count toward the time limit of the current task.
    pub(crate) fn take_process(self, host: &PythonHost) -> Result<Slot, HostError> {
        let has_result = |held: &HeldResults| held.outputs.lock().contains_key(&self.id);
        let held = host.of_node(self.node).iter().map(|it| Arc::clone(&it.results)).find(|it| has_result(it));
        let held = held.unwrap_or_default();
        take_all_back();
        held.waiting.fetch_add(1, Ordering::Relaxed);
        let (began, mut last_seen) = (Instant::now(), Instant::now());
        let taken = preparing(|| {
            loop {
                if is_cancelled() {
                    return Err(HostError::Cancelled);
                } else if has_result(&held) {
                    last_seen = Instant::now();
                    if let Some(slot) = host.take_idle_if(|process| Arc::ptr_eq(&process.results, &held)) {
                        return Ok(slot);
                    }
                } else if last_seen.elapsed() > RECALL_TIMEOUT {
                    return Err(HostError::InputLost);
                }
                std::thread::sleep((began.elapsed() / 4).min(RETRY_INTERVAL_MAX));
            }
        });
        held.waiting.fetch_sub(1, Ordering::Relaxed);
        taken
    }
}

impl HeldResults {
    pub(crate) fn is_empty(&self) -> bool {
        self.outputs.lock().is_empty()
    }

    /// True if a task waits for this process. Tasks that can run in any then leave it alone.
    pub(crate) fn is_awaited(&self) -> bool {
        self.waiting.load(Ordering::Relaxed) > 0
    }

    /// Notes that the process is killed for its memory, which the same results may cause again and again.
    pub(crate) fn set_over_limit(&self) {
        self.is_over_limit.store(true, Ordering::Relaxed);
    }

    /// Drops the results that are released or lost, until there are none. Those of threads have no process to lose.
    fn poll(&self, process: Option<&Weak<Process>>, outlet: &Outlet) {
        loop {
            std::thread::sleep(POLL_INTERVAL);
            // A task that has ended the process reports that first, so that its tries are counted.
            let is_lost = process.is_some_and(|process| {
                process
                    .upgrade()
                    .is_none_or(|it| !it.is_running() && (it.is_retired() || it.is_left() || !it.is_alive()))
            });
            let mut outputs = self.outputs.lock();
            // All are lost at once, or a task could get a new one with an old one.
            let is_lost = is_lost && outputs.values().all(|output| output.was_stored);
            let (ids, ended): (Vec<_>, Vec<_>) = outputs.extract_if(|_, output| output.poll_ended(is_lost)).unzip();
            let is_done = outputs.is_empty();
            drop(outputs);
            if is_lost && !ended.is_empty() && PythonHost::get().is_ok_and(|host| !host.is_closed()) {
                let results = ended.len();
                tracing::warn!(
                    results,
                    "results that cannot be pickled have lost their process, and are computed again"
                );
            }
            if self.is_over_limit.load(Ordering::Relaxed) {
                ended.iter().for_each(PinnedOutput::count_crash);
            }
            drop(ended);
            release(&ids, outlet);
            if is_done {
                return;
            }
        }
    }
}

fn release(ids: &[ResultId], outlet: &Outlet) {
    for ids in ids.chunks(RELEASED_MAX) {
        let mut writer = outlet.lock();
        // If this fails, the process has ended.
        let _ = writer.frame(Kind::Unpin, 0, ids.as_flattened(), None).and_then(|()| writer.flush());
    }
}
