//! Decides how many tasks the stages of a query have, unless the user has set `target_partitions`.
//!
//! | stage | tasks | where |
//! |---|---|---|
//! | after a shuffle, or one that writes files | by the slots that the cluster has when the query is planned | here |
//! | one that scans files | also by the bytes that it reads, so that it uses the workers that arrive later | `scans` |

mod read_bytes;
mod scans;
#[cfg(test)]
mod tests;

use datafusion::common::config::ConfigOptions;
use datafusion::execution::SessionState;
use datafusion::logical_expr::{LogicalPlan, Statement};
use starling_client::Cluster;

pub(crate) use self::scans::{TASK_BYTES, split_evenly, widen_scans};
use crate::session::Frames;
use crate::settings::{SessionSettings, TARGET_PARTITIONS};

/// The number of shuffle partitions: two per slot, so that a straggler leaves few slots idle. Large clusters get one
/// per slot, because each task reads from all tasks of the upstream stage.
pub(crate) fn partitions_for(slots: u32) -> usize {
    let slots = slots.max(1) as usize;
    if slots <= 64 { slots * 2 } else { slots }
}

/// True if `target_partitions` is Starling's choice. A program may also change it through DataFusion's own interface,
/// which shows only in the value.
pub(crate) fn is_automatic(options: &ConfigOptions) -> bool {
    SessionSettings::of(options).automatic_partitions == Some(options.execution.target_partitions)
}

/// Sets `target_partitions` as Starling's choice.
pub(crate) fn set_automatic(options: &mut ConfigOptions, partitions: usize) {
    options.execution.target_partitions = partitions;
    let settings = SessionSettings { automatic_partitions: Some(partitions), ..SessionSettings::of(options) };
    options.extensions.insert(settings);
}

/// The partitions for the present slots, if the session has chosen its own for another number.
fn changed_partitions(options: &ConfigOptions, cluster: &Cluster) -> Option<usize> {
    let partitions = partitions_for(cluster.nthreads());
    (is_automatic(options) && partitions != options.execution.target_partitions).then_some(partitions)
}

/// The state for planning with the present slots; `None` if that is `state`. A frame keeps the state with which it was
/// made, and may run much later.
pub(crate) fn with_present_slots(state: &SessionState, cluster: &Cluster) -> Option<Box<SessionState>> {
    let partitions = changed_partitions(state.config_options(), cluster)?;
    let mut state = Box::new(state.clone());
    set_automatic(state.config_mut().options_mut(), partitions);
    Some(state)
}

/// What a statement does to `target_partitions`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SettingChange {
    None,
    Set,
    Reset,
}

impl SettingChange {
    pub(crate) fn of(plan: &LogicalPlan) -> SettingChange {
        match plan {
            LogicalPlan::Statement(Statement::SetVariable(set)) if set.variable == TARGET_PARTITIONS => {
                SettingChange::Set
            }
            LogicalPlan::Statement(Statement::ResetVariable(reset)) if reset.variable == TARGET_PARTITIONS => {
                SettingChange::Reset
            }
            _ => SettingChange::None,
        }
    }

    /// Records in the session who has chosen the value, after the statement has succeeded.
    pub(crate) fn record(self, frames: &Frames) {
        match self {
            SettingChange::None => {}
            SettingChange::Set => change_session(frames, |options| {
                let settings = SessionSettings { automatic_partitions: None, ..SessionSettings::of(options) };
                options.extensions.insert(settings);
            }),
            SettingChange::Reset => {
                let partitions = partitions_for(frames.cluster().nthreads());
                change_session(frames, |options| set_automatic(options, partitions));
            }
        }
    }
}

/// Adjusts the session to the present slots, so that `SHOW` has the value that queries use.
pub(crate) fn follow_slots(frames: &Frames) {
    let state = frames.context().state_ref();
    if changed_partitions(state.read().config_options(), frames.cluster()).is_none() {
        return;
    }
    change_session(frames, |options| {
        // The user may have set it since the check.
        if let Some(partitions) = changed_partitions(options, frames.cluster()) {
            set_automatic(options, partitions);
        }
    });
}

fn change_session(frames: &Frames, change: impl FnOnce(&mut ConfigOptions)) {
    let state = frames.context().state_ref();
    change(state.write().config_mut().options_mut());
}
