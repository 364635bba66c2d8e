//! Per-worker metrics for `node status --workers`.

use std::collections::BTreeMap;

use serde::Serialize;
use starling_actors::{Cluster, ConnectOptions, WorkerVitals};

use crate::config::parse::parse_addrs;
use crate::error::CliError;
use crate::output::print::print_text;
use crate::text::table_format::{Align, ListFormat, table};
use crate::text::units::bytes;

/// A worker in the JSON output. Sizes are in bytes.
#[derive(Serialize)]
struct WorkerJson<'a> {
    node: String,
    name: &'a str,
    process_bytes: u64,
    cpu_percent: f32,
    memory_limit: Option<u64>,
    spill_at: Option<u64>,
    pause_at: Option<u64>,
    memory_outputs: u64,
    disk_outputs: u64,
    disk_free: Option<u64>,
    /// The bytes fetched, by source node.
    received: BTreeMap<String, u64>,
    sent: u64,
}

/// Queries all workers for their metrics, and prints them.
pub(super) async fn print_workers(
    addrs: &[String],
    connect_options: ConnectOptions,
    output: ListFormat,
) -> Result<(), CliError> {
    let cluster = Cluster::connect_any(&parse_addrs(addrs)?, connect_options).await?;
    let request = async {
        // A client receives the worker list shortly after connecting.
        cluster.settled_workers().await?;
        cluster.vitals().await
    };
    let vitals = request.await;
    cluster.shutdown().await;
    print_text(&format_workers(&vitals?, output)?)
}

/// Formats the list that follows the status, with a trailing newline.
fn format_workers(workers: &[WorkerVitals], output: ListFormat) -> Result<String, CliError> {
    match output {
        ListFormat::Json => workers.iter().map(|worker| Ok(json(worker)? + "\n")).collect(),
        ListFormat::Table if workers.is_empty() => Ok("\nno worker answers\n".to_owned()),
        ListFormat::Table => Ok(format!("\n{}", format_table(workers))),
    }
}

fn json(worker: &WorkerVitals) -> Result<String, CliError> {
    let record = WorkerJson {
        node: worker.node.hex(),
        name: &worker.name,
        process_bytes: worker.process_bytes,
        cpu_percent: worker.cpu_percent,
        memory_limit: worker.memory_limit,
        spill_at: worker.spill_at,
        pause_at: worker.pause_at,
        memory_outputs: worker.memory_outputs,
        disk_outputs: worker.disk_outputs,
        disk_free: worker.disk_free,
        received: worker.received.iter().map(|(node, nbytes)| (node.hex(), *nbytes)).collect(),
        sent: worker.sent,
    };
    serde_json::to_string(&record).map_err(|error| CliError::Print(error.into()))
}

fn format_table(workers: &[WorkerVitals]) -> String {
    use Align::{Left, Right};
    let columns = [
        ("WORKER", Left),
        ("CPU", Right),
        ("MEMORY", Right),
        ("LIMIT", Right),
        ("OUTPUTS", Right),
        ("ON DISK", Right),
        ("DISK FREE", Right),
        ("FETCHED", Right),
        ("SENT", Right),
    ];
    let optional_bytes = |nbytes: Option<u64>| nbytes.map(bytes).unwrap_or_default();
    let rows: Vec<[String; 9]> = workers
        .iter()
        .map(|worker| {
            [
                worker.name.clone(),
                format!("{:.0}%", worker.cpu_percent),
                bytes(worker.process_bytes),
                optional_bytes(worker.memory_limit),
                bytes(worker.memory_outputs),
                bytes(worker.disk_outputs),
                optional_bytes(worker.disk_free),
                bytes(worker.received.iter().map(|(_, nbytes)| nbytes).sum()),
                bytes(worker.sent),
            ]
        })
        .collect();
    table(columns, &rows)
}

#[cfg(test)]
mod tests {
    use starling_core::ids::NodeId;

    use super::*;

    fn worker() -> WorkerVitals {
        WorkerVitals {
            node: NodeId([0xaa; 32]),
            name: "beta".to_owned(),
            process_bytes: 3 << 29,
            cpu_percent: 187.5,
            memory_limit: Some(4 << 30),
            spill_at: None,
            pause_at: None,
            memory_outputs: 1 << 30,
            disk_outputs: 0,
            spilled: 0,
            disk_free: None,
            received: vec![(NodeId([0xbb; 32]), 1 << 20), (NodeId([0xcc; 32]), 1 << 20)],
            sent: 512,
            finished: 0,
            failed: 0,
            run_us: 0,
        }
    }

    #[test]
    fn the_table_shows_sizes_with_units_and_omits_missing_values() {
        let expected = "
WORKER   CPU   MEMORY    LIMIT  OUTPUTS  ON DISK  DISK FREE  FETCHED   SENT
beta    188%  1.5 GiB  4.0 GiB  1.0 GiB      0 B             2.0 MiB  512 B
";
        assert_eq!(format_workers(&[worker()], ListFormat::Table).unwrap(), expected);
    }

    #[test]
    fn json_includes_the_bytes_fetched_per_source_node() {
        let record = format_workers(&[worker()], ListFormat::Json).unwrap();
        let object: serde_json::Value = serde_json::from_str(&record).unwrap();
        assert_eq!(object["received"]["cc".repeat(32)], 1 << 20);
    }
}
