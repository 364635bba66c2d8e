//! Postpones the requests that only tell a member about a commit of the table.
//!
//! After each commit, openraft sends every member a request without entries, and the next entry waits for its answer.
//! That doubles the requests of a cluster with few callers. The next entry carries the commit index too, and only the
//! leader serves the table, so such a notice is sent only if no other request follows within [`DELAY`].

use std::sync::Arc;
use std::time::Duration;

use openraft::EntryPayload;
use starling_core::ids::NodeId;
use starling_core::protocol::LedgerEntry;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::network::QuorumRpc;
use crate::raft::{AppendRequest, LogId, RaftEntry};

/// The time for which a notice waits. It is far less than a member waits for a commit when it is asked for a row.
const DELAY: Duration = Duration::from_millis(10);

/// The notices of one replication stream.
#[derive(Default)]
pub(crate) struct CommitNotices {
    /// The commit index of the last request.
    committed: Option<LogId>,
    /// The index of the last entry that was sent, of those whose commit the member must learn at once.
    last_urgent: Option<u64>,
    /// The task that sends the postponed notice. Dropping it cancels the notice.
    postponed: JoinSet<()>,
}

impl CommitNotices {
    /// Takes over a request if it is a notice that can wait. `acknowledged` is the last entry that the member has
    /// acknowledged in this term. Any other request must be sent now, and replaces the postponed notice.
    ///
    /// A heartbeat that repeats the commit index is never postponed, since the leader needs the answer.
    pub(crate) fn postpone(
        &mut self,
        rpc: &Arc<QuorumRpc>,
        member: NodeId,
        request: &AppendRequest,
        acknowledged: Option<LogId>,
    ) -> bool {
        self.postponed = JoinSet::new();
        let known = std::mem::replace(&mut self.committed, request.leader_commit);
        if let Some(entry) = request.entries.iter().rfind(|entry| !writes_rows(entry)) {
            self.last_urgent = Some(entry.log_id.index);
        }
        let can_wait = request.entries.is_empty()
            && acknowledged.is_some()
            && request.prev_log_id == acknowledged
            && request.leader_commit > known
            && known.is_some_and(|known| Some(known.index) >= self.last_urgent);
        if can_wait {
            let (rpc, request) = (Arc::clone(rpc), request.clone());
            self.postponed.spawn(async move {
                sleep(DELAY).await;
                // Heartbeats repeat a lost notice, and find out why one was rejected.
                drop(rpc.send_append(member, request).await);
            });
        }
        can_wait
    }
}

/// The entry that creates the table writes no rows, and changes the ledger.
fn writes_rows(entry: &RaftEntry) -> bool {
    matches!(&entry.payload, EntryPayload::Normal(LedgerEntry::Table(batch)) if !batch.writes.is_empty())
}
