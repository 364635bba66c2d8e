//! The SQL session of a client: its tables, functions and settings.

use std::sync::Arc;

use datafusion::execution::SessionStateBuilder;
use datafusion::prelude::{DataFrame, SessionConfig, SessionContext};
use starling_client::Cluster;
use tokio::sync::watch;

use crate::exec::mesh_exec::MeshSession;
use crate::exec::value_size::limit_folding;
use crate::files::{MeshFiles, runtime_env};
use crate::functions::register_linked;
use crate::plan::{optimizer, width};
use crate::progress::QueryProgress;
use crate::read::csv::CsvTableFactory;
use crate::read::json::JsonFileFormatFactory;
use crate::read::tables::ExternalTableFactory;
use crate::semantics;
use crate::settings::SessionSettings;
use crate::sql::plan_text;
use starling_frame_common::FrameError;

/// The largest build side that is broadcast to every worker, if its size is known.
const BROADCAST_BYTES_MAX: usize = 16 << 20;
const BROADCAST_ROWS_MAX: usize = 1_000_000;

/// A SQL session: the tables and functions that queries can use.
#[doc(alias = "dask.dataframe")]
#[derive(Clone)]
pub struct Frames {
    cluster: Cluster,
    session: Arc<FrameSession>,
}

/// The state that all clones of a [`Frames`] share.
struct FrameSession {
    context: SessionContext,
    /// The files on the workers' disks.
    files: MeshFiles,
    /// The progress of the query that was started last.
    progress: Arc<watch::Sender<QueryProgress>>,
}

impl FrameSession {
    fn new(cluster: &Cluster) -> FrameSession {
        let progress = Arc::new(watch::Sender::new(QueryProgress::default()));
        let files = MeshFiles::new(cluster);
        let runtime = runtime_env(files.registry()).build_arc().unwrap_or_else(|error| {
            tracing::error!(%error, "the session can read only files of the client's own disk");
            Arc::default()
        });
        let session = MeshSession {
            cluster: cluster.downgrade(),
            files: files.clone(),
            runtime,
            progress: Arc::clone(&progress),
        };
        FrameSession { context: create_context(cluster, session), files, progress }
    }
}

impl Frames {
    /// The session of this client. Every call returns the same one.
    pub fn of(cluster: &Cluster) -> Frames {
        let session = cluster.extension(|| FrameSession::new(cluster));
        Frames { cluster: cluster.clone(), session }
    }

    /// A new session, without the tables of the client's other ones.
    pub fn fresh(cluster: &Cluster) -> Frames {
        Frames { cluster: cluster.clone(), session: Arc::new(FrameSession::new(cluster)) }
    }

    /// The cluster that runs the queries.
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// The session of DataFusion. Register tables and functions here to use them in queries.
    pub fn context(&self) -> &SessionContext {
        &self.session.context
    }

    /// The files on the workers' disks, and the nodes that have them.
    pub fn files(&self) -> &MeshFiles {
        &self.session.files
    }

    /// The progress of the query that was started last: its stages and their tasks.
    pub fn progress(&self) -> watch::Receiver<QueryProgress> {
        self.session.progress.subscribe()
    }

    /// Returns the frame of a query. Nothing is read before the frame is collected, but statements such as `CREATE
    /// VIEW` take effect at once.
    ///
    /// # Errors
    /// [`FrameError::Query`] if the query is not SQL, or names tables or columns that do not exist. Also if an
    /// expression is nested more than 1,000 levels deep, or too deeply for the calling thread's stack.
    pub async fn sql(&self, query: &str) -> Result<DataFrame, FrameError> {
        Ok(plan_text(self, query).await?)
    }
}

fn create_context(cluster: &Cluster, session: MeshSession) -> SessionContext {
    let mut state = semantics::with_rules(limit_folding(SessionStateBuilder::new()))
        .with_config(session_config(cluster).with_extension(Arc::new(session.clone())))
        .with_default_features()
        .with_runtime_env(Arc::clone(&session.runtime))
        .with_optimizer_rule(Arc::new(optimizer::SemiJoinsFirst))
        .with_query_planner(Arc::new(optimizer::MeshPlanner))
        .with_physical_optimizer_rules(optimizer::rules(session))
        .build();
    state.table_factories_mut().insert("CSV".to_owned(), Arc::new(CsvTableFactory::new(cluster)));
    ExternalTableFactory::install(&mut state);
    if let Err(error) = state.register_file_format(Arc::new(JsonFileFormatFactory::default()), true) {
        tracing::error!(%error, "JSON is read by DataFusion's own reader");
    }
    if let Err(error) = register_linked(&mut state) {
        tracing::error!(%error, "the functions of this binary could not be registered");
    }
    SessionContext::new_with_state(state)
}

fn session_config(cluster: &Cluster) -> SessionConfig {
    let mut config = SessionConfig::new()
        .with_information_schema(true)
        .with_option_extension(SessionSettings::default())
        .with_round_robin_repartition(false);
    let options = config.options_mut();
    width::set_automatic(options, width::partitions_for(cluster.nthreads()));
    // These features share state between the partitions of a plan, which here run in different processes.
    options.execution.enable_file_stream_work_stealing = false;
    // With a broadcast build side, the probe side needs no shuffle, and its scan can be filtered by the build side's
    // keys. Each task builds its own hash table.
    options.optimizer.hash_join_single_partition_threshold = BROADCAST_BYTES_MAX;
    options.optimizer.hash_join_single_partition_threshold_rows = BROADCAST_ROWS_MAX;
    // DataFusion's logical and physical plans disagree on whether `x IS TRUE` is nullable, and this check refuses that.
    options.execution.skip_physical_aggregate_schema_check = true;
    // The dynamic filter of `min` and `max` drops rows that another aggregate needs: in `min(a), max(a + b)`, or if an
    // aggregate has seen only NULLs so far.
    options.optimizer.enable_aggregate_dynamic_filter_pushdown = false;
    // Errors then include their position in the statement.
    options.sql_parser.collect_spans = true;
    config
}

/// Gives a cluster its SQL session.
pub trait FrameExt {
    /// The client's session: [`Frames::of`].
    fn frames(&self) -> Frames;
}

impl FrameExt for Cluster {
    fn frames(&self) -> Frames {
        Frames::of(self)
    }
}
