//! The tasks that convert between Python's partitions and the outputs of stages.
//!
//! A Python value is encoded as a list of buffers. A partition has two: a pickle, and the Arrow stream that it loads.
//! This crate does not know the value's type, so these tasks take and return its encoding.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use datafusion::arrow::array::{RecordBatch, RecordBatchOptions};
use datafusion::arrow::buffer::Buffer as ArrowBuffer;
use datafusion::arrow::compute::{CastOptions, cast_with_options};
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::arrow::ipc::reader::{read_dictionary, read_record_batch};
use datafusion::arrow::ipc::root_as_message;
use datafusion::arrow::ipc::writer::StreamWriter;
use datafusion::common::{exec_datafusion_err, exec_err};
use datafusion::error::{DataFusionError, Result};
use starling_core::failure::FailureCause;
use starling_frame_common::outputs::output_of;
use starling_runtime::parts::Parts;
use starling_runtime::task::{Call, Entries, Future, Linked, TaskArgs, TaskDef};
use starling_runtime::value::{Buffer, CodecError, Encoded, Value};

use super::request::read_schema;
use crate::exec::exchange::batches_of;

/// The pickle of the call `starling._protocol.partitions.load_table(buffer)`, whose buffer is out of band.
const PICKLE: &[u8] = b"\x80\x05cstarling._protocol.partitions\nload_table\n\x97\x85R.";

/// The first bytes of each message of an Arrow stream. The length of its metadata follows.
const CONTINUATION: [u8; 4] = [0xFF; 4];

static IMPORT: TaskDef = TaskDef {
    name: "starling_frame::python::import_partition",
    signature: "(schema: Buffer, partition: PyValue) -> Parts",
    version: 0,
    json: None,
    entries: || Entries { call: Arc::new(import_partition), items: None },
};

static EXPORT: TaskDef = TaskDef {
    name: "starling_frame::python::export_partition",
    signature: "(schema: Buffer, part: usize, outputs: Vec<Parts>) -> PyValue",
    version: 0,
    json: None,
    entries: || Entries { call: Arc::new(export_partition), items: None },
};

inventory::submit! { Linked(&IMPORT) }
inventory::submit! { Linked(&EXPORT) }

/// The call that imports the columns of `schema` from a Python partition by name, without copying its shared memory.
pub(super) fn import_call(schema: &Buffer, partition: &Future<Value>) -> Call<Parts> {
    Call::new(&IMPORT).arg::<Buffer>(schema).arg::<Value>(partition)
}

/// The call that builds a Python partition from one part of each output. If `parts` > 1, only that part is fetched.
pub(super) fn export_call(schema: &Buffer, outputs: &[Future<Parts>], part: usize, parts: usize) -> Call<Value> {
    let call = Call::new(&EXPORT).arg::<Buffer>(schema).arg::<usize>(part).arg::<Vec<Parts>>(outputs.to_vec());
    if parts > 1 && !outputs.is_empty() { call.part(part, parts, 0) } else { call }
}

/// An Arrow stream without rows.
pub(super) fn schema_stream(schema: &Schema) -> Result<Buffer> {
    write_stream(schema, &[], 0)
}

fn import_partition(args: &mut TaskArgs) -> Result<Value, FailureCause> {
    let schema = read_schema(&args.owned::<Buffer>(0)?).map_err(query_failure)?;
    let buffers = args.value(1)?.encode().map_err(codec_failure)?.decode::<Vec<Buffer>>();
    let batches = match buffers.as_deref() {
        Ok([_, stream]) if stream.starts_with(&CONTINUATION) => read_columns(stream.0.clone(), &schema),
        _ => exec_err!("an input of the query is not an Arrow partition: its task must return as_partition(table)"),
    };
    Ok(Value::live(output_of(batches.map_err(query_failure)?)))
}

fn export_partition(args: &mut TaskArgs) -> Result<Value, FailureCause> {
    let schema = read_schema(&args.owned::<Buffer>(0)?).map_err(query_failure)?;
    let (part, outputs) = (args.owned::<usize>(1)?, args.list_shared::<Parts>(2)?);
    let stream = write_stream(&schema, &outputs, part).map_err(query_failure)?;
    let buffers = vec![Buffer(Bytes::from_static(PICKLE)), stream];
    Encoded::of(&buffers).map(Value::Encoded).map_err(codec_failure)
}

fn query_failure(error: DataFusionError) -> FailureCause {
    FailureCause::Error { message: error.strip_backtrace(), sources: Vec::new() }
}

fn codec_failure(error: CodecError) -> FailureCause {
    FailureCause::Codec { message: error.to_string() }
}

fn write_stream(schema: &Schema, outputs: &[Arc<Parts>], part: usize) -> Result<Buffer> {
    Buffer::written(|out| -> Result<()> {
        let mut writer = StreamWriter::try_new(out, schema)?;
        for output in outputs {
            batches_of(output, part)?.iter().try_for_each(|batch| writer.write(&batch?))?;
        }
        Ok(writer.finish()?)
    })
}

/// Decodes the `target` columns in place. Arrow's own decoder would validate the other columns, too, and each of its
/// batches would count as the whole stream's memory.
fn read_columns(mut stream: Bytes, target: &SchemaRef) -> Result<Vec<RecordBatch>> {
    let stream_schema = read_schema(&stream)?;
    let columns = target.fields().iter().map(|field| find_column(&stream_schema, field)).collect::<Result<Vec<_>>>()?;
    let (mut dictionaries, mut batches) = (HashMap::new(), Vec::new());
    loop {
        let length = take_bytes(&mut stream, 8)?.slice(CONTINUATION.len()..).get_u32_le();
        if length == 0 {
            return Ok(batches);
        }
        let metadata = take_bytes(&mut stream, length as usize)?;
        let message =
            root_as_message(&metadata).map_err(|error| exec_datafusion_err!("a damaged partition: {error}"))?;
        let body = ArrowBuffer::from(take_bytes(&mut stream, message.bodyLength() as usize)?);
        let version = message.version();
        if let Some(dictionary) = message.header_as_dictionary_batch() {
            read_dictionary(&body, dictionary, &stream_schema, &mut dictionaries, &version)?;
        } else if let Some(batch) = message.header_as_record_batch() {
            let batch =
                read_record_batch(&body, batch, Arc::clone(&stream_schema), &dictionaries, Some(&columns), &version)?;
            batches.push(with_schema(&batch, target)?);
        }
    }
}

fn take_bytes(stream: &mut Bytes, nbytes: usize) -> Result<Bytes> {
    if nbytes <= stream.len() { Ok(stream.split_to(nbytes)) } else { exec_err!("a partition is truncated") }
}

fn find_column(stream_schema: &Schema, target: &Field) -> Result<usize> {
    let (name, expected) = (target.name(), target.data_type());
    match stream_schema.column_with_name(name) {
        Some((index, actual)) if has_same_values(actual.data_type(), expected) => Ok(index),
        Some((_, actual)) => {
            exec_err!("column {name} is {} in a partition, and {expected} in its table", actual.data_type())
        }
        None => exec_err!("a partition has no column {name}"),
    }
}

/// True if two types differ only in their layout.
fn has_same_values(actual: &DataType, target: &DataType) -> bool {
    use DataType as T;
    match (actual, target) {
        (T::Null, _)
        | (T::Utf8 | T::LargeUtf8 | T::Utf8View, T::Utf8 | T::LargeUtf8 | T::Utf8View)
        | (T::Binary | T::LargeBinary | T::BinaryView, T::Binary | T::LargeBinary | T::BinaryView) => true,
        (T::Dictionary(_, actual), T::Dictionary(_, target)) => has_same_values(actual, target),
        (T::List(actual) | T::LargeList(actual), T::List(target) | T::LargeList(target)) => {
            has_same_values(actual.data_type(), target.data_type())
        }
        _ => actual == target,
    }
}

pub(super) fn with_schema(batch: &RecordBatch, schema: &SchemaRef) -> Result<RecordBatch> {
    let cast_options = CastOptions { safe: false, ..CastOptions::default() };
    let columns = batch.columns().iter().zip(schema.fields());
    let columns = columns.map(|(column, field)| cast_with_options(column, field.data_type(), &cast_options));
    let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
    Ok(RecordBatch::try_new_with_options(Arc::clone(schema), columns.collect::<Result<_, _>>()?, &options)?)
}
