//! Sinks that select items by index or at random, without decoding them.

use starling_core::failure::FailureCause;
use starling_runtime::task::items::{Buckets, Collect, Gate, RawSink, Record, Row, Stop};

/// Keeps the items at the given indices, in order, and stops after the last.
pub(crate) struct SelectByIndex {
    /// The remaining indices, in reverse order.
    remaining: Vec<u64>,
    next_index: u64,
    items: Collect,
}

impl SelectByIndex {
    /// `indices` must be distinct and sorted.
    pub(crate) fn new(indices: &[u64]) -> SelectByIndex {
        SelectByIndex {
            remaining: indices.iter().rev().copied().collect(),
            next_index: 0,
            items: Collect::new(u64::MAX),
        }
    }

    fn push_if_selected(&mut self, push: impl FnOnce(&mut Collect) -> Result<(), Stop>) -> Result<(), Stop> {
        if self.remaining.last() == Some(&self.next_index) {
            self.remaining.pop();
            push(&mut self.items)?;
        }
        self.next_index += 1;
        if self.remaining.is_empty() { Err(Stop::LimitReached) } else { Ok(()) }
    }
}

impl RawSink for SelectByIndex {
    fn push_encoded(&mut self, item: &[u8]) -> Result<(), Stop> {
        self.push_if_selected(|items| items.push_encoded(item))
    }

    fn push_line(&mut self, line: &str) -> Result<(), Stop> {
        self.push_if_selected(|items| items.push_line(line))
    }

    fn push_row(&mut self, row: &Row<'_>) -> Result<(), Stop> {
        self.push_if_selected(|items| items.push_row(row))
    }

    fn push_record(&mut self, record: &Record<'_>) -> Result<(), Stop> {
        self.push_if_selected(|items| items.push_record(record))
    }

    fn finish(self: Box<Self>) -> Result<Buckets, FailureCause> {
        Box::new(self.items).finish()
    }
}

/// Keeps the items that pass the gate.
pub(crate) struct GatedSink {
    pub(crate) gate: Gate,
    pub(crate) next: Box<dyn RawSink>,
}

impl RawSink for GatedSink {
    fn wants_bytes(&self) -> bool {
        self.next.wants_bytes()
    }

    fn push_encoded(&mut self, item: &[u8]) -> Result<(), Stop> {
        if (self.gate)() { self.next.push_encoded(item) } else { Ok(()) }
    }

    fn push_line(&mut self, line: &str) -> Result<(), Stop> {
        if (self.gate)() { self.next.push_line(line) } else { Ok(()) }
    }

    fn push_row(&mut self, row: &Row<'_>) -> Result<(), Stop> {
        if (self.gate)() { self.next.push_row(row) } else { Ok(()) }
    }

    fn push_record(&mut self, record: &Record<'_>) -> Result<(), Stop> {
        if (self.gate)() { self.next.push_record(record) } else { Ok(()) }
    }

    fn finish(self: Box<Self>) -> Result<Buckets, FailureCause> {
        self.next.finish()
    }
}
