//! Unpicklable results. They stay in their process, and their dependents run there.
//!
//! Python returns a *reference* instead: one buffer with a pickle, the node id, the result id and [`SUFFIX`]. The first
//! buffer of any other value ends with `.`, pickle's STOP opcode. `_protocol/pinned_results.py` is the other side.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use starling_client::CurrentNode;
use starling_core::ids::NodeId;
use starling_core::wire::PinKind;
use starling_runtime::executor::{is_cancelled, preparing, recall_forwarded_tasks};
use starling_runtime::value::Value;

use super::{POLL_INTERVAL, PinnedOutput};
use crate::error::HostError;
use crate::frame::Kind;
use crate::pool::PythonHost;
use crate::process::Process;
use crate::slot::{SharedFrameWriter, Slot};
use crate::value::PyValue;

const SUFFIX: &[u8] = b"pinned";
/// The largest number of ids in one frame.
const RELEASED_MAX: usize = 4096;
/// The maximum interval between attempts to acquire a busy process.
const RETRY_INTERVAL_MAX: Duration = Duration::from_millis(10);
/// How long a task whose input is lost waits for the scheduler to recall it.
const RECALL_TIMEOUT: Duration = Duration::from_secs(10);

type ResultId = [u8; 16];

/// The location of an unpicklable result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Reference {
    pub(crate) node: NodeId,
    id: ResultId,
}

/// The results that one process holds.
#[derive(Default)]
pub(crate) struct PinnedResults {
    /// A thread polls these as long as there are any.
    outputs: Mutex<HashMap<ResultId, PinnedOutput>>,
    /// The number of tasks that wait for this specific process.
    waiters: AtomicUsize,
    is_over_limit: AtomicBool,
}

impl Reference {
    /// `None` for an ordinary value.
    pub(crate) fn of(value: &PyValue) -> Option<Reference> {
        let (rest, id) = value.pieces().first()?.strip_suffix(SUFFIX)?.split_last_chunk()?;
        Some(Reference { node: NodeId(*rest.last_chunk()?), id: *id })
    }

    /// The first reference among the inputs of a task.
    pub(crate) fn among(inputs: &[Arc<PyValue>]) -> Option<Reference> {
        inputs.iter().find_map(|input| Reference::of(input))
    }

    /// Keeps the result in the slot's process as long as `value`, the output of the current task, is needed.
    pub(crate) fn pin(self, value: PyValue, slot: &Slot) -> Result<Value, HostError> {
        let node = CurrentNode::get().ok_or(HostError::NoPython)?;
        let (pinned, output) = PinnedOutput::new(&node, PinKind::Local, value).inspect_err(|_| self.release(slot))?;
        let (pinned_results, process, frame_writer) = match PythonHost::threads() {
            Some(threads) => (&threads.results, None, Arc::clone(&threads.frame_writer)),
            None => (&slot.process().results, Some(Arc::downgrade(slot.process())), slot.frame_writer()),
        };
        let mut outputs = pinned_results.outputs.lock();
        if outputs.is_empty() {
            let pinned_results = Arc::clone(pinned_results);
            std::thread::Builder::new()
                .name("python-results".to_owned())
                .spawn(move || pinned_results.poll(process.as_ref(), &frame_writer))?;
        }
        outputs.insert(self.id, pinned);
        Ok(output)
    }

    /// Makes the slot's process drop a result that is not a task's output.
    pub(crate) fn release(self, slot: &Slot) {
        release(
            &[self.id],
            &PythonHost::threads().map_or_else(|| slot.frame_writer(), |threads| Arc::clone(&threads.frame_writer)),
        );
    }

    /// Waits until the result's process is free. That does not count toward the time limit of the current task.
    pub(crate) fn take_process(self, host: &PythonHost) -> Result<Slot, HostError> {
        let has_result = |pinned_results: &PinnedResults| pinned_results.outputs.lock().contains_key(&self.id);
        let pinned_results = host
            .processes_on(self.node)
            .iter()
            .map(|process| Arc::clone(&process.results))
            .find(|pinned_results| has_result(pinned_results));
        let pinned_results = pinned_results.unwrap_or_default();
        recall_forwarded_tasks();
        pinned_results.waiters.fetch_add(1, Ordering::Relaxed);
        let (started, mut last_seen) = (Instant::now(), Instant::now());
        let acquired = preparing(|| {
            loop {
                if is_cancelled() {
                    return Err(HostError::Cancelled);
                } else if has_result(&pinned_results) {
                    last_seen = Instant::now();
                    if let Some(slot) = host.acquire_idle_if(|process| Arc::ptr_eq(&process.results, &pinned_results)) {
                        return Ok(slot);
                    }
                } else if last_seen.elapsed() > RECALL_TIMEOUT {
                    return Err(HostError::InputLost);
                }
                std::thread::sleep((started.elapsed() / 4).min(RETRY_INTERVAL_MAX));
            }
        });
        pinned_results.waiters.fetch_sub(1, Ordering::Relaxed);
        acquired
    }
}

impl PinnedResults {
    pub(crate) fn is_empty(&self) -> bool {
        self.outputs.lock().is_empty()
    }

    /// True if a task waits for this process. Tasks that can run anywhere then avoid it.
    pub(crate) fn has_waiters(&self) -> bool {
        self.waiters.load(Ordering::Relaxed) > 0
    }

    /// Records that the process was killed for its memory use, which the same results may cause repeatedly.
    pub(crate) fn set_over_limit(&self) {
        self.is_over_limit.store(true, Ordering::Relaxed);
    }

    /// Drops released and lost results until none is left. With threads, `process` is `None` and nothing is lost.
    fn poll(&self, process: Option<&Weak<Process>>, frame_writer: &SharedFrameWriter) {
        loop {
            std::thread::sleep(POLL_INTERVAL);
            // A task that crashed the process reports that first, so that its attempts are counted.
            let is_lost = process.is_some_and(|process| {
                process.upgrade().is_none_or(|process| {
                    !process.is_running()
                        && (process.is_retired() || process.has_abandoned_task() || !process.is_alive())
                })
            });
            let mut outputs = self.outputs.lock();
            // All results are lost together, or a task could get a mix of recomputed and stale inputs.
            let is_lost = is_lost && outputs.values().all(|output| output.was_stored);
            let (ids, released): (Vec<_>, Vec<_>) =
                outputs.extract_if(|_, output| output.should_release(is_lost)).unzip();
            let is_done = outputs.is_empty();
            drop(outputs);
            if is_lost && !released.is_empty() && PythonHost::get().is_ok_and(|host| !host.is_closed()) {
                let results = released.len();
                tracing::warn!(results, "unpicklable results were lost with their process, and will be recomputed");
            }
            if self.is_over_limit.load(Ordering::Relaxed) {
                released.iter().for_each(PinnedOutput::count_crash);
            }
            drop(released);
            release(&ids, frame_writer);
            if is_done {
                return;
            }
        }
    }
}

fn release(ids: &[ResultId], frame_writer: &SharedFrameWriter) {
    for ids in ids.chunks(RELEASED_MAX) {
        let mut writer = frame_writer.lock();
        // If this fails, the process has exited.
        let _ = writer.frame(Kind::Unpin, 0, ids.as_flattened(), None).and_then(|()| writer.flush());
    }
}
