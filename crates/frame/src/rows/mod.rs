//! Converts frames to bags and bags to frames, each partition on its worker.
//!
//! ```text
//!  to_bag:    stages -> outputs (Parts) -> a task for each -> items (Buckets), the bag's partitions
//!  from_bag:  the bag's stages -> items (Buckets) -> a task for each -> outputs (Parts), the table's partitions
//! ```

pub(crate) mod cells;
pub(crate) mod row;

use std::collections::HashSet;
use std::sync::Arc;

use datafusion::arrow::array::ArrayRef;
use datafusion::arrow::datatypes::{DataType, Schema, SchemaRef};
use datafusion::arrow::record_batch::{RecordBatch, RecordBatchOptions};
use datafusion::common::Column as ColumnName;
use datafusion::datasource::MemTable;
use datafusion::logical_expr::Expr;
use datafusion::prelude::DataFrame;
use serde::{Deserialize, Serialize};
use starling_bag::RowsToFrame;
use starling_client::Cluster;
use starling_frame_common::outputs::batches_in;
use starling_macros::task;
use starling_runtime::parts::Parts;
use starling_runtime::task::Future;
use starling_runtime::task::items::{BlockBuilder, Buckets, decode};
use starling_runtime::value::Data;

use self::cells::{CellMismatch, is_supported};
use self::row::{Cell, FromCell, Row};
use crate::exec::mesh_exec::MeshSession;
use crate::exec::stored::StoredTable;
use crate::persist::{compute_and_store, no_cluster_error};
use crate::session::Frames;
use starling_bag::Bag;
use starling_frame_common::FrameError;
use starling_frame_common::RowsError;
use starling_frame_common::batches::Batches;

/// The largest number of rows in a batch that is made of items.
const BATCH_ROWS: usize = 8192;

/// A batch ends when its items have this many bytes, even with fewer rows.
const BATCH_BYTES: usize = 64 << 20;

/// A type for the values of a column: `i64`, `u64`, `f64`, `bool`, `String`, or an `Option` of one of these for columns
/// that may be NULL.
pub trait ColumnItem: Data + sealed::Item {}

mod sealed {
    use serde::{Deserialize, Serialize};

    /// The type of an item, apart from `Option`.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    pub enum ItemKind {
        Int,
        UInt,
        Float,
        Bool,
        Text,
    }

    pub trait Item {
        const KIND: ItemKind;
        const IS_NULLABLE: bool;
    }
}

use sealed::ItemKind;

macro_rules! column_items {
    ($($item:ty => $kind:ident),*) => {$(
        impl sealed::Item for $item {
            const KIND: ItemKind = ItemKind::$kind;
            const IS_NULLABLE: bool = false;
        }

        impl ColumnItem for $item {}

        impl sealed::Item for Option<$item> {
            const KIND: ItemKind = ItemKind::$kind;
            const IS_NULLABLE: bool = true;
        }

        impl ColumnItem for Option<$item> {}
    )*};
}

column_items!(i64 => Int, u64 => UInt, f64 => Float, bool => Bool, String => Text);

impl ItemKind {
    fn name(self) -> &'static str {
        match self {
            ItemKind::Int => "i64",
            ItemKind::UInt => "u64",
            ItemKind::Float => "f64",
            ItemKind::Bool => "bool",
            ItemKind::Text => "String",
        }
    }

    /// True if a column of this type can have values of the item's type.
    fn accepts(self, data_type: &DataType) -> bool {
        match data_type {
            DataType::Dictionary(_, values) => self.accepts(values),
            DataType::RunEndEncoded(_, values) => self.accepts(values.data_type()),
            DataType::Null => true,
            _ => match self {
                ItemKind::Int | ItemKind::UInt => data_type.is_integer(),
                ItemKind::Float => data_type.is_integer() || data_type.is_floating(),
                ItemKind::Bool => *data_type == DataType::Boolean,
                ItemKind::Text => matches!(data_type, DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View),
            },
        }
    }
}

/// Converts frames to bags.
pub trait RowsExt {
    /// Computes the frame on the workers, and returns its rows as a bag, whose closures run there too. The bag has the
    /// frame's partitions, in the same order.
    ///
    /// The rows are computed once and stay in the cluster until all clones of the bag are dropped. Rows of a lost
    /// worker are computed again. The call returns as soon as the tasks are submitted; their errors show when the bag
    /// is used.
    ///
    /// A row finds its cells by the columns' names. Each row is built alone, which is slow: filter and compute in SQL,
    /// and select only the columns that you need.
    ///
    /// ```no_run
    /// # macro_rules! task { ($($t:tt)*) => { starling_macros::task_closure!(crate = starling_runtime, $($t)*) } }
    /// use starling_frame::{Frames, Row, RowError, RowsExt};
    ///
    /// # async fn run(frames: Frames) -> Result<(), Box<dyn std::error::Error>> {
    /// let posts = frames.sql("SELECT title, score FROM posts WHERE title IS NOT NULL").await?.to_bag().await?;
    /// let words = posts
    ///     .try_map(task!(|row: Row| -> Result<Vec<String>, RowError> {
    ///         Ok(row.get::<&str>("title")?.split_whitespace().map(str::to_lowercase).collect())
    ///     }))
    ///     .flat_map(task!(|words: Vec<String>| -> Vec<String> { words }))
    ///     .frequencies();
    /// println!("{:?}", words.topk(10, task!(|pair: &(String, u64)| -> u64 { pair.1 })).await?);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`FrameError::Query`] if the frame cannot be planned, or its session has no cluster; [`FrameError::Rows`] if two
    /// columns have the same name, or cells cannot hold a column's type.
    fn to_bag(self) -> impl std::future::Future<Output = Result<Bag<Row>, FrameError>> + Send;

    /// Returns the values of one column as a bag, computed and kept as by [`to_bag`](RowsExt::to_bag). Only this column
    /// is computed.
    ///
    /// ```no_run
    /// # use starling_frame::{Frames, RowsExt};
    /// # async fn run(frames: Frames) -> Result<(), Box<dyn std::error::Error>> {
    /// let scores = frames.sql("SELECT * FROM posts").await?.column::<Option<i64>>("score").await?;
    /// println!("{} different scores", scores.distinct().count().await?);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As `to_bag`, and [`FrameError::Rows`] if there is no such column, or it has another type. A NULL, unless `T` is
    /// an `Option`, and an integer that does not fit into `T` are errors when the bag is used.
    fn column<T: ColumnItem>(self, name: &str) -> impl std::future::Future<Output = Result<Bag<T>, FrameError>> + Send;
}

impl RowsExt for DataFrame {
    async fn to_bag(self) -> Result<Bag<Row>, FrameError> {
        let fields = self.schema().fields().iter();
        check_columns(fields.map(|field| (field.name().as_str(), field.data_type())))?;
        let (cluster, outputs) = outputs(self).await?;
        let rows = cluster.submit_all(outputs.into_iter().map(rows_of::task)).await;
        Ok(Bag::of_outputs(&cluster, rows))
    }

    async fn column<T: ColumnItem>(self, name: &str) -> Result<Bag<T>, FrameError> {
        let wanted = Wanted { column: name.to_owned(), kind: T::KIND, is_nullable: T::IS_NULLABLE };
        let column = wanted.expr(&self)?;
        let (cluster, outputs) = outputs(self.select([column])?).await?;
        let calls = (0..).zip(outputs).map(|(partition, output)| items_of::task(output, wanted.clone(), partition));
        let items = cluster.submit_all(calls).await;
        Ok(Bag::of_outputs(&cluster, items))
    }
}

/// Computes the frame's partitions on the cluster of its session.
pub(crate) async fn outputs(frame: DataFrame) -> Result<(Cluster, Vec<Future<Parts>>), FrameError> {
    let (state, plan) = frame.into_parts();
    let session = state.config().get_extension::<MeshSession>().ok_or_else(no_cluster_error)?;
    let cluster = session.cluster.upgrade().ok_or_else(no_cluster_error)?;
    let plan = state.create_physical_plan(&plan).await?;
    let (outputs, _) = compute_and_store(plan, &state).await?;
    Ok((cluster, outputs))
}

impl RowsToFrame<Row> for Cluster {
    type Frames = Frames;
    type Schema = SchemaRef;
    type Frame = DataFrame;
    type Error = FrameError;

    async fn frame_of(rows: Bag<Row>, frames: &Frames, schema: SchemaRef) -> Result<DataFrame, FrameError> {
        frames.from_bag(rows, schema).await
    }
}

impl Frames {
    /// Creates a frame with this schema from the rows of a bag. The workers compute the bag, and keep its partitions
    /// until no frame uses them. See [`Bag::persist`] for what happens to lost partitions. The call returns as soon as
    /// the tasks are submitted.
    ///
    /// A row's cells are found by the columns' names, and other cells are dropped. A cell must fit its column's type
    /// exactly: an integer fits any numeric type that can represent it. Only floats are rounded, to narrower ones.
    ///
    /// ```no_run
    /// # macro_rules! task { ($($t:tt)*) => { starling_macros::task_closure!(crate = starling_runtime, $($t)*) } }
    /// use std::sync::Arc;
    ///
    /// use starling_bag::Bag;
    /// use starling_frame::datafusion::arrow::datatypes::{DataType, Field, Schema};
    /// use starling_frame::{Frames, Row, row};
    ///
    /// # async fn run(frames: Frames) -> Result<(), Box<dyn std::error::Error>> {
    /// let lines = Bag::read_text(frames.cluster(), "logs/*.txt");
    /// let rows = lines.map(task!(|line: String| -> Row { row!["length" => line.len(), "line" => line] }));
    /// let columns = vec![Field::new("length", DataType::UInt64, false), Field::new("line", DataType::Utf8, false)];
    /// let lines = frames.from_bag(rows, Arc::new(Schema::new(columns))).await?;
    /// frames.context().register_table("lines", lines.into_view())?;
    /// frames.sql("SELECT max(length) FROM lines").await?.show().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`FrameError::Bag`] if the bag cannot be computed; [`FrameError::Rows`] if the schema has two columns with the
    /// same name, or cells cannot hold a column's type. A row that does not fit is an error when the frame is used.
    pub async fn from_bag(&self, bag: Bag<Row>, schema: SchemaRef) -> Result<DataFrame, FrameError> {
        let fields = schema.fields().iter();
        check_columns(fields.map(|field| (field.name().as_str(), field.data_type())))?;
        let rows = bag.outputs().await?;
        if rows.is_empty() {
            let empty = MemTable::try_new(schema, vec![Vec::new()])?;
            return Ok(self.context().read_table(Arc::new(empty))?);
        }
        let template = Batches::new(vec![RecordBatch::new_empty(Arc::clone(&schema))]);
        let calls = (0..).zip(rows).map(|(partition, rows)| batches_of::task(rows, template.clone(), partition));
        let outputs = self.cluster().submit_all(calls).await;
        let table = StoredTable::new(schema, outputs, None);
        Ok(self.context().read_table(Arc::new(table))?)
    }
}

/// Fails if rows cannot have these columns.
fn check_columns<'a>(columns: impl Iterator<Item = (&'a str, &'a DataType)>) -> Result<(), RowsError> {
    let mut names = HashSet::new();
    for (name, data_type) in columns {
        if !names.insert(name) {
            return Err(RowsError::Ambiguous { column: name.to_owned() });
        }
        if !is_supported(data_type) {
            return Err(RowsError::Unsupported { column: name.to_owned(), data_type: data_type.clone() });
        }
    }
    Ok(())
}

fn cells_of(schema: &Schema, number: usize, column: &ArrayRef) -> Result<Vec<Cell>, RowsError> {
    cells::array_to_cells(column)
        .map_err(|source| RowsError::Arrow { column: schema.field(number).name().clone(), source })
}

/// Converts an output of a frame to rows.
#[task(crate = starling_runtime, json = false, module = "starling_collections::frame::rows")]
fn rows_of(output: &Parts) -> Result<Buckets, RowsError> {
    let mut rows = BlockBuilder::default();
    for batch in batches_in(output)?.iter() {
        let batch = batch.map_err(RowsError::Batch)?;
        let schema = batch.schema();
        let names: Arc<[String]> = schema.fields().iter().map(|field| field.name().clone()).collect();
        let columns = batch.columns().iter().enumerate();
        let columns = columns.map(|(number, column)| cells_of(&schema, number, column).map(Vec::into_iter));
        let mut columns = columns.collect::<Result<Vec<_>, RowsError>>()?;
        for _ in 0..batch.num_rows() {
            let cells = columns.iter_mut().map(|column| column.next().unwrap_or(Cell::Null)).collect();
            rows.push_value(&Row::of_columns(&names, cells)).map_err(RowsError::Items)?;
        }
    }
    Ok(Buckets::one(rows.finish()))
}

/// The column that [`RowsExt::column`] selects, and its item type. The type's name is part of the id of
/// [`fn@items_of`].
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Wanted {
    column: String,
    kind: ItemKind,
    is_nullable: bool,
}

impl Wanted {
    /// The column in the frame, if it exists and has the type.
    fn expr(&self, frame: &DataFrame) -> Result<Expr, RowsError> {
        let column = self.column.clone();
        let (qualifier, field) = match frame.schema().qualified_fields_with_unqualified_name(&column)[..] {
            [found] => found,
            [] => {
                let columns = frame.schema().fields().iter().map(|field| field.name().clone()).collect();
                return Err(RowsError::NoColumn { column, columns });
            }
            _ => return Err(RowsError::Ambiguous { column }),
        };
        if !self.kind.accepts(field.data_type()) {
            let (data_type, wanted) = (field.data_type().clone(), self.kind.name());
            return Err(RowsError::ColumnType { column, data_type, wanted });
        }
        Ok(Expr::Column(ColumnName::from((qualifier, field))))
    }
}

/// Converts the only column of an output to items.
#[task(crate = starling_runtime, json = false, module = "starling_collections::frame::rows")]
fn items_of(output: &Parts, wanted: Wanted, partition: u64) -> Result<Buckets, RowsError> {
    let mut items = BlockBuilder::default();
    for batch in batches_in(output)?.iter() {
        let batch = batch.map_err(RowsError::Batch)?;
        for cell in cells_of(&batch.schema(), 0, batch.column(0))? {
            match wanted.kind {
                ItemKind::Int => push::<i64>(&mut items, &cell, &wanted, partition)?,
                ItemKind::UInt => push::<u64>(&mut items, &cell, &wanted, partition)?,
                ItemKind::Float => push::<f64>(&mut items, &cell, &wanted, partition)?,
                ItemKind::Bool => push::<bool>(&mut items, &cell, &wanted, partition)?,
                ItemKind::Text => push::<&str>(&mut items, &cell, &wanted, partition)?,
            }
        }
    }
    Ok(Buckets::one(items.finish()))
}

fn push<'a, T: FromCell<'a> + Serialize>(
    items: &mut BlockBuilder,
    cell: &'a Cell,
    wanted: &Wanted,
    partition: u64,
) -> Result<(), RowsError> {
    let pushed = match Option::<T>::from_cell(cell) {
        Some(item) if wanted.is_nullable => items.push_value(&item),
        Some(Some(item)) => items.push_value(&item),
        rejected => {
            let (column, row, partition) = (wanted.column.clone(), items.count() + 1, partition + 1);
            let wanted = wanted.kind.name();
            return Err(match rejected {
                Some(_) => RowsError::Null { column, row, partition, wanted },
                None => RowsError::Value { column, row, partition, found: cell.describe(), wanted },
            });
        }
    };
    pushed.map_err(RowsError::Items)
}

/// Converts the rows of a bag's partition to an output of a frame. The batches in `template` have the schema.
#[task(crate = starling_runtime, json = false, module = "starling_collections::frame::rows")]
fn batches_of(rows: &Buckets, template: &Batches, partition: u64) -> Result<Parts, RowsError> {
    let schema = match template.iter().next().transpose().map_err(RowsError::Batch)? {
        Some(batch) => batch.schema(),
        None => Arc::new(Schema::empty()),
    };
    let mut builder =
        RowsBuilder { schema, partition, rows: Vec::new(), nbytes: 0, flushed_rows: 0, batches: Vec::new() };
    for bucket in &rows.0 {
        for item in bucket.items.items().map_err(RowsError::Items)? {
            builder.push(decode(item).map_err(RowsError::Items)?, item.len())?;
        }
    }
    builder.flush()?;
    Ok(Parts::live([Batches::new(builder.batches)]))
}

/// Builds batches from rows.
struct RowsBuilder {
    schema: SchemaRef,
    partition: u64,
    /// The rows of the next batch.
    rows: Vec<Row>,
    /// The size of these rows as encoded items.
    nbytes: usize,
    /// The number of rows in finished batches.
    flushed_rows: u64,
    batches: Vec<RecordBatch>,
}

impl RowsBuilder {
    fn push(&mut self, row: Row, nbytes: usize) -> Result<(), RowsError> {
        self.rows.push(row);
        self.nbytes += nbytes;
        if self.rows.len() >= BATCH_ROWS || self.nbytes >= BATCH_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), RowsError> {
        if self.rows.is_empty() {
            return Ok(());
        }
        let columns = (0..self.schema.fields().len()).map(|number| self.column(number));
        let columns = columns.collect::<Result<Vec<_>, RowsError>>()?;
        let options = RecordBatchOptions::new().with_row_count(Some(self.rows.len()));
        let batch = RecordBatch::try_new_with_options(Arc::clone(&self.schema), columns, &options);
        self.batches.push(batch.map_err(RowsError::Batch)?);
        self.flushed_rows += self.rows.len() as u64;
        self.rows.clear();
        self.nbytes = 0;
        Ok(())
    }

    fn column(&self, number: usize) -> Result<ArrayRef, RowsError> {
        let field = self.schema.field(number);
        let column = field.name();
        let position = |index: usize| (self.flushed_rows + index as u64 + 1, self.partition + 1);
        let mut cells = Vec::with_capacity(self.rows.len());
        for (index, row) in self.rows.iter().enumerate() {
            // Most rows have their cells in the schema's order.
            let at_same_index =
                row.columns().get(number).filter(|name| *name == column).and_then(|_| row.cells().get(number));
            let Some(cell) = at_same_index.or_else(|| row.cell(column)) else {
                let ((row_number, partition), columns) = (position(index), row.columns().to_vec());
                return Err(RowsError::MissingCell { row: row_number, partition, column: column.clone(), columns });
            };
            cells.push(Some(cell));
        }
        cells::cells_to_array(field.data_type(), field.is_nullable(), &cells).map_err(|mismatch| match mismatch {
            CellMismatch::Cell { index, reason } => {
                let (row, partition) = position(index);
                RowsError::Cell { row, partition, column: column.clone(), reason }
            }
            CellMismatch::Arrow(source) => RowsError::Arrow { column: column.clone(), source },
        })
    }
}

#[cfg(test)]
mod tests;
