//! A bounded history of recent metrics, events and bars, for viewers that connect later.

use crate::api::{Bars, EventView, Overview, Sample};

/// The number of retained samples: ten minutes' worth.
const SAMPLES_MAX: usize = 1_200;
/// The number of retained events.
const EVENTS_MAX: usize = 300;
/// The number of retained bars.
const BARS_MAX: usize = 20_000;

#[derive(Default)]
pub(super) struct RecentHistory {
    history: Vec<Sample>,
    events: Vec<EventView>,
    bars: Bars,
}

impl RecentHistory {
    /// Appends an update, and evicts the oldest entries.
    pub(super) fn add(&mut self, sample: Sample, events: &[EventView], bars: &Bars) {
        self.history.push(sample);
        trim_front(&mut self.history, SAMPLES_MAX);
        self.events.extend_from_slice(events);
        trim_front(&mut self.events, EVENTS_MAX);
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

    /// Combines the history with this current state.
    pub(super) fn with_current(&self, current: &Overview) -> Overview {
        let mut overview = current.clone();
        overview.history.clone_from(&self.history);
        overview.events.clone_from(&self.events);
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
    use crate::api::Bar;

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
    fn the_history_is_bounded() {
        let mut recent = RecentHistory::default();
        (0..10 * SAMPLES_MAX).for_each(|_| recent.add(Sample::default(), &[], &Bars::default()));
        assert!(recent.history.len() <= SAMPLES_MAX + SAMPLES_MAX / 10);
    }
}
