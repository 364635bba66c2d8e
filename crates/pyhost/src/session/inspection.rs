//! Cluster introspection: `scheduler_info`, `who_has`, `nbytes` and `processing`.

use serde_json::{Value, json};
use starling_client::Scope;
use starling_core::fixed::FixedMap;
use starling_runtime::task::{ClientError, Future};

use super::Session;
use crate::address;
use crate::value::PyValue;
use crate::worker::describe;

impl Session {
    /// The leader's address and id, and the `HOST:PORT` of all nodes.
    pub(super) async fn describe_scheduler(&self) -> Value {
        let cluster = self.cluster();
        let address = address::scheduler_address(&cluster).await;
        let members = cluster.mesh().members();
        let endpoints: Vec<_> = members.iter().flat_map(|member| &member.addrs).filter_map(address::endpoint).collect();
        json!({"address": address, "id": cluster.leader().map(|node| node.hex()), "endpoints": endpoints})
    }

    pub(super) async fn describe_workers(&self) -> Result<Value, ClientError> {
        let cluster = self.cluster();
        let workers = cluster.settled_workers().await?;
        let addresses = address::worker_addresses(&cluster, workers.iter().map(|worker| worker.node).collect()).await;
        Ok(workers.iter().map(|worker| describe(worker, &addresses[&worker.node])).collect())
    }

    /// Pairs of a task's number, and the addresses that hold its output.
    pub(super) async fn who_has(&self, futures: &[Future<PyValue>], tasks: Vec<u64>) -> Result<Value, ClientError> {
        let cluster = self.cluster();
        let outputs = cluster.who_has(futures).await?;
        let holders = outputs.iter().flat_map(|(_, nodes, _)| nodes.iter().copied()).collect();
        let addresses = address::worker_addresses(&cluster, holders).await;
        let numbers: FixedMap<_, u64> = futures.iter().map(Future::task).zip(tasks).collect();
        let pairs = outputs.iter().filter_map(|(task, nodes, _)| {
            Some(json!([numbers.get(task)?, nodes.iter().map(|node| &addresses[node]).collect::<Vec<_>>()]))
        });
        Ok(pairs.collect())
    }

    /// Pairs of a task's number, and the size of its output.
    pub(super) async fn nbytes(&self, futures: &[Future<PyValue>], tasks: Vec<u64>) -> Result<Value, ClientError> {
        let outputs = self.cluster().who_has(futures).await?;
        let numbers: FixedMap<_, u64> = futures.iter().map(Future::task).zip(tasks).collect();
        Ok(outputs.iter().filter_map(|(task, _, nbytes)| Some(json!([numbers.get(task)?, nbytes]))).collect())
    }

    /// The unfinished tasks by worker address. Tasks in `tasks` are listed by number, and all others by name.
    pub(super) async fn processing(&self, futures: &[Future<PyValue>], tasks: Vec<u64>) -> Result<Value, ClientError> {
        let cluster = self.cluster();
        let assigned = cluster.processing(Scope::All).await?;
        let addresses = address::worker_addresses(&cluster, assigned.keys().copied().collect()).await;
        let numbers: FixedMap<_, u64> = futures.iter().map(Future::task).zip(tasks).collect();
        let by_address = assigned.into_iter().map(|(node, tasks)| {
            let named = tasks.into_iter().map(|(task, label)| match numbers.get(&task) {
                Some(number) => json!(number),
                None => json!(format!("{label}-{task}")),
            });
            (addresses[&node].clone(), named.collect())
        });
        Ok(Value::Object(by_address.collect()))
    }
}
