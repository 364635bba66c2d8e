//! The set-up calls of a worker, in order. Each process runs those that it has not seen before its next task.
//!
//! A call of `client.run` concerns the workers that are there, and holds until a restart. A *lasting* call also holds
//! after a restart, and for workers that join later: the ledger has those, and a worker reads them before it starts its
//! first process.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling_client::coordination::{CoordinationError, Variable};
use starling_client::{Cluster, CurrentNode};
use starling_runtime::executor::is_cancelled;
use tokio::runtime::Handle;

use crate::error::HostError;
use crate::lock;
use crate::value::PyValue;

/// The largest number of calls in the list. A new process runs them all.
pub(crate) const CALLS_MAX: usize = 1_000;
/// The largest size of these calls together, in bytes.
pub(crate) const BYTES_MAX: usize = 256 * 1024 * 1024;
/// The largest number of equal calls in the list. A program that makes more is watching or tidying its workers.
const EQUAL_MAX: usize = 16;
/// The name of the variable with the lasting calls, and of the lock under which it is changed.
const LASTING: &str = "starling.python.setup";
/// The longest time for one try to read that variable, and the pause after one that has failed.
const READ_TIMEOUT: Duration = Duration::from_secs(15);
const READ_PAUSE: Duration = Duration::from_millis(250);

/// A call with its inputs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SetUpCall {
    pub(crate) call: PyValue,
    pub(crate) inputs: Vec<PyValue>,
    /// The id of a lasting call, which its client has chosen.
    pub(crate) lasting: Option<String>,
}

impl SetUpCall {
    fn nbytes(&self) -> usize {
        self.call.nbytes() + self.inputs.iter().map(PyValue::nbytes).sum::<usize>()
    }

    /// Stores a lasting call for the workers that join later.
    pub(crate) async fn store(self, cluster: &Cluster) -> Result<(), CoordinationError> {
        let guard = cluster.lock(LASTING).acquire().await?;
        let mut calls = lasting(cluster).try_get().await?.unwrap_or_default();
        calls.push(self);
        lasting(cluster).set(&calls).await?;
        guard.release().await.map(drop)
    }
}

fn lasting(cluster: &Cluster) -> Variable<Vec<SetUpCall>> {
    cluster.variable(LASTING)
}

/// The calls of a worker.
#[derive(Default)]
pub(crate) struct SetUpList {
    /// The calls with their numbers, which rise.
    calls: Mutex<Vec<(u64, Arc<SetUpCall>)>>,
    /// The number of the last call that was added.
    last: AtomicU64,
    /// The number of restarts, which changes under the lock of the calls.
    restarts: AtomicU64,
    /// True once the list has the lasting calls of the ledger.
    has_lasting: AtomicBool,
}

/// The part of the list that a process has run.
#[derive(Default)]
pub(crate) struct SetUpProgress {
    /// It has run all calls up to this number.
    seen: AtomicU64,
    /// The number of a later call that it has run as the first process.
    first_to_run: AtomicU64,
}

impl SetUpList {
    /// True if the process has run all calls.
    pub(crate) fn is_seen(&self, progress: &SetUpProgress) -> bool {
        progress.seen.load(Ordering::Acquire) == self.last.load(Ordering::Acquire)
    }

    /// Takes the next call that the process has to run.
    pub(crate) fn next_for(&self, progress: &SetUpProgress) -> Option<Arc<SetUpCall>> {
        if self.is_seen(progress) {
            return None;
        }
        let calls = lock(&self.calls);
        let (seen, ran) = (progress.seen.load(Ordering::Acquire), progress.first_to_run.load(Ordering::Acquire));
        let next = calls.iter().find(|(number, _)| *number > seen && *number != ran);
        progress.seen.store(next.map_or(self.last.load(Ordering::Acquire), |(number, _)| *number), Ordering::Release);
        next.map(|(_, call)| Arc::clone(call))
    }

    /// True if the list has the lasting call with this id.
    pub(crate) fn has(&self, id: &str) -> bool {
        lock(&self.calls).iter().any(|(_, call)| call.lasting.as_deref() == Some(id))
    }

    pub(crate) fn restarts(&self) -> u64 {
        self.restarts.load(Ordering::Acquire)
    }

    /// Adds a call that this process has begun after so many `restarts`. In a full list, calls that are repeated later
    /// make room. Returns false if there is none.
    pub(crate) fn push(&self, call: SetUpCall, progress: &SetUpProgress, restarts: u64) -> bool {
        let mut calls = lock(&self.calls);
        if call.lasting.is_none() && restarts != self.restarts() {
            return true;
        }
        let equal: Vec<usize> = (0..calls.len()).filter(|at| *calls[*at].1 == call).collect();
        if equal.len() >= EQUAL_MAX {
            calls.remove(equal[0]);
        }
        let is_full = |calls: &[(u64, Arc<SetUpCall>)]| {
            calls.len() >= CALLS_MAX || calls.iter().map(|it| it.1.nbytes()).sum::<usize>() + call.nbytes() > BYTES_MAX
        };
        while call.lasting.is_none() && is_full(&calls) {
            let is_repeated =
                |at: &usize| *calls[*at].1 == call || calls[at + 1..].iter().any(|it| it.1 == calls[*at].1);
            let Some(at) = (0..calls.len()).find(is_repeated) else { return false };
            calls.remove(at);
        }
        let number = self.last.fetch_add(1, Ordering::AcqRel) + 1;
        progress.first_to_run.store(number, Ordering::Release);
        calls.push((number, Arc::new(call)));
        true
    }

    /// Removes all calls but the lasting ones.
    pub(crate) fn restart(&self) {
        let mut calls = lock(&self.calls);
        calls.retain(|(_, call)| call.lasting.is_some());
        self.restarts.fetch_add(1, Ordering::AcqRel);
    }

    /// Adds the lasting calls of the ledger, the first time that this is called. Waits for a leader.
    pub(crate) fn read_lasting(&self, node: &CurrentNode) -> Result<(), HostError> {
        while !self.has_lasting.load(Ordering::Acquire) {
            let reading = async {
                let cluster = node.connect_apart().await.ok()?;
                Some(lasting(&cluster).try_get().await)
            };
            let read = Handle::current().block_on(async { tokio::time::timeout(READ_TIMEOUT, reading).await });
            match read.ok().flatten() {
                Some(Ok(calls)) => self.add_lasting(calls.unwrap_or_default()),
                None | Some(Err(CoordinationError::SchedulerLost(_))) if is_cancelled() => {
                    return Err(HostError::Cancelled);
                }
                None | Some(Err(CoordinationError::SchedulerLost(_))) => std::thread::sleep(READ_PAUSE),
                Some(Err(error)) => {
                    tracing::warn!(%error, "the lasting set-up calls cannot be read: the next process tries again");
                    break;
                }
            }
        }
        Ok(())
    }

    fn add_lasting(&self, stored: Vec<SetUpCall>) {
        let mut calls = lock(&self.calls);
        for call in stored {
            if calls.iter().all(|(_, known)| known.lasting != call.lasting) {
                calls.push((self.last.fetch_add(1, Ordering::AcqRel) + 1, Arc::new(call)));
            }
        }
        self.has_lasting.store(true, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(text: &str) -> SetUpCall {
        let lasting = text.starts_with("lasting").then(|| text.to_owned());
        SetUpCall { call: PyValue::of(text.to_owned().into()), inputs: Vec::new(), lasting }
    }

    fn unseen(list: &SetUpList, progress: &SetUpProgress) -> Vec<SetUpCall> {
        std::iter::from_fn(|| list.next_for(progress)).map(|call| (*call).clone()).collect()
    }

    #[test]
    fn each_process_runs_each_call_once_and_in_order() {
        let (list, [one, other, new]) = (SetUpList::default(), [(); 3].map(|()| SetUpProgress::default()));
        list.push(call("a"), &one, 0);
        list.push(call("b"), &other, 0);
        let expected = [vec![call("b")], vec![call("a")], vec![call("a"), call("b")]];
        assert_eq!([&one, &other, &new].map(|progress| unseen(&list, progress)), expected);
        assert!([one, other, new].iter().all(|progress| list.is_seen(progress)));
    }

    #[test]
    fn only_lasting_calls_outlive_a_restart() {
        let list = SetUpList::default();
        for text in ["a", "lasting", "b"] {
            list.push(call(text), &SetUpProgress::default(), 0);
        }
        list.add_lasting(vec![call("lasting")]);
        list.restart();
        list.push(call("begun before"), &SetUpProgress::default(), 0);
        assert_eq!(unseen(&list, &SetUpProgress::default()), [call("lasting")]);
    }

    #[test]
    fn a_call_that_is_made_all_the_time_is_repeated_only_some_times() {
        let (list, first) = (SetUpList::default(), SetUpProgress::default());
        assert!((0..100).all(|_| list.push(call("collect"), &first, 0)));
        assert_eq!(unseen(&list, &SetUpProgress::default()).len(), EQUAL_MAX);
    }

    #[test]
    fn a_full_list_drops_only_calls_that_are_repeated() {
        let (list, first) = (SetUpList::default(), SetUpProgress::default());
        assert!((0..CALLS_MAX).all(|number| list.push(call(&number.to_string()), &first, 0)));
        assert_eq!([call("new"), call("7")].map(|call| list.push(call, &first, 0)), [false, true]);
        let calls = unseen(&list, &SetUpProgress::default());
        assert_eq!((calls.len(), &calls[7], calls.last()), (CALLS_MAX, &call("8"), Some(&call("7"))));
    }
}
