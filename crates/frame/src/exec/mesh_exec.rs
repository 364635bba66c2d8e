//! `MeshExec`, the client-side root of a distributed plan. It submits the tasks of all stages when it is first polled.
//! Its partitions are the outputs of the last stage.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::runtime_env::RuntimeEnv;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::Partitioning;
use datafusion::physical_plan::execution_plan::SchedulingType;
use datafusion::physical_plan::metrics::MetricsSet;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, ExecutionPlanProperties, PlanProperties};
use datafusion::prelude::SessionConfig;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use starling_client::{Cluster, SubmissionScope, WeakCluster};
use starling_core::ids::NodeId;
use starling_macros::task;
use starling_runtime::command::command_name;
use starling_runtime::parts::Parts;
use starling_runtime::task::Future;
use starling_runtime::value::Buffer;
use tokio::sync::{OnceCell, watch};
use tokio::task::JoinHandle;

use super::exchange::{ExchangeRead, ExchangeSourceExec};
use super::failure::from_client_error;
use super::large_inputs::{SpilledInputs, Spiller, may_have_large_inputs, sort_by_waits};
use super::metrics::StageMetrics;
use super::slice::{for_each_leaf, slice_leaf};
use super::stage::{ExchangeInputs, StageCall, stage};
use super::task_plans::TaskPlans;
use crate::codec;
use crate::codec::file_scan::file_scan_config;
use crate::files::MeshFiles;
use crate::functions::node_context;
use crate::notes::NoteScope;
use crate::plan::explain::{self, QueryMetrics};
use crate::plan::labels::{QueryTitle, stage_label};
use crate::plan::node_macros::fixed_node_methods;
use crate::plan::stages::{split_into_stages, stage_body};
use crate::plan::statement::{PlanStages, QueryStage, StageOutputs, Statement};
use crate::plan::width::widen_scans;
use crate::progress::{QueryProgress, StageProgress};
use crate::read::csv::CsvScanExec;
use crate::read::json::JsonFileSource;
use crate::read::skipped_rows::SkippedRows;
use crate::write::WriteTask;
use starling_frame_common::batches::Batches;

/// The limit on the total size of the plan copies in a stage's task arguments. Above it, the plan is sent once, and
/// each worker fetches it.
const PLAN_BYTES_INLINE_MAX: usize = 256 * 1024;

/// The largest plan that is stored as a task output, which is recomputed if its worker is lost. A larger plan contains
/// table data and exceeds the limit on task arguments, so the client scatters it.
const PLAN_BYTES_STORED_MAX: usize = 12 << 20;

/// The parts of a session that its queries need.
#[derive(Clone, Debug)]
pub(crate) struct MeshSession {
    pub(crate) cluster: WeakCluster,
    /// The object store over the workers' disks.
    pub(crate) files: MeshFiles,
    /// The runtime with the session's stores of files.
    pub(crate) runtime: Arc<RuntimeEnv>,
    /// Publishes the progress of the running query.
    pub(crate) progress: Arc<watch::Sender<QueryProgress>>,
}

/// A plan that runs on the cluster.
#[derive(Debug)]
pub(crate) struct MeshExec {
    session: MeshSession,
    /// The plan before it was cut into stages.
    original_plan: Arc<dyn ExecutionPlan>,
    statement: Arc<Statement>,
    stages: Arc<PlanStages>,
    properties: Arc<PlanProperties>,
    /// The plan that `EXPLAIN` shows below this node.
    display_plan: Arc<dyn ExecutionPlan>,
    run: Mutex<Arc<MeshRun>>,
    /// The scope in which the plan was made. DataFusion polls some of its streams on tasks of their own.
    scope: SubmissionScope,
    /// Likewise, the scope that gets the skipped rows.
    notes: NoteScope,
}

/// One execution of the plan.
#[derive(Debug, Default)]
struct MeshRun {
    submitted: OnceCell<SubmittedStages>,
    /// True for each partition that was executed.
    executed: Mutex<Vec<bool>>,
    /// Set once the metrics were collected, and the skipped rows reported.
    reported: OnceCell<()>,
}

struct SubmittedStages {
    /// The outputs of the last stage. Each is taken when its partition is read.
    outputs: Vec<Mutex<Option<Future<Parts>>>>,
    /// The metrics of each stage that was submitted, with its number.
    metrics: Vec<(u32, Future<StageMetrics>)>,
    /// The Tokio task that reports progress, if there is a subscriber.
    progress_task: Option<JoinHandle<()>>,
}

impl SubmittedStages {
    /// Waits for the metrics of all stages, puts them into `query_metrics`, and reports the skipped rows.
    async fn collect_metrics(&self, query_metrics: &QueryMetrics, notes: &NoteScope) -> Result<()> {
        let mut skipped = SkippedRows::default();
        for (stage, metrics) in &self.metrics {
            let metrics = metrics.result().await.map_err(from_client_error)?;
            skipped.add(&metrics);
            query_metrics.set(*stage, metrics);
        }
        notes.skip_rows(skipped);
        Ok(())
    }
}

impl Drop for SubmittedStages {
    fn drop(&mut self) {
        if let Some(progress_task) = &self.progress_task {
            progress_task.abort();
        }
    }
}

/// Reports the progress of the stages until all tasks are done.
async fn report_progress(progress: Arc<watch::Sender<QueryProgress>>, stages: StageOutputs) {
    let count = |(stage, tasks): (&u32, &Vec<_>)| StageProgress { stage: *stage as usize, tasks: tasks.len(), done: 0 };
    progress.send_replace(QueryProgress { stages: stages.iter().map(count).collect() });
    let tasks = stages.into_values().enumerate();
    let tasks = tasks.flat_map(|(index, tasks)| tasks.into_iter().map(move |task| (index, task)));
    let mut pending: FuturesUnordered<_> = tasks
        .map(|(index, task)| async move {
            // The query itself reports a failure.
            let _ = task.wait().await;
            index
        })
        .collect();
    while let Some(index) = pending.next().await {
        progress.send_modify(|progress| {
            if let Some(stage) = progress.stages.get_mut(index) {
                stage.done += 1;
            }
        });
    }
}

impl fmt::Debug for SubmittedStages {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Submitted({} outputs)", self.outputs.len())
    }
}

impl MeshExec {
    /// Cuts and encodes a plan. `statement` has the stages of the statement's plans that run before it.
    ///
    /// # Errors
    /// A node of the plan cannot be sent to workers, or cannot be cut.
    pub(crate) fn try_new(
        plan: &Arc<dyn ExecutionPlan>,
        session: &MeshSession,
        options: &ConfigOptions,
        statement: &Arc<Statement>,
    ) -> Result<MeshExec> {
        let plan = &session.files.regroup(widen_scans(plan, options)?)?;
        let context = node_context(SessionConfig::from(options.clone()), Arc::clone(&session.runtime))?;
        let last = split_into_stages(plan, |stage| statement.add(stage, &context))?;
        let stages = statement.plan(last);
        if skips_bad_rows(plan) {
            statement.enable_metrics();
        }
        let properties = (**plan.properties()).clone();
        let partitions = plan.output_partitioning().partition_count();
        let properties = match plan.output_partitioning() {
            Partitioning::Hash(..) => properties,
            _ => properties.with_partitioning(Partitioning::UnknownPartitioning(partitions)),
        };
        Ok(MeshExec {
            session: session.clone(),
            original_plan: Arc::clone(plan),
            display_plan: explain::explain_stages(&stages, &statement.metrics)?,
            statement: Arc::clone(statement),
            stages: Arc::new(stages),
            properties: Arc::new(properties.with_scheduling_type(SchedulingType::Cooperative)),
            run: Mutex::default(),
            scope: SubmissionScope::current(),
            notes: NoteScope::current(),
        })
    }

    /// The statement that the plan belongs to.
    pub(crate) fn statement(&self) -> &Arc<Statement> {
        &self.statement
    }

    /// The plan before it was cut into stages.
    pub(crate) fn original_plan(&self) -> &Arc<dyn ExecutionPlan> {
        &self.original_plan
    }

    /// Makes the statement's joins spill [inputs that do not fit](super::large_inputs), if the plan may have some. The
    /// submission of a join then waits for the stages before it. Call this before any plan of the statement runs.
    pub(crate) fn expect_large_inputs(&self, cluster: &Cluster) -> Result<()> {
        if may_have_large_inputs(&self.original_plan, cluster)? {
            self.statement.expects_large_inputs.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Submits all stages, and returns the outputs of the last one. If the plan skips bad rows, the returned future
    /// waits for the stages and reports the skipped rows.
    pub(crate) async fn start(
        &self,
        options: &ConfigOptions,
        query: Option<Arc<QueryTitle>>,
    ) -> Result<(Vec<Future<Parts>>, BoxFuture<'static, Result<()>>)> {
        let submitted = Submission { query, ..self.submission(options) }.submit().await?;
        let outputs = submitted.outputs.iter().filter_map(take_output).collect();
        let (metrics, notes) = (Arc::clone(&self.statement.metrics), self.notes.clone());
        Ok((outputs, async move { submitted.collect_metrics(&metrics, &notes).await }.boxed()))
    }

    fn submission(&self, options: &ConfigOptions) -> Submission {
        let expects_large_inputs = self.statement.expects_large_inputs.load(Ordering::Relaxed);
        Submission {
            session: self.session.clone(),
            statement: Arc::clone(&self.statement),
            stages: Arc::clone(&self.stages),
            settings: Arc::new(changed_settings(options)),
            wants_metrics: self.statement.has_metrics() || expects_large_inputs,
            expects_large_inputs,
            write: None,
            query: None,
        }
    }

    /// The current run, or a new one if this partition was executed in it already.
    fn run_for_partition(&self, partition: usize) -> Arc<MeshRun> {
        let mut run = self.run.lock();
        let was_executed = {
            let mut executed = run.executed.lock();
            executed.resize(self.properties.output_partitioning().partition_count(), false);
            std::mem::replace(&mut executed[partition], true)
        };
        if !was_executed {
            return Arc::clone(&run);
        }
        let mut executed = vec![false; self.properties.output_partitioning().partition_count()];
        executed[partition] = true;
        let next = Arc::new(MeshRun { executed: Mutex::new(executed), ..MeshRun::default() });
        let last = std::mem::replace(&mut *run, Arc::clone(&next));
        drop(run);
        // Releases the futures of the last run without the lock.
        drop(last);
        next
    }
}

/// Calls [`MeshExec::expect_large_inputs`] for all plans of a statement.
pub(crate) fn expect_large_inputs(plan: &Arc<dyn ExecutionPlan>, cluster: &Cluster) -> Result<()> {
    let visited = plan.apply(|node| match node.downcast_ref::<MeshExec>() {
        Some(distributed) => distributed.expect_large_inputs(cluster).map(|()| TreeNodeRecursion::Jump),
        None => Ok(TreeNodeRecursion::Continue),
    });
    visited.map(drop)
}

fn take_output(output: &Mutex<Option<Future<Parts>>>) -> Option<Future<Parts>> {
    output.lock().take()
}

/// The state that a [`MeshExec`] needs to submit its stages.
#[derive(Clone)]
struct Submission {
    session: MeshSession,
    statement: Arc<Statement>,
    stages: Arc<PlanStages>,
    settings: Arc<Vec<(String, String)>>,
    /// True if each output has one more part, with metrics.
    wants_metrics: bool,
    expects_large_inputs: bool,
    /// The id of the write attempt, if the last stage writes files.
    write: Option<u64>,
    /// The query text for task labels, if it is known.
    query: Option<Arc<QueryTitle>>,
}

impl Submission {
    async fn submit(&self) -> Result<SubmittedStages> {
        let shutdown_error = || DataFusionError::Execution("the session's cluster has been shut down".to_owned());
        let cluster = self.session.cluster.upgrade().ok_or_else(shutdown_error)?;
        let mut shared_outputs = self.statement.shared_outputs.lock().await;
        let (mut outputs, mut missing) = self.stages.claim_shared_outputs(&mut shared_outputs);
        if self.expects_large_inputs {
            sort_by_waits(&mut missing)?;
        }
        let mut metrics = Vec::new();
        let has_subscriber = self.session.progress.receiver_count() > 0;
        for (index, stage) in missing.iter().copied().enumerate() {
            let tasks = match &stage.stored {
                Some(stored) => stored.to_vec(),
                None => Box::pin(self.submit_stage(&cluster, stage, &outputs)).await?,
            };
            if self.wants_metrics && self.statement.has_metrics() && stage.stored.is_none() {
                let parts = stage.parts();
                let call = gather_metrics::task(tasks.clone(), parts as u32).part(parts, parts + 1, 0);
                metrics.push((stage.number, cluster.submit(call)));
            }
            shared_outputs.share(stage, &tasks);
            outputs.insert(stage.number, tasks);
            // A later join may wait for long, and must not keep the inputs of this stage on the workers meanwhile.
            if self.expects_large_inputs && !has_subscriber {
                for input in &stage.inputs {
                    if !missing[index + 1..].iter().any(|later| later.inputs.contains(input)) {
                        outputs.remove(input);
                    }
                }
            }
        }
        drop(shared_outputs);
        let watch = || tokio::spawn(report_progress(Arc::clone(&self.session.progress), outputs.clone()));
        let progress_task = has_subscriber.then(watch);
        let last = outputs.pop_last().map(|(_, outputs)| outputs).unwrap_or_default();
        Ok(SubmittedStages {
            outputs: last.into_iter().map(|output| Mutex::new(Some(output))).collect(),
            metrics,
            progress_task,
        })
    }

    async fn submit_stage(
        &self,
        cluster: &Cluster,
        stage: &QueryStage,
        outputs: &StageOutputs,
    ) -> Result<Vec<Future<Parts>>> {
        let task_plans = TaskPlans::of(stage)?;
        let shared_plan = match task_plans {
            Some(_) => None,
            None => Some(PlanArgument::new(cluster, stage.encoded.to_wire_bytes()?, stage.tasks).await?),
        };
        let last = self.stages.last().map_or(0, |last| last.number);
        let label = stage_label(self.query.as_deref(), stage, last);
        let spilled_inputs = if self.expects_large_inputs {
            let spiller = Spiller { cluster, stages: &self.stages, outputs, settings: &self.settings, label: &label };
            spiller.spill_large_inputs(stage).await?
        } else {
            BTreeMap::new()
        };
        let mut tasks = Vec::with_capacity(stage.tasks);
        let files = &self.session.files;
        let mut has_placement = false;
        for_each_leaf(stage.body(), None, &mut |leaf, _| {
            has_placement |= !matches!(leaf_placement(files, leaf), Ok(None));
            Ok(())
        })?;
        for partition in 0..stage.tasks {
            let plan =
                task_plans.as_ref().map_or_else(|| Ok(Arc::clone(&stage.plan)), |plans| plans.plan(partition))?;
            let PlanArgument { inline, future: plan_future } = match &shared_plan {
                Some(shared) => shared.clone(),
                None => PlanArgument::new(cluster, codec::encode(&plan)?.to_wire_bytes()?, 1).await?,
            };
            let spilled = spilled_inputs.get(&partition);
            let StageInputs { exchanges, full_outputs, single_parts, part } =
                self.inputs_of(stage, partition, outputs, spilled)?;
            let call = StageCall {
                plan: inline,
                settings: Arc::clone(&self.settings),
                partition: partition as u32,
                tasks: stage.tasks as u32,
                exchanges,
                wants_metrics: self.wants_metrics,
                write: self.write,
            };
            let first_part_input = usize::from(plan_future.is_some()) + full_outputs.len();
            let has_single_parts = !single_parts.is_empty();
            let call =
                self::stage::task(call, plan_future.iter().cloned().collect::<Vec<_>>(), full_outputs, single_parts);
            let mut call = call.label(Arc::clone(&label));
            if has_single_parts && let Some((part, part_count)) = part {
                call = call.part(part, part_count, first_part_input);
            }
            if let Some(spilled) = spilled.filter(|_| !has_placement) {
                call = spilled.place(call);
            }
            if has_placement {
                let mut nodes: Option<Vec<NodeId>> = None;
                for_each_leaf(stage_body(&plan), Some(partition), &mut |leaf, partition| {
                    let leaf =
                        partition.map_or_else(|| Ok(Arc::clone(leaf)), |partition| slice_leaf(leaf, partition))?;
                    if let Some(holders) = leaf_placement(files, &leaf)? {
                        nodes = Some(match nodes.take() {
                            None => holders,
                            Some(nodes) => nodes.into_iter().filter(|node| holders.contains(node)).collect(),
                        });
                    }
                    Ok(())
                })?;
                if let Some(nodes) = nodes {
                    // A call without nodes would run anywhere.
                    if nodes.is_empty() {
                        return Err(DataFusionError::Execution(format!(
                            "no node has all files that a task of this query reads together: copy them to the same \
                             nodes with `{} put`",
                            command_name()
                        )));
                    }
                    call = call.workers(nodes.iter().map(NodeId::hex));
                }
            }
            tasks.push(cluster.submit(call));
        }
        Ok(tasks)
    }

    /// The inputs of a task. If it reads one part of an exchange's outputs, only that part is fetched. A task can
    /// select only one part index, so exchanges that need another index are fetched in full.
    fn inputs_of(
        &self,
        stage: &QueryStage,
        partition: usize,
        outputs: &StageOutputs,
        spilled: Option<&SpilledInputs>,
    ) -> Result<StageInputs> {
        let mut inputs = StageInputs::default();
        let mut single_parts = Vec::new();
        for_each_leaf(stage.body(), Some(partition), &mut |leaf, partition| {
            let Some(source) = leaf.downcast_ref::<ExchangeSourceExec>() else { return Ok(()) };
            let producer = source.exchange;
            let missing = || DataFusionError::Internal(format!("stage {producer} was not submitted"));
            let futures = outputs.get(&producer).ok_or_else(missing)?;
            if inputs
                .exchanges
                .iter()
                .chain(&single_parts)
                .any(|existing: &ExchangeInputs| existing.exchange == source.exchange)
            {
                return Ok(());
            }
            if let Some(futures) = spilled.and_then(|spilled| spilled.outputs.get(&producer)) {
                let outputs = futures.len() as u32;
                inputs.full_outputs.extend(futures.iter().cloned());
                inputs.exchanges.push(ExchangeInputs { exchange: producer, outputs, part: 0, is_parted: false });
                return Ok(());
            }
            let part_count =
                self.stages.get(producer).map_or(1, |stage| stage.parts()) + usize::from(self.wants_metrics);
            let requested = partition.or_else(|| (leaf.output_partitioning().partition_count() == 1).then_some(0));
            let part = requested.filter(|_| source.read.reads_one_part()).unwrap_or_default();
            let can_select_part = source.read.reads_one_part()
                && requested.is_some()
                && part_count > 1
                && inputs.part.is_none_or(|existing| existing == (part, part_count));
            let exchange = source.exchange;
            // Each partition of the leaf is one output, so a sliced leaf needs only that one.
            let futures = match (source.read, partition) {
                (ExchangeRead::Each, Some(partition)) => futures.get(partition..=partition).ok_or_else(missing)?,
                _ => futures,
            };
            let count = futures.len() as u32;
            let exchange_inputs =
                ExchangeInputs { exchange, outputs: count, part: part as u32, is_parted: can_select_part };
            if can_select_part {
                inputs.part = Some((part, part_count));
                inputs.single_parts.extend(futures.iter().cloned());
                single_parts.push(exchange_inputs);
            } else {
                inputs.full_outputs.extend(futures.iter().cloned());
                inputs.exchanges.push(exchange_inputs);
            }
            Ok(())
        })?;
        inputs.exchanges.append(&mut single_parts);
        Ok(inputs)
    }
}

/// An encoded plan as tasks get it: among their arguments, or as an input.
#[derive(Clone)]
struct PlanArgument {
    inline: Option<Buffer>,
    future: Option<Future<Buffer>>,
}

impl PlanArgument {
    /// `tasks` is the number of tasks that get the plan.
    async fn new(cluster: &Cluster, plan: Bytes, tasks: usize) -> Result<PlanArgument> {
        let (nbytes, plan) = (plan.len(), Buffer(plan));
        if nbytes.saturating_mul(tasks) <= PLAN_BYTES_INLINE_MAX || tasks == 1 && nbytes <= PLAN_BYTES_STORED_MAX / 2 {
            return Ok(PlanArgument { inline: Some(plan), future: None });
        }
        let future = match nbytes <= PLAN_BYTES_STORED_MAX {
            true => cluster.submit(hold_plan::task(plan)),
            false => cluster.scatter(plan).await.map_err(from_client_error)?,
        };
        Ok(PlanArgument { inline: None, future: Some(future) })
    }
}

#[derive(Default)]
struct StageInputs {
    exchanges: Vec<ExchangeInputs>,
    full_outputs: Vec<Future<Parts>>,
    single_parts: Vec<Future<Parts>>,
    /// The part that is fetched of each output in `single_parts`, and the number of their parts.
    part: Option<(usize, usize)>,
}

/// The nodes that have all files of a leaf; `None` if any node can read it.
fn leaf_placement(files: &MeshFiles, leaf: &Arc<dyn ExecutionPlan>) -> Result<Option<Vec<NodeId>>> {
    let Some(scan) = leaf.downcast_ref::<CsvScanExec>() else { return files.placement_of(leaf) };
    let partitions = 0..scan.properties().partitioning.partition_count();
    let paths: Vec<String> = partitions.flat_map(|partition| scan.paths(partition)).collect();
    files.placement_of_all(paths.iter().map(String::as_str))
}

/// True if a scan of the plan skips bad rows. Their number must be reported.
pub(crate) fn skips_bad_rows(plan: &Arc<dyn ExecutionPlan>) -> bool {
    plan.downcast_ref::<CsvScanExec>().is_some_and(CsvScanExec::skips_bad_rows)
        || file_scan_config(plan).is_some_and(|scan| JsonFileSource::skips_bad_rows(&*scan.file_source))
        || plan.children().into_iter().any(skips_bad_rows)
}

/// Stores a stage's plan as a task output, which the stage's tasks fetch.
#[task(crate = starling_runtime, json = false, module = "starling_collections::frame::mesh_exec")]
fn hold_plan(plan: Buffer) -> Buffer {
    plan
}

/// Adds up the metrics of a stage's tasks. They are part `part` of the tasks' outputs.
#[task(crate = starling_runtime, json = false, module = "starling_collections::frame::mesh_exec")]
pub(super) fn gather_metrics(outputs: Vec<Arc<Parts>>, part: u32) -> Result<StageMetrics> {
    let mut all = StageMetrics::default();
    for output in outputs {
        let metrics =
            output.get::<StageMetrics>(part as usize).map_err(|error| DataFusionError::External(Box::new(error)))?;
        if let Some(metrics) = metrics {
            all.merge((*metrics).clone());
        }
    }
    Ok(all)
}

/// The settings that differ from the defaults, as strings. The sessions of tasks get them.
fn changed_settings(options: &ConfigOptions) -> Vec<(String, String)> {
    let defaults = ConfigOptions::new().entries();
    let defaults: std::collections::HashMap<_, _> =
        defaults.into_iter().map(|entry| (entry.key, entry.value)).collect();
    // Workers do not know the options of other extensions.
    let datafusion_entries = options.entries().into_iter().filter(|entry| entry.key.starts_with("datafusion."));
    let changed = datafusion_entries.filter(|entry| defaults.get(&entry.key) != Some(&entry.value));
    changed.filter_map(|entry| Some((entry.key, entry.value?))).collect()
}

impl MeshRun {
    /// Submits the stages if that was not done yet, and waits for the batches of a partition.
    async fn read(&self, submission: Submission, partition: usize, notes: NoteScope) -> Result<Arc<Batches>> {
        let submitted = self.submitted.get_or_try_init(|| submission.submit()).await?;
        let output = submitted.outputs.get(partition);
        let output = output.and_then(take_output);
        let output = output.ok_or_else(|| DataFusionError::Internal("a partition was read twice".to_owned()))?;
        let parts = output.result().await.map_err(from_client_error)?;
        self.reported.get_or_try_init(|| submitted.collect_metrics(&submission.statement.metrics, &notes)).await?;
        let batches = parts.get::<Batches>(0).map_err(|error| DataFusionError::External(Box::new(error)))?;
        batches.ok_or_else(|| DataFusionError::Internal("a task output has no record batches".to_owned()))
    }
}

impl DisplayAs for MeshExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tasks: usize = self.stages.new_stages().map(|stage| stage.tasks).sum();
        write!(f, "MeshExec: stages={}, tasks={tasks}", self.stages.new_stages().count())
    }
}

impl ExecutionPlan for MeshExec {
    fn name(&self) -> &'static str {
        "MeshExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        vec![&self.display_plan]
    }

    fixed_node_methods!();

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let run = self.run_for_partition(partition);
        let write = context.session_config().get_extension::<WriteTask>().map(|task| task.write);
        let query = context.session_config().get_extension::<QueryTitle>();
        let submission = Submission { write, query, ..self.submission(context.session_config().options()) };
        let notes = self.notes.clone();
        let read = self.scope.clone().run(async move { run.read(submission, partition, notes).await });
        let batches = stream::once(read).map_ok(|batches| {
            stream::iter(Batches::iter_shared(batches).map(|batch| batch.map_err(DataFusionError::from)))
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches.try_flatten().boxed())))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        None
    }
}
