//! The metrics that show how long work waits for entities: the calls of one node, and the backlog of the cluster.

use starling_entities::Backlog;
use starling_entities::embed::{Latencies, NodeTypeMetrics};
use starling_link::NodeStatus;

use super::MetricsWriter;

/// Writes what the node with this status has measured itself. A program without entity types has no such metrics.
pub(crate) fn node_metrics(types: &[NodeTypeMetrics], status: &NodeStatus) -> String {
    if types.is_empty() {
        return String::new();
    }
    let (mut out, node_id) = (MetricsWriter::default(), status.node.to_string());
    let labels_of = |type_name| [("type", type_name), ("node", node_id.as_str()), ("name", status.name.as_str())];

    out.family("starling_entity_queued_calls", "gauge", "The calls in the mailboxes and handlers of a node");
    for measured in types {
        out.value("starling_entity_queued_calls", &labels_of(measured.type_name), measured.queued_calls);
    }
    out.family("starling_entity_call_seconds", "histogram", "The time from a node's send to its answer or failure");
    for measured in types {
        write_latencies(&measured.latency, &labels_of(measured.type_name), &mut out);
    }
    out.into_text()
}

fn write_latencies(latencies: &Latencies, labels: &[(&str, &str)], out: &mut MetricsWriter) {
    let buckets = latencies.buckets.iter().map(|(bound, count)| (bound.as_secs_f64().to_string(), *count));
    for (bound, count) in buckets.chain([("+Inf".to_owned(), latencies.count)]) {
        out.value("starling_entity_call_seconds_bucket", &[labels, &[("le", bound.as_str())]].concat(), count);
    }
    out.value("starling_entity_call_seconds_sum", labels, latencies.sum.as_secs_f64());
    out.value("starling_entity_call_seconds_count", labels, latencies.count);
}

/// Writes the leader's report on the work that waits.
pub(crate) fn backlog_metrics(backlog: &Backlog) -> String {
    let mut out = MetricsWriter::default();
    out.family("starling_entity_oldest_post_seconds", "gauge", "The age of the oldest post that is not handled yet");
    out.value("starling_entity_oldest_post_seconds", &[], backlog.oldest_post.as_secs_f64());
    out.family("starling_entity_idempotency_key_bytes", "gauge", "The size of the idempotency keys and their answers");
    out.value("starling_entity_idempotency_key_bytes", &[], backlog.idempotency_key_bytes);
    out.family(
        "starling_entity_feed_lag",
        "gauge",
        "The entities whose changes a feed's consumer has not acknowledged",
    );
    for feed in &backlog.feeds {
        out.value("starling_entity_feed_lag", &[("type", &feed.type_name), ("feed", &feed.name)], feed.pending);
    }
    out.into_text()
}
