//! The events of the simulated world.

use starling_core::ids::{ClientId, TaskId, WorkerId};
use starling_core::wire::{FromClient, FromWorker, ToClient, ToWorker};

use super::decode;
use crate::node::NodeAction;

/// An event of the simulated world.
#[derive(Debug)]
pub(crate) enum SimEvent {
    WorkerSays {
        worker: WorkerId,
        batch: Vec<u8>,
    },
    WorkerHears {
        worker: WorkerId,
        batch: Vec<u8>,
        term: u32,
    },
    ClientSays {
        client: ClientId,
        batch: Vec<u8>,
        term: u32,
    },
    ClientHears {
        client: ClientId,
        batch: Vec<u8>,
        term: u32,
    },
    WorkerIsUp {
        worker: WorkerId,
        term: u32,
    },
    WorkerIsDown {
        worker: WorkerId,
    },
    ClientIsUp {
        client: ClientId,
        term: u32,
    },
    ClientIsDown {
        client: ClientId,
    },
    /// The scheduler notices the loss of a link that its client has replaced by another one.
    OldClientIsDown {
        client: ClientId,
        term: u32,
    },
    /// The quorum has taken the next entry into the ledger.
    Logged {
        term: u32,
    },
    /// The new scheduler stops waiting for nodes and clients to return.
    Recovered {
        term: u32,
    },
    NodeRegisters {
        node: usize,
    },
    NodeActs {
        node: usize,
        life: u32,
        action: NodeAction,
    },
    NodePauses {
        node: usize,
        is_paused: bool,
    },
    NodeWantsToLeave {
        node: usize,
    },
    ClientActs {
        client: ClientId,
    },
    ClientFetches {
        client: ClientId,
        task: TaskId,
        from: WorkerId,
    },
    Fault,
    SchedulerTick,
    /// A deposed scheduler, which does not know yet that it is deposed, receives an event.
    DeposedActs {
        term: u32,
    },
    NodeTick {
        node: usize,
    },
}

impl SimEvent {
    pub(super) fn is_tick(&self) -> bool {
        matches!(self, SimEvent::SchedulerTick | SimEvent::NodeTick { .. })
    }

    /// A readable description, with the decoded messages.
    pub(super) fn describe(&self) -> String {
        match self {
            SimEvent::WorkerSays { worker, batch } => format!("{worker:?} says {:?}", decode::<FromWorker>(batch)),
            SimEvent::WorkerHears { worker, batch, .. } => format!("{worker:?} hears {:?}", decode::<ToWorker>(batch)),
            SimEvent::ClientSays { client, batch, .. } => format!("{client:?} says {:?}", decode::<FromClient>(batch)),
            SimEvent::ClientHears { client, batch, .. } => format!("{client:?} hears {:?}", decode::<ToClient>(batch)),
            other => format!("{other:?}"),
        }
    }
}
