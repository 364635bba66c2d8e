//! The events of the discrete-event simulation.

use starling_core::ids::{ClientId, TaskId, WorkerId};
use starling_core::protocol::{ClientMessage, ClientReply, WorkerMessage, WorkerOrder};

use super::decode;
use crate::node::NodeAction;

/// A scheduled event.
#[derive(Debug)]
pub(crate) enum SimEvent {
    FromWorker {
        worker: WorkerId,
        batch: Vec<u8>,
    },
    ToWorker {
        worker: WorkerId,
        batch: Vec<u8>,
        term: u32,
    },
    FromClient {
        client: ClientId,
        batch: Vec<u8>,
        term: u32,
    },
    ToClient {
        client: ClientId,
        batch: Vec<u8>,
        term: u32,
    },
    WorkerConnected {
        worker: WorkerId,
        term: u32,
    },
    WorkerDisconnected {
        worker: WorkerId,
    },
    ClientConnected {
        client: ClientId,
        term: u32,
    },
    ClientDisconnected {
        client: ClientId,
    },
    /// The scheduler notices the loss of a link that its client has replaced by another one.
    StaleClientDisconnected {
        client: ClientId,
        term: u32,
    },
    /// The quorum has committed the next ledger entry.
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
        incarnation: u32,
        action: NodeAction,
    },
    NodePauses {
        node: usize,
        is_paused: bool,
    },
    NodeRequestsLeave {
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
    /// A stale scheduler, unaware that it has been replaced, receives an event.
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
            SimEvent::FromWorker { worker, batch } => format!("{worker:?} sends {:?}", decode::<WorkerMessage>(batch)),
            SimEvent::ToWorker { worker, batch, .. } => {
                format!("{worker:?} receives {:?}", decode::<WorkerOrder>(batch))
            }
            SimEvent::FromClient { client, batch, .. } => {
                format!("{client:?} sends {:?}", decode::<ClientMessage>(batch))
            }
            SimEvent::ToClient { client, batch, .. } => {
                format!("{client:?} receives {:?}", decode::<ClientReply>(batch))
            }
            other => format!("{other:?}"),
        }
    }
}
