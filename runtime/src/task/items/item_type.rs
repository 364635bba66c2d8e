//! A vtable of per-type operations, for connecting sinks without knowing their item type.

use starling_core::failure::FailureCause;

use super::flatten::FlattenSink;
use super::sink::{AnySink, DecodeSink, EncodeSink, RawSink, Sink, Stop};
use super::{Buckets, Makes, layouts};
use crate::value::Data;

/// A stateful filter, called once per item in order. Returns true to keep the item.
pub type Gate = Box<dyn FnMut() -> bool>;

/// The type of items, for code that links sinks without knowing it.
#[derive(Clone, Copy)]
pub struct ItemType {
    decode: fn(AnySink) -> Makes<Box<dyn RawSink>>,
    encode: fn(Box<dyn RawSink>) -> AnySink,
    elements: fn(Box<dyn RawSink>) -> AnySink,
    gate: fn(AnySink, Gate) -> Makes<AnySink>,
    pub(super) name: fn() -> &'static str,
    pub(super) layout: fn() -> Option<&'static [u8]>,
    pub(super) find_conflict: fn(&[u8]) -> Option<String>,
}

impl ItemType {
    /// The item type `A`.
    pub const fn of<A: Data>() -> ItemType {
        ItemType {
            decode: |next| Ok(Box::new(DecodeSink::<A> { next: next.typed()? })),
            encode: EncodeSink::<A>::erased,
            elements: |next| AnySink::new::<A>(FlattenSink::new(next)),
            gate: |next, gate| Ok(AnySink::new::<A>(GatedSink::<A> { gate, next: next.typed()? })),
            name: std::any::type_name::<A>,
            layout: layouts::list_layout::<A>,
            find_conflict: layouts::find_conflict::<A>,
        }
    }

    /// A sink that decodes items for `next`, which takes items of this type.
    pub fn decode(self, next: AnySink) -> Makes<Box<dyn RawSink>> {
        (self.decode)(next)
    }

    /// A sink that encodes items of this type for `next`, which does not know it.
    pub fn encode(self, next: Box<dyn RawSink>) -> AnySink {
        (self.encode)(next)
    }

    /// A sink that flattens lists of this type, and pushes their encoded elements to `next`.
    pub fn elements(self, next: Box<dyn RawSink>) -> AnySink {
        (self.elements)(next)
    }

    /// A sink that forwards to `next` only the items that the gate accepts.
    pub fn gate(self, next: AnySink, gate: Gate) -> Makes<AnySink> {
        (self.gate)(next, gate)
    }
}

struct GatedSink<A> {
    gate: Gate,
    next: Box<dyn Sink<A>>,
}

impl<A: 'static> Sink<A> for GatedSink<A> {
    fn push(&mut self, item: A) -> Result<(), Stop> {
        if (self.gate)() { self.next.push(item) } else { Ok(()) }
    }

    fn push_str(&mut self, text: &str) -> Result<(), Stop> {
        if (self.gate)() { self.next.push_str(text) } else { Ok(()) }
    }

    fn finish(self: Box<Self>) -> Result<Buckets, FailureCause> {
        self.next.finish()
    }
}
