//! Arrow types for Parquet's INT96 and INTERVAL, for which DataFusion's defaults lose data. Files with an embedded
//! Arrow schema keep the types in it.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, FieldRef, Fields, IntervalUnit, Schema, SchemaRef};
use datafusion::catalog::Session;
use datafusion::datasource::file_format::FileFormat;
use datafusion::datasource::file_format::parquet::ParquetFormat;
use datafusion::datasource::physical_plan::parquet::metadata::DFParquetMetadata;
use datafusion::error::Result;
use datafusion::parquet::arrow::{ARROW_SCHEMA_META_KEY, parquet_to_arrow_schema};
use datafusion::parquet::basic::Type;
use datafusion::parquet::file::metadata::ParquetMetaData;
use object_store::{ObjectMeta, ObjectStore};

/// Reads INT96 as microseconds, which is what Spark writes: nanoseconds hold only the years 1677 to 2262. The unit
/// stays if an option sets it, or if all files have INT96 and an Arrow schema.
pub(super) async fn with_int96_unit(
    state: &dyn Session,
    store: &dyn ObjectStore,
    files: &[ObjectMeta],
    format: Arc<dyn FileFormat>,
) -> Arc<dyn FileFormat> {
    let parquet = format.downcast_ref::<ParquetFormat>().filter(|parquet| parquet.coerce_int96().is_none());
    let Some(parquet) = parquet else { return format };
    let has_int96 = |footer: &ParquetMetaData| {
        footer.file_metadata().schema_descr().columns().iter().any(|column| column.physical_type() == Type::INT96)
    };
    let mut are_from_arrow = !files.is_empty();
    // Nearly always the first file decides. A broken file is an error when it is read.
    for file in files {
        if !read_footer(state, store, file).await.is_ok_and(|footer| has_int96(&footer) && has_arrow_schema(&footer)) {
            are_from_arrow = false;
            break;
        }
    }
    if are_from_arrow {
        return format;
    }
    Arc::new(ParquetFormat::new().with_options(parquet.options().clone()).with_coerce_int96(Some("us".to_owned())))
}

/// Widens a file's interval columns to a type that includes months.
pub(super) async fn with_month_intervals(
    state: &dyn Session,
    store: &dyn ObjectStore,
    file: &ObjectMeta,
    schema: SchemaRef,
) -> Result<SchemaRef> {
    let fields: Fields = schema.fields().iter().map(with_months).collect();
    if fields == *schema.fields() || has_arrow_schema(&*read_footer(state, store, file).await?) {
        return Ok(schema);
    }
    Ok(Arc::new(Schema::new_with_metadata(fields, schema.metadata().clone())))
}

/// A hash of all that decides the columns of a file, whatever the options are.
pub(super) async fn schema_digest(state: &dyn Session, store: &dyn ObjectStore, file: &ObjectMeta) -> Result<u64> {
    let footer = read_footer(state, store, file).await?;
    let metadata = footer.file_metadata();
    let schema = parquet_to_arrow_schema(metadata.schema_descr(), metadata.key_value_metadata())?;
    let stored = format!("{:?}", metadata.schema());
    Ok(BuildHasherDefault::<DefaultHasher>::default().hash_one((stored, schema.fields(), has_arrow_schema(&footer))))
}

fn with_months(field: &FieldRef) -> FieldRef {
    let data_type = match field.data_type() {
        DataType::Interval(_) => DataType::Interval(IntervalUnit::MonthDayNano),
        DataType::Struct(fields) => DataType::Struct(fields.iter().map(with_months).collect()),
        DataType::List(element) => DataType::List(with_months(element)),
        DataType::Map(entries, is_sorted) => DataType::Map(with_months(entries), *is_sorted),
        _ => return Arc::clone(field),
    };
    Arc::new(field.as_ref().clone().with_data_type(data_type))
}

async fn read_footer(state: &dyn Session, store: &dyn ObjectStore, file: &ObjectMeta) -> Result<Arc<ParquetMetaData>> {
    let cache = state.runtime_env().cache_manager.get_file_metadata_cache();
    let hint = state.config_options().execution.parquet.metadata_size_hint;
    let reader = DFParquetMetadata::new(store, file).with_file_metadata_cache(Some(cache));
    reader.with_metadata_size_hint(hint).fetch_metadata().await
}

fn has_arrow_schema(footer: &ParquetMetaData) -> bool {
    footer.file_metadata().key_value_metadata().into_iter().flatten().any(|pair| pair.key == ARROW_SCHEMA_META_KEY)
}
