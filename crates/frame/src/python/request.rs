//! The JSON request in which the Python package sends a query and its tables.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use datafusion::arrow::datatypes::SchemaRef;
use datafusion::arrow::ipc::convert::try_schema_from_ipc_buffer;
use datafusion::catalog::TableProvider;
use datafusion::common::plan_datafusion_err;
use datafusion::error::Result;
use datafusion::execution::SessionState;
use datafusion::prelude::DataFrame;
use futures::FutureExt;
use futures::future::try_join_all;
use serde::Deserialize;
use starling_client::PYTHON_INTERPRETER;
use starling_runtime::task::Future;
use starling_runtime::value::Value;

use super::input_table::InputTable;
use super::join_write::JoinWrite;
use super::partition_file::PartitionFile;
use super::storage::StorageRequest;
use crate::read::csv::CsvTable;
use crate::read::tables::{WorkingDirectory, check_client_copies, find_exact, open_parquet, with_temporary_tables};
use crate::settings::SessionSettings;
use crate::sql::parameters::Parameters;
use crate::sql::plan_text_in;
use crate::{FrameError, Frames, TableFormat, TableSource};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct QueryRequest {
    pub(super) sql: String,
    /// The client's working directory, for the relative paths in the statement.
    directory: Option<String>,
    /// The locations of the tables that stay in the session.
    #[serde(default)]
    tables: BTreeMap<String, Vec<String>>,
    /// The options of those tables that have some.
    #[serde(default)]
    options: BTreeMap<String, BTreeMap<String, String>>,
    /// Set if the query has URLs.
    storage: Option<StorageRequest>,
    /// The client's interpreter, whose packages resolve some kinds of credentials.
    python: Option<PathBuf>,
    /// The tables that only this query sees.
    #[serde(default)]
    temporary: BTreeMap<String, TemporaryTable>,
    /// The client's ids of the input tasks. Unused here, since the host passes the inputs as futures.
    #[serde(default, rename = "inputs")]
    _inputs: Vec<u64>,
    /// Unused here, since the host counts the query's tasks.
    #[serde(default, rename = "computation")]
    _computation: Option<u64>,
    parameters: Option<Parameters>,
    #[serde(default)]
    pub(super) destination: Destination,
    /// The column that assigns each row to a partition, if the client specified one.
    pub(super) partition_column: Option<String>,
    /// If set, the rows are written to this file instead of `destination`.
    pub(super) file: Option<PartitionFile>,
    /// If set, the query joins these inputs, and its rows are written to these files.
    pub(super) join_write: Option<JoinWrite>,
    /// True if the query needs none of the session's tables, and so does not wait for earlier statements. Such a query
    /// is the translation of a frame of Dask, so its integers wrap around as in pandas.
    #[serde(default)]
    pub(super) is_isolated: bool,
}

/// Where the rows go.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Destination {
    #[default]
    Client,
    Workers,
    /// The client has not decided yet. A small result goes to it, and a large one waits on the workers.
    BySize,
}

/// Each schema is an Arrow stream without rows.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
enum TemporaryTable {
    /// Whatever is found at these locations.
    Locations { locations: Vec<String>, options: BTreeMap<String, String> },
    /// Exactly these files. Each path is appended to `prefix`.
    Parquet {
        #[serde(default)]
        prefix: String,
        paths: Vec<String>,
        /// If set, a column numbers the files from there.
        first_number: Option<i64>,
        /// More columns, each with one value for each file.
        #[serde(default)]
        columns: BTreeMap<String, Vec<i64>>,
        /// If set, the indices of some files among which all schemas occur.
        schema_files: Option<Vec<usize>>,
    },
    /// Exactly these files, read strictly. Each path is appended to `prefix`.
    Csv {
        #[serde(default)]
        prefix: String,
        paths: Vec<String>,
        schema: Vec<u8>,
        delimiter: u8,
        nulls: Vec<String>,
    },
    /// Some of the query's inputs.
    Partitions { inputs: Range<usize>, schema: Vec<u8> },
}

impl QueryRequest {
    /// Opens the tables, and makes the logical plan.
    pub(super) async fn plan(&self, frames: &Frames, inputs: &[Future<Value>]) -> Result<DataFrame, String> {
        let state = self.open_tables(frames, inputs).await?;
        let frame = plan_text_in(frames, state, &self.sql, self.parameters.as_ref()).await;
        let frame = frame.map_err(|error| frame_error_message(&error.into()))?;
        Ok(if self.is_isolated { with_wrapping_integers(frame) } else { frame })
    }

    /// A session with the query's tables.
    pub(super) async fn open_tables(
        &self,
        frames: &Frames,
        inputs: &[Future<Value>],
    ) -> Result<Box<SessionState>, String> {
        if let Some(python) = &self.python {
            PYTHON_INTERPRETER.get_or_init(|| python.clone());
        }
        let storage = self.storage.as_ref().and_then(|request| request.for_cluster(frames.cluster()));
        for (name, locations) in &self.tables {
            let locations = match self.storage.as_ref().zip(storage.as_ref()) {
                Some((request, storage)) => request.attach(storage, name, locations),
                None => Ok(locations.clone()),
            };
            let source = locations.and_then(|it| source_of(&it, self.options.get(name).unwrap_or(&BTreeMap::new())));
            let source = source.map_err(|error| table_error(name, &error.into()))?;
            frames.register(name, source).await.map_err(|error| table_error(name, &error))?;
        }
        let mut state = Box::new(frames.context().state());
        let mut open_futures = Vec::new();
        for (name, table) in &self.temporary {
            let table = table.open(frames, &state, inputs).boxed();
            open_futures.push(async move { table.await.map_err(|error| table_error(name, &error)) });
        }
        let providers = try_join_all(open_futures).await?;
        let tables = self.temporary.keys().cloned().zip(providers).collect();
        with_temporary_tables(&mut state, tables).await.map_err(super::error_message)?;
        if let Some(directory) = self.directory.as_deref().and_then(WorkingDirectory::new) {
            state.config_mut().set_extension(Arc::new(directory));
        }
        if let Some(storage) = storage {
            state.config_mut().set_extension(Arc::new(storage));
        }
        Ok(state)
    }
}

pub(super) fn with_wrapping_integers(frame: DataFrame) -> DataFrame {
    let (mut state, plan) = frame.into_parts();
    let settings = SessionSettings { wrap_integer_overflow: true, ..SessionSettings::of(state.config_options()) };
    state.config_mut().options_mut().extensions.insert(settings);
    DataFrame::new(state, plan)
}

impl TemporaryTable {
    async fn open(
        &self,
        frames: &Frames,
        state: &SessionState,
        inputs: &[Future<Value>],
    ) -> Result<Arc<dyn TableProvider>, FrameError> {
        match self {
            TemporaryTable::Locations { locations, options } => frames.provider(&source_of(locations, options)?).await,
            TemporaryTable::Parquet { prefix, paths, first_number, columns, schema_files } => {
                let files = find_exact(state, frames.files(), prefix, paths).await?;
                check_client_copies(&files)?;
                Ok(Arc::new(open_parquet(state, files, *first_number, columns, schema_files.as_deref()).await?))
            }
            TemporaryTable::Csv { prefix, paths, schema, delimiter, nulls } => {
                let files = find_exact(state, frames.files(), prefix, paths).await?;
                check_client_copies(&files)?;
                Ok(Arc::new(CsvTable::strict(frames.cluster(), files, read_schema(schema)?, *delimiter, nulls).await?))
            }
            TemporaryTable::Partitions { inputs: range, schema } => {
                let inputs = inputs.get(range.clone()).ok_or_else(|| plan_datafusion_err!("its inputs are missing"))?;
                Ok(Arc::new(InputTable::new(frames.cluster(), read_schema(schema)?, inputs.to_vec())))
            }
        }
    }
}

/// The schema of an Arrow stream.
pub(super) fn read_schema(stream: &[u8]) -> Result<SchemaRef> {
    Ok(Arc::new(try_schema_from_ipc_buffer(stream)?))
}

fn source_of(locations: &[String], options: &BTreeMap<String, String>) -> Result<TableSource> {
    options.iter().try_fold(TableSource::of(locations), |source, (name, value)| {
        if name != "format" {
            return Ok(source.option(name, value));
        }
        let format = TableFormat::ALL.into_iter().find(|format| format.name().eq_ignore_ascii_case(value));
        let format_names = TableFormat::ALL.map(TableFormat::name).join(", ");
        Ok(source.format(format.ok_or_else(|| plan_datafusion_err!("format is {value}; it may be {format_names}"))?))
    })
}

fn table_error(name: &str, error: &FrameError) -> String {
    format!("table {name}: {}", frame_error_message(error))
}

fn frame_error_message(error: &FrameError) -> String {
    match error {
        FrameError::Query(error) => error.strip_backtrace(),
        other => other.to_string(),
    }
}

#[cfg(any(test, feature = "fuzzing"))]
#[path = "request_fuzzing.rs"]
mod fuzzing;
