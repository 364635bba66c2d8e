//! Periodic work: heartbeats, probes, suspicion timeouts, gossip batches and overlay selection.

use std::time::Duration;

use starling_core::ids::NodeId;

use super::{Effect, Membership};
use crate::detector::HEARTBEAT_INTERVAL;
use crate::hash::distance;
use crate::health::scale_timeout;
use crate::overlay::keep_smallest;
use crate::{Ident, Message, Overlay, Profile, State};

/// The time between two checks of the timeouts.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The number of peers through which a silent member is probed.
const INDIRECT_PROBES: usize = 3;

/// The minimum number of late peers at which a node suspects that it is slow itself.
const LATE_PEERS_MIN: usize = 3;

impl<P: Profile> Membership<P> {
    /// The time at which [`Membership::tick`] has to be called next. It may be in the past.
    pub fn wake_at(&self) -> Duration {
        self.health.real_time(if self.has_changes() {
            self.next_check_at.min(self.news.due)
        } else {
            self.next_check_at
        })
    }

    /// Runs the timers that are due. A suspect for which `is_running` returns true is not declared down.
    pub fn tick(&mut self, time: Duration, is_running: impl Fn(&Ident<P>) -> bool) {
        self.advance(time);
        if self.now >= self.next_check_at {
            self.next_check_at = self.now + CHECK_INTERVAL;
            self.check_silence();
            for (node, departure) in self.detector.expired(self.now, self.health.slowness(), self.node_count()) {
                if !self.member(node).is_some_and(&is_running) {
                    self.declare_down(node, departure);
                }
            }
        }
        if time >= self.next_heartbeat_at {
            // Peers extend their timeouts by the same factor, so an overloaded node can send fewer heartbeats.
            self.next_heartbeat_at = time + scale_timeout(HEARTBEAT_INTERVAL, self.announced_slowness());
            self.send_to_all(self.heartbeat());
            self.is_overlay_stale |= self.table.forget_expired(self.now);
        }
        if self.has_changes() && self.now >= self.news.due {
            if std::mem::take(&mut self.is_overlay_stale) {
                self.select_overlay();
            }
            let peers: Vec<_> = self.peers.keys().copied().collect();
            let next_due = self.now + scale_timeout(self.size().gossip_interval(), self.health.slowness());
            self.news.flush(next_due, &self.overlay.hubs, &peers, &mut self.effects);
        }
    }

    pub(super) fn heartbeat(&self) -> Message<P> {
        Message::Heartbeat { checksum: self.table.checksum(), slowness: self.announced_slowness() }
    }

    pub(super) fn announced_slowness(&self) -> u8 {
        self.health.slowness().max(self.size().slowness())
    }

    fn has_changes(&self) -> bool {
        self.is_overlay_stale || !self.news.is_empty()
    }

    fn check_silence(&mut self) {
        let overdue = self.detector.overdue(self.now, self.health.slowness(), |node| self.peers.contains_key(&node));
        if overdue.late_peers >= LATE_PEERS_MIN && 2 * overdue.late_peers > self.peers.len() {
            self.health.record_missed_heartbeats(self.now);
        }
        overdue.to_probe.into_iter().for_each(|node| self.probe(node));
        overdue.to_suspect.into_iter().for_each(|node| self.suspect(node, false));
    }

    /// Probes a member through the peers that are most likely connected with it: the hubs, and those nearest to it.
    fn probe(&mut self, target: NodeId) {
        let mut relays = Vec::new();
        for &peer in self.peers.keys().filter(|peer| **peer != target && self.detector.state(**peer) == State::Alive) {
            keep_smallest(
                &mut relays,
                INDIRECT_PROBES,
                (!self.overlay.hubs.contains(&peer), distance(peer, target), peer),
            );
        }
        let to = relays.into_iter().map(|(.., peer)| peer).collect();
        self.effects.push(Effect::Send { to, message: Message::Ping { from: self.me().node(), to: target } });
    }

    fn select_overlay(&mut self) {
        self.overlay = Overlay::choose(self.me(), self.table.live());
        self.lost = Overlay::choose(self.me(), self.table.lost());
        self.select_monitored();
        self.effects.push(Effect::OverlayChanged);
    }

    fn select_monitored(&mut self) {
        let (me, hubs) = (self.me().node(), &self.overlay.hubs);
        // Some node must detect a member whose peers all failed together with it.
        let monitors_all = hubs.contains(&me) || self.peers.is_empty();
        // Probes of gossip peers that are not yet dialed would all go through the hubs.
        let is_monitored =
            |node: &NodeId| !self.relies_on_hub() || hubs.contains(node) || self.detector.is_monitoring(*node);
        let neighbors = self.overlay.nodes().filter(is_monitored).chain(self.peers.keys().copied());
        let neighbors = neighbors.filter(|node| self.table.get_live(*node).is_some());
        let distant = self.table.live().filter(|member| monitors_all || member.is_client()).map(Ident::node);
        let is_client = |node| self.member(node).is_some_and(Ident::is_client);
        let has_grace = |node| self.peers.contains_key(&node) && (hubs.contains(&node) || is_client(node));
        let with_grace = |node| (node, if has_grace(node) { self.size().grace() } else { Duration::ZERO });
        let monitored: Vec<_> = neighbors.chain(distant).filter(|node| *node != me).map(with_grace).collect();
        self.detector.set_monitored(self.now, monitored);
    }
}
