//! The running handlers of a node. It logs those that are stuck, and ends the one whose thread has crashed.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, timeout};

use super::Ownership;
use super::run::Run;

/// The time after which a handler counts as stuck. It is logged then, and whenever its time has doubled.
const STUCK_AFTER: Duration = Duration::from_secs(10);
/// The time after which a handler makes its shard a poor choice for a move.
const BUSY_AFTER: Duration = Duration::from_millis(100);
/// The largest number of stuck handlers that are logged at a time.
const LOGGED_MAX: usize = 10;
/// The time for the answer of a volatile entity to leave a process that is about to die.
const SEND_DELAY: Duration = Duration::from_millis(100);

thread_local! {
    /// It has no destructor, so a signal handler may read it.
    static POLLED: Cell<u64> = const { Cell::new(0) };
}

/// Identifies the handler that this thread is polling, for [`report_crash`](crate::embed::EntityService::report_crash).
/// It is 0 if there is none. The function is async-signal-safe.
pub fn polled_handler() -> u64 {
    POLLED.get()
}

/// The runs of a node by their numbers, so the oldest first.
pub(crate) struct Runs {
    running: Mutex<BTreeMap<u64, Running>>,
    /// For each type, the numbers of ended runs and of failed ones.
    counts: Vec<[AtomicU64; 2]>,
    last_attempt: Semaphore,
}

struct Running {
    run: Arc<Run>,
    started: Instant,
    logged_after: Duration,
}

impl Runs {
    pub(super) fn new(types: usize) -> Runs {
        Runs {
            running: Mutex::default(),
            counts: (0..types).map(|_| Default::default()).collect(),
            last_attempt: Semaphore::new(1),
        }
    }

    /// Lets last attempts run one at a time, so that one which kills the process takes no other with it.
    pub(super) async fn wait_for_turn(&self) -> Option<SemaphorePermit<'_>> {
        timeout(STUCK_AFTER, self.last_attempt.acquire()).await.ok()?.ok()
    }

    /// Polls the program's code of a run.
    pub(super) async fn track<T>(&self, run: &Arc<Run>, handler: impl Future<Output = T>) -> T {
        /// Unique in the process, which may have several nodes.
        static LAST_NUMBER: AtomicU64 = AtomicU64::new(0);
        struct Untrack<'a>(&'a Runs, u64);
        impl Drop for Untrack<'_> {
            fn drop(&mut self) {
                let _running = self.0.running.lock().remove(&self.1);
            }
        }
        let number = LAST_NUMBER.fetch_add(1, Ordering::Relaxed) + 1;
        let running = Running { run: Arc::clone(run), started: Instant::now(), logged_after: Duration::ZERO };
        self.running.lock().insert(number, running);
        let (_untrack, mut handler) = (Untrack(self, number), pin!(handler));
        poll_fn(|task| {
            POLLED.set(number);
            let polled = handler.as_mut().poll(task);
            POLLED.set(0);
            polled
        })
        .await
    }

    pub(super) fn count(&self, type_index: usize, has_failed: bool) {
        let [ended, failed] = &self.counts[type_index];
        ended.fetch_add(1, Ordering::Relaxed);
        if has_failed {
            failed.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(super) fn ended(&self, type_index: usize) -> u64 {
        self.counts[type_index][0].load(Ordering::Relaxed)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.running.lock().is_empty()
    }

    /// The index of the type and the shard, for each shard that has a slow handler.
    pub(crate) fn busy_shards(&self) -> Vec<(u32, u8)> {
        let (running, now) = (self.running.lock(), Instant::now());
        let slow = running.values().take_while(|running| now.saturating_duration_since(running.started) >= BUSY_AFTER);
        let fences = slow.map(|running| running.run.ownership.fence);
        Vec::from_iter(fences.map(|fence| (fence.type_index, fence.shard)).collect::<BTreeSet<_>>())
    }

    /// The numbers of a type's ended, failed and stuck runs.
    pub(super) fn counts(&self, type_index: usize) -> [u64; 3] {
        let [ended, failed] = self.counts[type_index].each_ref().map(|count| count.load(Ordering::Relaxed));
        let running = self.running.lock();
        let stuck = running.values().take_while(|running| running.started.elapsed() >= STUCK_AFTER);
        [ended, failed, stuck.filter(|running| running.run.ownership.type_index() == type_index).count() as u64]
    }

    pub(super) fn of_shard(&self, ownership: &Arc<Ownership>) -> Vec<Arc<Run>> {
        let running = self.running.lock();
        let runs = running.values().filter(|running| Arc::ptr_eq(&running.run.ownership, ownership));
        runs.map(|running| Arc::clone(&running.run)).collect()
    }

    pub(super) fn log_stuck(&self, now: Instant) {
        let mut running = self.running.lock();
        let stuck = running.values_mut().take_while(|running| now - running.started >= STUCK_AFTER);
        for running in stuck.filter(|running| now - running.started >= 2 * running.logged_after).take(LOGGED_MAX) {
            running.logged_after = now - running.started;
            tracing::warn!(
                entity = %running.run.entity(),
                message_type = ?running.run.cause.name(),
                seconds = running.logged_after.as_secs(),
                "a handler is still running, and its entity handles nothing else; `Entity::HANDLER_TIMEOUT` sets a limit"
            );
        }
    }

    /// Fails a run whose thread will never continue, and waits until that is committed.
    pub(crate) async fn end_crashed(&self, number: u64, reason: &str) {
        let Some(Running { run, .. }) = self.running.lock().remove(&number) else { return };
        run.finish(Err(run.crash_error(reason)), true).await;
        match run.is_durable() {
            true => drop(run.node.host.committer.commit_and_wait(&run.ownership, &run.key, &run.record).await),
            false => sleep(SEND_DELAY).await,
        }
    }
}
