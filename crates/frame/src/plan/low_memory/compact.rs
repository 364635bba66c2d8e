//! Compacts batches that share their buffers with other rows. A sort retains, and accounts for, the whole buffers of
//! each batch. So slices of a large batch, or string views into Parquet pages, would count many times their size, and
//! the sort would exhaust its memory reservation.

use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray, MutableArrayData, make_array};
use datafusion::arrow::datatypes::DataType;
use datafusion::arrow::error::ArrowError;
use datafusion::arrow::record_batch::{RecordBatch, RecordBatchOptions};
use datafusion::common::utils::memory::get_record_batch_memory_size;

use starling_frame_common::batches::nbytes_of;

/// Batches may hold this many more bytes than their rows need.
const SLACK_BYTES: usize = 4096;

/// True if the buffers of a batch are at most a quarter larger than its rows.
pub(crate) fn is_compact(batch: &RecordBatch) -> bool {
    let needed = nbytes_of(batch) as usize;
    get_record_batch_memory_size(batch) <= needed + needed / 4 + SLACK_BYTES
}

/// Copies the batch into buffers of its own, unless it is [already compact](is_compact).
pub(crate) fn compact_batch(batch: RecordBatch) -> Result<RecordBatch, ArrowError> {
    if is_compact(&batch) {
        return Ok(batch);
    }
    let columns = batch.columns().iter().map(copy_array).collect::<Result<_, _>>()?;
    let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
    RecordBatch::try_new_with_options(batch.schema(), columns, &options)
}

fn copy_array(column: &ArrayRef) -> Result<ArrayRef, ArrowError> {
    match column.data_type() {
        DataType::Utf8View => Ok(Arc::new(column.as_string_view().gc())),
        DataType::BinaryView => Ok(Arc::new(column.as_binary_view().gc())),
        _ => {
            let data = column.to_data();
            let mut copy = MutableArrayData::new(vec![&data], false, data.len());
            copy.try_extend(0, 0, data.len())?;
            Ok(make_array(copy.freeze()))
        }
    }
}

#[cfg(test)]
mod tests {
    use datafusion::arrow::array::{Int64Array, StringArray, StringViewArray};

    use super::*;

    fn large_batch() -> RecordBatch {
        let texts: Vec<String> =
            (0..10_000).map(|n| format!("a text that is too long to lie in its view: {n}")).collect();
        let columns: [(&str, ArrayRef); 3] = [
            ("n", Arc::new(Int64Array::from_iter_values(0..10_000))),
            ("plain", Arc::new(StringArray::from_iter_values(&texts))),
            ("view", Arc::new(StringViewArray::from_iter_values(&texts))),
        ];
        RecordBatch::try_from_iter(columns).unwrap()
    }

    #[test]
    fn a_slice_holds_only_its_own_rows_afterwards() {
        let batch = large_batch();
        let slice = batch.slice(5000, 100);
        let compacted = compact_batch(slice.clone()).unwrap();
        assert_eq!(compacted, slice);
        let size = get_record_batch_memory_size(&compacted);
        assert!(size < 100 * 200 && size * 20 < get_record_batch_memory_size(&slice), "{size}");
    }

    #[test]
    fn a_batch_with_its_own_buffers_is_not_copied() {
        let batch = compact_batch(large_batch()).unwrap();
        let pointer = |batch: &RecordBatch| batch.column(0).to_data().buffers()[0].as_ptr();
        assert_eq!(pointer(&compact_batch(batch.clone()).unwrap()), pointer(&batch));
    }
}
