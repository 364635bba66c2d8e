//! Access control for a running cluster: issuing and revoking tickets, and rotating the secret. The mesh propagates
//! each change. This module checks first that the change is safe, and afterwards which members have applied it.

mod addresses;
mod confirmation;
mod rotation;

use std::time::{Duration, SystemTime};

use starling_link::{Hello, question};
use starling_runtime::mesh::{Access, AccessReport, Member, Mesh, MeshError, Multiaddr, Refusal, Role};
use starling_runtime::secret::{ClusterSecret, SecretError, Ticket, TicketError, TicketId, TicketRole, WeakSecret};

use self::confirmation::{CONFIRM_TIMEOUT, ReportFailure, poll_members};
pub use self::confirmation::{Confirmation, MemberProblem};
pub use self::rotation::{RotateOptions, Rotation};
use crate::cluster::ConnectOptions;
use crate::cluster_error::ClusterError;
use crate::visit::{JoinedMesh, join_mesh};

/// The number of nodes that are tried, and the time for each, to learn the cluster's id.
const VOTER_ATTEMPTS_MAX: usize = 3;
const VOTER_TIMEOUT: Duration = Duration::from_secs(2);

/// Manages who may join a cluster. It needs the cluster's secret, and no leader.
///
/// ```no_run
/// # use std::time::Duration;
/// # use starling_client::{AccessError, Cluster, RotateOptions};
/// # use starling_runtime::secret::TicketRole;
/// # async fn run(cluster: Cluster) -> Result<(), AccessError> {
/// let access = cluster.access_control();
/// let ticket = access.issue_ticket(TicketRole::Client, Duration::from_hours(12))?;
/// println!("{}", ticket.to_text());
///
/// assert!(access.revoke_ticket(ticket.id()).await?.unconfirmed.is_empty());
/// access.rotate_secret(RotateOptions::default()).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct AccessControl {
    mesh: Mesh,
    /// The address that was joined, if this value owns the mesh.
    joined_addr: Option<Multiaddr>,
}

/// The errors of [`AccessControl`]. Unless a variant says otherwise, the cluster is unchanged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AccessError {
    /// This node has only a ticket, the cluster has no secret, or the new secret is not new.
    #[error(transparent)]
    Mesh(#[from] MeshError),
    /// The ticket cannot be issued.
    #[error(transparent)]
    Ticket(#[from] TicketError),
    /// The new secret cannot be stored, or its file cannot be read.
    #[error("the secret was not rotated: {}", describe_store_error(.0))]
    NewSecret(#[source] SecretError),
    /// The new secret could be guessed.
    #[error("nothing was rotated: {0}")]
    WeakSecret(#[from] WeakSecret),
    /// These members or voters would miss a rotation. [`RotateOptions::force`] proceeds without them.
    #[error(
        "the secret was not rotated, since some nodes would be shut out: {}; bring them back, or rotate with --force and \
         copy the new secret to them",
        MemberProblem::list(.0)
    )]
    Unreachable(Vec<MemberProblem>),
    /// A concurrent rotation won, and the cluster uses its secret.
    #[error("a concurrent rotation has won: take the secret from the file of a node")]
    Overtaken,
}

fn describe_store_error(error: &SecretError) -> String {
    match error {
        SecretError::Io { path, source } => {
            format!("{} cannot be used: {source}; name another file with --new-secret-file", path.display())
        }
        SecretError::NoHome => "there is no file for the new one: name a file with --new-secret-file".to_owned(),
        error => error.to_string(),
    }
}

impl AccessControl {
    /// Manages the cluster of this mesh.
    pub fn of(mesh: &Mesh) -> AccessControl {
        AccessControl { mesh: mesh.clone(), joined_addr: None }
    }

    /// Joins a cluster at the first address that answers, even if it has no leader. Call
    /// [`shutdown`](AccessControl::shutdown) when done.
    ///
    /// # Errors
    /// There is no secret, or no node admits this one.
    pub async fn connect(addrs: &[Multiaddr], options: ConnectOptions) -> Result<AccessControl, ClusterError> {
        let name = options.name.as_deref().unwrap_or("access");
        let JoinedMesh { mesh, addr, node } = join_mesh(addrs, options.secret(addrs)?, name).await?;
        if !mesh.member(node).is_some_and(|member| may_lead(&member)) {
            connect_to_voter(&mesh).await;
        }
        Ok(AccessControl { mesh, joined_addr: Some(addr) })
    }

    /// Leaves the cluster after [`connect`](AccessControl::connect). Otherwise it does nothing.
    pub async fn shutdown(self) {
        if self.joined_addr.is_some() {
            self.mesh.shutdown().await;
        }
    }

    /// Issues a ticket with the addresses of the nodes that may lead. The ticket opens only this cluster, and the
    /// clusters that are restored or recovered from it. [`Ticket::issue`] takes other addresses.
    ///
    /// The ticket is not [bound](Ticket::is_bound) while a node runs release 0.5.0, or in a mesh of only services.
    ///
    /// # Errors
    /// This node lacks the secret, `valid_for` is out of range, no node has a dialable address, or the cluster is not
    /// bootstrapped yet.
    pub fn issue_ticket(&self, role: TicketRole, valid_for: Duration) -> Result<Ticket, AccessError> {
        let addrs = addresses::for_ticket(self.members(), self.joined_addr.as_ref());
        Ok(self.mesh.issue_ticket(&self.secret("issuing a ticket")?, role, valid_for, &addrs)?)
    }

    /// Revokes a ticket, and waits until all members have confirmed that, or for about 15 seconds. Its holders are
    /// disconnected. Unreachable members receive the revocation when they reconnect.
    ///
    /// # Errors
    /// This node lacks the secret, or too many tickets are revoked.
    pub async fn revoke_ticket(&self, ticket: TicketId) -> Result<Confirmation, AccessError> {
        self.mesh.revoke(ticket)?;
        // Nodes do not keep the ids of tickets that have long expired.
        let has_expired = ticket.expires_at() <= SystemTime::now();
        let has_revocation = |report: &AccessReport| has_expired || report.revoked.contains(&ticket);
        let mut replies = poll_members(&self.mesh, self.members(), CONFIRM_TIMEOUT, &has_revocation).await;
        // A member that is gone or refused may be a holder of the ticket, unless it is eligible to lead.
        replies.retain(|(member, reply)| match reply {
            Err(ReportFailure::Down) => Access::needed_for(member.info.role) == Access::Full,
            Err(ReportFailure::Failed(MeshError::Refused { refusal: Refusal::TicketRevoked, .. })) => false,
            _ => true,
        });
        Ok(Confirmation::of(replies))
    }

    /// True if a leader candidate has a data directory (`keeps`), so that revocations survive a restart of all nodes.
    pub fn stores_revocations(&self) -> bool {
        self.members().iter().any(|member| may_lead(member) && member.info.keeps)
    }

    /// Returns the current secret. `what` names the operation that needs it, for the error message.
    fn secret(&self, what: &'static str) -> Result<ClusterSecret, MeshError> {
        self.mesh.access().require(Access::Full, what)?;
        self.mesh.secret().ok_or(MeshError::Insecure { what })
    }

    /// All members except clients, which do not serve requests.
    fn members(&self) -> Vec<Member> {
        self.mesh.members().into_iter().filter(|member| member.info.role != Role::Client).collect()
    }
}

/// Connects to a node that may lead, which reports the cluster's id. A worker with a ticket is not trusted to do that.
async fn connect_to_voter(mesh: &Mesh) {
    for member in mesh.members().into_iter().filter(may_lead).take(VOTER_ATTEMPTS_MAX) {
        let request = question::ask::<AccessReport>(mesh, member.node, &Hello::Access);
        if let Ok(Ok(_)) = tokio::time::timeout(VOTER_TIMEOUT, request).await {
            return;
        }
    }
}

fn may_lead(member: &Member) -> bool {
    matches!(member.info.role, Role::Scheduler | Role::Auto)
}
