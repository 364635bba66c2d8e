//! Gives a call its route once all earlier calls are sent. [`send_order`](crate::flow::send_order) has the rules.

use starling_core::ids::NodeId;
use tokio::time::sleep;

use crate::deadlock::graph::WaitKind;
use crate::error::RemoteError;
use crate::flow::send_order::{Obstacle, Place};
use crate::protocol::wire::ActorId;
use crate::routing::route::{Address, LOOKUP_RETRY_INTERVAL, Purpose, Route};

impl Address {
    /// The route on which the call may be sent now.
    pub(super) async fn route_in_turn(&self, purpose: Purpose, place: &mut Place<'_>) -> Result<Route, RemoteError> {
        let mut unverified_name = self.name.as_deref();
        loop {
            let route = self.route(purpose, place).await?;
            if let (Purpose::Tell, Route::Remote(target), Some(name)) = (purpose, &route, &self.name)
                && self.needs_confirmation(target)
            {
                place.keep_during(Box::pin(self.confirm(target, name))).await?;
            }
            let Err(obstacle) = place.take_turn(route.actor()) else { return Ok(route) };
            let (location, is_own_actor) = match route {
                Route::Local(hosted) => ((hosted.status.node, hosted.id), hosted.status.actor_task.is_caller()),
                Route::Remote(target) => (target.location(), false),
            };
            if obstacle == Obstacle::UnansweredRequests
                && let Some(name) = unverified_name.take()
            {
                // An outdated address must not make the calls of others wait. If the lookup fails, its route stays.
                let _ = place.keep_during(Box::pin(self.resolve_name(name))).await;
            } else {
                Box::pin(self.wait_for_turn(place, obstacle, location, is_own_actor)).await?;
            }
        }
    }

    /// A wait behind calls that wait for the actor's window is a wait for that window, and so may close a cycle.
    async fn wait_for_turn(
        &self,
        place: &mut Place<'_>,
        obstacle: Obstacle,
        location: (NodeId, ActorId),
        is_own_actor: bool,
    ) -> Result<(), RemoteError> {
        if place.wait_for_turn(location.1, obstacle, true).await {
            return Ok(());
        }
        let waits = self.actors()?.waits();
        if !is_own_actor {
            let turn = place.wait_for_turn(location.1, obstacle, false);
            if waits.unless_deadlocked(location, WaitKind::Window, turn).await.is_some() {
                return Ok(());
            }
        }
        place.overtake();
        Ok(())
    }
}

/// Waits before a call looks for the next holder of the name again. The first refusal by an actor needs no pause, since
/// the address may merely be outdated.
pub(super) async fn pause_before_retry(place: &mut Place<'_>, error: &RemoteError, is_first_retry: bool) {
    if !is_first_retry || !matches!(error, RemoteError::Stopped { .. }) {
        place.keep_during_rerouting(Box::pin(sleep(LOOKUP_RETRY_INTERVAL))).await;
    }
}
