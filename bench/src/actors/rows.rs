//! The rows of the comparison: their loads, their systems, and the lengths of their rounds.

use std::time::Duration;

use super::patterns::{Round, local, remote};
use super::systems::System;

/// The steps of a handler that computes for about 20 us.
const WORK_STEPS: u32 = 15_000;

pub(super) static ROWS: [Row; 20] = [
    local_row("local-ask-1", local::Pattern::Ask, 1, 1),
    local_row("local-ask-64", local::Pattern::Ask, 64, 1_000),
    local_row("local-keyed", local::Pattern::Keyed, 1_000, 10_000),
    local_row("local-chain", local::Pattern::Chain, 1, 3),
    local_row("local-fan-out", local::Pattern::FanOut { steps: 0 }, 1, 100),
    local_row("local-work", local::Pattern::FanOut { steps: WORK_STEPS }, 1, 100),
    local_row("local-fan-in", local::Pattern::FanIn, 8, 1),
    local_row("local-ping-pong", local::Pattern::Ring, 1, 2),
    local_row("local-ring", local::Pattern::Ring, 100, 1_000),
    local_row("local-chat", local::Pattern::Chat, 256, local::CHAT_ACTORS),
    Row { name: "topic-burst", load: Load::Topic },
    remote_row("remote-keyed-1", remote::Pattern::Keyed, 1, 1_000, 64),
    remote_row("remote-keyed-64", remote::Pattern::Keyed, 64, 1_000, 64),
    remote_row(KAMEO_REMOTE_ROW, remote::Pattern::Ask, 1_000, 10_000, 64),
    remote_row("remote-tell", remote::Pattern::Tell, 8, 8, 64),
    remote_row("remote-4kB", remote::Pattern::Ask, 16, 1, 4_000),
    remote_row("remote-1MB", remote::Pattern::Ask, 4, 1, 1_000_000),
    Row { name: "durable-1", load: Load::Durable { callers: 1 } },
    Row { name: "durable-16", load: Load::Durable { callers: 16 } },
    Row { name: "durable-1000", load: Load::Durable { callers: 1_000 } },
];

/// The one row in which kameo's remote actors take part.
const KAMEO_REMOTE_ROW: &str = "remote-ask-1000";

pub(super) struct Row {
    pub(super) name: &'static str,
    pub(super) load: Load,
}

#[derive(Clone, Copy)]
pub(super) enum Load {
    Local(local::Load),
    Topic,
    Remote(remote::Load),
    Durable { callers: usize },
}

const fn local_row(name: &'static str, pattern: local::Pattern, callers: usize, actors: usize) -> Row {
    Row { name, load: Load::Local(local::Load { pattern, callers, actors }) }
}

const fn remote_row(
    name: &'static str,
    pattern: remote::Pattern,
    callers: usize,
    actors: usize,
    payload_bytes: usize,
) -> Row {
    Row { name, load: Load::Remote(remote::Load { pattern, callers, actors, payload_bytes }) }
}

impl Row {
    /// The systems that can run this row.
    pub(super) fn systems(&self) -> &'static [System] {
        use System::{Actix, Etcd, Kameo, KameoRemote, Ractor, RactorCluster, Starling, StarlingOrdinary, Tokio};
        match self.load {
            Load::Local(_) => &[Starling, StarlingOrdinary, Actix, Kameo, Ractor],
            Load::Topic => &[Starling, Tokio],
            Load::Remote(_) if self.name == KAMEO_REMOTE_ROW => {
                &[Starling, StarlingOrdinary, KameoRemote, RactorCluster]
            }
            Load::Remote(_) => &[Starling, StarlingOrdinary, RactorCluster],
            Load::Durable { .. } => &[Starling, Etcd],
        }
    }

    /// The heading of the table to which this row belongs.
    pub(super) fn group(&self) -> &'static str {
        match self.load {
            Load::Local(_) => "within a process",
            Load::Topic => "topics",
            Load::Remote(_) => "between processes",
            Load::Durable { .. } => "durable changes",
        }
    }

    /// One system's turn in a round. Slower calls get a longer one.
    pub(super) fn round(&self, is_quick: bool) -> Round {
        let duration = Duration::from_millis(match self.load {
            Load::Local(_) | Load::Topic => 250,
            Load::Remote(_) => 400,
            Load::Durable { .. } => 800,
        });
        let duration = if is_quick { duration / 10 } else { duration };
        Round { warm_up: duration / 5, duration }
    }
}
