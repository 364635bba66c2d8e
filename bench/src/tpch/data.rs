//! TPC-H's tables, which `tpchgen` generates with the same rows as the standard's own generator.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Field, Schema, TimeUnit};
use datafusion::arrow::record_batch::{RecordBatch, RecordBatchReader};
use tpchgen::generators::{
    CustomerGenerator, LineItemGenerator, NationGenerator, OrderGenerator, PartGenerator, PartSuppGenerator,
    RegionGenerator, SupplierGenerator,
};
use tpchgen_arrow::{
    CustomerArrow, LineItemArrow, NationArrow, OrderArrow, PartArrow, PartSuppArrow, RegionArrow, SupplierArrow,
};

use super::BENCH;
use crate::queries::{ParquetTable, parquet};

const TABLES: [&str; 8] = ["customer", "lineitem", "nation", "orders", "part", "partsupp", "region", "supplier"];

/// The types in which columns are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Types {
    /// The types of the standard.
    Standard,
    /// Doubles instead of decimals and timestamps instead of dates, since pandas is slow with both.
    Pandas,
}

/// The directory of all tables at this scale factor.
pub(super) fn cached(scale: f64) -> anyhow::Result<PathBuf> {
    parquet::cached(BENCH, &format!("sf-{scale}"), |directory| write(directory, scale, Types::Standard))
}

/// The directory of the same tables in types that pandas is fast with.
pub(super) fn cached_for_pandas(scale: f64) -> anyhow::Result<PathBuf> {
    parquet::cached(BENCH, &format!("sf-{scale}-pandas"), |directory| write(directory, scale, Types::Pandas))
}

/// The tables of a directory.
pub(super) fn tables(directory: &Path) -> Vec<ParquetTable> {
    TABLES.iter().map(|name| parquet::table(directory, name)).collect()
}

/// Creates all tables.
pub(super) fn write(directory: &Path, scale: f64, types: Types) -> anyhow::Result<()> {
    for name in TABLES {
        let batches = generate(name, scale);
        let schema = match types {
            Types::Standard => batches.schema(),
            Types::Pandas => for_pandas(&batches.schema()),
        };
        let converted = batches.map(|batch| {
            let batch = batch?;
            let columns = batch.columns().iter().zip(schema.fields());
            let columns = columns.map(|(column, field)| cast(column, field.data_type())).collect::<Result<_, _>>()?;
            RecordBatch::try_new(Arc::clone(&schema), columns)
        });
        parquet::write(directory, name, Arc::clone(&schema), converted)?;
    }
    Ok(())
}

fn generate(name: &str, scale: f64) -> Box<dyn RecordBatchReader> {
    match name {
        "customer" => Box::new(CustomerArrow::new(CustomerGenerator::new(scale, 1, 1))),
        "lineitem" => Box::new(LineItemArrow::new(LineItemGenerator::new(scale, 1, 1))),
        "nation" => Box::new(NationArrow::new(NationGenerator::new(scale, 1, 1))),
        "orders" => Box::new(OrderArrow::new(OrderGenerator::new(scale, 1, 1))),
        "part" => Box::new(PartArrow::new(PartGenerator::new(scale, 1, 1))),
        "partsupp" => Box::new(PartSuppArrow::new(PartSuppGenerator::new(scale, 1, 1))),
        "region" => Box::new(RegionArrow::new(RegionGenerator::new(scale, 1, 1))),
        _ => Box::new(SupplierArrow::new(SupplierGenerator::new(scale, 1, 1))),
    }
}

fn for_pandas(schema: &Schema) -> Arc<Schema> {
    let fields = schema.fields().iter().map(|field| match field.data_type() {
        DataType::Decimal128(..) => Field::new(field.name(), DataType::Float64, field.is_nullable()),
        DataType::Date32 => {
            Field::new(field.name(), DataType::Timestamp(TimeUnit::Millisecond, None), field.is_nullable())
        }
        _ => field.as_ref().clone(),
    });
    Arc::new(Schema::new(fields.collect::<Vec<_>>()))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::queries::QueryAnswer;

    #[test]
    fn the_tables_are_deterministic_and_have_the_standard_row_counts() {
        let (one, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        for directory in [&one, &other] {
            write(directory.path(), 0.001, Types::Standard).unwrap();
        }
        let rows: Vec<usize> = TABLES
            .iter()
            .map(|name| {
                let (one, other) = (parquet::table(one.path(), name).path, parquet::table(other.path(), name).path);
                assert_eq!(fs::read(&one).unwrap(), fs::read(&other).unwrap(), "{name}");
                QueryAnswer::read(&one).unwrap().rows()
            })
            .collect();
        // An order has a random number of lines, about four.
        assert_eq!(rows, [150, 6005, 25, 1500, 200, 800, 5, 10]);
    }

    #[test]
    fn for_pandas_there_are_no_decimals_and_no_dates() {
        let schema = for_pandas(&generate("lineitem", 0.001).schema());
        assert_eq!(schema.field_with_name("l_tax").unwrap().data_type(), &DataType::Float64);
        assert_eq!(schema.field_with_name("l_orderkey").unwrap().data_type(), &DataType::Int64);
        let count_fields = |predicate: fn(&DataType) -> bool| {
            schema.fields().iter().filter(|field| predicate(field.data_type())).count()
        };
        assert_eq!(count_fields(|data_type| matches!(data_type, DataType::Timestamp(..))), 3);
        assert_eq!(count_fields(|data_type| matches!(data_type, DataType::Decimal128(..) | DataType::Date32)), 0);
    }
}
