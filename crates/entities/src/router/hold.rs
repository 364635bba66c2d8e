//! Holds back new calls, posts and reminders before the leader stops. The calls of handlers still pass, so that all handlers can finish.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use super::Source;
use crate::node::EntityNode;
use crate::wire::ToCoordinator;

const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// True from the coordinator's request until its next one, or until the end of the session.
#[derive(Default)]
pub(crate) struct Hold(watch::Sender<bool>);

impl Hold {
    /// Returns whether a new call must wait.
    pub(super) fn applies_to(&self, source: Source) -> bool {
        source == Source::Program && self.is_active()
    }

    pub(crate) fn is_active(&self) -> bool {
        *self.0.borrow()
    }

    pub(super) async fn wait_for_release(&self) {
        // The sender lives as long as `self`.
        let _ = self.0.subscribe().wait_for(|is_held| !is_held).await;
    }

    pub(crate) fn release(&self) {
        self.0.send_replace(false);
    }
}

/// Holds back new calls, and tells the coordinator when the earlier ones are answered and no handler runs.
pub(crate) fn begin(node: &Arc<EntityNode>) {
    if node.router.hold.0.send_replace(true) {
        return;
    }
    let holder = Arc::clone(node);
    node.spawn(async move {
        while holder.router.hold.is_active() {
            if holder.router.has_no_calls() && holder.host.runs.is_empty() {
                return holder.session.send(&ToCoordinator::CallsAnswered);
            }
            sleep(POLL_INTERVAL).await;
        }
    });
}
