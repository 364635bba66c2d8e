//! Tells a node outside the quorum whether its leader works. A leader without a quorum, or with a hung disk, stays a
//! member of the mesh.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use starling_link::{DirectoryLink, Hello, Leaders, question};
use starling_runtime::mesh::Mesh;
use tokio::time::{sleep, timeout};

use super::NotReady;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Clones share their state.
#[derive(Clone)]
pub(super) struct LeaderHealth {
    directory_link: DirectoryLink,
    is_stalled: Arc<AtomicBool>,
}

impl LeaderHealth {
    pub(super) fn new(directory_link: DirectoryLink) -> LeaderHealth {
        LeaderHealth { directory_link, is_stalled: Arc::default() }
    }

    pub(super) fn is_leaving(&self) -> bool {
        self.directory_link.is_leaving()
    }

    pub(super) fn check_ready(&self) -> Result<(), NotReady> {
        if !self.directory_link.is_connected() {
            Err(NotReady::NoLeader)
        } else if self.is_stalled.load(Ordering::Relaxed) {
            Err(NotReady::Stalled)
        } else {
            Ok(())
        }
    }

    /// Keeps asking the leader whether it commits. Never returns.
    pub(super) async fn poll(self, mesh: Mesh, leaders: Leaders) {
        loop {
            if let Some((term, leader)) = leaders.known() {
                let answer = tokio::select! {
                    answer = timeout(ANSWER_TIMEOUT, question::ask(&mesh, leader, &Hello::Commits)) => answer,
                    () = leaders.later_than(term) => continue,
                };
                let commits = matches!(answer, Ok(Ok(true)));
                self.is_stalled.store(!commits, Ordering::Relaxed);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
