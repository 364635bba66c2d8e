//! Conversions between arrays and data frames.

use std::iter::once;
use std::sync::Arc;

use arrow::array::{Array as _, ArrayData, ArrayRef, AsArray, BooleanArray, make_array};
use arrow::buffer::Buffer;
use arrow::datatypes::{DataType, Field, Float32Type, Float64Type, Schema, SchemaRef};
use arrow::error::ArrowError;
use arrow::record_batch::RecordBatch;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use starling_client::Cluster;
use starling_frame_common::outputs::{batches, output_of};
use starling_frame_common::{FrameError, FrameOf, QueryEngine};
use starling_kernels::copy::{AxisTarget, Piece, assemble};
use starling_kernels::{Chunk, DType, Dims, Element, Scalar};
use starling_macros::task;
use starling_runtime::parts::Parts;

use super::concatenate_blocks;
use crate::block::AnyBlock;
use crate::error::ArrayError;
use crate::handle::{AnyArray, Array};
use crate::node::rechunk::rechunk_whole_axes;
use crate::run::Run;

/// The largest number of rows in a batch of a new table.
const BATCH_ROWS: usize = 8192;

/// The treatment of NULLs in columns that become arrays.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Nulls {
    /// A NULL is an error.
    #[default]
    Error,
    /// A NULL becomes NaN. For integers and booleans, which have no NaN, it is still an error.
    Nan,
}

impl<T: Element> Array<T> {
    /// A column of a data frame as a one-dimensional array. Each partition of the frame becomes a block. Where a
    /// partition is one batch of numbers without NULLs, they are not copied.
    ///
    /// The frame is computed now, and the workers keep the elements until the array is dropped. The rows have the order
    /// of the frame, which only `ORDER BY` determines.
    ///
    /// `frame` is a `DataFrame`, and the compiler infers `E`. The documentation of `starling::array` has examples.
    ///
    /// # Errors
    /// If there is no such column, it has another type, or the frame cannot be computed.
    pub async fn from_frame_column<E>(frame: FrameOf<E>, column: &str, nulls: Nulls) -> Result<Array<T>, ArrayError>
    where
        Cluster: QueryEngine<E>,
    {
        Ok(Array::from_untyped(columns_as_array(frame, &[column], true, nulls, Some(T::DTYPE)).await?))
    }

    /// Columns of a data frame, all of the same type, as an array of rows and columns. Otherwise as
    /// [`from_frame_column`](Array::from_frame_column).
    ///
    /// # Errors
    /// As [`from_frame_column`](Array::from_frame_column).
    pub async fn from_frame_columns<E>(
        frame: FrameOf<E>,
        columns: &[&str],
        nulls: Nulls,
    ) -> Result<Array<T>, ArrayError>
    where
        Cluster: QueryEngine<E>,
    {
        Ok(Array::from_untyped(columns_as_array(frame, columns, false, nulls, Some(T::DTYPE)).await?))
    }
}

impl AnyArray {
    /// As [`Array::from_frame_column`], with elements of the column's type.
    ///
    /// # Errors
    /// As [`Array::from_frame_column`].
    pub async fn from_frame_column<E>(frame: FrameOf<E>, column: &str, nulls: Nulls) -> Result<AnyArray, ArrayError>
    where
        Cluster: QueryEngine<E>,
    {
        columns_as_array(frame, &[column], true, nulls, None).await
    }

    /// As [`Array::from_frame_columns`], with elements of the columns' type.
    ///
    /// # Errors
    /// As [`Array::from_frame_column`].
    pub async fn from_frame_columns<E>(
        frame: FrameOf<E>,
        columns: &[&str],
        nulls: Nulls,
    ) -> Result<AnyArray, ArrayError>
    where
        Cluster: QueryEngine<E>,
    {
        columns_as_array(frame, columns, false, nulls, None).await
    }

    /// The array as a table with these columns, in the client's SQL session. The array has rows and columns, or one
    /// axis for a single column.
    ///
    /// The array is computed once, and the workers keep the table until no frame uses it. The call returns as soon as
    /// the tasks are submitted; their errors show when the frame is used.
    ///
    /// # Errors
    /// If the names do not match the array, or it has complex elements.
    pub async fn to_frame<E>(&self, names: &[&str]) -> Result<FrameOf<E>, ArrayError>
    where
        Cluster: QueryEngine<E>,
    {
        let node = self.node()?;
        let shape = node.shape();
        let columns = match shape[..] {
            [_] => 1,
            [_, columns] => columns,
            _ => {
                let reason =
                    format!("the shape is {shape:?}, and a table has rows and columns: reshape the array first");
                return Err(ArrayError::Data(reason));
            }
        };
        if columns != names.len() || columns == 0 {
            let reason =
                format!("{} names do not fit {columns} columns: pass one for each, and at least one", names.len());
            return Err(ArrayError::Data(reason));
        }
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let schema = schema_of(node.dtype, &names)?;
        let node = if shape.len() == 2 { rechunk_whole_axes(node, &[1]) } else { Arc::clone(node) };
        let materialized = Run::new(self.cluster()).materialize(&node).await?;
        let tables = self
            .cluster()
            .submit_all(materialized.blocks.iter().cloned().map(|block| table_of::task(block, &names)))
            .await;
        Ok(self.cluster().frame_of(schema, tables)?)
    }
}

/// The dtype for an Arrow type, if there is one.
fn dtype_of(data_type: &DataType) -> Option<DType> {
    DType::ALL.into_iter().find(|dtype| data_type_of(*dtype).as_ref() == Some(data_type))
}

/// The Arrow type for a dtype. There is none for complex numbers.
fn data_type_of(dtype: DType) -> Option<DataType> {
    Some(match dtype {
        DType::Bool => DataType::Boolean,
        DType::Int8 => DataType::Int8,
        DType::Int16 => DataType::Int16,
        DType::Int32 => DataType::Int32,
        DType::Int64 => DataType::Int64,
        DType::UInt8 => DataType::UInt8,
        DType::UInt16 => DataType::UInt16,
        DType::UInt32 => DataType::UInt32,
        DType::UInt64 => DataType::UInt64,
        DType::Float32 => DataType::Float32,
        DType::Float64 => DataType::Float64,
        DType::Complex64 | DType::Complex128 => return None,
    })
}

/// Converts columns to an array. With `is_flat`, a single column becomes a one-dimensional array.
async fn columns_as_array<E>(
    frame: FrameOf<E>,
    columns: &[&str],
    is_flat: bool,
    nulls: Nulls,
    mut expected_dtype: Option<DType>,
) -> Result<AnyArray, ArrayError>
where
    Cluster: QueryEngine<E>,
{
    let (frame, schema) = Cluster::select_columns(frame, columns)?;
    let fields = schema.fields();
    if fields.len() != columns.len() {
        let reason = format!("several columns have the same name among {columns:?}: rename them with AS in the query");
        return Err(ArrayError::Data(reason));
    }
    for field in fields {
        let (name, data_type) = (field.name(), field.data_type());
        let Some(found) = dtype_of(data_type) else {
            let reason =
                format!("column {name:?} is of type {data_type}: cast it in the query, as in CAST({name} AS DOUBLE)");
            return Err(ArrayError::Data(reason));
        };
        let expected = *expected_dtype.get_or_insert(found);
        if found != expected {
            return Err(ArrayError::Data(format!("column {name:?} has {found}, not {expected}: cast it in the query")));
        }
    }
    let Some(dtype) = expected_dtype.filter(|_| !columns.is_empty()) else {
        return Err(ArrayError::Data("no column was named: name at least one".to_owned()));
    };
    let width = (!is_flat).then_some(columns.len());
    let (cluster, outputs) = Cluster::compute_partitions(frame).await?;
    let calls = outputs.into_iter().map(|output| block_of_table::task(output, dtype, nulls, width));
    let blocks = cluster.submit_all(calls).await;
    concatenate_blocks(&cluster, dtype, Some(width.into_iter().collect()), blocks).await
}

/// Converts a partition to a block of shape `[rows, width]`, or `[rows]` without a width.
#[task(crate = starling_runtime, json = false)]
fn block_of_table(output: &Parts, dtype: DType, nulls: Nulls, width: Option<usize>) -> Result<AnyBlock, ArrayError> {
    let mut rows = 0;
    let mut pieces = Vec::new();
    for batch in batches(output).map_err(FrameError::from)? {
        for (column_index, column) in batch.columns().iter().enumerate() {
            let mut chunk = column_to_chunk(column, dtype, nulls).map_err(|reason| {
                ArrayError::Data(format!("column {:?}: {reason}", batch.schema_ref().field(column_index).name()))
            })?;
            let mut to = vec![AxisTarget::From(rows)];
            if width.is_some() {
                chunk = chunk.with_axis(1)?;
                to.push(AxisTarget::From(column_index));
            }
            pieces.push(Piece { chunk, to });
        }
        rows += batch.num_rows();
    }
    let shape: Dims = once(rows).chain(width).collect();
    Ok(AnyBlock(assemble(dtype, &shape, Scalar::new(false).cast(dtype), &pieces)?))
}

/// Adapts an Arrow buffer for `Bytes::from_owner`, which avoids a copy.
struct BufferOwner(Buffer);

impl AsRef<[u8]> for BufferOwner {
    fn as_ref(&self) -> &[u8] {
        self.0.as_slice()
    }
}

/// Converts a column to a chunk. Numeric columns without NULLs are not copied.
fn column_to_chunk(column: &ArrayRef, dtype: DType, nulls: Nulls) -> Result<Chunk, String> {
    if dtype_of(column.data_type()) != Some(dtype) {
        return Err(format!("it is of type {}, not {dtype}", column.data_type()));
    }
    let (len, null_count) = (column.len(), column.null_count());
    let chunk = match dtype {
        DType::Float32 if null_count > 0 && nulls == Nulls::Nan => {
            let values = column.as_primitive::<Float32Type>().iter().map(|value| value.unwrap_or(f32::NAN));
            Chunk::new::<f32>(&[len], values.collect())
        }
        DType::Float64 if null_count > 0 && nulls == Nulls::Nan => {
            let values = column.as_primitive::<Float64Type>().iter().map(|value| value.unwrap_or(f64::NAN));
            Chunk::new::<f64>(&[len], values.collect())
        }
        _ if null_count > 0 && nulls == Nulls::Nan => {
            return Err(format!(
                "{null_count} values are NULL, and {dtype} has no NaN: cast the column to DOUBLE in the query"
            ));
        }
        _ if null_count > 0 => {
            return Err(format!(
                "{null_count} values are NULL: filter them with WHERE ... IS NOT NULL, or pass Nulls::Nan"
            ));
        }
        DType::Bool => Chunk::new::<bool>(&[len], column.as_boolean().values().iter().map(u8::from).collect()),
        _ => {
            let data = column.to_data();
            let element_size = dtype.nbytes();
            let values = data.buffers().first().ok_or("it has no values")?;
            let values = values.slice_with_length(data.offset() * element_size, len * element_size);
            Chunk::of_bytes(dtype, &[len], Bytes::from_owner(BufferOwner(values)))
        }
    };
    chunk.map_err(|error| error.to_string())
}

fn schema_of(dtype: DType, names: &[String]) -> Result<SchemaRef, ArrayError> {
    let data_type = data_type_of(dtype).ok_or_else(|| {
        ArrayError::Data(format!(
            "there are no columns of {dtype}: make a table of the real and one of the imaginary parts"
        ))
    })?;
    let fields: Vec<Field> = names.iter().map(|name| Field::new(name, data_type.clone(), false)).collect();
    Ok(Arc::new(Schema::new(fields)))
}

/// A block of whole rows as a partition of a table.
#[task(crate = starling_runtime, json = false)]
fn table_of(block: &AnyBlock, names: &[String]) -> Result<Parts, ArrayError> {
    let chunk = &block.0;
    let rows = chunk.shape().first().copied().unwrap_or_default();
    let column = |column_index: usize| {
        let column = if chunk.shape().len() == 1 { chunk.clone() } else { chunk.at(1, column_index)? };
        chunk_to_column(&column).map_err(table_error)
    };
    let columns = (0..names.len()).map(column).collect::<Result<Vec<ArrayRef>, _>>()?;
    let batch = RecordBatch::try_new(schema_of(chunk.dtype(), names)?, columns).map_err(table_error)?;
    let batch_starts = (0..rows).step_by(BATCH_ROWS);
    Ok(output_of(batch_starts.map(|start| batch.slice(start, BATCH_ROWS.min(rows - start))).collect()))
}

fn table_error(error: ArrowError) -> ArrayError {
    ArrayError::Data(format!("a block cannot be put into a table: {error}"))
}

/// Converts a one-dimensional chunk to a column. Contiguous numeric chunks are not copied.
fn chunk_to_column(chunk: &Chunk) -> Result<ArrayRef, ArrowError> {
    let chunk = chunk.to_contiguous();
    if let Some(elements) = chunk.elements::<bool>() {
        return Ok(Arc::new(BooleanArray::from(elements.iter().map(|element| *element != 0).collect::<Vec<bool>>())));
    }
    let data_type = data_type_of(chunk.dtype()).unwrap_or(DataType::Null);
    let data = ArrayData::builder(data_type).len(chunk.len()).add_buffer(Buffer::from(chunk.to_bytes()));
    Ok(make_array(data.align_buffers(true).build()?))
}
