//! Performs the effects of the membership state machine.

use std::sync::Arc;

use starling_core::ids::NodeId;
use starling_membership::{Departure, Effect};
use tokio::time::Instant;

use super::{LEAVE_GRACE, MeshDriver, close_later};
use crate::mesh::DownReason;
use crate::mesh::profile::member_of;
use crate::mesh::shared::{DownRecord, MembersView};
use crate::mesh::wire::PeerMsg;

impl MeshDriver {
    pub(super) fn apply_effects(&mut self) {
        let effects = self.membership.take_effects();
        if self.leaving {
            return;
        }
        // The changes of one input are published together.
        let mut new_view: Option<MembersView> = None;
        let shared = self.shared.clone();
        let current_view = || MembersView::clone(&shared.view.borrow());
        for effect in effects {
            match effect {
                Effect::Send { to, message } => self.send(&to, &PeerMsg::Gossip(message)),
                Effect::Up(ident) => {
                    let view = new_view.get_or_insert_with(current_view);
                    view.members.insert(ident.node(), Arc::new(member_of(&ident)));
                }
                Effect::Down(node, departure) => {
                    let reason = if departure == Departure::Left { DownReason::Left } else { DownReason::Silent };
                    let down = DownRecord { reason, has_ended: departure != Departure::Silent };
                    if new_view.get_or_insert_with(current_view).remove(node, down) {
                        self.disconnect_member(node, reason);
                    }
                }
                Effect::ClientReleased(node) => {
                    let reason = DownReason::Disconnected;
                    new_view.get_or_insert_with(current_view).remove(node, DownRecord { reason, has_ended: false });
                    shared.pool.forget(node);
                    shared.end_links(node, reason);
                }
                Effect::Suspected(node) => tracing::debug!(%node, "a member is suspected"),
                Effect::Rejoined => tracing::warn!("another member took this node for down, and it joins again"),
                Effect::OverlayChanged => {
                    shared.overlay.send_replace(self.membership.overlay().clone());
                    self.plan_dials();
                }
            }
        }
        self.check_earlier_peers();
        if let Some(view) = new_view {
            shared.view.send_replace(Arc::new(view));
        }
    }

    /// Sends a message to each of these nodes that is connected. A full queue drops it, like packet loss.
    pub(super) fn send(&self, to: &[NodeId], msg: &PeerMsg) {
        let (frame, table) = (msg.encode(), self.shared.table());
        for sender in to.iter().filter_map(|node| table.sender_to(*node)) {
            sender.try_send(frame.clone()).ok();
        }
    }

    /// Tears down the state for a node that is down, without waiting for TCP to notice. A leaving node closes its own
    /// links after flushing them. An unresponsive node keeps its connections if it recovers promptly: on an overloaded
    /// machine, reconnecting would only add load.
    fn disconnect_member(&mut self, node: NodeId, reason: DownReason) {
        self.shared.pool.forget(node);
        self.shared.end_links(node, reason);
        if reason == DownReason::Left {
            self.dial_scheduler.postpone(node, Instant::now() + LEAVE_GRACE);
        }
        let conns = self.shared.table().conns(node);
        for conn in conns {
            self.shared.spawn(close_later(self.shared.clone(), conn, reason));
        }
    }

    /// Schedules dials to the nodes that should be connected and are not.
    pub(super) fn plan_dials(&mut self) {
        let now = Instant::now();
        let table = self.shared.table();
        let always_dialed = self.shared.always_dialed.borrow();
        let overlay_peers = self.membership.wanted().map(|ident| (ident.node(), ident.profile().addrs.as_slice()));
        let targets = overlay_peers.chain(always_dialed.iter().map(|(node, addrs)| (*node, addrs.as_slice())));
        let targets = targets.chain(self.unverified_leaders.wanted());
        self.dial_scheduler.members = self.membership.node_count();
        self.dial_scheduler
            .set_targets(now, targets.filter(|(node, _)| *node != self.shared.node && !table.has_control(*node)));
        // Without any peer, the known members may be out of date.
        let is_isolated = table.neighbours().next().is_none();
        self.seeds
            .update(now, |node| table.has_control(node) || !is_isolated && self.membership.member(node).is_some());
    }
}
