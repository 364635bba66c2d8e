//! The actors of all nodes with their metrics, as rows for the page and as Prometheus metrics.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use starling_actors::metrics::MetricsWriter;
use starling_actors::{ActorState, ActorStatus};
use starling_core::directory::LISTED_MAX;
use starling_core::ids::NodeId;
use starling_remote::{ActorMetrics, HandlingTimes};

use crate::source::{DashboardSource, SourceError};

/// The number of actors and groups that have time series of their own. The others share one with empty labels.
const LABELLED_MAX: usize = 500;
/// The states of actors with names.
const STATES: [ActorState; 5] =
    [ActorState::Registered, ActorState::Starting, ActorState::Running, ActorState::Waiting, ActorState::Stopping];

/// The metrics of one node's actors.
pub(crate) struct HostMetrics {
    pub(crate) node: NodeId,
    pub(crate) name: String,
    pub(crate) actors: Vec<ActorMetrics>,
}

/// An actor with a name, or the members of one type that a group has on one node.
#[derive(Default)]
pub(crate) struct ActorRow {
    name: String,
    type_name: String,
    is_group: bool,
    node: Option<(NodeId, String)>,
    /// `None` for a group, and for a name that the leader has not listed.
    state: Option<ActorState>,
    restarts: u32,
    problem: Option<String>,
    /// `None` if no node has reported the actor.
    load: Option<Load>,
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
        self.times.sum = self.times.sum.saturating_add(times.sum);
        self.times.counts.iter_mut().zip(times.counts).for_each(|(sum, count)| *sum = sum.saturating_add(count));
    }

    /// The upper bound of each bucket but the last, with the number of messages up to it.
    fn cumulative_counts(&self) -> impl Iterator<Item = (Duration, u64)> {
        HandlingTimes::BOUNDS.into_iter().zip(self.times.counts).scan(0_u64, |sum, (bound, count)| {
            *sum = sum.saturating_add(count);
            Some((bound, *sum))
        })
    }
}

/// Asks the leader and all nodes. The rows are ordered by name.
pub(crate) async fn query_rows(source: &dyn DashboardSource) -> Result<Vec<ActorRow>, SourceError> {
    let (listed, hosts) = tokio::try_join!(source.actors(), source.actor_metrics())?;
    Ok(merge(listed, hosts))
}

fn merge(listed: Vec<ActorStatus>, hosts: Vec<HostMetrics>) -> Vec<ActorRow> {
    let mut rows = BTreeMap::new();
    for ActorStatus { name, type_name, node, node_name, state, restarts, problem } in listed {
        let key = (name.clone(), false, type_name.clone(), node);
        let node = node.map(|node| (node, node_name.unwrap_or_default()));
        let state = Some(state);
        rows.insert(key, ActorRow { name, type_name, is_group: false, node, state, restarts, problem, load: None });
    }
    for host in hosts {
        for ActorMetrics { name, is_group_member, type_name, mailbox_depth, handled, handling_times, .. } in host.actors
        {
            let key = (name.clone(), is_group_member, type_name.clone(), Some(host.node));
            let row = rows.entry(key).or_insert_with(|| {
                let node = Some((host.node, host.name.clone()));
                ActorRow { name, type_name, is_group: is_group_member, node, ..ActorRow::default() }
            });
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
        let depth = row.load.as_ref().map_or(0, |load| load.mailbox_depth);
        std::cmp::Reverse((row.state == Some(ActorState::Waiting), depth))
    });
    rows.into_iter().take(LISTED_MAX).map(view).collect()
}

fn view(row: ActorRow) -> ActorMetricsView {
    let timed = row.load.as_ref().filter(|load| load.times.count() > 0);
    let p99 = timed.and_then(|load| {
        let total = load.times.count();
        load.cumulative_counts().find(|(_, count)| *count >= total - total / 100)
    });
    ActorMetricsView {
        mailbox_depth: row.load.as_ref().map(|load| load.mailbox_depth),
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

/// Writes the Prometheus metrics of the rows.
pub(crate) fn metrics_text(mut rows: Vec<ActorRow>) -> String {
    let mut out = MetricsWriter::default();
    out.family("starling_actors", "gauge", "The number of actors with names, by state");
    for state in STATES {
        let count = rows.iter().filter(|row| row.state == Some(state)).count();
        out.value("starling_actors", &[("state", state_name(state))], count);
    }
    if rows.len() > LABELLED_MAX {
        let mut others = ActorRow::default();
        for row in rows.drain(LABELLED_MAX..) {
            others.restarts = others.restarts.saturating_add(row.restarts);
            if let Some(load) = row.load {
                others.load.get_or_insert_default().add(load.mailbox_depth, load.handled, &load.times);
            }
        }
        rows.push(others);
    }
    // Without the node, which changes with a restart.
    out.family("starling_actor_restarts_total", "counter", "The number of restarts that this leader has seen");
    for row in rows.iter().filter(|row| row.state.is_some() || row.name.is_empty()) {
        out.value("starling_actor_restarts_total", &[("actor", &row.name), ("type", &row.type_name)], row.restarts);
    }
    write_loads(&rows, &mut out);
    out.into_text()
}

fn write_loads(rows: &[ActorRow], out: &mut MetricsWriter) {
    let ids: Vec<String> =
        rows.iter().map(|row| row.node.as_ref().map(|(node, _)| node.to_string()).unwrap_or_default()).collect();
    let mut series = Vec::new();
    for (row, id) in rows.iter().zip(&ids) {
        let labels = [
            (if row.is_group { "group" } else { "actor" }, row.name.as_str()),
            ("type", row.type_name.as_str()),
            ("node", id.as_str()),
            ("name", row.node.as_ref().map_or("", |(_, name)| name.as_str())),
        ];
        series.extend(row.load.as_ref().map(|load| (labels, load)));
    }
    out.family("starling_actor_mailbox_depth", "gauge", "The number of messages that wait or are being handled");
    series.iter().for_each(|(labels, load)| out.value("starling_actor_mailbox_depth", labels, load.mailbox_depth));
    out.family("starling_actor_messages_total", "counter", "The number of handled messages");
    series.iter().for_each(|(labels, load)| out.value("starling_actor_messages_total", labels, load.handled));
    out.family("starling_actor_handling_seconds", "histogram", "The time from the start of a handler to its end");
    for (labels, load) in series {
        let buckets = load.cumulative_counts().map(|(bound, count)| (bound.as_secs_f64().to_string(), count));
        for (bound, count) in buckets.chain([("+Inf".to_owned(), load.times.count())]) {
            out.value("starling_actor_handling_seconds_bucket", &[&labels[..], &[("le", &bound)]].concat(), count);
        }
        out.value("starling_actor_handling_seconds_sum", &labels, load.times.sum.as_secs_f64());
        out.value("starling_actor_handling_seconds_count", &labels, load.times.count());
    }
}
