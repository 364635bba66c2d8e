//! Plans the scan of a snapshot's files.
//!
//! ```text
//!  anti join, per set of key columns  <-  scan of the delete files      only with Iceberg's equality deletes
//!    union                                                              only if the partitioning has changed
//!      scan of the data files with the same partition columns
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, Schema};
use datafusion::catalog::Session;
use datafusion::common::stats::Precision;
use datafusion::common::{JoinType, NullEquality, ScalarValue, Statistics};
use datafusion::datasource::file_format::FileFormat;
use datafusion::datasource::listing::PartitionedFile;
use datafusion::datasource::physical_plan::{FileGroup, FileScanConfigBuilder};
use datafusion::datasource::table_schema::TableSchema;
use datafusion::error::Result;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::expressions::{binary, col};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::joins::utils::JoinFilter;
use datafusion::physical_plan::joins::{HashJoinExec, PartitionMode};
use datafusion::physical_plan::union::UnionExec;
use datafusion_datasource::compute_all_files_statistics;
use object_store::ObjectMeta;
use starling_lake::{DataFile, SnapshotFiles};

use super::LakeTable;
use crate::read::parquet_adapter::{self, LakeFile};
use crate::read::tables::statistics::with_statistics;

/// The columns for [`DataFile::sequence_number`] and [`DataFile::partition`], which only the anti joins see.
const SEQUENCE: &str = "__sequence_number";
const PARTITION: &str = "__partition";

impl LakeTable {
    /// Scans at least one data file. The plan may have more columns than the projected ones.
    pub(super) async fn plan_scan(
        &self,
        state: &dyn Session,
        files: SnapshotFiles,
        projected: &[&str],
    ) -> Result<Arc<dyn ExecutionPlan>> {
        if files.equality_deletes.is_empty() {
            return self.scan_files(state, files.data, projected).await;
        }
        let mut scan_columns = [projected, &[SEQUENCE, PARTITION]].concat();
        for deletes in &files.equality_deletes {
            scan_columns.extend(self.names_of(&deletes.columns));
        }
        scan_columns.sort_unstable();
        scan_columns.dedup();
        let mut rows = self.scan_files(state, files.data, &scan_columns).await?;
        for deletes in files.equality_deletes {
            let mut key = self.names_of(&deletes.columns);
            key.extend((!deletes.is_global).then_some(PARTITION));
            let keys = self.scan_files(state, deletes.files, &[&key[..], &[SEQUENCE]].concat()).await?;
            rows = apply_equality_deletes(rows, keys, &key)?;
        }
        Ok(rows)
    }

    fn names_of(&self, columns: &[usize]) -> Vec<&str> {
        columns.iter().map(|index| self.schema.field(*index).name().as_str()).collect()
    }

    /// Scans at least one file.
    async fn scan_files(
        &self,
        state: &dyn Session,
        files: Vec<DataFile>,
        names: &[&str],
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let mut layouts: BTreeMap<Vec<usize>, Vec<DataFile>> = BTreeMap::new();
        for file in files {
            layouts.entry(file.constants.keys().copied().collect()).or_default().push(file);
        }
        let has_delete_columns = names.contains(&SEQUENCE);
        let mut scans = Vec::with_capacity(layouts.len());
        for (constants, files) in layouts {
            let schema = self.layout_schema(&constants, has_delete_columns)?;
            let table_schema = Arc::clone(schema.table_schema());
            let files = files.into_iter().map(|file| self.partitioned_file(file, &schema, has_delete_columns));
            let groups =
                FileGroup::new(files.collect::<Result<_>>()?).split_files(state.config().target_partitions().max(1));
            let projection = names.iter().map(|name| table_schema.index_of(name)).collect::<Result<_, _>>()?;
            let (groups, statistics) = compute_all_files_statistics(groups, table_schema, true, false)?;
            let scan = FileScanConfigBuilder::new(self.url.object_store(), self.parquet.file_source(schema))
                .with_file_groups(groups)
                .with_statistics(statistics)
                .with_projection_indices(Some(projection))?;
            scans.push(parquet_adapter::with_readers(self.parquet.create_physical_plan(state, scan.build()).await?)?);
        }
        UnionExec::try_new(scans)
    }

    /// The schema of files whose partition columns have the indices `constants`.
    fn layout_schema(&self, constants: &[usize], has_delete_columns: bool) -> Result<TableSchema> {
        let file_columns: Vec<usize> =
            (0..self.schema.fields().len()).filter(|index| !constants.contains(index)).collect();
        let mut partitions: Vec<Field> = constants.iter().map(|index| self.schema.field(*index).clone()).collect();
        if has_delete_columns {
            partitions.extend([SEQUENCE, PARTITION].map(|name| Field::new(name, DataType::Int64, false)));
        }
        Ok(TableSchema::builder(Arc::new(self.schema.project(&file_columns)?))
            .with_table_partition_cols(partitions)
            .build())
    }

    fn partitioned_file(
        &self,
        file: DataFile,
        schema: &TableSchema,
        has_delete_columns: bool,
    ) -> Result<PartitionedFile> {
        let values = file.constants.values().zip(schema.table_partition_cols());
        let values = values.map(|(value, field)| ScalarValue::try_from_array(value, 0)?.cast_to(field.data_type()));
        let mut values = values.collect::<Result<Vec<_>>>()?;
        if has_delete_columns {
            values.extend([file.sequence_number, file.partition].map(ScalarValue::from));
        }
        let statistics = Statistics {
            num_rows: file.rows.map_or(Precision::Absent, |rows| Precision::Exact(rows as usize)),
            total_byte_size: Precision::Inexact(file.size as usize),
            ..Statistics::new_unknown(schema.file_schema())
        };
        // The footer cache is keyed by modification time, which the log does not record.
        let last_modified = file.modified.map_or(chrono::DateTime::UNIX_EPOCH, Into::into);
        let meta = ObjectMeta { location: file.path, size: file.size, last_modified, e_tag: None, version: None };
        let extension = LakeFile { mapping: Arc::clone(&self.mapping), deleted: file.deleted };
        let file = PartitionedFile::from(meta).with_partition_values(values).with_extension(extension);
        Ok(with_statistics(file, Arc::new(statistics)))
    }
}

/// Applies equality deletes: drops the rows that match a delete key with a later sequence number.
fn apply_equality_deletes(
    data_scan: Arc<dyn ExecutionPlan>,
    delete_scan: Arc<dyn ExecutionPlan>,
    names: &[&str],
) -> Result<Arc<dyn ExecutionPlan>> {
    let (left, right) = (delete_scan.schema(), data_scan.schema());
    let on = names.iter().map(|name| Ok((col(name, &left)?, col(name, &right)?))).collect::<Result<_>>()?;
    let filter_schema =
        Schema::new(["deleted_until", "written_at"].map(|name| Field::new(name, DataType::Int64, false)).to_vec());
    let applies = binary(
        col("deleted_until", &filter_schema)?,
        Operator::GtEq,
        col("written_at", &filter_schema)?,
        &filter_schema,
    )?;
    let column_indices =
        JoinFilter::build_column_indices(vec![left.index_of(SEQUENCE)?], vec![right.index_of(SEQUENCE)?]);
    let filter = Some(JoinFilter::new(applies, column_indices, Arc::new(filter_schema)));
    let (kind, nulls) = (JoinType::RightAnti, NullEquality::NullEqualsNull);
    Ok(Arc::new(HashJoinExec::try_new(
        delete_scan,
        data_scan,
        on,
        filter,
        &kind,
        None,
        PartitionMode::Auto,
        nulls,
        false,
    )?))
}
