//! The Prometheus metrics of actors.
//!
//! Prometheus reads every decrease of a counter as a reset. So no counter here is a sum over the actors that happen to
//! exist: each node keeps its own counters, which outlive its actors.

use std::collections::BTreeMap;

use starling_actors::ActorState;
use starling_actors::metrics::MetricsWriter;
use starling_core::directory::LISTED_MAX;
use starling_core::ids::NodeId;
use starling_remote::ActorSeries;

use crate::actors::{self, ActorRow, add_times, cumulative_counts, state_name};
use crate::source::{DashboardSource, SourceError};

/// The number of actors and groups whose restarts and mailbox depths have their own time series.
const LABELLED_MAX: usize = 500;
/// The number of actors and groups of all nodes whose counters have their own time series.
const NAMED_COUNTERS_MAX: usize = 2000;
/// The name of a series that has all actors of its type on its node.
const ALL_ACTORS: &str = "*";
/// The states of actors with names.
const STATES: [ActorState; 5] =
    [ActorState::Registered, ActorState::Starting, ActorState::Running, ActorState::Waiting, ActorState::Stopping];

/// The counters of one node's actors.
pub(crate) struct HostSeries {
    pub(crate) node: NodeId,
    pub(crate) name: String,
    pub(crate) series: Vec<ActorSeries>,
}

/// Asks the leader and all nodes, and returns the metrics in Prometheus' text format.
pub(crate) async fn query_text(source: &dyn DashboardSource) -> Result<String, SourceError> {
    let (rows, counts, mut hosts) =
        tokio::try_join!(actors::query_rows(source), source.actor_counts(), source.actor_series())?;
    let mut out = MetricsWriter::default();
    if let Some(counts) = counts.or_else(|| count_complete_list(&rows)) {
        write_counts(&counts, &mut out);
    }
    write_restarts(&rows, &mut out);
    write_mailbox_depths(&rows, &mut out);
    bound_series(&mut hosts);
    write_counters(&hosts, &mut out);
    Ok(out.into_text())
}

/// Counts the rows by state, for a leader that does not count. `None` if its list of actors may be incomplete.
fn count_complete_list(rows: &[ActorRow]) -> Option<Vec<(ActorState, u64)>> {
    let count = |state| rows.iter().filter(|row| row.state == Some(state)).count() as u64;
    let listed = rows.iter().filter(|row| row.state.is_some()).count();
    (listed < LISTED_MAX).then(|| STATES.map(|state| (state, count(state))).to_vec())
}

fn write_counts(counts: &[(ActorState, u64)], out: &mut MetricsWriter) {
    out.family("starling_actors", "gauge", "The number of actors with names, by state");
    for state in STATES {
        let count = counts.iter().find(|(counted, _)| *counted == state).map_or(0, |(_, count)| *count);
        out.value("starling_actors", &[("state", state_name(state))], count);
    }
}

/// The series have no label for the node, which changes with a restart. Actors that have restarted come first.
fn write_restarts(rows: &[ActorRow], out: &mut MetricsWriter) {
    let mut listed: Vec<&ActorRow> = rows.iter().filter(|row| row.state.is_some()).collect();
    listed.sort_by_key(|row| row.restarts == 0);
    out.family("starling_actor_restarts_total", "counter", "The number of restarts that this leader has seen");
    for row in listed.into_iter().take(LABELLED_MAX) {
        out.value("starling_actor_restarts_total", &[("actor", &row.name), ("type", &row.type_name)], row.restarts);
    }
}

fn write_mailbox_depths(rows: &[ActorRow], out: &mut MetricsWriter) {
    const METRIC: &str = "starling_actor_mailbox_depth";
    out.family(METRIC, "gauge", "The number of messages that wait or are being handled");
    let (labelled, others) = rows.split_at(rows.len().min(LABELLED_MAX));
    for row in labelled {
        if let (Some((node, node_name)), Some(depth)) = (&row.node, row.mailbox_depth()) {
            out.value(METRIC, &labels(&row.name, row.is_group, &row.type_name, &node.to_string(), node_name), depth);
        }
    }
    if let Some(depth) = others.iter().filter_map(ActorRow::mailbox_depth).reduce(u64::saturating_add) {
        out.value(METRIC, &labels("", false, "", "", ""), depth);
    }
}

/// Keeps only the totals by type of the nodes with the most series, as far as the cluster exceeds its limit.
///
/// The totals have their own name. When a node crosses the limit, some series end and others begin, but none decreases.
fn bound_series(hosts: &mut [HostSeries]) {
    hosts.sort_by_key(|host| (host.series.len(), host.node));
    let mut named = 0;
    for host in hosts {
        named += host.series.iter().filter(|series| !series.name.is_empty()).count();
        if named > NAMED_COUNTERS_MAX {
            host.series = totals_by_type(&host.series);
        }
    }
}

fn totals_by_type(all_series: &[ActorSeries]) -> Vec<ActorSeries> {
    let mut totals = BTreeMap::new();
    for ActorSeries { type_name, handled, handling_times, .. } in all_series {
        let total = totals.entry(type_name).or_insert_with(|| ActorSeries {
            name: ALL_ACTORS.to_owned(),
            type_name: type_name.clone(),
            ..ActorSeries::default()
        });
        total.handled = total.handled.saturating_add(*handled);
        add_times(&mut total.handling_times, handling_times);
    }
    totals.into_values().collect()
}

fn write_counters(hosts: &[HostSeries], out: &mut MetricsWriter) {
    let node_ids: Vec<String> = hosts.iter().map(|host| host.node.to_string()).collect();
    let mut labelled = Vec::new();
    for (host, node_id) in hosts.iter().zip(&node_ids) {
        for series in &host.series {
            labelled.push((labels(&series.name, series.is_group, &series.type_name, node_id, &host.name), series));
        }
    }
    out.family("starling_actor_messages_total", "counter", "The number of handled messages");
    for (labels, series) in &labelled {
        out.value("starling_actor_messages_total", labels, series.handled);
    }
    out.family("starling_actor_handling_seconds", "histogram", "The time from the start of a handler to its end");
    for (labels, series) in &labelled {
        let times = &series.handling_times;
        let buckets = cumulative_counts(times).map(|(bound, count)| (bound.as_secs_f64().to_string(), count));
        for (bound, count) in buckets.chain([("+Inf".to_owned(), times.count())]) {
            out.value("starling_actor_handling_seconds_bucket", &[&labels[..], &[("le", &bound)]].concat(), count);
        }
        out.value("starling_actor_handling_seconds_sum", labels, times.sum.as_secs_f64());
        out.value("starling_actor_handling_seconds_count", labels, times.count());
    }
}

fn labels<'a>(
    name: &'a str,
    is_group: bool,
    type_name: &'a str,
    node_id: &'a str,
    node_name: &'a str,
) -> [(&'static str, &'a str); 4] {
    [(if is_group { "group" } else { "actor" }, name), ("type", type_name), ("node", node_id), ("name", node_name)]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes with these numbers of actors, each of which has handled two messages.
    fn hosts(actor_counts: &[usize]) -> Vec<HostSeries> {
        let series = |number| ActorSeries { name: format!("room-{number}"), handled: 2, ..ActorSeries::default() };
        let host = |(number, actors): (u8, &usize)| HostSeries {
            node: NodeId([number; 32]),
            name: format!("node-{number}"),
            series: (0..*actors).map(series).collect(),
        };
        (0..).zip(actor_counts).map(host).collect()
    }

    #[test]
    fn a_large_cluster_has_a_bounded_number_of_series_that_count_every_message() {
        let mut hosts = hosts(&[500, 500, 500, 500, 500, 3]);
        bound_series(&mut hosts);
        assert_eq!(hosts.iter().map(|host| host.series.len()).collect::<Vec<_>>(), [3, 500, 500, 500, 1, 1]);
        assert_eq!((hosts[5].series[0].name.as_str(), hosts[5].series[0].handled), (ALL_ACTORS, 1000));
        assert_eq!(hosts.iter().flat_map(|host| &host.series).map(|series| series.handled).sum::<u64>(), 2 * 2503);
    }
}
