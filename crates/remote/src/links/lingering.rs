//! Keeps a link open for some seconds after its last address was dropped, since the next request usually needs it again.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::sleep;

use crate::links::peer::RemotePeer;

/// An idle link closes after one to two such intervals.
const LINGER_INTERVAL: Duration = Duration::from_secs(5);

/// The recent use of one link.
#[derive(Default)]
pub(super) struct Lingering {
    /// True if an address has used the link in the current interval.
    was_used: AtomicBool,
    /// True while a task holds the link.
    is_held: AtomicBool,
}

impl RemotePeer {
    /// Notes that an address uses the link, which then outlives it.
    pub(crate) fn linger(self: &Arc<RemotePeer>, runtime: &Handle) {
        self.lingering.was_used.store(true, Ordering::Release);
        if !self.lingering.is_held.swap(true, Ordering::AcqRel) {
            runtime.spawn(hold_until_idle(self.clone()));
        }
    }
}

async fn hold_until_idle(peer: Arc<RemotePeer>) {
    loop {
        let has_other_users = Arc::strong_count(&peer) > 1;
        let was_used = peer.lingering.was_used.swap(has_other_users, Ordering::AcqRel);
        if !(has_other_users || was_used) || !peer.is_usable() {
            break;
        }
        sleep(LINGER_INTERVAL).await;
    }
    peer.lingering.is_held.store(false, Ordering::Release);
}
