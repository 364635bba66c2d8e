//! A worker's ordered log of setup calls. Each process replays the calls that it has missed before its next task.
//!
//! A `client.run` call applies to the current workers, until a restart. A [plugin's](crate::plugins) call applies until
//! the plugin is unregistered, when the processes that ran it tear it down.
//!
//! A process in which a call has failed runs no task of that call's [origin](crate::origin).

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use starling_core::failure::FailureCause;
use starling_core::ids::JobId;

use crate::origin;
use crate::plugins::Plugin;
use crate::value::PyValue;

/// The largest number of calls of `client.run` in the list. A new process runs them all.
pub(crate) const CALLS_MAX: usize = 1_000;
/// The largest size of these calls together, in bytes.
pub(crate) const BYTES_MAX: usize = 256 * 1024 * 1024;
/// The maximum number of identical calls in the list. More than that indicates periodic monitoring or cleanup.
const DUPLICATES_MAX: usize = 16;
/// After a set-up has failed in a second process too, no process is started for its tasks for this long.
const RETRY_BACKOFF: Duration = Duration::from_secs(5);

/// A call with its inputs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SetUpCall {
    pub(crate) call: PyValue,
    pub(crate) inputs: Vec<PyValue>,
}

impl SetUpCall {
    fn without_inputs(call: PyValue) -> Arc<SetUpCall> {
        Arc::new(SetUpCall { call, inputs: Vec::new() })
    }

    fn nbytes(&self) -> usize {
        self.call.nbytes() + self.inputs.iter().map(PyValue::nbytes).sum::<usize>()
    }
}

struct SetupEntry {
    /// The version of the list that has added the call.
    number: u64,
    call: Arc<SetUpCall>,
    /// `None` for a call of `client.run`.
    plugin: Option<Plugin>,
    /// The origin of the tasks that depend on the call. `None` if none does, or if a client of protocol 15 made it.
    dependents: Option<JobId>,
}

/// A call that a process has yet to run.
pub(crate) struct PendingCall {
    pub(crate) call: Arc<SetUpCall>,
    pub(crate) purpose: Purpose,
}

/// Why a process runs a call. The numbers identify the call in the list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    RepeatRun(u64),
    SetUpPlugin(u64),
    TearDownPlugin,
}

/// What has become of a call that was offered to the list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pushed {
    /// The call has this number.
    Listed(u64),
    /// The worker was restarted during the call.
    Obsolete,
    /// The list is full.
    Dropped,
}

/// The calls of a worker.
#[derive(Default)]
pub(crate) struct SetupLog {
    calls: Mutex<Vec<SetupEntry>>,
    /// Incremented whenever there is something new to run. Like `restarts`, it changes only while `calls` is locked.
    version: AtomicU64,
    restarts: AtomicU64,
    /// The origins whose set-up has lately failed in a second process too, each with the end of its backoff.
    backoffs: Mutex<BTreeMap<Option<JobId>, Instant>>,
}

/// How much of the list a process has run.
#[derive(Default)]
pub(crate) struct SetupProgress {
    /// The latest version of the list that the process has run completely.
    applied_version: AtomicU64,
    /// The numbers of the calls that the process has run, each with its teardown call if it belongs to a plugin.
    applied: Mutex<BTreeMap<u64, Option<PyValue>>>,
    /// Held by the thread that runs calls, if several threads share this progress.
    pub(crate) replay_lock: Mutex<()>,
    /// The errors of the applied calls that have failed, by their numbers.
    failures: Mutex<BTreeMap<u64, FailureCause>>,
    /// The error of a preload or of the program's script, on which all tasks depend.
    start_failure: OnceLock<FailureCause>,
    /// True if there may be a failure of either kind. Tasks read only this.
    has_failures: AtomicBool,
}

impl SetupProgress {
    pub(crate) fn has_failures(&self) -> bool {
        self.has_failures.load(Ordering::Acquire)
    }

    pub(crate) fn record_start_failure(&self, message: &str) {
        self.start_failure.get_or_init(|| FailureCause::Error { message: message.to_owned(), sources: Vec::new() });
        self.has_failures.store(true, Ordering::Release);
    }

    /// The error of the call with this number, if it has failed.
    pub(crate) fn failure_of(&self, number: u64) -> Option<FailureCause> {
        self.failures.lock().get(&number).cloned()
    }
}

impl SetupLog {
    /// True if the process has run all calls.
    pub(crate) fn is_caught_up(&self, progress: &SetupProgress) -> bool {
        progress.applied_version.load(Ordering::Acquire) == self.version.load(Ordering::Acquire)
    }

    /// Takes the next call that the process has to run. Teardowns come first.
    pub(crate) fn next_call_for(&self, progress: &SetupProgress) -> Option<PendingCall> {
        if self.is_caught_up(progress) {
            return None;
        }
        let (calls, mut applied) = (self.calls.lock(), progress.applied.lock());
        let mut numbers: Vec<u64> = calls.iter().map(|entry| entry.number).collect();
        numbers.sort_unstable();
        let teardown = applied
            .extract_if(.., |number, _| numbers.binary_search(number).is_err())
            .find_map(|(_, teardown)| teardown);
        if let Some(teardown) = teardown {
            return Some(PendingCall { call: SetUpCall::without_inputs(teardown), purpose: Purpose::TearDownPlugin });
        }
        let Some(next) = calls.iter().find(|entry| !applied.contains_key(&entry.number)) else {
            let mut failures = progress.failures.lock();
            failures.retain(|number, _| applied.contains_key(number));
            let has_failures = !failures.is_empty() || progress.start_failure.get().is_some();
            progress.has_failures.store(has_failures, Ordering::Release);
            progress.applied_version.store(self.version.load(Ordering::Acquire), Ordering::Release);
            return None;
        };
        applied.insert(next.number, next.plugin.as_ref().map(|plugin| plugin.teardown.clone()));
        let purpose = if next.plugin.is_some() { Purpose::SetUpPlugin } else { Purpose::RepeatRun };
        Some(PendingCall { call: Arc::clone(&next.call), purpose: purpose(next.number) })
    }

    /// Records the outcome of a call from [`SetupLog::next_call_for`].
    pub(crate) fn record(&self, progress: &SetupProgress, purpose: Purpose, failure: Option<FailureCause>) {
        let (Purpose::RepeatRun(number) | Purpose::SetUpPlugin(number)) = purpose else { return };
        let (calls, mut applied, mut failures) = (self.calls.lock(), progress.applied.lock(), progress.failures.lock());
        let has_dependents = calls.iter().any(|entry| entry.number == number && entry.dependents.is_some());
        match failure {
            Some(cause) if has_dependents => {
                failures.insert(number, cause);
                progress.has_failures.store(true, Ordering::Release);
            }
            None if matches!(purpose, Purpose::SetUpPlugin(_)) => {
                // This plugin may have provided a module that a failed one lacked, so those are asked again.
                for entry in calls.iter().filter(|entry| entry.plugin.is_some()) {
                    if failures.remove(&entry.number).is_some() {
                        applied.remove(&entry.number);
                    }
                }
            }
            _ => {}
        }
    }

    /// The reason why the process cannot run a task of this origin, if there is one.
    pub(crate) fn failure_for(&self, progress: &SetupProgress, origin: Option<JobId>) -> Option<FailureCause> {
        if !progress.has_failures() {
            return None;
        }
        progress.start_failure.get().cloned().or_else(|| {
            let calls = self.calls.lock();
            let mut needed = calls.iter().filter(|entry| entry.dependents == origin);
            needed.find_map(|entry| progress.failure_of(entry.number))
        })
    }

    /// Notes that the set-up of this origin has failed in a second process too.
    pub(crate) fn back_off(&self, origin: Option<JobId>, now: Instant) {
        let mut backoffs = self.backoffs.lock();
        backoffs.retain(|_, end| now < *end);
        backoffs.entry(origin).or_insert(now + RETRY_BACKOFF);
    }

    /// True if a new process would probably fail the set-up of this origin too.
    pub(crate) fn is_backing_off(&self, origin: Option<JobId>, now: Instant) -> bool {
        self.backoffs.lock().get(&origin).is_some_and(|end| now < *end)
    }

    /// True if tasks of this origin depend on a call of the list.
    pub(crate) fn has_calls_for(&self, origin: JobId) -> bool {
        self.calls.lock().iter().any(|entry| entry.dependents == Some(origin))
    }

    /// Removes the call of `client.run` with this number.
    pub(crate) fn withdraw(&self, number: u64) {
        let mut calls = self.calls.lock();
        calls.retain(|entry| entry.number != number);
        self.next_version();
    }

    fn next_version(&self) -> u64 {
        self.version.fetch_add(1, Ordering::AcqRel) + 1
    }

    pub(crate) fn restarts(&self) -> u64 {
        self.restarts.load(Ordering::Acquire)
    }

    /// Adds a call that this process started when the restart count was `restarts`. If the list is full, evicts calls
    /// that have a later duplicate.
    pub(crate) fn push(
        &self,
        call: SetUpCall,
        dependents: Option<JobId>,
        progress: &SetupProgress,
        restarts: u64,
    ) -> Pushed {
        let mut calls = self.calls.lock();
        if restarts != self.restarts() {
            return Pushed::Obsolete;
        }
        let duplicates: Vec<usize> = (0..calls.len()).filter(|index| *calls[*index].call == call).collect();
        if duplicates.len() >= DUPLICATES_MAX {
            calls.remove(duplicates[0]);
        }
        let is_full = |calls: &[SetupEntry]| {
            let sizes = calls.iter().filter(|entry| entry.plugin.is_none()).map(|entry| entry.call.nbytes());
            sizes.clone().count() >= CALLS_MAX || sizes.sum::<usize>() + call.nbytes() > BYTES_MAX
        };
        while is_full(&calls) {
            let is_repeated = |index: &usize| {
                *calls[*index].call == call || calls[index + 1..].iter().any(|later| later.call == calls[*index].call)
            };
            let Some(index) = (0..calls.len()).find(is_repeated) else { return Pushed::Dropped };
            calls.remove(index);
        }
        let number = self.next_version();
        progress.applied.lock().insert(number, None);
        calls.push(SetupEntry { number, call: Arc::new(call), plugin: None, dependents });
        Pushed::Listed(number)
    }

    /// Removes the calls of `client.run`.
    pub(crate) fn restart(&self) {
        let mut calls = self.calls.lock();
        calls.retain(|entry| entry.plugin.is_some());
        self.restarts.fetch_add(1, Ordering::AcqRel);
    }

    /// Replaces the set of plugins. A re-registered plugin keeps its position, since later calls may depend on it.
    pub(crate) fn set_plugins(&self, plugins: Vec<(Plugin, PyValue)>) {
        let mut calls = self.calls.lock();
        let is_removed = |existing: &Plugin| plugins.iter().all(|(plugin, _)| plugin.name != existing.name);
        if calls.extract_if(.., |entry| entry.plugin.as_ref().is_some_and(is_removed)).count() > 0 {
            self.next_version();
        }
        for (plugin, call) in plugins {
            let index = calls.iter().position(|entry| entry.plugin.as_ref().is_some_and(|old| old.name == plugin.name));
            if index.is_some_and(|index| calls[index].plugin.as_ref() == Some(&plugin)) {
                continue;
            }
            let (number, dependents) = (self.next_version(), origin::of(&call));
            let entry = SetupEntry { number, call: SetUpCall::without_inputs(call), plugin: Some(plugin), dependents };
            match index {
                Some(index) => calls[index] = entry,
                None => calls.push(entry),
            }
        }
    }

    pub(crate) fn has_plugins(&self) -> bool {
        self.calls.lock().iter().any(|entry| entry.plugin.is_some())
    }

    /// The setup call of the plugin with this id.
    pub(crate) fn plugin_call(&self, id: &str) -> Option<PyValue> {
        let has_id = |entry: &&SetupEntry| entry.plugin.as_ref().is_some_and(|plugin| plugin.id == id);
        self.calls.lock().iter().find(has_id).map(|entry| entry.call.call.clone())
    }

    /// The environment variables of all plugins. Later ones win.
    pub(crate) fn environment(&self) -> BTreeMap<String, String> {
        self.calls.lock().iter().flat_map(|entry| &entry.plugin).flat_map(|plugin| plugin.environment.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(text: &str) -> SetUpCall {
        SetUpCall { call: PyValue::of(text.to_owned().into()), inputs: Vec::new() }
    }

    fn plugin(name: &str, id: &str) -> (Plugin, PyValue) {
        let teardown = call(&format!("undo {id}")).call;
        (Plugin { name: name.to_owned(), id: id.to_owned(), teardown, ..Plugin::default() }, call(id).call)
    }

    fn drain_pending(list: &SetupLog, progress: &SetupProgress) -> Vec<SetUpCall> {
        std::iter::from_fn(|| list.next_call_for(progress)).map(|pending| (*pending.call).clone()).collect()
    }

    fn is_listed(list: &SetupLog, call: SetUpCall, progress: &SetupProgress) -> bool {
        matches!(list.push(call, None, progress, 0), Pushed::Listed(_))
    }

    #[test]
    fn a_failed_call_concerns_only_its_origin_until_it_is_withdrawn() {
        let (list, new) = (SetupLog::default(), SetupProgress::default());
        list.push(call("a"), Some(JobId(1)), &SetupProgress::default(), 0);
        let purpose = list.next_call_for(&new).unwrap().purpose;
        list.record(&new, purpose, Some(FailureCause::UnknownKind));
        let failures = [Some(JobId(1)), Some(JobId(2)), None].map(|origin| list.failure_for(&new, origin));
        assert_eq!(failures, [Some(FailureCause::UnknownKind), None, None]);
        list.withdraw(1);
        drain_pending(&list, &new);
        assert!(!new.has_failures());
    }

    #[test]
    fn each_process_runs_each_call_once_and_in_order() {
        let (list, [one, other, new]) = (SetupLog::default(), [(); 3].map(|()| SetupProgress::default()));
        list.push(call("a"), None, &one, 0);
        list.push(call("b"), None, &other, 0);
        let expected = [vec![call("b")], vec![call("a")], vec![call("a"), call("b")]];
        assert_eq!([&one, &other, &new].map(|progress| drain_pending(&list, progress)), expected);
        assert!([one, other, new].iter().all(|progress| list.is_caught_up(progress)));
    }

    #[test]
    fn only_plugins_outlive_a_restart() {
        let list = SetupLog::default();
        list.push(call("a"), None, &SetupProgress::default(), 0);
        list.set_plugins(vec![plugin("p", "p1")]);
        list.restart();
        list.push(call("begun before"), None, &SetupProgress::default(), 0);
        assert_eq!(drain_pending(&list, &SetupProgress::default()), [call("p1")]);
    }

    #[test]
    fn only_processes_that_had_a_plugin_tear_it_down() {
        let (list, old) = (SetupLog::default(), SetupProgress::default());
        list.set_plugins(vec![plugin("p", "p1"), plugin("q", "q1"), plugin("r", "r1")]);
        drain_pending(&list, &old);
        list.set_plugins(vec![plugin("p", "p2"), plugin("q", "q1")]);
        assert_eq!(drain_pending(&list, &old), ["undo p1", "undo r1", "p2"].map(call));
        assert_eq!(drain_pending(&list, &SetupProgress::default()), ["p2", "q1"].map(call));
    }

    #[test]
    fn duplicates_of_a_frequent_call_are_capped() {
        let (list, first) = (SetupLog::default(), SetupProgress::default());
        assert!((0..100).all(|_| is_listed(&list, call("collect"), &first)));
        assert_eq!(drain_pending(&list, &SetupProgress::default()).len(), DUPLICATES_MAX);
    }

    #[test]
    fn a_full_list_drops_only_calls_that_are_repeated() {
        let (list, first) = (SetupLog::default(), SetupProgress::default());
        assert!((0..CALLS_MAX).all(|number| is_listed(&list, call(&number.to_string()), &first)));
        assert_eq!([call("new"), call("7")].map(|call| is_listed(&list, call, &first)), [false, true]);
        let calls = drain_pending(&list, &SetupProgress::default());
        assert_eq!((calls.len(), &calls[7], calls.last()), (CALLS_MAX, &call("8"), Some(&call("7"))));
    }
}
