//! Makes an input that many tasks take cost once: in the node, and in each of its Python processes.
//!
//! The node moves a value from another host into shared memory at its first use ([`share_received`]). A process may
//! keep what it has loaded from an input, under an id that the node sends as the number of the `Input` frame. The id
//! belongs to one [`PyValue`] in memory, so a recomputed or unspilled output gets a new one. When that value is
//! dropped, each process that has seen the id gets it in an `Unpin`. `python/starling/_worker/input_cache.py` is the
//! other side.

use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use starling_client::CurrentNode;
use starling_core::ids::TaskId;
use starling_runtime::store::Store;
use starling_runtime::task::TaskArgs;
use starling_runtime::value::Value;

use crate::frame::Kind;
use crate::slot::SharedFrameWriter;
use crate::socket::FrameWriter;
use crate::value::{PyValue, SHARED_BYTES_MIN};

/// The bit that tells an id from the number of a task.
const ID_BIT: u64 = 1 << 63;
/// A smaller pickle is too short for an object that is slow to load, and gets no id.
const IDENTIFIED_BYTES_MIN: usize = 32;
/// In a task with more inputs, small ones always share a frame, which has no ids.
pub(crate) const UNBATCHED_INPUTS_MAX: usize = 16;
/// The time for which releases are collected before they are sent.
const RELEASE_DELAY: Duration = Duration::from_millis(100);
/// The largest number of ids in one frame.
const RELEASED_MAX: usize = 4096;
const COPY_LOCKS: usize = 61;

/// The threads of one program may serve several node processes, so the ids of each start at a random number.
static NEXT_ID: LazyLock<AtomicU64> = LazyLock::new(|| AtomicU64::new(RandomState::new().hash_one(0)));

/// Decodes the encoded elements of the list argument `index`, in the store too. A large one moves to shared memory.
pub(crate) fn share_received(args: &mut TaskArgs, index: usize) {
    args.for_each_encoded(index, |task, value| {
        if let Some(live) = CurrentNode::get().and_then(|node| decode_stored(node.store(), task)) {
            *value = live;
        }
    });
}

/// The live form of an output, which replaces the encoded one. `None` if it is not in memory, or not a Python value.
fn decode_stored(store: &Store, task: TaskId) -> Option<Value> {
    // Tasks that start together wait for one copy.
    static COPYING: [Mutex<()>; COPY_LOCKS] = [const { Mutex::new(()) }; COPY_LOCKS];
    let is_large = store.nbytes_of(task) >= SHARED_BYTES_MIN as u64;
    let _copying = is_large.then(|| COPYING[task.index as usize % COPY_LOCKS].lock());
    let encoded = match store.get_in_memory(task)? {
        Value::Encoded(encoded) => encoded,
        live @ Value::Live(_) => return Some(live),
    };
    let live = Value::live(encoded.decode::<PyValue>().ok()?.into_shared());
    store.replace_decoded(task, &encoded, live.clone());
    Some(live)
}

/// What processes know of one value in memory. It is not part of the value: a clone has a new one, and all are equal.
#[derive(Default)]
pub(crate) struct InputIdentity {
    was_sent: AtomicBool,
    /// Zero until a process gets it.
    id: AtomicU64,
    /// The queues of the processes that have got the id.
    recipients: Mutex<Vec<Arc<ReleaseQueue>>>,
}

impl InputIdentity {
    /// True if an earlier task has taken the value.
    pub(crate) fn was_sent(&self) -> bool {
        self.was_sent.load(Ordering::Relaxed)
    }

    /// Records that a task takes the value, unless that is too small for an id.
    pub(crate) fn mark_sent(value: &PyValue) {
        if value.nbytes() >= IDENTIFIED_BYTES_MIN {
            value.identity.was_sent.store(true, Ordering::Relaxed);
        }
    }

    /// Returns the id, and arranges for its release through `queue`.
    fn id_for(&self, queue: &Arc<ReleaseQueue>) -> u64 {
        let mut recipients = self.recipients.lock();
        if recipients.is_empty() {
            self.id.store(NEXT_ID.fetch_add(1, Ordering::Relaxed) | ID_BIT, Ordering::Relaxed);
        }
        if !recipients.iter().any(|other| other.frame_writer.ptr_eq(&queue.frame_writer)) {
            recipients.retain(|other| other.frame_writer.strong_count() > 0);
            recipients.push(Arc::clone(queue));
        }
        self.id.load(Ordering::Relaxed)
    }
}

impl Drop for InputIdentity {
    fn drop(&mut self) {
        let id = *self.id.get_mut();
        self.recipients.get_mut().drain(..).for_each(|queue| queue.push(id));
    }
}

impl Clone for InputIdentity {
    fn clone(&self) -> InputIdentity {
        InputIdentity::default()
    }
}

impl PartialEq for InputIdentity {
    fn eq(&self, _: &InputIdentity) -> bool {
        true
    }
}

impl Eq for InputIdentity {}

impl fmt::Debug for InputIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("InputIdentity").field(&self.id).finish()
    }
}

/// Numbers the input frames of one process. It gives no ids before [`InputIds::release_through`].
#[derive(Default)]
pub(crate) struct InputIds(OnceLock<Arc<ReleaseQueue>>);

impl InputIds {
    /// Sets the socket on which the process learns of dropped values.
    pub(crate) fn release_through(&self, frame_writer: &SharedFrameWriter) {
        self.0.get_or_init(|| {
            Arc::new(ReleaseQueue { frame_writer: Arc::downgrade(frame_writer), ids: Mutex::default() })
        });
    }

    /// The number of a frame of the task with this number: the id of its input, if that gets one.
    pub(crate) fn frame_number(&self, kind: Kind, value: Option<&PyValue>, task: u64) -> u64 {
        match (value, self.0.get()) {
            (Some(value), Some(queue)) if kind == Kind::Input && value.nbytes() >= IDENTIFIED_BYTES_MIN => {
                value.identity.id_for(queue)
            }
            _ => task,
        }
    }
}

/// The ids of dropped values that a process does not know of yet. It has at most one for each input that it has got.
struct ReleaseQueue {
    frame_writer: Weak<Mutex<FrameWriter>>,
    /// `Some` while a thread sends them.
    ids: Mutex<Option<Vec<u64>>>,
}

impl ReleaseQueue {
    /// Never blocks on the socket, which a process does not read while it runs a task.
    fn push(self: Arc<ReleaseQueue>, id: u64) {
        let mut ids = self.ids.lock();
        if let Some(ids) = &mut *ids {
            ids.push(id);
        } else if self.frame_writer.strong_count() > 0 {
            let queue = Arc::clone(&self);
            // Without the thread, the value stays in the process's cache until others evict it.
            let thread = std::thread::Builder::new().name("python-inputs".to_owned()).spawn(move || queue.send_all());
            *ids = thread.is_ok().then(|| vec![id]);
        }
    }

    fn send_all(&self) {
        loop {
            std::thread::sleep(RELEASE_DELAY);
            let ids = {
                let mut queued = self.ids.lock();
                let Some(ids) = queued.take().filter(|ids| !ids.is_empty()) else { return };
                *queued = Some(Vec::new());
                ids
            };
            let Some(frame_writer) = self.frame_writer.upgrade() else { continue };
            for ids in ids.chunks(RELEASED_MAX) {
                let body: Vec<u8> = ids.iter().flat_map(|id| u128::from(*id).to_le_bytes()).collect();
                let mut writer = frame_writer.lock();
                // If this fails, the process has exited.
                let _ = writer.frame(Kind::Unpin, 0, &body, None).and_then(|()| writer.flush());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use starling_core::ids::JobId;
    use starling_runtime::value::{Encoded, shared};

    use super::*;
    use crate::socket::{FrameReader, Received};

    fn connected() -> (InputIds, SharedFrameWriter, FrameReader) {
        let (left, right) = UnixStream::pair().unwrap();
        let (ids, frame_writer) = (InputIds::default(), Arc::new(Mutex::new(FrameWriter::new(left))));
        ids.release_through(&frame_writer);
        (ids, frame_writer, FrameReader::new(right))
    }

    fn value(nbytes: usize) -> PyValue {
        PyValue::of(vec![7; nbytes].into())
    }

    #[test]
    fn a_value_keeps_its_id_and_an_equal_one_has_another() {
        let (ids, _frame_writer, _reader) = connected();
        let first = value(100);
        let numbers = [&first, &first, &first.clone(), &value(5)].map(|it| ids.frame_number(Kind::Input, Some(it), 9));
        assert!(numbers[0] == numbers[1] && numbers[0] != numbers[2] && numbers[0] >= ID_BIT, "{numbers:?}");
        assert_eq!((numbers[3], ids.frame_number(Kind::Run, Some(&first), 9)), (9, 9));
    }

    #[test]
    fn each_process_learns_once_that_a_value_was_dropped() {
        let (mut processes, input) = ([connected(), connected()], value(100));
        let numbers = [0, 1, 0].map(|index| processes[index].0.frame_number(Kind::Input, Some(&input), 1));
        drop(input);
        for (_, _, reader) in &mut processes {
            let Received::Frame(frame) = reader.next().unwrap() else { panic!("the socket has closed") };
            assert_eq!((frame.kind, &frame.body[..]), (Kind::Unpin, &u128::from(numbers[0]).to_le_bytes()[..]));
        }
    }

    #[test]
    fn tasks_that_start_together_share_one_copy_of_a_received_value() {
        let (store, task) = (Store::unlimited(), TaskId::new(JobId(1), 0));
        store.insert(task, Value::Encoded(Encoded::of(&value(4 << 20)).unwrap())).unwrap();
        let decode = || decode_stored(&store, task).unwrap().get::<PyValue>().unwrap();
        let values =
            std::thread::scope(|scope| [(); 4].map(|()| scope.spawn(decode)).map(|thread| thread.join().unwrap()));
        assert!(values.iter().all(|each| Arc::ptr_eq(each, &values[0])));
        assert_eq!(*values[0], value(4 << 20));
        assert_eq!(shared::shared_location(&values[0].pieces()[0].0).is_some(), shared::can_map());
    }
}
