//! The sqllogictest database adapter: a DataFusion session, local or on the cluster.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::{DataType, Schema};
use datafusion::error::DataFusionError;
use datafusion::physical_plan::collect;
use datafusion::prelude::{DataFrame, SessionContext};
use sqllogictest::{AsyncDB, ColumnType, DBOutput};
use starling::frame::{ExistingFiles, FrameError, Frames};

use super::render;

/// The timeout of a record.
const RECORD_TIMEOUT: Duration = Duration::from_secs(60);

/// A column's type, which the files write as one letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ColumnKind {
    Boolean,
    DateTime,
    Integer,
    Timestamp,
    Float,
    Text,
    Other,
}

impl ColumnType for ColumnKind {
    fn from_char(value: char) -> Option<ColumnKind> {
        Some(match value {
            'B' => ColumnKind::Boolean,
            'D' => ColumnKind::DateTime,
            'I' => ColumnKind::Integer,
            'P' => ColumnKind::Timestamp,
            'R' => ColumnKind::Float,
            'T' => ColumnKind::Text,
            _ => ColumnKind::Other,
        })
    }

    fn to_char(&self) -> char {
        match self {
            ColumnKind::Boolean => 'B',
            ColumnKind::DateTime => 'D',
            ColumnKind::Integer => 'I',
            ColumnKind::Timestamp => 'P',
            ColumnKind::Float => 'R',
            ColumnKind::Text => 'T',
            ColumnKind::Other => '?',
        }
    }
}

impl ColumnKind {
    pub(super) fn of(data_type: &DataType) -> ColumnKind {
        match data_type {
            DataType::Boolean => ColumnKind::Boolean,
            data_type if data_type.is_integer() => ColumnKind::Integer,
            // Decimals and floats.
            data_type if data_type.is_numeric() => ColumnKind::Float,
            DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View => ColumnKind::Text,
            DataType::Date32 | DataType::Date64 | DataType::Time32(_) | DataType::Time64(_) => ColumnKind::DateTime,
            DataType::Timestamp(..) => ColumnKind::Timestamp,
            DataType::Dictionary(_, values) if ColumnKind::of(values) == ColumnKind::Text => ColumnKind::Text,
            _ => ColumnKind::Other,
        }
    }
}

/// The error of a record. The files contain these strings.
#[derive(Debug, thiserror::Error)]
pub(super) enum EngineError {
    #[error("DataFusion error: {}", error_message(.0))]
    DataFusion(#[from] DataFusionError),
    #[error("Arrow error: {0}")]
    Arrow(#[from] datafusion::arrow::error::ArrowError),
    #[error("no answer within {} s", RECORD_TIMEOUT.as_secs())]
    Timeout,
    #[error("the query panicked")]
    Panic,
}

fn error_message(error: &DataFusionError) -> String {
    strip_task_suffix(&error.strip_backtrace())
}

/// Removes the task and node from the end of an error that a worker has reported.
pub(super) fn strip_task_suffix(error: &str) -> String {
    let Some((before, rest)) = error.rsplit_once(" (task ") else { return error.to_owned() };
    let Some((_, after)) = rest.split_once(')') else { return error.to_owned() };
    format!("{before}{after}")
}

/// Where statements run.
#[derive(Clone)]
pub(super) enum Session {
    Plain(SessionContext),
    Cluster(Frames),
}

impl Session {
    fn context(&self) -> &SessionContext {
        match self {
            Session::Plain(context) => context,
            Session::Cluster(frames) => frames.context(),
        }
    }

    async fn sql(&self, sql: &str) -> Result<DataFrame, DataFusionError> {
        match self {
            Session::Plain(context) => context.sql(sql).await,
            Session::Cluster(frames) => frames.sql(sql).await.map_err(|error| match error {
                FrameError::Query(error) => error,
                error => DataFusionError::External(Box::new(error)),
            }),
        }
    }
}

/// A session, as the runner needs it.
pub(super) struct Engine {
    session: Session,
    /// The path that is replaced by `WORKSPACE_ROOT`.
    root: Option<String>,
}

impl Engine {
    pub(super) fn new(session: Session, root: Option<String>) -> Engine {
        // The files expect that `COPY` adds files to a directory, as in plain DataFusion.
        session.context().state_ref().write().config_mut().set_extension(Arc::new(ExistingFiles::Append));
        Engine { session, root }
    }
}

#[async_trait]
impl AsyncDB for Engine {
    type Error = EngineError;
    type ColumnType = ColumnKind;

    async fn run(&mut self, sql: &str) -> Result<DBOutput<ColumnKind>, EngineError> {
        let (session, sql) = (self.session.clone(), sql.to_owned());
        // The query runs in a task of its own, so that a panic fails only its record.
        let mut query = tokio::spawn(async move { execute(&session, &sql).await });
        let result = match tokio::time::timeout(RECORD_TIMEOUT, &mut query).await {
            Ok(joined) => joined.map_err(|_| EngineError::Panic)?,
            Err(_) => {
                query.abort();
                return Err(EngineError::Timeout);
            }
        };
        let (schema, batches) = result?;
        let types: Vec<ColumnKind> = schema.fields().iter().map(|field| ColumnKind::of(field.data_type())).collect();
        let rows = render::rows(&batches, self.root.as_deref())?;
        if rows.is_empty() && types.is_empty() {
            return Ok(DBOutput::StatementComplete(0));
        }
        Ok(DBOutput::Rows { types, rows })
    }

    async fn shutdown(&mut self) {}

    fn engine_name(&self) -> &str {
        "DataFusion"
    }

    async fn sleep(duration: Duration) {
        tokio::time::sleep(duration).await;
    }
}

async fn execute(session: &Session, sql: &str) -> Result<(Arc<Schema>, Vec<RecordBatch>), DataFusionError> {
    let frame = session.sql(sql).await?;
    let task = Arc::new(frame.task_ctx());
    let plan = frame.create_physical_plan().await?;
    let schema = plan.schema();
    Ok((schema, collect(plan, task).await?))
}
