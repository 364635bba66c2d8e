//! Combines files with different columns into one table. Columns are matched by name, have the widest of their types,
//! and are NULL for files that lack them.

use std::sync::Arc;

use async_trait::async_trait;
use datafusion::arrow::datatypes::{DataType, FieldRef, Schema, SchemaRef};
use datafusion::arrow::error::ArrowError;
use datafusion::catalog::Session;
use datafusion::common::Statistics;
use datafusion::datasource::file_format::FileFormat;
use datafusion::datasource::file_format::file_compression_type::FileCompressionType;
use datafusion::datasource::physical_plan::{FileScanConfig, FileSinkConfig, FileSource};
use datafusion::datasource::table_schema::TableSchema;
use datafusion::error::Result;
use datafusion::logical_expr::binary::binary_numeric_coercion;
use datafusion::physical_expr::LexRequirement;
use datafusion::physical_plan::ExecutionPlan;
use object_store::{ObjectMeta, ObjectStore};

/// Adds the columns of a file to those of the files before it.
///
/// # Errors
/// No type can hold the values of a column in both.
pub(super) fn merged(before: &Schema, file: &Schema) -> Result<Schema, ArrowError> {
    let mut fields: Vec<FieldRef> = Vec::with_capacity(before.fields().len());
    for field in before.fields() {
        let merged = match file.fields().find(field.name()) {
            None => field.as_ref().clone().with_nullable(true),
            Some((_, other)) => {
                let (name, one, two) = (field.name(), field.data_type(), other.data_type());
                let misfit =
                    || ArrowError::SchemaError(format!("{name} is {two} in the first file and {one} in the second"));
                let data_type = widest(one, two).ok_or_else(misfit)?;
                let is_nullable = field.is_nullable() || other.is_nullable();
                field.as_ref().clone().with_data_type(data_type).with_nullable(is_nullable)
            }
        };
        fields.push(Arc::new(merged));
    }
    for field in file.fields() {
        if before.fields().find(field.name()).is_none() {
            fields.push(Arc::new(field.as_ref().clone().with_nullable(true)));
        }
    }
    Ok(Schema::new_with_metadata(fields, before.metadata().clone()))
}

/// The type that holds the values of both types, if there is one.
fn widest(one: &DataType, other: &DataType) -> Option<DataType> {
    match (one, other) {
        _ if one == other => Some(one.clone()),
        (DataType::Null, wide) | (wide, DataType::Null) => Some(wide.clone()),
        (DataType::Timestamp(unit, zone), DataType::Timestamp(other_unit, other_zone)) if zone == other_zone => {
            Some(DataType::Timestamp(*unit.max(other_unit), zone.clone()))
        }
        // A decimal type would round floats.
        _ if one.is_numeric() && other.is_numeric() && (one.is_floating() || other.is_floating()) => {
            Some(DataType::Float64)
        }
        _ => binary_numeric_coercion(one, other),
    }
}

/// True if both schemas have the same columns, apart from metadata.
pub(super) fn are_same(one: &Schema, other: &Schema) -> bool {
    let columns = |schema: &Schema| {
        let fields = schema.fields().iter();
        fields.map(|field| (field.name().clone(), field.data_type().clone(), field.is_nullable())).collect::<Vec<_>>()
    };
    columns(one) == columns(other)
}

/// The format of a table with other types than its files. It drops the files' minimum and maximum values, since
/// DataFusion would compare them as the table's types.
#[derive(Debug)]
pub(super) struct WidenedFiles(pub(super) Arc<dyn FileFormat>);

#[async_trait]
impl FileFormat for WidenedFiles {
    fn get_ext(&self) -> String {
        self.0.get_ext()
    }

    fn get_ext_with_compression(&self, compression: &FileCompressionType) -> Result<String> {
        self.0.get_ext_with_compression(compression)
    }

    fn compression_type(&self) -> Option<FileCompressionType> {
        self.0.compression_type()
    }

    async fn infer_schema(
        &self,
        state: &dyn Session,
        store: &Arc<dyn ObjectStore>,
        files: &[ObjectMeta],
    ) -> Result<SchemaRef> {
        self.0.infer_schema(state, store, files).await
    }

    async fn infer_stats(
        &self,
        state: &dyn Session,
        store: &Arc<dyn ObjectStore>,
        schema: SchemaRef,
        file: &ObjectMeta,
    ) -> Result<Statistics> {
        let statistics = self.0.infer_stats(state, store, Arc::clone(&schema), file).await?;
        Ok(Statistics { column_statistics: Statistics::unknown_column(&schema), ..statistics })
    }

    async fn create_physical_plan(&self, state: &dyn Session, scan: FileScanConfig) -> Result<Arc<dyn ExecutionPlan>> {
        self.0.create_physical_plan(state, scan).await
    }

    async fn create_writer_physical_plan(
        &self,
        input: Arc<dyn ExecutionPlan>,
        state: &dyn Session,
        sink: FileSinkConfig,
        order: Option<LexRequirement>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        self.0.create_writer_physical_plan(input, state, sink, order).await
    }

    fn file_source(&self, schema: TableSchema) -> Arc<dyn FileSource> {
        self.0.file_source(schema)
    }
}

#[cfg(test)]
mod tests {
    use datafusion::arrow::datatypes::{Field, TimeUnit};

    use super::*;

    #[test]
    fn the_widest_type_holds_the_values_of_both() {
        let times = |unit| DataType::Timestamp(unit, None);
        let wide = [
            (DataType::Int32, DataType::Int64, Some(DataType::Int64)),
            (DataType::Null, DataType::Utf8, Some(DataType::Utf8)),
            (DataType::Int64, DataType::Float64, Some(DataType::Float64)),
            (DataType::Decimal128(9, 2), DataType::Float64, Some(DataType::Float64)),
            (times(TimeUnit::Millisecond), times(TimeUnit::Microsecond), Some(times(TimeUnit::Microsecond))),
            (DataType::Int64, DataType::Utf8, None),
            (DataType::Boolean, DataType::Int64, None),
        ];
        for (one, other, expected) in wide {
            assert_eq!(widest(&one, &other), expected);
            assert_eq!(widest(&other, &one), expected);
        }
    }

    #[test]
    fn a_column_that_a_file_lacks_may_be_null() {
        let schema = |names: &[&str]| {
            Schema::new(names.iter().map(|name| Field::new(*name, DataType::Int64, false)).collect::<Vec<_>>())
        };
        let both = merged(&schema(&["a", "b"]), &schema(&["c", "a"])).unwrap();
        let columns: Vec<_> = both.fields().iter().map(|field| (field.name().as_str(), field.is_nullable())).collect();
        assert_eq!(columns, [("a", false), ("b", true), ("c", true)]);
    }
}
