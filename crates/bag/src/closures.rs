//! Describes the closures of a task to the other nodes, which may run other builds.
//!
//! The scheduler gets the ids of the closures, and prefers workers of the client's build. The worker gets the layouts of
//! the items that the task exchanges with the client and with other tasks. The types between fused steps never leave
//! the worker, so they may differ. The layouts are the last two arguments of a call, which workers of 0.5.0 ignore.

use starling_core::failure::FailureCause;
use starling_core::ids::KindId;
use starling_runtime::task::items::{ExchangedType, FnRef, ItemLayouts, ItemType};
use starling_runtime::task::{Call, TaskArgs};

use crate::plan::{BagStep, MergeSpec, Program, StageEnd};
use crate::stage::{fold_fns, item_type_of, key_fns, step_fns};

/// The item types of a task's closures that other tasks or the client see too.
#[derive(Default)]
pub(crate) struct ExchangedTypes {
    /// The type that the first closure takes, if there is a closure.
    input: Vec<ExchangedType>,
    /// The types in the task's output.
    output: Vec<ExchangedType>,
}

fn exchanged(closure: &FnRef, items: ItemType) -> ExchangedType {
    ExchangedType { closure: closure.kind, items }
}

impl ExchangedTypes {
    pub(crate) fn of_program(program: &Program) -> Result<ExchangedTypes, FailureCause> {
        let mut closure_steps = program.steps.iter().filter(|step| step.function().is_some());
        let input = match (closure_steps.clone().next(), end_closures(&program.end).first()) {
            (Some(step), _) => step_fns(step).map(|(closure, through)| vec![exchanged(closure, through.takes)])?,
            (None, Some(closure)) => vec![exchanged(closure, item_type_of(closure)?)],
            (None, None) => Vec::new(),
        };
        let output = match &program.end {
            StageEnd::Count => Vec::new(),
            StageEnd::Fold { op, .. } | StageEnd::Scan { op, .. } => vec![exchanged(op, fold_fns(op)?.state)],
            StageEnd::FoldBy { key, op, .. } => {
                vec![exchanged(key, key_fns(key)?.gives), exchanged(op, fold_fns(op)?.state)]
            }
            StageEnd::Partition { key, .. } | StageEnd::First { key, .. } => {
                vec![exchanged(key, key_fns(key)?.gives), exchanged(key, item_type_of(key)?)]
            }
            StageEnd::TopK { key, .. } => vec![exchanged(key, item_type_of(key)?)],
            StageEnd::Collect { .. }
            | StageEnd::Frequencies { .. }
            | StageEnd::Places
            | StageEnd::Statistic(_)
            | StageEnd::Render(_) => match closure_steps.next_back().map(step_fns).transpose()? {
                Some((closure, through)) => vec![exchanged(closure, through.gives)],
                None => Vec::new(),
            },
        };
        Ok(ExchangedTypes { input, output })
    }

    pub(crate) fn of_merge(spec: &MergeSpec) -> Result<ExchangedTypes, FailureCause> {
        let Some(combine) = merge_closure(spec) else { return Ok(ExchangedTypes::default()) };
        Ok(ExchangedTypes { input: Vec::new(), output: vec![exchanged(combine, fold_fns(combine)?.state)] })
    }

    /// Compares the types with the client's layouts, which are the arguments from `index` on. Clients of 0.5.0 send
    /// none. The input type counts only if the task `reads_encoded_items`, and not records of files.
    pub(crate) fn check(
        &self,
        args: &mut TaskArgs,
        index: usize,
        reads_encoded_items: bool,
    ) -> Result<(), FailureCause> {
        if args.len() <= index {
            return Ok(());
        }
        if reads_encoded_items {
            args.shared::<ItemLayouts>(index)?.check(&self.input)?;
        }
        args.shared::<ItemLayouts>(index + 1)?.check(&self.output)
    }
}

/// The closures of a terminal operation. The first one takes the items.
fn end_closures(end: &StageEnd) -> Vec<&FnRef> {
    match end {
        StageEnd::Fold { op, .. } | StageEnd::Scan { op, .. } => vec![op],
        StageEnd::FoldBy { key, op, .. } => vec![op, key],
        StageEnd::Partition { key, .. } | StageEnd::First { key, .. } | StageEnd::TopK { key, .. } => vec![key],
        StageEnd::Count
        | StageEnd::Collect { .. }
        | StageEnd::Frequencies { .. }
        | StageEnd::Places
        | StageEnd::Statistic(_)
        | StageEnd::Render(_) => Vec::new(),
    }
}

fn merge_closure(spec: &MergeSpec) -> Option<&FnRef> {
    match spec {
        MergeSpec::FoldBy { combine } => Some(combine),
        MergeSpec::Frequencies { .. } | MergeSpec::First => None,
    }
}

/// What a client tells the other nodes about the closures of a task.
pub(crate) struct ClosureDescription {
    ids: Vec<KindId>,
    input: ItemLayouts,
    output: ItemLayouts,
}

impl ClosureDescription {
    pub(crate) fn of_program(program: &Program) -> ClosureDescription {
        let closures = program.steps.iter().filter_map(BagStep::function).chain(end_closures(&program.end));
        ClosureDescription::new(closures.map(|closure| closure.kind).collect(), ExchangedTypes::of_program(program))
    }

    pub(crate) fn of_merge(spec: &MergeSpec) -> ClosureDescription {
        let ids = merge_closure(spec).iter().map(|closure| closure.kind).collect();
        ClosureDescription::new(ids, ExchangedTypes::of_merge(spec))
    }

    fn new(ids: Vec<KindId>, types: Result<ExchangedTypes, FailureCause>) -> ClosureDescription {
        // An error means that the plan is invalid, which the worker reports.
        let types = types.unwrap_or_default();
        ClosureDescription { ids, input: ItemLayouts::of(&types.input), output: ItemLayouts::of(&types.output) }
    }

    /// Adds the description to a call that has all its other arguments.
    pub(crate) fn add_to<R>(&self, call: Call<R>) -> Call<R> {
        if self.ids.is_empty() {
            return call;
        }
        call.arg::<ItemLayouts>(&self.input).arg::<ItemLayouts>(&self.output).calling(self.ids.iter().copied())
    }
}
