//! The tasks of which stages consist. The attribute `#[task]` cannot express their failures and outputs.
//!
//! | task | inputs | output |
//! |---|---|---|
//! | `stage` | blocks, or pieces of split ones | a block, or partial results |
//! | `merge` | partial results | partial results |
//! | `finish` | partial results | a block |
//! | `split` | a block | pieces for the tasks that need some of it |
//!
//! Futures of all these have the type of a block, so that the client can treat them alike. Only `stage` and `finish`
//! give one in the end, and each task checks what it gets.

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
use crate::stage::{Partials, Stage, locate_error, merge_partials, without_axes};

/// A stage travels in the arguments of each task if it has at most this many bytes.
const OWN_BYTES_MAX: usize = 4 << 10;

/// The same, for the arguments of all tasks together.
const OWN_BYTES_TOTAL: usize = 16 << 20;

/// A stage as an argument of its tasks.
#[derive(Clone)]
pub(crate) enum SharedStage {
    /// A small one, which each task's arguments contain.
    Own(Arc<Stage>),
    /// The future of a large one, or of one with very many tasks. Workers fetch it once.
    Sent(Future<Stage>),
}

impl SharedStage {
    /// Makes a stage an argument of so many tasks.
    ///
    /// # Errors
    /// If it cannot be encoded.
    pub(crate) fn new(cluster: &Cluster, stage: &Arc<Stage>, tasks: usize) -> Result<SharedStage, CodecError> {
        let nbytes = Encoded::of(&**stage)?.nbytes() as usize;
        if nbytes <= OWN_BYTES_MAX && nbytes.saturating_mul(tasks) <= OWN_BYTES_TOTAL {
            return Ok(SharedStage::Own(Arc::clone(stage)));
        }
        // Tasks go where their inputs are, so every worker should have a copy.
        let copies = cluster.workers().clamp(1, usize::from(u8::MAX)) as u8;
        Ok(SharedStage::Sent(cluster.submit(shared::task(&**stage).replicas(copies))))
    }

    /// The number of inputs that the stage takes up among those of a task.
    fn inputs(&self) -> usize {
        usize::from(matches!(self, SharedStage::Sent(_)))
    }
}

impl IntoArg<Stage> for &SharedStage {
    fn into_arg(self, args: &mut ArgList) {
        match self {
            SharedStage::Own(stage) => IntoArg::<Stage>::into_arg(&**stage, args),
            SharedStage::Sent(stage) => IntoArg::<Stage>::into_arg(stage, args),
        }
    }
}

/// Holds a stage, so that each worker fetches it once and not with each task.
#[task(crate = starling_runtime, json = false)]
fn shared(stage: Stage) -> Stage {
    stage
}

/// Runs a task of a stage. `whole` and `split` are the inputs that [`Stage::needs`] names; of the split ones, the task
/// takes the part that is its own.
pub(crate) fn stage_call(
    task: usize,
    stage: &Stage,
    shared: &SharedStage,
    whole: Vec<Future<AnyBlock>>,
    split: Vec<Future<AnyBlock>>,
) -> Call<AnyBlock> {
    let (first, is_split) = (shared.inputs() + whole.len(), !split.is_empty());
    let call = Call::new(&STAGE).arg::<usize>(task).arg::<Stage>(shared);
    let call = call.arg::<Vec<Arc<AnyBlock>>>(whole).arg::<Vec<Arc<AnyBlock>>>(split);
    if is_split { call.part(stage.part_of(task), stage.parts(), first) } else { call }
}

/// Merges partial results, which are given in the order of their blocks.
pub(crate) fn merge_call(reductions: &[Reduction], partials: Vec<Future<AnyBlock>>) -> Call<AnyBlock> {
    Call::new(&MERGE).arg::<Vec<Reduction>>(reductions).arg::<Vec<Arc<AnyBlock>>>(partials)
}

/// A reduction whose result is wanted, and the type of the elements that are reduced.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Ending {
    /// The position of the reduction among those that were computed together.
    pub(crate) number: usize,
    pub(crate) reduction: Reduction,
    pub(crate) dtype: DType,
    /// True for each axis that the result does not have. Empty if it has all, the reduced ones with the length 1.
    pub(crate) dropped: Vec<bool>,
}

/// Merges partial results and gives the result of one reduction.
pub(crate) fn finish_call(ending: Ending, partials: Vec<Future<AnyBlock>>) -> Call<AnyBlock> {
    Call::new(&FINISH).arg::<Ending>(ending).arg::<Vec<Arc<AnyBlock>>>(partials)
}

/// A held block, and the positions of the first and last task that need some of it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Splitting {
    pub(crate) key: BlockKey,
    pub(crate) first: Dims,
    pub(crate) last: Dims,
}

/// Cuts a held block into the pieces that the tasks of a stage need.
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
            let (whole, split) = (args.list_shared::<AnyBlock>(2)?, args.list_shared::<Parts>(3)?);
            stage.run(task, whole, split)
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
                all_of(&partials, number)
                    .and_then(|partials| merge_partials(*reduction, partials))
                    .map_err(|error| locate_error(error, reduction.name()))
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
            let merged = all_of(&partials, number).and_then(|partials| merge_partials(reduction, partials));
            let chunk = merged.and_then(|partial| without_axes(reduction.finish(dtype, &partial)?, &dropped));
            Ok(Value::live(AnyBlock(chunk.map_err(|error| locate_error(error, reduction.name()))?)))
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
            Ok(Value::live(parts.map_err(|error| locate_error(error, &format!("block {} of an input", key.1)))?))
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
fn all_of(partials: &[Arc<Partials>], number: usize) -> Result<Vec<Partial>, KernelError> {
    partials.iter().map(|partials| partials.get(number)).collect()
}
