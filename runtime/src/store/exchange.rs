//! The store's side of an exchange: hands parts to shuffle reads, and counts bytes for the scheduler.

use std::io;

use bytes::Bytes;
use starling_core::ids::TaskId;
use starling_core::protocol::ExchangeEvent;
use starling_core::worker::Execution;

use super::Store;
use super::spill::SpillClass;
use crate::parts::{Parts, encode_part};
use crate::value::shared::{self, SharedWriter};
use crate::value::{Encoded, Value};

/// While managed memory is below the limit divided by this, a shuffle read may keep whole shuffle writes in memory.
const WHOLE_CUTS_DIVISOR: u64 = 8;

/// The size from which a part is copied into shared memory, in which a task's process reads it without another copy.
const SHARED_BYTES_MIN: u64 = 256 * 1024;

/// The maximum number of unreported events. Further ones are not counted.
const EVENTS_MAX: usize = 16 * 1024;

impl Store {
    /// Appends the events since the last call.
    #[doc(hidden)]
    pub fn take_exchange_events(&self, events: &mut Vec<ExchangeEvent>) {
        events.append(&mut self.exchange_events.lock());
    }

    /// Counts the size of a shuffle read's partition. `inputs` are the values that it has loaded.
    pub(crate) fn count_partition(&self, execution: &Execution, inputs: &[Value]) {
        let Some(part) = execution.part else { return };
        let part_bytes = |(id, value): (&TaskId, &Value)| match (Parts::of(value), value) {
            (Some(parts), _) => parts.nbytes_of(part.index as usize).unwrap_or(0),
            (None, Value::Encoded(encoded)) if id.is_part() => encoded.nbytes(),
            (None, Value::Encoded(_)) => encode_part(value, part.index).map_or(0, |encoded| encoded.nbytes()),
            (None, Value::Live(_)) => 0,
        };
        let writes = execution.inputs.iter().zip(inputs).skip(part.from as usize);
        if writes.len() > 1 {
            self.record_event(ExchangeEvent::Loaded { join: execution.task, nbytes: writes.map(part_bytes).sum() });
        }
    }

    /// Counts bytes that were written to disk, if they belong to an exchange.
    pub(super) fn count_written(&self, task: TaskId, class: SpillClass, nbytes: u64) {
        if class != SpillClass::Ordinary {
            self.record_event(ExchangeEvent::Spilled { cut: task.whole(), nbytes });
        }
    }

    fn record_event(&self, event: ExchangeEvent) {
        let mut events = self.exchange_events.lock();
        if events.len() < EVENTS_MAX {
            events.push(event);
        }
    }

    /// Reduces a value to one part, if memory may become short. A shuffle read takes all shuffle writes, so that none
    /// could be spilled while it runs.
    pub(super) fn detach_part(&self, value: Value, number: u32) -> Value {
        let is_short = self.thresholds().is_some_and(|it| self.managed_bytes() > it.limit / WHOLE_CUTS_DIVISOR);
        let Some(parts) = Parts::of(&value).filter(|_| is_short) else { return value };
        let part = parts.value(number as usize).map(|part| match part {
            // Any slice of a shared memory region keeps all of it.
            Value::Encoded(encoded) if encoded.buffers.iter().any(|it| shared::shared_location(it).is_some()) => {
                Value::Encoded(Encoded { head: encoded.head.clone(), buffers: copy_buffers(encoded) })
            }
            other => other.clone(),
        });
        Value::live(Parts::sparse(parts.len() as u32, part.map(|part| (number, part)).into_iter().collect()))
    }
}

fn copy_buffers(encoded: &Encoded) -> Vec<Bytes> {
    let shared = (encoded.nbytes() >= SHARED_BYTES_MIN).then(|| copy_to_shared(encoded).ok()).flatten();
    shared.unwrap_or_else(|| encoded.buffers.iter().map(|buffer| Bytes::copy_from_slice(buffer)).collect())
}

fn copy_to_shared(encoded: &Encoded) -> io::Result<Vec<Bytes>> {
    let mut writer = SharedWriter::for_at_least(encoded.nbytes() as usize)?;
    // An empty buffer would get an offset past the end of the memory.
    let append = |buffer: &Bytes| if buffer.is_empty() { Ok(0) } else { writer.append_buffer(buffer) };
    let offsets = encoded.buffers.iter().map(append).collect::<io::Result<Vec<u64>>>()?;
    let memory = writer.finish()?;
    let slice = |(buffer, offset): (&Bytes, u64)| memory.slice(offset as usize..offset as usize + buffer.len());
    Ok(encoded.buffers.iter().zip(offsets).map(slice).collect())
}
