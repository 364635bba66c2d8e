//! Finds the hosted actor that a caller belongs to, and so what its wait blocks.

use std::collections::HashMap;
use std::sync::Arc;

use starling_core::ids::NodeId;
use tokio::task::Id as TaskId;

use crate::deadlock::caller::Caller;
use crate::deadlock::graph::{Blocked, Wait};
use crate::hosting::hosted::HostedActor;
use crate::hosting::table::ActorTable;

/// The actor in whose handler or context the caller runs.
pub(crate) struct CallingActor {
    pub(crate) hosted: Arc<HostedActor>,
    /// False if the caller is no handler of a remote message, but a timer, for example.
    pub(crate) is_in_handler: bool,
}

/// `None` unless the caller is an actor of this node.
pub(crate) fn calling_actor(table: &ActorTable, node: NodeId) -> Option<CallingActor> {
    match Caller::current()? {
        Caller::Handler { actor: (host, actor), .. } => {
            Some(CallingActor { hosted: table.get(actor).filter(|_| host == node)?, is_in_handler: true })
        }
        Caller::Task(task) => {
            let hosted = table.of_task(task).into_iter().next()?;
            let is_in_handler = hosted.status.actor_task.has_private_handlers();
            Some(CallingActor { hosted, is_in_handler })
        }
    }
}

/// Pairs each wait with everything that it blocks.
pub(crate) fn attribute_waits(table: &ActorTable, waits: Vec<(Caller, Wait)>) -> Vec<(Blocked, Wait)> {
    let (mut report, mut by_task) = (Vec::new(), HashMap::<TaskId, Vec<Wait>>::new());
    for (caller, wait) in waits {
        match caller {
            Caller::Handler { actor, origin, blocks_mailbox } => {
                report.push((Blocked::Handler(actor, origin), wait));
                report.extend(blocks_mailbox.then_some((Blocked::Mailbox(actor.1), wait)));
            }
            Caller::Task(task) => by_task.entry(task).or_default().push(wait),
        }
    }
    for (task, waits) in by_task {
        for actor in table.of_task(task) {
            let task = &actor.status.actor_task;
            let location = (actor.status.node, actor.id);
            let handlers = task.earliest_handlers().into_iter().map(|origin| Blocked::Handler(location, origin));
            let is_stalled = task.is_stalled(|| actor.status.stats.handled(), || actor.send_barrier());
            for blocked in handlers.chain(is_stalled.then_some(Blocked::Mailbox(actor.id))) {
                report.extend(waits.iter().map(|wait| (blocked, *wait)));
            }
        }
    }
    report
}
