//! Searches the waits of all nodes for [cycles](crate::deadlock), for as long as a handler of this node waits.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use starling_core::ids::NodeId;
use tokio::time::{Instant, sleep, timeout};

use crate::actors::Actors;
use crate::deadlock::graph::{Blocked, Reports, Wait, waits_to_break};
use crate::hosting::callers::attribute_waits;
use crate::links::peer::RemotePeer;
use crate::protocol::wire::ToHost;

/// The range of the pause between two searches. It doubles while they find nothing.
const SEARCH_INTERVAL_MIN: Duration = Duration::from_millis(2);
const SEARCH_INTERVAL_MAX: Duration = Duration::from_millis(250);
/// The time after which a search continues without a node.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// The largest number of waits that a node reports, the oldest first. They fit into one answer.
const REPORTED_WAITS_MAX: usize = 100_000;

impl Actors {
    /// The waits of this node, each with what it blocks.
    pub(crate) fn report_waits(&self) -> Vec<(Blocked, Wait)> {
        let mut report = attribute_waits(self.table(), self.waits().oldest(REPORTED_WAITS_MAX));
        report.truncate(REPORTED_WAITS_MAX);
        report
    }

    pub(super) async fn search_while_waiting(self) {
        let (mut interval, mut peers) = (SEARCH_INTERVAL_MIN, HashMap::new());
        loop {
            sleep(interval).await;
            if !self.waits().continues_search() {
                return;
            }
            let started = Instant::now();
            let broken = waits_to_break(self.node(), &self.collect_reports(&mut peers).await);
            interval = if broken.is_empty() { (2 * interval).max(8 * started.elapsed()) } else { Duration::ZERO };
            interval = interval.clamp(SEARCH_INTERVAL_MIN, SEARCH_INTERVAL_MAX);
            self.waits().break_waits(broken);
        }
    }

    /// The reports of this node, and of all nodes that its waits lead to. `peers` keeps the links open.
    async fn collect_reports(&self, peers: &mut HashMap<NodeId, Arc<RemotePeer>>) -> Reports {
        let mut reports = Reports::from([(self.node(), self.report_waits())]);
        loop {
            let targets = reports.values().flatten().flat_map(|(blocked, wait)| match blocked {
                Blocked::Handler((node, _), _) => [wait.node, *node],
                Blocked::Mailbox(_) => [wait.node; 2],
            });
            let missing: BTreeSet<NodeId> = targets.filter(|node| !reports.contains_key(node)).collect();
            if missing.is_empty() {
                peers.retain(|node, _| reports.contains_key(node));
                return reports;
            }
            peers.extend(missing.iter().map(|node| (*node, self.peer(*node))));
            let request = async |node| (node, timeout(REPORT_TIMEOUT, self.request_report(node)).await);
            let answers = join_all(missing.into_iter().map(request)).await;
            reports.extend(answers.into_iter().map(|(node, report)| (node, report.ok().flatten().unwrap_or_default())));
        }
    }

    async fn request_report(&self, node: NodeId) -> Option<Vec<(Blocked, Wait)>> {
        self.ask_node(node, |ask| ToHost::Waits { ask }).await.1.ok()
    }
}
