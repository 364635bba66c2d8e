//! Sinks: the stages of a push-based item pipeline, which is built from the last stage to the first.
//!
//! Within a task, each item is passed to the next stage as a typed value, with one virtual call. Stages that do not
//! know the type (counting, collecting) or that read external input use encoded items and implement [`RawSink`].
//! [`AnySink`] is a type-erased [`Sink`].

use std::any::{Any, TypeId, type_name};
use std::marker::PhantomData;
use std::sync::Arc;

use csv::ByteRecord;
use starling_codec::Form;
use starling_core::failure::FailureCause;

use super::block::{BlockBuilder, Buckets, decode, encode_item, encode_to, misread_item};
use super::record::Record;
use super::table::Counts;
use crate::value::{Data, Value};

/// Why a sink accepts no more items.
#[derive(Debug)]
pub enum Stop {
    /// The limit is reached: the task finishes early, and succeeds.
    LimitReached,
    /// The current item cannot be converted to the pipeline's input type. The reader adds its position to the error.
    BadRecord(Box<str>),
    /// The task fails.
    Failed(Box<FailureCause>),
}

impl From<FailureCause> for Stop {
    fn from(cause: FailureCause) -> Stop {
        Stop::Failed(Box::new(cause))
    }
}

/// A consumer of items of type `A`.
pub trait Sink<A>: 'static {
    /// Takes one item.
    fn push(&mut self, item: A) -> Result<(), Stop>;

    /// Consumes a borrowed `String` item, without copying it if a `&str` is enough. Fails if the sink's items are not
    /// strings.
    fn push_str(&mut self, text: &str) -> Result<(), Stop>
    where
        A: 'static,
    {
        self.push(owned_string(text)?)
    }

    /// Ends the input, and returns the task's output.
    fn finish(self: Box<Self>) -> Result<Buckets, FailureCause>;
}

/// A CSV record as it is passed to a sink, with only the projected columns.
pub struct Row<'a> {
    /// The names of the columns.
    pub header: &'a ByteRecord,
    /// The fields, in the order of the columns.
    pub record: &'a ByteRecord,
    /// The byte at which the record starts in its file.
    pub offset: u64,
}

/// A consumer of encoded items and raw file records.
pub trait RawSink: 'static {
    /// True if the sink needs the items' bytes, and not only their number.
    fn wants_bytes(&self) -> bool {
        true
    }

    /// Takes an item in its encoding.
    fn push_encoded(&mut self, item: &[u8]) -> Result<(), Stop>;

    /// Consumes a line of a file, or any other string, as an item of type `String`.
    fn push_line(&mut self, line: &str) -> Result<(), Stop>;

    /// Takes a record of a CSV file.
    fn push_row(&mut self, row: &Row<'_>) -> Result<(), Stop>;

    /// Takes an item that is the output of another task.
    fn push_value(&mut self, value: &Value) -> Result<(), Stop> {
        let codec = |message| Stop::from(FailureCause::Codec { message });
        let encoded = value.encode().map_err(|error| codec(error.to_string()))?;
        if !encoded.buffers.is_empty() {
            return Err(codec("an item that contains a Buffer needs a closure that takes it".into()));
        }
        match Form::of(&encoded.head) {
            Form::ByPosition { postcard, .. } => self.push_encoded(postcard),
            Form::ByName { .. } => Err(misread_item(type_name_of(value)).into()),
        }
    }

    /// Takes a record of a file in another format than CSV.
    fn push_record(&mut self, _: &Record<'_>) -> Result<(), Stop> {
        Err(untyped_records().into())
    }

    /// True if the sink prefers typed values to encoded ones.
    fn wants_values(&self) -> bool {
        false
    }

    /// Takes an item as a value. Called only if the sink [wants values](RawSink::wants_values).
    fn push_serialize(&mut self, item: &dyn erased_serde::Serialize) -> Result<(), Stop> {
        let mut encoded = Vec::new();
        encode_to(item, &mut encoded)?;
        self.push_encoded(&encoded)
    }

    /// Ends the input, and returns the task's output.
    fn finish(self: Box<Self>) -> Result<Buckets, FailureCause>;
}

fn type_name_of(value: &Value) -> &'static str {
    match value {
        Value::Live(live) => live.type_name(),
        Value::Encoded(_) => "that another task has returned",
    }
}

/// A type-erased [`Sink`], which the preceding stage downcasts.
pub struct AnySink {
    sink: Box<dyn Any>,
    item: &'static str,
}

impl AnySink {
    /// Erases the type.
    pub fn new<A: 'static>(sink: impl Sink<A>) -> AnySink {
        let sink: Box<dyn Sink<A>> = Box::new(sink);
        AnySink { sink: Box::new(sink), item: type_name::<A>() }
    }

    /// The sink, if it takes items of type `A`. The collection's types ensure that within one binary; a peer's plan may
    /// still be wrong.
    pub fn typed<A: 'static>(self) -> Result<Box<dyn Sink<A>>, FailureCause> {
        let item = self.item;
        self.sink.downcast::<Box<dyn Sink<A>>>().map(|sink| *sink).map_err(|_| mismatch::<A>(item))
    }
}

pub(super) fn mismatch<A: ?Sized>(expected: &str) -> FailureCause {
    FailureCause::Codec { message: format!("a step gives {}, but the next one takes {expected}", type_name::<A>()) }
}

/// Moves a value into the type `B`, if that is the type `A`.
pub(super) fn same_type<A: 'static, B: 'static>(value: A) -> Option<B> {
    let mut slot = Some(value);
    (&mut slot as &mut dyn Any).downcast_mut::<Option<B>>().and_then(Option::take)
}

/// A string as an item, if `A` is `String`.
pub(super) fn owned_string<A: 'static>(text: &str) -> Result<A, Stop> {
    same_type(text.to_owned()).ok_or_else(|| mismatch::<String>(type_name::<A>()).into())
}

/// Decodes items for a typed sink.
pub(super) struct DecodeSink<A> {
    pub(super) next: Box<dyn Sink<A>>,
}

impl<A: Data> RawSink for DecodeSink<A> {
    fn push_encoded(&mut self, item: &[u8]) -> Result<(), Stop> {
        self.next.push(decode(item)?)
    }

    fn push_line(&mut self, line: &str) -> Result<(), Stop> {
        if TypeId::of::<A>() != TypeId::of::<String>() {
            return Err(mismatch::<String>(type_name::<A>()).into());
        }
        self.next.push_str(line)
    }

    fn push_row(&mut self, row: &Row<'_>) -> Result<(), Stop> {
        let item = row
            .record
            .deserialize(Some(row.header))
            .map_err(|error| Stop::BadRecord(format_csv_error(row.header, &error).into()))?;
        self.next.push(item)
    }

    fn push_value(&mut self, value: &Value) -> Result<(), Stop> {
        let item = value.get::<A>().map_err(|error| FailureCause::Codec { message: error.to_string() })?;
        self.next.push(Arc::unwrap_or_clone(item))
    }

    fn push_record(&mut self, record: &Record<'_>) -> Result<(), Stop> {
        self.next.push(record.take().map_err(|message| Stop::BadRecord(message.into()))?)
    }

    fn finish(self: Box<Self>) -> Result<Buckets, FailureCause> {
        self.next.finish()
    }
}

/// Formats an error of deserializing a CSV record, with the column's name.
pub fn format_csv_error(header: &ByteRecord, error: &csv::Error) -> String {
    match error.kind() {
        csv::ErrorKind::Deserialize { err, .. } => match err.field().and_then(|field| header.get(field as usize)) {
            Some(column) => format!("column {}: {}", String::from_utf8_lossy(column), err.kind()),
            None => err.kind().to_string(),
        },
        _ => error.to_string(),
    }
}

/// Encodes items for a sink that does not know their type.
pub(super) struct EncodeSink<R> {
    next: Box<dyn RawSink>,
    wants_bytes: bool,
    wants_values: bool,
    scratch: Vec<u8>,
    item: PhantomData<fn(R)>,
}

impl<R: Data> EncodeSink<R> {
    pub(super) fn erased(next: Box<dyn RawSink>) -> AnySink {
        let (wants_bytes, wants_values) = (next.wants_bytes(), next.wants_values());
        AnySink::new(EncodeSink::<R> { next, wants_bytes, wants_values, scratch: Vec::new(), item: PhantomData })
    }
}

impl<R: Data> Sink<R> for EncodeSink<R> {
    fn push(&mut self, item: R) -> Result<(), Stop> {
        if self.wants_values {
            return self.next.push_serialize(&item);
        }
        if let Some(text) = (&item as &dyn Any).downcast_ref::<String>() {
            return self.next.push_line(text);
        }
        if self.wants_bytes {
            self.scratch.clear();
            encode_item::<R, R>(&item, &mut self.scratch)?;
        }
        self.next.push_encoded(&self.scratch)
    }

    fn push_str(&mut self, text: &str) -> Result<(), Stop> {
        self.next.push_line(text)
    }

    fn finish(self: Box<Self>) -> Result<Buckets, FailureCause> {
        self.next.finish()
    }
}

/// Counts items. The output is one item, a `u64`.
#[derive(Debug, Default)]
pub struct Count {
    count: u64,
}

impl RawSink for Count {
    fn wants_bytes(&self) -> bool {
        false
    }

    fn push_encoded(&mut self, _: &[u8]) -> Result<(), Stop> {
        self.count += 1;
        Ok(())
    }

    fn push_line(&mut self, _: &str) -> Result<(), Stop> {
        self.count += 1;
        Ok(())
    }

    fn push_row(&mut self, _: &Row<'_>) -> Result<(), Stop> {
        self.count += 1;
        Ok(())
    }

    fn push_record(&mut self, record: &Record<'_>) -> Result<(), Stop> {
        record.check().map_err(|message| Stop::BadRecord(message.into()))?;
        self.count += 1;
        Ok(())
    }

    fn finish(self: Box<Self>) -> Result<Buckets, FailureCause> {
        Ok(Buckets::one(super::ItemBlock::of([self.count])?))
    }
}

/// Collects the first items, in order.
///
/// An untyped CSV record is stored as its byte offset and its fields, which [`row_fields`] reads. A
/// record of another file becomes a [`StoredRecord`](super::StoredRecord).
#[derive(Debug)]
pub struct Collect {
    limit: u64,
    items: BlockBuilder,
}

impl Collect {
    /// Takes at most `limit` items.
    pub fn new(limit: u64) -> Collect {
        Collect { limit, items: BlockBuilder::default() }
    }

    fn check_limit(&self) -> Result<(), Stop> {
        if self.items.count() < self.limit { Ok(()) } else { Err(Stop::LimitReached) }
    }
}

impl RawSink for Collect {
    fn push_encoded(&mut self, item: &[u8]) -> Result<(), Stop> {
        self.check_limit()?;
        self.items.push(item)?;
        self.check_limit()
    }

    fn push_line(&mut self, line: &str) -> Result<(), Stop> {
        self.check_limit()?;
        self.items.push_value(line)?;
        self.check_limit()
    }

    fn push_row(&mut self, row: &Row<'_>) -> Result<(), Stop> {
        self.check_limit()?;
        let fields: Vec<&[u8]> = row.record.iter().collect();
        self.items.push_value(&(row.offset, fields))?;
        self.check_limit()
    }

    fn push_record(&mut self, record: &Record<'_>) -> Result<(), Stop> {
        self.check_limit()?;
        record.check().map_err(|message| Stop::BadRecord(message.into()))?;
        self.items.push_value(&record.stored())?;
        self.check_limit()
    }

    fn finish(self: Box<Self>) -> Result<Buckets, FailureCause> {
        Ok(Buckets::one(self.items.finish()))
    }
}

/// Reads a CSV record that [`Collect`] has stored: the byte at which it started in its file, and its fields.
pub fn row_fields(item: &[u8]) -> Result<(u64, ByteRecord), FailureCause> {
    decode::<(u64, Vec<Vec<u8>>)>(item).map(|(offset, fields)| (offset, fields.iter().collect()))
}

/// Counts the occurrences of each item. The output has the items as keys.
#[derive(Default)]
pub struct Frequencies {
    counts: Counts,
    buckets: u32,
    /// True if the counts are wanted, and not only the distinct items.
    counted: bool,
}

impl Frequencies {
    /// Splits the output into `buckets` by item. Without `counted` the output has the items alone, for `distinct`.
    pub fn new(buckets: u32, counted: bool) -> Frequencies {
        Frequencies { buckets, counted, ..Frequencies::default() }
    }

    /// Adds a partial count from another task.
    pub fn add(&mut self, item: &[u8], count: u64) -> Result<(), FailureCause> {
        self.counts.add(item, count)
    }
}

impl RawSink for Frequencies {
    fn push_encoded(&mut self, item: &[u8]) -> Result<(), Stop> {
        Ok(self.add(item, 1)?)
    }

    fn push_line(&mut self, line: &str) -> Result<(), Stop> {
        Ok(self.counts.add_text(line, 1)?)
    }

    fn push_row(&mut self, _: &Row<'_>) -> Result<(), Stop> {
        Err(untyped_rows().into())
    }

    fn finish(self: Box<Self>) -> Result<Buckets, FailureCause> {
        let counted = self.counted;
        self.counts
            .finish()?
            .into_buckets(self.buckets, |count, items| if counted { items.push_value(count) } else { items.push(&[]) })
    }
}

impl PairSink for Frequencies {
    fn push_pair(&mut self, key: &[u8], value: &[u8]) -> Result<(), Stop> {
        let count = if self.counted { decode(value)? } else { 1 };
        Ok(self.add(key, count)?)
    }

    fn finish(self: Box<Self>) -> Result<Buckets, FailureCause> {
        RawSink::finish(self)
    }
}

/// The error for rows that no closure has given a type, and that therefore cannot be compared.
fn untyped_rows() -> FailureCause {
    FailureCause::Error {
        message: "records of a CSV file have no type yet: put a map(task!(|row: Row| ...)) before this step".into(),
        sources: Vec::new(),
    }
}

/// The error for records of other files that no closure has given a type.
fn untyped_records() -> FailureCause {
    FailureCause::Error {
        message: "records of a file have no type yet: put a map(task!(|record: Record| ...)) before this step".into(),
        sources: Vec::new(),
    }
}

/// A consumer of keys with their partial aggregates.
pub trait PairSink: 'static {
    /// Consumes a key and its partial aggregate.
    fn push_pair(&mut self, key: &[u8], value: &[u8]) -> Result<(), Stop>;
    /// Ends the input, and returns the task's output, which has keys.
    fn finish(self: Box<Self>) -> Result<Buckets, FailureCause>;
}
