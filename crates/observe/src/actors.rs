//! The actors of all nodes with their metrics, as rows for the page.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use starling_actors::{ActorState, ActorStatus};
use starling_core::directory::LISTED_MAX;
use starling_core::ids::NodeId;
use starling_remote::{ActorMetrics, HandlingTimes};

use crate::source::{DashboardSource, SourceError};

/// The metrics of one node's actors.
pub(crate) struct HostMetrics {
    pub(crate) node: NodeId,
    pub(crate) name: String,
    pub(crate) actors: Vec<ActorMetrics>,
}

/// An actor with a name, or the members of one type that a group has on one node.
#[derive(Default)]
pub(crate) struct ActorRow {
    pub(crate) name: String,
    pub(crate) type_name: String,
    pub(crate) is_group: bool,
    pub(crate) node: Option<(NodeId, String)>,
    /// `None` for a group, and for a name that the leader has not listed.
    pub(crate) state: Option<ActorState>,
    pub(crate) restarts: u32,
    problem: Option<String>,
    /// `None` if no node has reported the actor.
    load: Option<Load>,
}

impl ActorRow {
    /// `None` if no node has reported the actor.
    pub(crate) fn mailbox_depth(&self) -> Option<u64> {
        self.load.as_ref().map(|load| load.mailbox_depth)
    }
}

/// The sums of the metrics of some actors.
#[derive(Default)]
struct Load {
    mailbox_depth: u64,
    handled: u64,
    times: HandlingTimes,
}

impl Load {
    fn add(&mut self, mailbox_depth: u64, handled: u64, times: &HandlingTimes) {
        self.mailbox_depth = self.mailbox_depth.saturating_add(mailbox_depth);
        self.handled = self.handled.saturating_add(handled);
        add_times(&mut self.times, times);
    }
}

pub(crate) fn add_times(total: &mut HandlingTimes, times: &HandlingTimes) {
    total.sum = total.sum.saturating_add(times.sum);
    total.counts.iter_mut().zip(times.counts).for_each(|(sum, count)| *sum = sum.saturating_add(count));
}

/// The upper bound of each bucket but the last, with the number of messages up to it.
pub(crate) fn cumulative_counts(times: &HandlingTimes) -> impl Iterator<Item = (Duration, u64)> {
    HandlingTimes::BOUNDS.into_iter().zip(times.counts).scan(0_u64, |sum, (bound, count)| {
        *sum = sum.saturating_add(count);
        Some((bound, *sum))
    })
}

/// Asks the leader and all nodes. The rows are ordered by name.
pub(crate) async fn query_rows(source: &dyn DashboardSource) -> Result<Vec<ActorRow>, SourceError> {
    let (listed, hosts) = tokio::try_join!(source.actors(), source.actor_metrics())?;
    Ok(merge(listed, hosts))
}

fn merge(listed: Vec<ActorStatus>, hosts: Vec<HostMetrics>) -> Vec<ActorRow> {
    let mut rows = BTreeMap::new();
    for ActorStatus { name, type_name, node, node_name, state, restarts, problem } in listed {
        let key = (name.clone(), None, node);
        let node = node.map(|node| (node, node_name.unwrap_or_default()));
        let state = Some(state);
        rows.insert(key, ActorRow { name, type_name, is_group: false, node, state, restarts, problem, load: None });
    }
    for host in hosts {
        for ActorMetrics { name, is_group_member, type_name, mailbox_depth, handled, handling_times, .. } in host.actors
        {
            let key = (name.clone(), is_group_member.then(|| type_name.clone()), Some(host.node));
            let row = rows.entry(key).or_insert_with(|| {
                let node = Some((host.node, host.name.clone()));
                ActorRow { name, is_group: is_group_member, node, ..ActorRow::default() }
            });
            // The leader lists a Python actor under the type of its proxy. Only the host knows the class.
            row.type_name = type_name;
            row.load.get_or_insert_default().add(mailbox_depth, handled, &handling_times);
        }
    }
    rows.into_values().collect()
}

pub(crate) fn state_name(state: ActorState) -> &'static str {
    match state {
        ActorState::Registered => "registered",
        ActorState::Starting => "starting",
        ActorState::Running => "running",
        ActorState::Waiting => "waiting",
        ActorState::Stopping => "stopping",
    }
}

/// An [`ActorRow`] in the API. `openapi.json` describes the fields.
#[derive(Serialize)]
pub(crate) struct ActorMetricsView {
    name: String,
    type_name: String,
    is_group: bool,
    node: Option<String>,
    state: Option<&'static str>,
    restarts: u32,
    problem: Option<String>,
    mailbox_depth: Option<u64>,
    handled: Option<u64>,
    mean_us: Option<f64>,
    p99_us_max: Option<u64>,
}

/// The rows for the API: first those of waiting actors, then those with the deepest mailboxes.
pub(crate) fn views(mut rows: Vec<ActorRow>) -> Vec<ActorMetricsView> {
    rows.sort_by_key(|row| {
        let depth = row.mailbox_depth().unwrap_or(0);
        std::cmp::Reverse((row.state == Some(ActorState::Waiting), depth))
    });
    rows.into_iter().take(LISTED_MAX).map(view).collect()
}

fn view(row: ActorRow) -> ActorMetricsView {
    let timed = row.load.as_ref().filter(|load| load.times.count() > 0);
    let p99 = timed.and_then(|load| {
        let total = load.times.count();
        cumulative_counts(&load.times).find(|(_, count)| *count >= total - total / 100)
    });
    ActorMetricsView {
        mailbox_depth: row.mailbox_depth(),
        handled: row.load.as_ref().map(|load| load.handled),
        mean_us: timed.map(|load| load.times.sum.as_secs_f64() * 1e6 / load.times.count() as f64),
        p99_us_max: p99.map(|(bound, _)| bound.as_micros() as u64),
        name: row.name,
        type_name: row.type_name,
        is_group: row.is_group,
        node: row.node.map(|(node, name)| if name.is_empty() { node.to_string() } else { name }),
        state: row.state.map(state_name),
        restarts: row.restarts,
        problem: row.problem,
    }
}
