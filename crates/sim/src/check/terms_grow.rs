//! Terms only grow: after a message of one scheduler, a node or client accepts none of an earlier one, however late it
//! arrives.

use std::collections::BTreeMap;

use starling_core::ids::ClientId;

/// The term of the last message that each node and client has accepted.
#[derive(Debug, Default)]
pub(crate) struct Terms {
    nodes: BTreeMap<usize, u32>,
    clients: BTreeMap<ClientId, u32>,
}

impl Terms {
    /// A node takes a message of the scheduler of this term.
    pub(crate) fn node_takes(&mut self, node: usize, term: u32) -> Result<(), String> {
        let last = self.nodes.entry(node).or_default();
        grow(last, term).map_err(|error| format!("node {node}: {error}"))
    }

    /// A client takes a message of the scheduler of this term.
    pub(crate) fn client_takes(&mut self, client: ClientId, term: u32) -> Result<(), String> {
        let last = self.clients.entry(client).or_default();
        grow(last, term).map_err(|error| format!("{client:?}: {error}"))
    }

    /// A client continues under another id.
    pub(crate) fn client_is_now(&mut self, old: ClientId, new: ClientId) {
        if let Some(term) = self.clients.remove(&old) {
            self.clients.insert(new, term);
        }
    }

    /// A node crashes and forgets its term.
    pub(crate) fn node_crashes(&mut self, node: usize) {
        self.nodes.remove(&node);
    }
}

fn grow(last: &mut u32, term: u32) -> Result<(), String> {
    if term < *last {
        return Err(format!("a message of term {term} is accepted after one of term {last}"));
    }
    *last = term;
    Ok(())
}
