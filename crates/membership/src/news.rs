//! Batches gossip updates, so that a thousand nodes joining at once cause few messages.

use std::time::Duration;

use starling_core::ids::NodeId;

use crate::message::REPORTS_MAX;
use crate::{Effect, Message, Profile, Report};

/// The reports that wait for the next batch, each with the node that it came from.
pub(crate) struct GossipQueue<P> {
    reports: Vec<(NodeId, Report<P>)>,
    /// The earliest time of the next batch.
    pub(crate) due: Duration,
}

impl<P: Profile> GossipQueue<P> {
    pub(crate) fn new() -> GossipQueue<P> {
        GossipQueue { reports: Vec::new(), due: Duration::ZERO }
    }

    pub(crate) fn push(&mut self, source: NodeId, report: Report<P>) {
        self.reports.push((source, report));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.reports.is_empty()
    }

    /// Sends all reports to the peers. Reports from a hub are not echoed to it, or it would get each one from every
    /// node.
    pub(crate) fn flush(
        &mut self,
        next_due: Duration,
        hubs: &[NodeId],
        peers: &[NodeId],
        effects: &mut Vec<Effect<P>>,
    ) {
        self.due = next_due;
        let mut reports = std::mem::take(&mut self.reports);
        let hub_of = |source: &NodeId| hubs.iter().position(|hub| hub == source);
        reports.sort_by_key(|(source, _)| hub_of(source));
        let groups = reports.chunk_by(|(left, _), (right, _)| hub_of(left) == hub_of(right));
        for batch in groups.flat_map(|group| group.chunks(REPORTS_MAX)) {
            let to = peers.iter().copied().filter(|peer| batch.iter().any(|(source, _)| source != peer)).collect();
            let message = Message::News(batch.iter().map(|(_, report)| report.clone()).collect());
            effects.push(Effect::Send { to, message });
        }
    }
}
