//! Decides when a node's actors may use their names, and renews their lease.
//!
//! | the last leader | without a link to it |
//! |---|---|
//! | grants leases | The actors pause when the lease expires. |
//! | is of protocol 15 | The actors are suspended after [`SUSPEND_GRACE`]. |
//! | has left, and so have all nodes that may lead; or there was none | The actors go on, since nobody can give their names away. |

use std::time::Duration;

use starling_core::directory::FromNode;
use starling_core::ids::NodeId;
use starling_remote::Actors;
use starling_runtime::mesh::Mesh;
use tokio::time::{Instant, timeout};

use crate::leaders::may_lead;
use crate::{Leaders, Outbox};

/// The time without a link to a leader of protocol 15 after which a node suspends its named actors.
const SUSPEND_GRACE: Duration = Duration::from_secs(4);
/// The time between two renewals. It is short, so that most of a lease is left for an election.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(500);

/// The state of a node's names between two links to the directory.
#[derive(Default)]
pub(crate) struct LeaseKeeper {
    /// True if the last leader grants leases.
    is_leased: bool,
    /// The time at which the loss of the last link becomes an outage, until it has.
    pub(crate) outage_at: Option<Instant>,
    /// The nodes that could lead when the last link was lost, and have not announced their departure.
    candidates: Vec<NodeId>,
}

impl LeaseKeeper {
    /// Returns the first message of the new link, if its leader grants leases.
    pub(crate) fn on_linked(&mut self, is_leased: bool, actors: &Actors) -> Option<FromNode> {
        self.is_leased = is_leased;
        is_leased.then(|| {
            actors.lease().require(!actors.is_suspended());
            FromNode::AnnounceLease { is_valid: actors.lease().is_valid() }
        })
    }

    pub(crate) fn on_unlinked(&mut self, mesh: &Mesh) {
        self.outage_at = Some(Instant::now() + SUSPEND_GRACE);
        let candidates = mesh.members().into_iter().filter(may_lead);
        self.candidates = candidates.map(|member| member.node).collect();
    }

    /// Suspends the actors, or lets them go on without a leader, as the table of this module says.
    pub(crate) fn check_unlinked(&mut self, mesh: &Mesh, leaders: &Leaders, actors: &Actors) {
        let is_outage = self.outage_at.take_if(|at| *at <= Instant::now()).is_some();
        // A candidate that has only fallen silent may lead beyond a partition.
        self.candidates.retain(|node| !mesh.has_left(*node));
        if leaders.have_left(mesh) && (!self.is_leased || self.candidates.is_empty()) {
            actors.lease().waive();
            actors.suspend(false);
        } else if is_outage {
            tracing::warn!("this node finds no leader: its actors stop answering under their names");
            if !self.is_leased {
                actors.suspend(true);
            }
        }
    }
}

/// Renews the lease over a link, until that is closed.
pub(crate) async fn renew(actors: &Actors, outbox: &Outbox<FromNode>) {
    let lease = actors.lease();
    lease.wait_until_needed().await;
    while outbox.send([FromNode::RenewLease(lease.next_renewal())]).is_ok() {
        // The timeout is the usual reason for the next renewal.
        let _ = timeout(RENEWAL_INTERVAL, lease.wait_until_renewal_is_wanted()).await;
    }
}
