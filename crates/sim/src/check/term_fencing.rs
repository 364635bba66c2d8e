//! Term fencing: once a node or client has accepted a message of one term, it accepts none of an earlier term.

use std::collections::BTreeMap;

use starling_core::ids::ClientId;

/// The term of the last message that each node and client has accepted.
#[derive(Debug, Default)]
pub(crate) struct TermFencingCheck {
    nodes: BTreeMap<usize, u32>,
    clients: BTreeMap<ClientId, u32>,
}

impl TermFencingCheck {
    /// Records that a node accepts a scheduler message of this term.
    pub(crate) fn node_accepts(&mut self, node: usize, term: u32) -> Result<(), String> {
        let last = self.nodes.entry(node).or_default();
        advance_term(last, term).map_err(|error| format!("node {node}: {error}"))
    }

    /// Records that a client accepts a scheduler message of this term.
    pub(crate) fn client_accepts(&mut self, client: ClientId, term: u32) -> Result<(), String> {
        let last = self.clients.entry(client).or_default();
        advance_term(last, term).map_err(|error| format!("{client:?}: {error}"))
    }

    /// Carries a client's term over to its new id.
    pub(crate) fn rename_client(&mut self, old: ClientId, new: ClientId) {
        if let Some(term) = self.clients.remove(&old) {
            self.clients.insert(new, term);
        }
    }

    /// A node crashes and forgets its term.
    pub(crate) fn node_crashes(&mut self, node: usize) {
        self.nodes.remove(&node);
    }
}

fn advance_term(last: &mut u32, term: u32) -> Result<(), String> {
    if term < *last {
        return Err(format!("a message of term {term} is accepted after one of term {last}"));
    }
    *last = term;
    Ok(())
}
