//! SQL queries of a client. The engine reads their JSON; the session only resolves the numbers of tasks in it.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};
use starling_client::{PartitionLayout, QueryHandler, QueryRows, StoredRows, SubmissionScope};
use starling_runtime::task::Future;
use tokio::sync::OnceCell;

use super::lineage::Lineage;
use super::replies::Failure;
use super::{Output, OutputState, Session};
use crate::value::PyValue;

/// The task and query numbers that a query refers to.
#[derive(Default, Deserialize)]
#[serde(default)]
struct QueryReferences {
    /// The tasks whose outputs are partitions of its tables.
    inputs: Vec<u64>,
    /// Instead of a statement: an earlier query whose rows to collect.
    rows_of: Option<u64>,
    /// The computation whose tally counts the query's tasks.
    computation: Option<u64>,
}

/// A query result that is stored on the workers.
pub(super) struct QueryResult {
    /// Filled when the query is done, unless its rows went to the client.
    rows: OnceLock<Arc<dyn StoredRows>>,
    /// Filled by the first request for the partitions.
    partitions: OnceCell<Vec<Future<PyValue>>>,
    /// Filled with `rows`.
    lineage: OnceLock<Option<Arc<Lineage>>>,
    /// The scope of the query's tasks, and of those that make its partitions.
    scope: SubmissionScope,
}

impl Session {
    /// Runs a query. Responds with its rows, or with an empty buffer if they stay on the workers.
    pub(super) fn query(&self, number: u64, query: Bytes) {
        // The engine reports malformed JSON.
        let references: QueryReferences = serde_json::from_slice(&query).unwrap_or_default();
        if let Some(previous_query) = references.rows_of {
            let stored = self.stored_rows(previous_query);
            let fetching = async move {
                let (_result, rows) = stored.map_err(Failure::other)?;
                rows.fetch().await.map(PyValue::of).map_err(Failure::other)
            };
            return self.respond_with(number, fetching);
        }
        let (inputs, lineage) = match self.inputs(&references.inputs) {
            Ok(inputs) => inputs,
            Err(failure) => return self.refuse(number, failure),
        };
        let (cluster, inputs) = (self.cluster(), inputs.iter().map(Future::untyped).collect());
        let result = Arc::new(QueryResult {
            rows: OnceLock::new(),
            partitions: OnceCell::new(),
            lineage: OnceLock::new(),
            scope: self.tallies.scope(&cluster, references.computation),
        });
        self.respond_with_state(number, OutputState::Query(Arc::clone(&result)), async move {
            let QueryHandler(answer) = QueryHandler::linked().ok_or_else(|| Failure::other(no_sql_advice()))?;
            match result.scope.clone().run(answer(cluster, query, inputs)).await.map_err(Failure::other)? {
                QueryRows::Fetched(rows) => Ok(PyValue::of(rows)),
                QueryRows::Stored(rows) => {
                    result.lineage.get_or_init(|| lineage);
                    result.rows.get_or_init(|| rows);
                    Ok(PyValue::of(Bytes::new()))
                }
            }
        });
    }

    /// The count and the schema of a query's partitions. If `numbers` has that length, registers the partitions under
    /// these numbers, as if the client had submitted their tasks.
    pub(super) async fn query_partitions(
        &self,
        query: u64,
        layout: PartitionLayout,
        numbers: Vec<u64>,
    ) -> Result<Value, String> {
        let (result, rows) = self.stored_rows(query)?;
        let submit = || async {
            let partitions = result.scope.clone().run(rows.partitions(layout)).await?;
            Ok::<_, String>(partitions.into_iter().map(Future::typed).collect())
        };
        let partitions = result.partitions.get_or_try_init(submit).await?;
        if partitions.len() == numbers.len() {
            for (number, future) in numbers.into_iter().zip(partitions) {
                let state = OutputState::Submitted(future.clone());
                self.register_output(
                    number,
                    Output { state, lineage: result.lineage.get().cloned().flatten(), watcher: None },
                );
                self.watch_completion(number, future.clone());
            }
        }
        Ok(json!({"count": partitions.len(), "schema": rows.schema()}))
    }

    fn stored_rows(&self, query: u64) -> Result<(Arc<QueryResult>, Arc<dyn StoredRows>), String> {
        if let Some(Output { state: OutputState::Query(result), .. }) = self.outputs.lock().get(&query)
            && let Some(rows) = result.rows.get()
        {
            return Ok((Arc::clone(result), Arc::clone(rows)));
        }
        Err(format!("query {query} has no rows on the workers"))
    }
}

/// The reason why this build cannot run SQL, if it cannot.
pub(crate) fn no_sql_reason() -> Option<String> {
    QueryHandler::linked().is_none().then(no_sql_advice)
}

fn no_sql_advice() -> String {
    let program = std::env::current_exe().unwrap_or_default();
    format!(
        "{} was built without SQL: install the full build with `pip install \"./python[dask,sql]\"` in the clone, or \
         name one in STARLING_PROGRAM",
        program.display()
    )
}
