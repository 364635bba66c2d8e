//! Leader discovery for clients: joins the mesh, and searches for the leader until a deadline.
//!
//! A client's job and its coordination session each use a [`LeaderSearch`]. Workers and the directory link have their
//! own search loops, because they retry forever. A worker backs off, and meanwhile dials its join addresses. The
//! node's named actors pause if the search of the directory link takes too long.

use std::time::Duration;

use starling_remote::Actors;
use starling_runtime::mesh::{Link, Mesh, MeshError, Multiaddr};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use crate::{Hello, Leaders, Welcome, encode_one, no_leader_reason};

/// The timeout of one attempt to find the leader.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval between attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Everything that a client needs to find the leader.
#[derive(Clone)]
pub struct LeaderRoute {
    /// The client's mesh.
    pub mesh: Mesh,
    /// The last known leader.
    pub leaders: Leaders,
    /// The timeout of a search.
    pub search_timeout: Duration,
    /// Runs the links.
    pub runtime: Handle,
}

impl LeaderRoute {
    /// Begins a search for the leader.
    pub fn search(&self) -> LeaderSearch<'_> {
        let deadline = Instant::now() + self.search_timeout;
        LeaderSearch {
            route: self,
            deadline,
            last_error: "no other scheduler was found".to_owned(),
            is_forbidden: false,
        }
    }
}

/// A client's search for the leader. It continues until its deadline, or until the cluster has shut down.
pub struct LeaderSearch<'a> {
    route: &'a LeaderRoute,
    deadline: Instant,
    /// The reason why the last attempt failed.
    last_error: String,
    /// True if this node's ticket does not allow the link, so that retrying cannot succeed.
    is_forbidden: bool,
}

impl LeaderSearch<'_> {
    /// Makes one attempt, and returns the leader's answer unless it is a refusal. The caller must validate the answer.
    pub async fn ask(&mut self, hello: &Hello) -> Option<(Link, Welcome)> {
        let remaining = self.deadline.saturating_duration_since(Instant::now());
        match self.route.leaders.open(&self.route.mesh, hello, ATTEMPT_TIMEOUT.min(remaining)).await {
            Ok(Some((_, Welcome::Refused(refusal)))) => self.last_error = refusal.to_string(),
            Ok(Some(response)) => return Some(response),
            Ok(None) => {}
            Err(error) => {
                self.is_forbidden = matches!(error, MeshError::NotAllowed { .. });
                self.last_error = error.to_string();
            }
        }
        None
    }

    /// Records why the answer of the last attempt was unusable.
    pub fn record_failure(&mut self, reason: String) {
        self.last_error = reason;
    }

    /// Waits until the next attempt is due.
    ///
    /// # Errors
    /// The mesh or the cluster has shut down, the deadline has passed, or `should_retry` is false. The error string
    /// gives the reason.
    pub async fn wait_to_retry(&self, should_retry: bool) -> Result<(), String> {
        let LeaderRoute { mesh, leaders, .. } = self.route;
        if mesh.is_closed() {
            return Err(MeshError::Closed.to_string());
        }
        if let Some(refusal) = mesh.dismissal() {
            return Err(refusal.to_string());
        }
        if leaders.are_shut_down(mesh) {
            return Err("the cluster was shut down".to_owned());
        }
        if !should_retry || self.is_forbidden {
            return Err(self.last_error.clone());
        }
        if Instant::now() >= self.deadline {
            return Err(no_leader_reason(mesh).await.unwrap_or_else(|| self.last_error.clone()));
        }
        sleep(RETRY_INTERVAL).await;
        Ok(())
    }
}

/// Joins the first address that responds, and makes the mesh dial the others later. If all fail, returns the error of
/// the first address.
pub async fn join_any(mesh: &Mesh, addrs: &[Multiaddr]) -> Result<Option<Multiaddr>, MeshError> {
    let mut first_error = None;
    for (index, addr) in addrs.iter().enumerate() {
        match mesh.join(addr).await {
            Ok(node) => {
                tracing::info!(%addr, %node, "joined the mesh");
                for other in &addrs[index + 1..] {
                    mesh.join_later(other).await?;
                }
                return Ok(Some(addr.clone()));
            }
            Err(error) => {
                // One list of addresses may serve all nodes.
                if !matches!(error, MeshError::Itself { .. }) {
                    tracing::warn!(%addr, %error, "could not join");
                }
                first_error.get_or_insert(error);
            }
        }
    }
    first_error.map_or(Ok(None), Err)
}

/// Creates a node's or client's handle on remote actors.
pub fn remote_actors(mesh: &Mesh) -> Result<Actors, MeshError> {
    // This message has no data, so it can always be encoded.
    let hello = encode_one(&Hello::Actors).map_err(|_| MeshError::Closed)?;
    Ok(Actors::new(mesh.clone(), hello))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use starling_runtime::mesh::{MemberInfo, MeshConfig, MeshLimits, Role};

    use super::*;
    use crate::no_outputs::NoOutputs;

    #[tokio::test]
    async fn a_search_times_out_with_the_last_error() {
        let member = MemberInfo { name: "client".into(), role: Role::Client, room: 0, keeps: false };
        let config =
            MeshConfig { keypair: None, listen: Vec::new(), secret: None, member, limits: MeshLimits::default() };
        let (mesh, _events) = Mesh::start(config, Arc::new(NoOutputs)).await.unwrap();
        let route = |search_timeout| LeaderRoute {
            mesh: mesh.clone(),
            leaders: Leaders::new(),
            search_timeout,
            runtime: Handle::current(),
        };
        let (short_timeout, long_timeout) = (route(Duration::ZERO), route(Duration::from_secs(3_600)));
        let mut search = short_timeout.search();
        assert!(search.ask(&Hello::Directory).await.is_none());
        assert_eq!(search.wait_to_retry(true).await, Err("no other scheduler was found".to_owned()));
        search.record_failure("it is busy".to_owned());
        assert_eq!(search.wait_to_retry(true).await, Err("it is busy".to_owned()));

        let search = long_timeout.search();
        assert_eq!(search.wait_to_retry(true).await, Ok(()));
        assert_eq!(search.wait_to_retry(false).await, Err("no other scheduler was found".to_owned()));
        mesh.close();
        assert_eq!(search.wait_to_retry(true).await, Err(MeshError::Closed.to_string()));
    }
}
