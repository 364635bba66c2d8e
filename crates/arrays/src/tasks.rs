//! The task definitions that execute stages. They are written by hand, since `#[task]` cannot express their failures
//! and outputs.
//!
//! | task | inputs | output |
//! |---|---|---|
//! | `stage` | blocks, or pieces of split ones | a block, or partial results |
//! | `merge` | partial results | partial results |
//! | `finish` | partial results | a block |
//! | `split` | a block | pieces for the tasks that need some of it |
//!
//! All their futures are typed as blocks, so that the client can treat them alike. Only `stage` and `finish` actually
//! return blocks, and each task checks its inputs.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use starling_client::Cluster;
use starling_core::failure::FailureCause;
use starling_kernels::reduce::Partial;
use starling_kernels::{DType, Dims, KernelError, Reduction};
use starling_macros::task;
use starling_runtime::parts::Parts;
use starling_runtime::task::{ArgList, Call, Entries, Future, IntoArg, Linked, TaskArgs, TaskDef, inventory};
use starling_runtime::value::{CodecError, Encoded, Value};

use crate::block::AnyBlock;
use crate::source::BlockKey;
use crate::stage::{Partials, Stage, StageOutput, drop_axes, failure_with_context, merge_partials};

/// A stage of at most this many bytes is passed inline in each task's arguments.
const INLINE_BYTES_MAX: usize = 4 << 10;

/// The same, for the arguments of all tasks together.
const INLINE_TOTAL_BYTES_MAX: usize = 16 << 20;

/// A stage as an argument of its tasks.
#[derive(Clone)]
pub(crate) enum SharedStage {
    /// A small stage, passed inline.
    Inline(Arc<Stage>),
    /// The future of a large one, or of one with very many tasks. Workers fetch it once.
    Remote(Future<Stage>),
}

impl SharedStage {
    /// Prepares a stage as an argument for this many tasks.
    ///
    /// # Errors
    /// If it cannot be encoded.
    pub(crate) fn new(cluster: &Cluster, stage: &Arc<Stage>, tasks: usize) -> Result<SharedStage, CodecError> {
        let nbytes = Encoded::of(&**stage)?.nbytes() as usize;
        if nbytes <= INLINE_BYTES_MAX && nbytes.saturating_mul(tasks) <= INLINE_TOTAL_BYTES_MAX {
            return Ok(SharedStage::Inline(Arc::clone(stage)));
        }
        // Tasks go where their inputs are, so every worker should have a copy.
        let copies = cluster.workers().clamp(1, usize::from(u8::MAX)) as u8;
        Ok(SharedStage::Remote(cluster.submit(shared::task(&**stage).replicas(copies))))
    }

    /// The number of task inputs that the stage itself occupies.
    fn inputs(&self) -> usize {
        usize::from(matches!(self, SharedStage::Remote(_)))
    }
}

impl IntoArg<Stage> for &SharedStage {
    fn into_arg(self, args: &mut ArgList) {
        match self {
            SharedStage::Inline(stage) => IntoArg::<Stage>::into_arg(&**stage, args),
            SharedStage::Remote(stage) => IntoArg::<Stage>::into_arg(stage, args),
        }
    }
}

/// Holds a stage, so that each worker fetches it once and not with each task.
#[task(crate = starling_runtime, json = false)]
fn shared(stage: Stage) -> Stage {
    stage
}

/// The call for one task of a stage. `unsplit` and `split` are the inputs that [`Stage::dependencies`] lists; the task
/// fetches only its own part of each split input.
pub(crate) fn stage_call(
    task: usize,
    stage: &Stage,
    shared: &SharedStage,
    unsplit: Vec<Future<AnyBlock>>,
    split: Vec<Future<AnyBlock>>,
) -> Call<AnyBlock> {
    let (first, is_split) = (shared.inputs() + unsplit.len(), !split.is_empty());
    let closure = match &stage.output {
        StageOutput::Call(closure) => Some(closure.function.kind),
        StageOutput::Store { .. } | StageOutput::Reduce(_) => None,
    };
    let call = Call::new(&STAGE).calling(closure).arg::<usize>(task).arg::<Stage>(shared);
    let call = call.arg::<Vec<Arc<AnyBlock>>>(unsplit).arg::<Vec<Arc<AnyBlock>>>(split);
    if is_split { call.part(stage.slice_chunk(task), stage.parts(), first) } else { call }
}

/// Merges partial results, which are given in the order of their blocks.
pub(crate) fn merge_call(reductions: &[Reduction], partials: Vec<Future<AnyBlock>>) -> Call<AnyBlock> {
    Call::new(&MERGE).arg::<Vec<Reduction>>(reductions).arg::<Vec<Arc<AnyBlock>>>(partials)
}

/// The arguments for finalizing one reduction. `dtype` is the type of its input.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Ending {
    /// The position of the reduction among those that were computed together.
    pub(crate) number: usize,
    pub(crate) reduction: Reduction,
    pub(crate) dtype: DType,
    /// True for each axis to drop from the result. Empty to keep the reduced axes with length 1.
    pub(crate) dropped: Vec<bool>,
}

/// Merges partial results and returns the result of one reduction.
pub(crate) fn finish_call(ending: Ending, partials: Vec<Future<AnyBlock>>) -> Call<AnyBlock> {
    Call::new(&FINISH).arg::<Ending>(ending).arg::<Vec<Arc<AnyBlock>>>(partials)
}

/// The arguments for splitting an input block: its key, and the positions of the first and last task that need it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Splitting {
    pub(crate) key: BlockKey,
    pub(crate) first: Dims,
    pub(crate) last: Dims,
}

/// The call that splits an input block into pieces for the tasks of a stage.
pub(crate) fn split_call(splitting: Splitting, shared: &SharedStage, block: Future<AnyBlock>) -> Call<AnyBlock> {
    Call::new(&SPLIT).arg::<Splitting>(splitting).arg::<Stage>(shared).arg::<AnyBlock>(block)
}

static STAGE: TaskDef = TaskDef {
    name: concat!(module_path!(), "::stage"),
    signature: "(usize,Stage,Vec<AnyBlock>,Vec<Parts>) -> Value",
    version: 0,
    json: None,
    entries: || {
        entries(|args| {
            let (task, stage) = (args.owned::<usize>(0)?, args.shared::<Stage>(1)?);
            let (unsplit, split) = (args.list_shared::<AnyBlock>(2)?, args.list_shared::<Parts>(3)?);
            stage.run(task, unsplit, split)
        })
    },
};

static MERGE: TaskDef = TaskDef {
    name: concat!(module_path!(), "::merge"),
    signature: "(Vec<Reduction>,Vec<Partials>) -> Partials",
    version: 0,
    json: None,
    entries: || {
        entries(|args| {
            let (reductions, partials) = (args.shared::<Vec<Reduction>>(0)?, args.list_shared::<Partials>(1)?);
            let merged = reductions.iter().enumerate().map(|(number, reduction)| {
                partials_of(&partials, number)
                    .and_then(|partials| merge_partials(*reduction, partials))
                    .map_err(|error| failure_with_context(error, reduction.name()))
            });
            Ok(Value::live(Partials::new(merged.collect::<Result<_, _>>()?)))
        })
    },
};

static FINISH: TaskDef = TaskDef {
    name: concat!(module_path!(), "::finish"),
    signature: "(Ending,Vec<Partials>) -> AnyBlock",
    version: 0,
    json: None,
    entries: || {
        entries(|args| {
            let Ending { number, reduction, dtype, dropped } = args.owned::<Ending>(0)?;
            let partials = args.list_shared::<Partials>(1)?;
            let merged = partials_of(&partials, number).and_then(|partials| merge_partials(reduction, partials));
            let chunk = merged.and_then(|partial| drop_axes(reduction.finish(dtype, &partial)?, &dropped));
            Ok(Value::live(AnyBlock(chunk.map_err(|error| failure_with_context(error, reduction.name()))?)))
        })
    },
};

static SPLIT: TaskDef = TaskDef {
    name: concat!(module_path!(), "::split"),
    signature: "(Splitting,Stage,AnyBlock) -> Parts",
    version: 0,
    json: None,
    entries: || {
        entries(|args| {
            let (Splitting { key, first, last }, stage) = (args.owned::<Splitting>(0)?, args.shared::<Stage>(1)?);
            let parts = stage.split(key, &first, &last, &*args.shared::<AnyBlock>(2)?);
            Ok(Value::live(
                parts.map_err(|error| failure_with_context(error, &format!("block {} of an input", key.1)))?,
            ))
        })
    },
};

inventory::submit! { Linked(&STAGE) }
inventory::submit! { Linked(&MERGE) }
inventory::submit! { Linked(&FINISH) }
inventory::submit! { Linked(&SPLIT) }

fn entries(run: fn(&mut TaskArgs) -> Result<Value, FailureCause>) -> Entries {
    Entries { call: Arc::new(run), items: None }
}

/// The partial results of one reduction.
fn partials_of(partials: &[Arc<Partials>], index: usize) -> Result<Vec<Partial>, KernelError> {
    partials.iter().map(|partials| partials.get(index)).collect()
}
