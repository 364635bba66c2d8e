//! Event topics: a bounded log of recent events per topic, as for Dask's `log_event`.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

use super::ask::Logged;
use super::state::ENTRY_BYTES;
use super::{TOPIC_BYTES_MAX, TOPIC_EVENTS_MAX, TOPICS_MAX};

/// The maximum number of events in one answer.
const REPLY_EVENTS_MAX: usize = 256;
/// The approximate size of the events in one answer, in bytes.
const REPLY_BYTES_MAX: usize = 256 * 1024;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Topics {
    topics: BTreeMap<String, Topic>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Topic {
    /// The number of the last event.
    last: u64,
    /// The events that are kept, ordered by number without gaps.
    events: VecDeque<Logged>,
    nbytes: u64,
}

fn entry_bytes(value: &str) -> u64 {
    ENTRY_BYTES + value.len() as u64
}

impl Topics {
    #[cfg(test)]
    pub(super) fn nbytes(&self) -> u64 {
        self.topics.iter().map(|(name, topic)| entry_bytes(name) + topic.nbytes).sum()
    }

    /// True if this topic exists or may be created.
    pub(super) fn accepts_topic(&self, name: &str) -> bool {
        self.topics.len() < TOPICS_MAX || self.topics.contains_key(name)
    }

    /// The number of bytes that one more event adds, before older ones are dropped.
    pub(super) fn event_bytes(&self, name: &str, value: &str) -> u64 {
        entry_bytes(value) + if self.topics.contains_key(name) { 0 } else { entry_bytes(name) }
    }

    /// Adds an event. Returns its number, and the number of bytes that older events have freed.
    pub(super) fn log(&mut self, name: &str, at_unix_ms: u64, value: String) -> (u64, u64) {
        let topic = self.topics.entry(name.to_owned()).or_default();
        topic.last += 1;
        topic.nbytes += entry_bytes(&value);
        topic.events.push_back(Logged { number: topic.last, at_unix_ms, value });
        let mut freed = 0;
        while topic.events.len() > TOPIC_EVENTS_MAX || topic.nbytes > TOPIC_BYTES_MAX {
            let Some(oldest) = topic.events.pop_front() else { break };
            let dropped_bytes = entry_bytes(&oldest.value);
            topic.nbytes -= dropped_bytes;
            freed += dropped_bytes;
        }
        (topic.last, freed)
    }

    pub(super) fn last(&self, name: &str) -> u64 {
        self.topics.get(name).map_or(0, |topic| topic.last)
    }

    pub(super) fn names(&self) -> Vec<String> {
        self.topics.keys().cloned().collect()
    }

    /// The first events after the one with the number `after`.
    pub(super) fn after(&self, name: &str, after: u64) -> Vec<Logged> {
        let Some(topic) = self.topics.get(name) else { return Vec::new() };
        let first = topic.events.partition_point(|event| event.number <= after);
        let mut nbytes = 0;
        let events = topic.events.range(first..).take(REPLY_EVENTS_MAX).take_while(|event| {
            let fits = nbytes < REPLY_BYTES_MAX;
            nbytes += event.value.len();
            fits
        });
        events.cloned().collect()
    }
}
