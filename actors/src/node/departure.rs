//! The graceful end of a node's actors and entities, when it shuts down or its worker retires.
//!
//! 1. Readiness fails, no actor, post or reminder is started here any more, and other nodes stop sending to this one's actors.
//! 2. The actors finish their messages. They still answer each other.
//! 3. Spawned actors take their last snapshots, and the directory starts them elsewhere.
//! 4. Entities move, while registered actors still answer them.
//! 5. The registered actors finish, and those that the node has started stop.
//! 6. The node's tells and answers are delivered.
//! 7. A leader lets the entities of the other nodes finish their handlers, and hands over its vote and its leadership.
//!
//! The steps share one `drain_timeout`.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use starling_link::DirectoryLink;
use starling_remote::{Actors, DrainDeadlines};
use tokio::time::{Instant, sleep};

use super::quorum_member::QuorumMember;
use super::spawning::Spawner;
use super::threads::{ActorThreads, StopRequest};

/// The default of [`MeshOptions::drain_timeout`](crate::MeshOptions::drain_timeout).
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// The time after which an idle spawned actor moves although others are busy. They may wait for it through another node.
const IDLE_MOVE_DELAY: Duration = Duration::from_secs(1);
/// The least time for the handlers that entities have caused, and for `stopped`.
const LAST_STEP_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

pub(super) struct Departure {
    pub(super) actors: Actors,
    pub(super) directory_link: DirectoryLink,
    pub(super) spawner: Arc<Spawner>,
    pub(super) threads: Arc<ActorThreads>,
    #[cfg(feature = "entities")]
    pub(super) entities: starling_entities::embed::EntityService,
    pub(super) drain_timeout: Duration,
    /// Set by the first departure, so that a retired node does not wait again when it shuts down.
    pub(super) deadlines: OnceLock<DrainDeadlines>,
}

impl Departure {
    fn deadlines(&self) -> DrainDeadlines {
        *self.deadlines.get_or_init(|| DrainDeadlines::after(self.drain_timeout))
    }

    /// Steps 1 and 2.
    pub(super) async fn drain(&self) {
        let (began_at, deadlines) = (Instant::now(), self.deadlines());
        self.directory_link.announce_leaving();
        self.spawner.begin_leaving();
        #[cfg(feature = "entities")]
        self.entities.begin_shutdown();
        while !self.actors.are_all_drained() && Instant::now() < deadlines.handlers {
            if began_at.elapsed() >= IDLE_MOVE_DELAY {
                self.spawner.release_actors(deadlines, |actor| self.actors.is_drained(actor));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Steps 3 to 6.
    pub(super) async fn finish(&self, request: StopRequest) {
        let deadlines = self.deadlines();
        self.spawner.release_actors(deadlines, |_| true);
        self.spawner.wait_for_actors().await;
        #[cfg(feature = "entities")]
        self.entities.leave_by(deadlines.handlers).await;
        self.actors.finish_all_handlers(deadlines.leaving_at_least(LAST_STEP_TIMEOUT.min(self.drain_timeout))).await;
        self.threads.stop_actors(request, deadlines.leaving_at_least(LAST_STEP_TIMEOUT).blocked).await;
        self.actors.deliver_outgoing().await;
    }

    /// Step 7.
    pub(super) async fn hand_over(&self, member: &QuorumMember) {
        #[cfg(feature = "entities")]
        self.entities.pause_before_new_leader(self.deadlines.get().map(|deadlines| deadlines.handlers)).await;
        member.hand_over().await;
        member.quorum.hand_over_leadership().await;
    }
}
