//! Sinks that choose items by their place or by chance, and do not look at them.

use starling_core::failure::FailureCause;
use starling_runtime::task::items::{Buckets, Collect, Gate, RawSink, Record, Row, Stop};

/// Keeps the items at some places, in order. Stops after the last of them.
pub(crate) struct ItemsAtPlaces {
    /// The places that are still to come, in reverse order.
    left: Vec<u64>,
    at: u64,
    items: Collect,
}

impl ItemsAtPlaces {
    /// `places` are distinct and in order.
    pub(crate) fn new(places: &[u64]) -> ItemsAtPlaces {
        ItemsAtPlaces { left: places.iter().rev().copied().collect(), at: 0, items: Collect::new(u64::MAX) }
    }

    fn take(&mut self, push: impl FnOnce(&mut Collect) -> Result<(), Stop>) -> Result<(), Stop> {
        if self.left.last() == Some(&self.at) {
            self.left.pop();
            push(&mut self.items)?;
        }
        self.at += 1;
        if self.left.is_empty() { Err(Stop::Enough) } else { Ok(()) }
    }
}

impl RawSink for ItemsAtPlaces {
    fn push_encoded(&mut self, item: &[u8]) -> Result<(), Stop> {
        self.take(|items| items.push_encoded(item))
    }

    fn push_line(&mut self, line: &str) -> Result<(), Stop> {
        self.take(|items| items.push_line(line))
    }

    fn push_row(&mut self, row: &Row<'_>) -> Result<(), Stop> {
        self.take(|items| items.push_row(row))
    }

    fn push_record(&mut self, record: &Record<'_>) -> Result<(), Stop> {
        self.take(|items| items.push_record(record))
    }

    fn finish(self: Box<Self>) -> Result<Buckets, FailureCause> {
        Box::new(self.items).finish()
    }
}

/// Keeps the items that pass the gate.
pub(crate) struct Gated {
    pub(crate) gate: Gate,
    pub(crate) next: Box<dyn RawSink>,
}

impl RawSink for Gated {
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
