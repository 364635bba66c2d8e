//! The set-up calls of a worker, in order. Each process runs those that it has not seen before its next task.
//!
//! A call of `client.run` concerns the workers that are there, and holds until a restart. That of a
//! [plugin](crate::plugins) holds until the plugin is unregistered. Then the processes that have run it tear it down.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::plugins::Plugin;
use crate::value::PyValue;

/// The largest number of calls of `client.run` in the list. A new process runs them all.
pub(crate) const CALLS_MAX: usize = 1_000;
/// The largest size of these calls together, in bytes.
pub(crate) const BYTES_MAX: usize = 256 * 1024 * 1024;
/// The largest number of equal calls in the list. A program that makes more is watching or tidying its workers.
const EQUAL_MAX: usize = 16;

/// A call with its inputs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SetUpCall {
    pub(crate) call: PyValue,
    pub(crate) inputs: Vec<PyValue>,
}

impl SetUpCall {
    fn of(call: PyValue) -> Arc<SetUpCall> {
        Arc::new(SetUpCall { call, inputs: Vec::new() })
    }

    fn nbytes(&self) -> usize {
        self.call.nbytes() + self.inputs.iter().map(PyValue::nbytes).sum::<usize>()
    }
}

struct Listed {
    /// The version of the list that has added the call.
    number: u64,
    call: Arc<SetUpCall>,
    /// `None` for a call of `client.run`.
    plugin: Option<Plugin>,
}

/// The calls of a worker.
#[derive(Default)]
pub(crate) struct SetUpList {
    calls: Mutex<Vec<Listed>>,
    /// Rises whenever processes get something to run. Like `restarts`, it changes under the lock of the calls.
    version: AtomicU64,
    restarts: AtomicU64,
}

/// The part of the list that a process has run.
#[derive(Default)]
pub(crate) struct SetUpProgress {
    /// The last version of which it has run all calls.
    seen: AtomicU64,
    /// The numbers of the calls that it has run, those of plugins with their teardown calls.
    done: Mutex<BTreeMap<u64, Option<PyValue>>>,
    /// Held by the thread that runs calls, if several threads share this progress.
    pub(crate) turn: Mutex<()>,
}

impl SetUpList {
    /// True if the process has run all calls.
    pub(crate) fn is_seen(&self, progress: &SetUpProgress) -> bool {
        progress.seen.load(Ordering::Acquire) == self.version.load(Ordering::Acquire)
    }

    /// Takes the next call that the process has to run. Teardowns come first.
    pub(crate) fn next_for(&self, progress: &SetUpProgress) -> Option<Arc<SetUpCall>> {
        if self.is_seen(progress) {
            return None;
        }
        let (calls, mut done) = (self.calls.lock(), progress.done.lock());
        let mut numbers: Vec<u64> = calls.iter().map(|listed| listed.number).collect();
        numbers.sort_unstable();
        let teardown = done.extract_if(.., |number, _| numbers.binary_search(number).is_err()).find_map(|it| it.1);
        if let Some(teardown) = teardown {
            return Some(SetUpCall::of(teardown));
        }
        let Some(next) = calls.iter().find(|listed| !done.contains_key(&listed.number)) else {
            progress.seen.store(self.version.load(Ordering::Acquire), Ordering::Release);
            return None;
        };
        done.insert(next.number, next.plugin.as_ref().map(|plugin| plugin.teardown.clone()));
        Some(Arc::clone(&next.call))
    }

    fn next_version(&self) -> u64 {
        self.version.fetch_add(1, Ordering::AcqRel) + 1
    }

    pub(crate) fn restarts(&self) -> u64 {
        self.restarts.load(Ordering::Acquire)
    }

    /// Adds a call that this process has begun after so many `restarts`. In a full list, calls that are repeated later
    /// make room. Returns false if there is none.
    pub(crate) fn push(&self, call: SetUpCall, progress: &SetUpProgress, restarts: u64) -> bool {
        let mut calls = self.calls.lock();
        if restarts != self.restarts() {
            return true;
        }
        let equal: Vec<usize> = (0..calls.len()).filter(|at| *calls[*at].call == call).collect();
        if equal.len() >= EQUAL_MAX {
            calls.remove(equal[0]);
        }
        let is_full = |calls: &[Listed]| {
            let sizes = calls.iter().filter(|listed| listed.plugin.is_none()).map(|listed| listed.call.nbytes());
            sizes.clone().count() >= CALLS_MAX || sizes.sum::<usize>() + call.nbytes() > BYTES_MAX
        };
        while is_full(&calls) {
            let is_repeated =
                |at: &usize| *calls[*at].call == call || calls[at + 1..].iter().any(|it| it.call == calls[*at].call);
            let Some(at) = (0..calls.len()).find(is_repeated) else { return false };
            calls.remove(at);
        }
        let number = self.next_version();
        progress.done.lock().insert(number, None);
        calls.push(Listed { number, call: Arc::new(call), plugin: None });
        true
    }

    /// Removes the calls of `client.run`.
    pub(crate) fn restart(&self) {
        let mut calls = self.calls.lock();
        calls.retain(|listed| listed.plugin.is_some());
        self.restarts.fetch_add(1, Ordering::AcqRel);
    }

    /// Makes these the only plugins. One that replaces another takes its position, since later calls may depend on it.
    pub(crate) fn set_plugins(&self, plugins: Vec<(Plugin, PyValue)>) {
        let mut calls = self.calls.lock();
        let is_gone = |known: &Plugin| plugins.iter().all(|(plugin, _)| plugin.name != known.name);
        if calls.extract_if(.., |listed| listed.plugin.as_ref().is_some_and(is_gone)).count() > 0 {
            self.next_version();
        }
        for (plugin, call) in plugins {
            let at = calls.iter().position(|listed| listed.plugin.as_ref().is_some_and(|it| it.name == plugin.name));
            if at.is_some_and(|at| calls[at].plugin.as_ref() == Some(&plugin)) {
                continue;
            }
            let listed = Listed { number: self.next_version(), call: SetUpCall::of(call), plugin: Some(plugin) };
            match at {
                Some(at) => calls[at] = listed,
                None => calls.push(listed),
            }
        }
    }

    pub(crate) fn has_plugins(&self) -> bool {
        self.calls.lock().iter().any(|listed| listed.plugin.is_some())
    }

    /// The set-up call of the plugin with this id.
    pub(crate) fn plugin_call(&self, id: &str) -> Option<PyValue> {
        let is_its = |listed: &&Listed| listed.plugin.as_ref().is_some_and(|plugin| plugin.id == id);
        self.calls.lock().iter().find(is_its).map(|listed| listed.call.call.clone())
    }

    /// The environment variables of all plugins. Later ones win.
    pub(crate) fn environment(&self) -> BTreeMap<String, String> {
        self.calls.lock().iter().flat_map(|listed| &listed.plugin).flat_map(|it| it.environment.clone()).collect()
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
    fn only_plugins_outlive_a_restart() {
        let list = SetUpList::default();
        list.push(call("a"), &SetUpProgress::default(), 0);
        list.set_plugins(vec![plugin("p", "p1")]);
        list.restart();
        list.push(call("begun before"), &SetUpProgress::default(), 0);
        assert_eq!(unseen(&list, &SetUpProgress::default()), [call("p1")]);
    }

    #[test]
    fn only_processes_that_had_a_plugin_tear_it_down() {
        let (list, old) = (SetUpList::default(), SetUpProgress::default());
        list.set_plugins(vec![plugin("p", "p1"), plugin("q", "q1"), plugin("r", "r1")]);
        unseen(&list, &old);
        list.set_plugins(vec![plugin("p", "p2"), plugin("q", "q1")]);
        assert_eq!(unseen(&list, &old), ["undo p1", "undo r1", "p2"].map(call));
        assert_eq!(unseen(&list, &SetUpProgress::default()), ["p2", "q1"].map(call));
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
