//! The ledger: the Raft-replicated state that a new scheduler cannot rebuild from workers and clients. Every voter
//! applies the same entries in the same order, so all voters have the same ledger.
//!
//! The ledger holds neither tasks that a client could submit again nor outputs: clients repeat their submissions to a
//! new scheduler, and workers report their stores.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize};

use crate::coordination::Coordination;
use crate::directory::ActorSpec;
use crate::ids::{JobId, Term};
use crate::label::Label;
use crate::spec::TaskSpec;
use crate::wire::KeptName;

/// The maximum size of an encoded entry, in bytes.
pub const ENTRY_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The maximum number of names under which outputs are kept.
pub const KEPT_MAX: usize = 10_000;

/// Tasks that the cluster computes without a client and whose outputs it keeps: a detached job or a data set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptEntry {
    /// The name that the outputs are kept under.
    pub name: KeptName,
    /// The tasks' job.
    pub job: JobId,
    /// The job's name.
    pub label: String,
    /// All tasks that are needed to compute the wanted ones, in the order of their indices.
    pub tasks: Vec<TaskSpec>,
    /// Scattered values, which cannot be recomputed: task index and size in bytes.
    pub values: Vec<(u32, u64)>,
    /// The indices of the tasks whose outputs are kept, in the order in which the client named them.
    pub wanted: Vec<u32>,
}

/// The labels of tasks that are kept under one name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptLabels {
    /// The name that the tasks' outputs are kept under.
    pub name: KeptName,
    /// The tasks' job.
    pub job: JobId,
    /// The labels.
    pub labels: Vec<Label>,
    /// For each labelled task, its index and the label's index in `labels`.
    pub tasks: Vec<(u32, u32)>,
}

/// The first part of [`LedgerState`](crate::protocol::LedgerState), which is all that a snapshot of protocol 10 has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ledger {
    /// The cluster's terms start after this one. It is the default term if the founding is not recorded.
    pub terms_after: Term,
    /// The lowest job id that no scheduler has issued. The half of all ids that follows it is free as well.
    pub jobs_below: JobId,
    /// The detached jobs and data sets, by name.
    pub kept: BTreeMap<KeptName, Arc<KeptEntry>>,
    /// The locks, queues and other primitives that programs coordinate with. Its tokens are greater than those of any
    /// earlier ledger.
    pub coordination: Arc<Coordination>,
    /// The spawned actors, by name.
    pub actors: BTreeMap<String, Arc<ActorSpec>>,
    /// The labels of the tasks in `kept`. The last field, since ledgers without it have to be read.
    #[serde(deserialize_with = "read_or_default")]
    pub labels: BTreeMap<KeptName, Arc<KeptLabels>>,
}

/// Reads the last field of an encoded value, or returns its default if the bytes end before it.
pub(crate) fn read_or_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    bytes: D,
) -> Result<T, D::Error> {
    Ok(T::deserialize(bytes).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::KindId;
    use crate::protocol::{LedgerEntry, LedgerState};

    fn kept(name: KeptName, label: &str) -> LedgerEntry {
        let kept = KeptEntry {
            name,
            job: JobId(7),
            label: label.to_owned(),
            tasks: Vec::new(),
            values: Vec::new(),
            wanted: vec![0],
        };
        LedgerEntry::Keep(Arc::new(kept))
    }

    #[test]
    fn keep_replaces_the_entry_of_the_same_name() {
        let mut ledger = LedgerState::default();
        let [job, set] = [KeptName::Job(JobId(7)), KeptName::DataSet("a".to_owned())];
        for entry in [kept(job.clone(), "x"), kept(set.clone(), "y"), kept(set.clone(), "z")] {
            ledger.apply(entry);
        }
        assert_eq!(ledger.kept.values().map(|kept| kept.label.as_str()).collect::<Vec<_>>(), ["x", "z"]);
        ledger.apply(LedgerEntry::Forget(set));
        ledger.apply(LedgerEntry::JobsBelow(JobId(40)));
        assert_eq!(ledger.kept.keys().collect::<Vec<_>>(), [&job]);
        let bytes = postcard::to_stdvec(&ledger).unwrap();
        assert_eq!(postcard::from_bytes::<LedgerState>(&bytes).unwrap(), ledger);
    }

    fn labels(job: u32) -> LedgerEntry {
        let labels = vec![Label { function: KindId(1), text: "load".to_owned() }];
        let name = KeptName::DataSet("a".to_owned());
        LedgerEntry::Label(Arc::new(KeptLabels { name, job: JobId(job), labels, tasks: vec![(0, 0)] }))
    }

    fn ledger_of(entries: Vec<LedgerEntry>) -> Ledger {
        let mut ledger = LedgerState::default();
        entries.into_iter().for_each(|entry| ledger.apply(entry));
        Ledger::clone(&ledger)
    }

    #[test]
    fn labels_are_removed_with_their_tasks() {
        let set = KeptName::DataSet("a".to_owned());
        let ledger = ledger_of(vec![kept(set.clone(), "x"), labels(7), LedgerEntry::Forget(set)]);
        assert_eq!(ledger, Ledger::default());
    }

    #[test]
    fn labels_of_another_job_are_ignored() {
        let ledger = ledger_of(vec![kept(KeptName::DataSet("a".to_owned()), "x"), labels(8)]);
        assert!(ledger.labels.is_empty());
    }

    #[test]
    fn a_ledger_without_labels_is_read() {
        let ledger = ledger_of(vec![kept(KeptName::DataSet("a".to_owned()), "x")]);
        let Ledger { terms_after, jobs_below, kept, coordination, actors, .. } = &ledger;
        let bytes = postcard::to_stdvec(&(terms_after, jobs_below, kept, coordination, actors)).unwrap();
        assert_eq!(postcard::from_bytes::<Ledger>(&bytes).unwrap(), ledger);
    }

    #[test]
    fn labels_round_trip() {
        let ledger = ledger_of(vec![kept(KeptName::DataSet("a".to_owned()), "x"), labels(7)]);
        let bytes = postcard::to_stdvec(&ledger).unwrap();
        assert_eq!(postcard::from_bytes::<Ledger>(&bytes).unwrap().labels.len(), 1);
    }
}
