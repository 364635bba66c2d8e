//! Rewrites the schema in a Parquet footer before a scan sees it. Column positions do not change, so row groups and
//! pages are read as they are.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use datafusion::arrow::datatypes::Schema;
use datafusion::common::exec_err;
use datafusion::datasource::listing::PartitionedFile;
use datafusion::datasource::physical_plan::ParquetFileReaderFactory;
use datafusion::datasource::physical_plan::parquet::ParquetRowSelection;
use datafusion::parquet::arrow::arrow_reader::ArrowReaderOptions;
use datafusion::parquet::arrow::async_reader::AsyncFileReader;
use datafusion::parquet::basic::{ConvertedType, Type as PhysicalType};
use datafusion::parquet::errors::Result;
use datafusion::parquet::file::metadata::{FileMetaData, ParquetMetaData, ParquetMetaDataBuilder};
use datafusion::parquet::schema::types::{SchemaDescriptor, Type, TypePtr};
use datafusion::physical_plan::metrics::ExecutionPlanMetricsSet;
use futures::future::BoxFuture;
use starling_lake::{ColumnMapping, rebuild_field, rename_columns};

use super::convert::{INTERVAL_BYTES, has_interval};
use super::{LakeFile, deleted_rows};

/// Wraps a reader factory, so that its readers return rewritten footers.
#[derive(Debug)]
pub(super) struct FooterRewriter {
    readers: Arc<dyn ParquetFileReaderFactory>,
    /// The names of the table's columns that have intervals with months.
    intervals: Arc<[String]>,
}

impl FooterRewriter {
    pub(super) fn new(readers: Arc<dyn ParquetFileReaderFactory>, table: &Schema) -> FooterRewriter {
        let intervals = table.fields().iter().filter(|field| has_interval(field.data_type()));
        FooterRewriter { readers, intervals: intervals.map(|field| field.name().clone()).collect() }
    }
}

impl ParquetFileReaderFactory for FooterRewriter {
    fn create_reader(
        &self,
        partition: usize,
        file: PartitionedFile,
        size_hint: Option<usize>,
        metrics: &ExecutionPlanMetricsSet,
    ) -> datafusion::error::Result<Box<dyn AsyncFileReader + Send>> {
        if deleted_rows(&file).is_some() && file.extension::<ParquetRowSelection>().is_none() {
            return exec_err!(
                "{} has deleted rows, which only a session of Starling skips: query it there",
                file.path()
            );
        }
        let mapping = file.extension::<LakeFile>().map(|file| Arc::clone(&file.mapping));
        let reader = self.readers.create_reader(partition, file, size_hint, metrics)?;
        Ok(Box::new(RewritingReader { reader, mapping, intervals: Arc::clone(&self.intervals) }))
    }
}

struct RewritingReader {
    reader: Box<dyn AsyncFileReader + Send>,
    mapping: Option<Arc<[ColumnMapping]>>,
    intervals: Arc<[String]>,
}

impl RewritingReader {
    fn rewrite(&self, footer: &ParquetMetaData) -> Result<ParquetMetaData> {
        let file = footer.file_metadata();
        let (schema, key_values) = match &self.mapping {
            // The Arrow schema among the key-value pairs has the old names.
            Some(mapping) => (rename_columns(file.schema(), mapping)?, None),
            None => {
                let columns = file.schema().get_fields().iter().map(|column| {
                    match self.intervals.iter().any(|name| name == column.name()) {
                        true => with_raw_intervals(column),
                        false => Ok(Arc::clone(column)),
                    }
                });
                let schema = rebuild_field(file.schema(), file.schema().name(), columns.collect::<Result<_>>()?)?;
                (schema, file.key_value_metadata().cloned())
            }
        };
        let (schema, writer) = (Arc::new(SchemaDescriptor::new(schema)), file.created_by().map(str::to_owned));
        let file = FileMetaData::new(
            file.version(),
            file.num_rows(),
            writer,
            key_values,
            schema,
            file.column_orders().cloned(),
        );
        Ok(ParquetMetaDataBuilder::new(file)
            .set_row_groups(footer.row_groups().to_vec())
            .set_column_index(footer.column_index().cloned())
            .set_offset_index(footer.offset_index().cloned())
            .build())
    }
}

impl AsyncFileReader for RewritingReader {
    fn get_bytes(&mut self, range: Range<u64>) -> BoxFuture<'_, Result<Bytes>> {
        self.reader.get_bytes(range)
    }

    fn get_byte_ranges(&mut self, ranges: Vec<Range<u64>>) -> BoxFuture<'_, Result<Vec<Bytes>>> {
        self.reader.get_byte_ranges(ranges)
    }

    fn get_metadata<'a>(
        &'a mut self,
        options: Option<&'a ArrowReaderOptions>,
    ) -> BoxFuture<'a, Result<Arc<ParquetMetaData>>> {
        Box::pin(async move {
            let footer = self.reader.get_metadata(options).await?;
            self.rewrite(&footer).map(Arc::new)
        })
    }
}

/// Declares intervals as raw bytes, because Arrow's reader would drop their months.
fn with_raw_intervals(field: &TypePtr) -> Result<TypePtr> {
    let info = field.get_basic_info();
    if field.is_group() {
        return rebuild_field(
            field,
            field.name(),
            field.get_fields().iter().map(with_raw_intervals).collect::<Result<_>>()?,
        );
    }
    if info.converted_type() != ConvertedType::INTERVAL {
        return Ok(Arc::clone(field));
    }
    let bytes =
        Type::primitive_type_builder(field.name(), PhysicalType::FIXED_LEN_BYTE_ARRAY).with_length(INTERVAL_BYTES);
    bytes.with_repetition(info.repetition()).build().map(Arc::new)
}
