//! Updates the member table from peers' reports and from this node's own failure detection.

use std::cmp::Ordering;

use starling_core::ids::NodeId;

use super::{DOWN_REPORT_TTL, Effect, Membership};
use crate::hash::hash_node;
use crate::table::MemberEntry;
use crate::{Departure, Ident, Message, Profile, Report, State};

impl<P: Profile> Membership<P> {
    pub(super) fn report(&self, entry: &MemberEntry<P>) -> Report<P> {
        entry.report(entry.departure.map_or_else(|| self.detector.state(entry.ident.node()), State::Down))
    }

    /// Merges a peer's report. Returns a correction if the peer's information is stale.
    pub(super) fn merge(&mut self, sender: NodeId, report: &Report<P>) -> Option<Report<P>> {
        let node = report.ident.node();
        if !report.is_valid() {
            return None;
        }
        if node == self.me().node() {
            return self.refute(sender, report);
        }
        if report.ident.is_client() && node != sender {
            return None;
        }
        let local_entry = self.table.get(node);
        let is_new_member = local_entry.is_none() && report.state == State::Alive;
        let is_live = local_entry.is_some_and(|local_entry| local_entry.departure.is_none());
        let order = local_entry.map_or(Ordering::Greater, |local_entry| report.stamp().cmp(&local_entry.stamp()));
        let state = match report.state {
            // Another node's down report counts only as a suspicion here.
            State::Down(Departure::Silent | Departure::Ended) if is_live => {
                State::Suspect { accuser: hash_node(sender), hung_up: false, slowness: 0 }
            }
            State::Down(Departure::Silent | Departure::Ended) => return None,
            state => state,
        };
        match order {
            Ordering::Greater if local_entry.is_none() && !self.table.has_capacity_for(&report.ident) => return None,
            Ordering::Greater => {
                let departure = if let State::Down(departure) = state { Some(departure) } else { None };
                self.store(MemberEntry { ident: report.ident.clone(), version: report.version, departure });
            }
            Ordering::Equal if is_live => {}
            Ordering::Equal | Ordering::Less => {
                let disagrees = is_live != (state == State::Alive);
                return local_entry.filter(|_| disagrees || node == sender).map(|local_entry| self.report(local_entry));
            }
        }
        let is_new_info = match state {
            State::Suspect { accuser, hung_up, slowness } => {
                // A process that exited would have closed its connection to this node too.
                self.detector.accuse(self.now, node, accuser, hung_up && !self.peers.contains_key(&node), slowness)
            }
            State::Alive | State::Down(_) => order == Ordering::Greater,
        };
        // A hub announces a new member to all nodes itself. Anti-entropy covers the few nodes that reach no hub.
        let is_announced_by_hub =
            is_new_member && (self.relies_on_hub() || self.size().is_large() && self.overlay.hubs.contains(&sender));
        if is_new_info && !is_announced_by_hub {
            self.enqueue_gossip(sender, Report { state, ..report.clone() });
        }
        None
    }

    /// Handles a report about this node. Returns a correction if it has already been refuted.
    fn refute(&mut self, sender: NodeId, report: &Report<P>) -> Option<Report<P>> {
        let is_down_report = matches!(report.state, State::Down(_));
        if is_down_report && let Some(peer) = self.peers.get_mut(&sender) {
            peer.committed_from = Some(self.now + DOWN_REPORT_TTL);
        }
        let (me, incarnation) = (self.me().clone(), report.ident.incarnation());
        // A later incarnation is from an earlier run under the same key, whose clock was ahead.
        if incarnation > me.incarnation() || is_down_report && incarnation == me.incarnation() {
            self.announce(Ident::new(me.node(), incarnation + 1, me.profile().clone()), 0);
            self.effects.push(Effect::Rejoined);
        } else if report.state != State::Alive {
            if report.stamp() < self.me.stamp() {
                return Some(self.me.report(State::Alive));
            }
            self.health.raise_slowness(self.now);
            self.announce(me, report.version + 1);
        }
        None
    }

    /// Updates this node's own entry, and notifies the peers immediately.
    pub(super) fn announce(&mut self, ident: Ident<P>, version: u32) {
        self.me = MemberEntry { ident, version, departure: None };
        self.store(self.me.clone());
        self.send_to_all(Message::News(vec![self.me.report(State::Alive)]));
    }

    /// Suspects a member based on this node's own observation.
    pub(super) fn suspect(&mut self, node: NodeId, hung_up: bool) {
        let Some(entry) = self.table.get_live(node) else { return };
        let (me, accuser) = (self.me().node(), hash_node(self.me().node()));
        let slowness = self.detector.slowness_of(node);
        let report = entry.report(State::Suspect { accuser, hung_up, slowness });
        if self.detector.state(node) == State::Alive {
            self.effects.push(Effect::Suspected(node));
        }
        let is_new_info = self.detector.accuse(self.now, node, accuser, hung_up, slowness);
        if hung_up || report.ident.is_client() {
            self.detector.mark_conclusive(node);
        }
        if is_new_info {
            self.enqueue_gossip(me, report);
        }
    }

    /// Declares a member down, and notifies only that member.
    pub(super) fn declare_down(&mut self, node: NodeId, departure: Departure) {
        let Some(entry) = self.table.get_live(node).cloned() else { return };
        self.send_reports(node, &[entry.report(State::Down(departure))]);
        self.store(MemberEntry { departure: Some(departure), ..entry });
    }

    fn store(&mut self, entry: MemberEntry<P>) {
        let node = entry.ident.node();
        let previous = self.table.get(node).map(|previous| (previous.ident.incarnation(), previous.departure));
        let effect = match entry.departure {
            _ if previous == Some((entry.ident.incarnation(), entry.departure)) => None,
            None => Some(Effect::Up(entry.ident.clone())),
            Some(departure) => previous.map(|_| Effect::Down(node, departure)),
        };
        self.is_overlay_stale |= effect.is_some();
        self.effects.extend(effect);
        self.detector.drop_suspicion(node);
        self.detector.record_message(self.now, node);
        if !entry.ident.is_client() {
            self.settled_at = self.now + self.size().settled_after();
        }
        self.table.insert(self.now, entry);
    }

    fn enqueue_gossip(&mut self, source: NodeId, report: Report<P>) {
        // This keeps a new member from gossiping the whole table that it receives from its first peer.
        let has_other_peers = self.peers.keys().any(|peer| *peer != source);
        if has_other_peers && !report.ident.is_client() {
            self.news.push(source, report);
        }
    }
}
