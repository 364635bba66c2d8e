//! Fuzz target for decoding batches: a valid Arrow IPC stream with arbitrary types and lengths.

use std::sync::LazyLock;

use arrow::array::StringArray;
use arrow::compute::cast;
use arrow::datatypes::DataType;
use arrow::error::ArrowError;
use arrow::record_batch::RecordBatch;
use starling_testing::fuzzing::{decoder, encode, round_trip};

use super::{BatchStream, Batches};

starling_testing::watch_allocations!();

static STREAM: LazyLock<BatchStream> =
    LazyLock::new(|| sample().expect("the sample can be encoded").expect("the sample has batches"));

/// Two batches of two rows, with a dictionary of dictionaries.
fn sample() -> Result<Option<BatchStream>, ArrowError> {
    let single_level = DataType::Dictionary(Box::new(DataType::Int8), Box::new(DataType::Utf8));
    let nested = DataType::Dictionary(Box::new(DataType::Int32), Box::new(single_level.clone()));
    let column = cast(&cast(&StringArray::from(vec!["x", "y"]), &single_level)?, &nested)?;
    let batch = RecordBatch::try_from_iter([("d", column)])?;
    Batches::new(vec![batch; 2]).encode()
}

decoder!(batch_stream, "tables", [STREAM.types.clone(), None].map(|types| encode(&(types, &STREAM.lengths))));

fn batch_stream(bytes: &[u8]) {
    let Some((types, lengths)) = round_trip::<(Option<Vec<u8>>, Vec<u64>)>(bytes) else { return };
    let Ok(batches) = Batches::decode(BatchStream { types, lengths, bytes: STREAM.bytes.clone() }) else { return };
    assert!(matches!(batches.rows(), 0 | 2 | 4));
}
