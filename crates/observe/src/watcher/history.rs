//! A bounded history of recent metrics, events and bars, for viewers that connect later.

use crate::api::{Bars, EventView, Overview, Sample};

/// The number of retained samples: ten minutes' worth.
const SAMPLES_MAX: usize = 1_200;
/// The number of retained failures of tasks, and also that of other events, which failures thus do not displace.
const EVENTS_MAX: usize = 300;
/// The number of retained bars.
const BARS_MAX: usize = 20_000;

#[derive(Default)]
pub(super) struct RecentHistory {
    history: Vec<Sample>,
    failures: Vec<EventView>,
    other_events: Vec<EventView>,
    bars: Bars,
}

impl RecentHistory {
    /// Appends an update, and evicts the oldest entries.
    pub(super) fn add(&mut self, sample: Sample, events: &[EventView], bars: &Bars) {
        self.history.push(sample);
        trim_front(&mut self.history, SAMPLES_MAX);
        self.add_events(events);
        if self.bars.rows.is_empty() {
            self.bars.from_ms = bars.from_ms;
        }
        let offset_us = (bars.from_ms as i64 - self.bars.from_ms as i64) * 1_000;
        self.bars.rows.extend(bars.rows.iter().map(|bar| {
            let mut bar = *bar;
            bar.2 += offset_us;
            bar
        }));
        self.bars.forgotten += bars.forgotten;
        trim_front(&mut self.bars.rows, BARS_MAX);
    }

    pub(super) fn add_events(&mut self, events: &[EventView]) {
        for event in events {
            let list = if event.task.is_some() { &mut self.failures } else { &mut self.other_events };
            list.push(event.clone());
        }
        trim_front(&mut self.failures, EVENTS_MAX);
        trim_front(&mut self.other_events, EVENTS_MAX);
    }

    /// The latest failure of a task.
    pub(super) fn failure_of(&self, task: &str) -> Option<&EventView> {
        self.failures.iter().rfind(|event| event.task.as_deref() == Some(task))
    }

    /// Combines the history with this current state.
    pub(super) fn with_current(&self, current: &Overview) -> Overview {
        let mut overview = current.clone();
        overview.history.clone_from(&self.history);
        overview.events = [&self.other_events[..], &self.failures].concat();
        overview.events.sort_by_key(|event| event.at_ms);
        overview.bars.clone_from(&self.bars);
        overview
    }
}

/// Trims the front of a list to `max` entries. It allows 10% slack, to amortize the cost.
fn trim_front<T>(list: &mut Vec<T>, max: usize) {
    if list.len() > max + max / 10 {
        list.drain(..list.len() - max);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::{Bar, Level};

    #[test]
    fn bars_count_from_the_time_of_the_first() {
        let mut recent = RecentHistory::default();
        for from_ms in [1_000, 1_500] {
            let rows = vec![Bar(0, 0, 7, 1, 0, 1, 1, 0)];
            recent.add(Sample::default(), &[], &Bars { from_ms, rows, forgotten: 0 });
        }
        let begins: Vec<i64> = recent.bars.rows.iter().map(|bar| bar.2).collect();
        assert_eq!(begins, [7, 500_007]);
    }

    #[test]
    fn failures_do_not_displace_other_events() {
        let mut recent = RecentHistory::default();
        let event = |task| EventView { at_ms: 0, level: Level::Error, text: String::new(), task, traceback: None };
        recent.add_events(&[event(None)]);
        recent.add_events(&vec![event(Some("7.12".to_owned())); 10 * EVENTS_MAX]);
        let events = recent.with_current(&Overview::default()).events;
        assert_eq!((events.len(), &events[0].task), (EVENTS_MAX + 1, &None));
    }

    #[test]
    fn the_history_is_bounded() {
        let mut recent = RecentHistory::default();
        (0..10 * SAMPLES_MAX).for_each(|_| recent.add(Sample::default(), &[], &Bars::default()));
        assert!(recent.history.len() <= SAMPLES_MAX + SAMPLES_MAX / 10);
    }
}
