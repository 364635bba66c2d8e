//! The counters of a node's actors for monitoring systems, which read every decrease as a restart of the process.
//!
//! Each actor's counts are added to one series, and stay there after the actor has ended. The first actors and groups
//! that a report meets get their own series, which they keep. All other actors share the series of their type.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::hosting::hosted::HostedActor;
use crate::mailbox::metrics::HandlingTimes;

/// The number of actors and groups of a node that have their own series.
const NAMED_SERIES_MAX: usize = 500;

/// The messages that some actors of one type have handled since their node started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct ActorSeries {
    /// The name of the actor or group. It is empty for the actors that have no series of their own.
    pub name: String,
    /// True if `name` is a group's.
    pub is_group: bool,
    /// The path of the actors' type.
    pub type_name: String,
    /// The number of messages whose handlers have ended.
    pub handled: u64,
    /// The times of these handlers.
    pub handling_times: HandlingTimes,
}

#[derive(Default)]
struct Counts {
    handled: u64,
    times: HandlingTimes,
}

impl Counts {
    fn add_growth(&mut self, before: &Counts, after: &Counts) {
        self.handled = self.handled.saturating_add(after.handled.saturating_sub(before.handled));
        self.times.sum = self.times.sum.saturating_add(after.times.sum.saturating_sub(before.times.sum));
        for (bucket, count) in self.times.counts.iter_mut().enumerate() {
            *count = count.saturating_add(after.times.counts[bucket].saturating_sub(before.times.counts[bucket]));
        }
    }
}

/// The part of an actor's counts that its series already contains. It is allocated by the first report.
#[derive(Default)]
pub(crate) struct Reported(Mutex<Option<Box<Counts>>>);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct SeriesKey {
    name: Arc<str>,
    is_group: bool,
    type_name: &'static str,
}

impl SeriesKey {
    fn of(actor: &HostedActor) -> SeriesKey {
        SeriesKey { name: actor.status.name.clone(), is_group: actor.is_group_member, type_name: actor.type_name }
    }
}

/// All series of a node. None of them is ever removed.
#[derive(Default)]
pub(crate) struct Totals {
    named: BTreeMap<SeriesKey, Counts>,
    by_type: BTreeMap<&'static str, Counts>,
}

impl Totals {
    /// Gives a running actor its own series if one is left, and adds its new counts.
    pub(crate) fn add_running(&mut self, actor: &HostedActor) {
        if self.named.len() < NAMED_SERIES_MAX {
            self.named.entry(SeriesKey::of(actor)).or_default();
        }
        self.add(actor);
    }

    /// Adds what the actor has handled since the last call.
    pub(crate) fn add(&mut self, actor: &HostedActor) {
        let stats = actor.reported_stats();
        let current = Counts { handled: stats.handled(), times: stats.handling_times() };
        let series = match self.named.get_mut(&SeriesKey::of(actor)) {
            Some(series) => series,
            None => self.by_type.entry(actor.type_name).or_default(),
        };
        if current.handled > 0 {
            let mut reported = actor.reported.0.lock();
            let reported = reported.get_or_insert_default();
            series.add_growth(reported, &current);
            **reported = current;
        }
    }

    pub(crate) fn series(&self) -> Vec<ActorSeries> {
        let describe = |name: &str, is_group, type_name: &str, counts: &Counts| ActorSeries {
            name: name.to_owned(),
            is_group,
            type_name: type_name.to_owned(),
            handled: counts.handled,
            handling_times: counts.times.clone(),
        };
        let named = self.named.iter().map(|(key, counts)| describe(&key.name, key.is_group, key.type_name, counts));
        let shared = self.by_type.iter().map(|(type_name, counts)| describe("", false, type_name, counts));
        named.chain(shared).collect()
    }
}
