//! Passes the list of the nodes with names from one leader to the next.
//!
//! A new directory gives away no name while an earlier lease may cover it. With the list, it waits only for the reports
//! of those nodes. Without it, as after a crash, it waits until all leases have expired. A leader that shuts down without
//! a successor leaves the list in its data directory.

use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::join_all;
use starling_core::ids::{NodeId, Term};
use starling_link::background::spawn_on;
use starling_link::{Hello, question};
use starling_runtime::mesh::Mesh;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use super::leader_term::LeaderTerm;
use crate::data_dir::lease_holders;

/// The longest wait for a voter to take the list.
const SEND_TIMEOUT: Duration = Duration::from_millis(500);

/// The lists of the nodes with names that a node has from the end of a term.
pub(super) struct LeaseHolders {
    data_dir: Option<PathBuf>,
    /// The latest list, with its term.
    latest: Option<(Term, Vec<NodeId>)>,
    /// This node's own list, until it is sent.
    unsent: Option<UnsentList>,
    sending: Option<JoinHandle<()>>,
}

struct UnsentList {
    term: LeaderTerm,
    mesh: Mesh,
    nodes: Vec<NodeId>,
}

impl LeaseHolders {
    /// Begins with the list that the node has left in its data directory, if there is one.
    pub(super) fn load(data_dir: Option<&Path>) -> LeaseHolders {
        let latest = data_dir.and_then(lease_holders::take);
        LeaseHolders { data_dir: data_dir.map(Path::to_owned), latest, unsent: None, sending: None }
    }

    /// Keeps the list of a term that this node has ended.
    pub(super) fn record_own(&mut self, term: LeaderTerm, mesh: Mesh, nodes: Vec<NodeId>) {
        self.record(term.id, nodes.clone());
        self.unsent = Some(UnsentList { term, mesh, nodes });
    }

    pub(super) fn record(&mut self, term: Term, nodes: Vec<NodeId>) {
        if self.latest.as_ref().is_none_or(|(latest, _)| *latest <= term) {
            self.latest = Some((term, nodes));
        }
    }

    /// Takes the list for a term in which this node leads, unless another leader may have granted leases in between.
    pub(super) fn take_for(&mut self, term: Term) -> Option<Vec<NodeId>> {
        self.unsent = None;
        let list = self.latest.take_if(|(ended, _)| *ended == term || ended.after(1) == term);
        list.map(|(_, nodes)| nodes)
    }

    pub(super) fn has_unsent_list(&self) -> bool {
        self.unsent.is_some()
    }

    /// Sends this node's list to the voters once a later term has begun. Until then, the node may resume its own.
    pub(super) fn send_if_final(&mut self, runtime: &Handle) {
        let is_final = |list: &mut UnsentList| list.term.quorum.view().borrow().term > list.term.raft_term;
        if let Some(list) = self.unsent.take_if(is_final) {
            self.sending = Some(spawn_on(runtime, send_to_voters(list)));
        }
    }

    /// Stores the list if no later term has begun. Returns the task that stores or sends it. The quorum must have shut
    /// down, so that this node grants no further lease.
    pub(super) fn leave(&mut self, runtime: &Handle) -> Option<JoinHandle<()>> {
        let Some((list, directory)) = self.unsent.take().zip(self.data_dir.clone()) else { return self.sending.take() };
        let (term, nodes) = (list.term.id, list.nodes);
        Some(runtime.spawn_blocking(move || {
            if let Err(error) = lease_holders::write(&directory, term, &nodes) {
                tracing::warn!(
                    %error,
                    "could not store the list of the nodes with named actors, so the next start waits longer"
                );
            }
        }))
    }
}

async fn send_to_voters(UnsentList { term, mesh, nodes }: UnsentList) {
    let hello = Hello::LeaseHolders { term: term.id, nodes };
    let voters = term.quorum.view().borrow().voters.clone();
    let mut requests = Vec::new();
    for voter in voters {
        if voter != mesh.node() && mesh.member(voter).is_some() {
            requests.push(question::ask_within::<()>(SEND_TIMEOUT, &mesh, voter, &hello));
        }
    }
    for error in join_all(requests).await.into_iter().filter_map(Result::err) {
        tracing::debug!(%error, "a voter has not received the list of the nodes with named actors");
    }
}
