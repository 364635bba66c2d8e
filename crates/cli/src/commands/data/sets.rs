//! Formats data sets and other outputs for `node data`, from one node's report.

use std::collections::BTreeMap;

use serde::Serialize;
use starling_actors::{Cluster, ClusterError, ConnectOptions, DataReport};
use starling_core::ids::NodeId;
use starling_core::registry::{DataName, DataSet};
use starling_core::wire::KeptName;

use crate::error::CliError;
use crate::text::table_format::{Align, ListFormat, sanitize, table};

/// The report of the first node that answers. If none does, the error is that of the first address.
pub(super) async fn query_first_node(
    addrs: &[String],
    connect_options: &ConnectOptions,
) -> Result<DataReport, CliError> {
    let mut first_error: Option<ClusterError> = None;
    for addr in addrs {
        match Cluster::data_of(addr, connect_options.clone()).await {
            Ok(report) => return Ok(report),
            Err(error) => drop(first_error.get_or_insert(error)),
        }
    }
    Err(first_error.map_or(CliError::NoCluster, CliError::from))
}

/// A table of the data sets, with the number of partitions that each node holds.
pub(super) fn summary(report: &DataReport) -> String {
    use Align::{Left, Right};
    let rows: Vec<[String; 4]> = report
        .sets
        .iter()
        .map(|set| {
            let (listed, len) = (set.partitions.len(), set.len as usize);
            let partitions = if listed < len { format!("{listed} of {len}") } else { listed.to_string() };
            let mut partitions_by_node: BTreeMap<NodeId, usize> = BTreeMap::new();
            set.partitions
                .values()
                .flat_map(|partition| &partition.holders)
                .for_each(|node| *partitions_by_node.entry(*node).or_default() += 1);
            let nodes =
                partitions_by_node.iter().map(|(node, count)| format!("{} ({count})", node_name(report, *node)));
            [title(&set.name), partitions, set.nbytes().to_string(), nodes.collect::<Vec<_>>().join(", ")]
        })
        .collect();
    table([("DATA SET", Left), ("PARTITIONS", Right), ("BYTES", Right), ("NODES", Left)], &rows)
        + &omitted_output_lines(report)
}

/// Formats the partitions of all data sets, with a trailing newline.
pub(super) fn partitions(report: &DataReport, output: ListFormat) -> Result<String, CliError> {
    match output {
        ListFormat::Json => report.sets.iter().map(|set| Ok(json(report, set)? + "\n")).collect(),
        ListFormat::Table if report.sets.is_empty() => Ok("there are no datasets\n".to_owned()),
        ListFormat::Table => Ok(format_table(report)),
    }
}

fn format_table(report: &DataReport) -> String {
    use Align::{Left, Right};
    let columns = [("DATA SET", Left), ("PARTITION", Right), ("TASK", Left), ("BYTES", Right), ("NODES", Left)];
    let rows = report.sets.iter().flat_map(|set| {
        set.partitions.iter().map(|(number, partition)| {
            let nodes: Vec<String> = partition.holders.iter().map(|node| node_name(report, *node)).collect();
            let [number, task, nbytes] = [number.to_string(), partition.task.to_string(), partition.nbytes.to_string()];
            [title(&set.name), number, task, nbytes, nodes.join(", ")]
        })
    });
    let mut text = table(columns, &rows.collect::<Vec<_>>());
    for set in &report.sets {
        let missing = (set.len as usize).saturating_sub(set.partitions.len());
        if missing > 0 {
            text += &format!("{}: no node lists {missing} of {} partitions\n", sanitize(&title(&set.name)), set.len);
        }
    }
    text + &omitted_output_lines(report)
}

/// A line for each node that holds more outputs than it reports.
fn omitted_output_lines(report: &DataReport) -> String {
    let line = |(node, count): (&NodeId, &u64)| {
        format!("{} holds {count} more small outputs that are not listed\n", sanitize(&node_name(report, *node)))
    };
    report.left_out.iter().map(line).collect()
}

fn node_name(report: &DataReport, node: NodeId) -> String {
    report.names.get(&node).filter(|name| !name.is_empty()).cloned().unwrap_or_else(|| node.to_string())
}

fn title(name: &DataName) -> String {
    match name {
        DataName::Kept(KeptName::DataSet(name)) => name.clone(),
        DataName::Kept(KeptName::Job(job)) => format!("results of job {}", job.0),
        DataName::OfJob(job) => format!("outputs of job {}", job.0),
    }
}

/// A data set in the JSON output.
#[derive(Serialize)]
struct DataSetJson<'a> {
    /// The name of a published data set.
    data_set: Option<&'a str>,
    /// The detached job whose results these are, or the job that its client holds these outputs for.
    job: Option<u32>,
    is_detached: bool,
    len: u32,
    nbytes: u64,
    partitions: Vec<PartitionJson>,
}

#[derive(Serialize)]
struct PartitionJson {
    partition: u32,
    task: String,
    nbytes: u64,
    nodes: Vec<HolderJson>,
}

#[derive(Serialize)]
struct HolderJson {
    node: String,
    name: String,
}

fn json(report: &DataReport, set: &DataSet) -> Result<String, CliError> {
    let (data_set, job, is_detached) = match &set.name {
        DataName::Kept(KeptName::DataSet(name)) => (Some(name.as_str()), None, false),
        DataName::Kept(KeptName::Job(job)) => (None, Some(job.0), true),
        DataName::OfJob(job) => (None, Some(job.0), false),
    };
    let partitions = set.partitions.iter().map(|(number, partition)| PartitionJson {
        partition: *number,
        task: partition.task.to_string(),
        nbytes: partition.nbytes,
        nodes: partition
            .holders
            .iter()
            .map(|node| HolderJson { node: node.hex(), name: node_name(report, *node) })
            .collect(),
    });
    let (len, nbytes) = (set.len, set.nbytes());
    let record = DataSetJson { data_set, job, is_detached, len, nbytes, partitions: partitions.collect() };
    serde_json::to_string(&record).map_err(|error| CliError::Print(error.into()))
}

#[cfg(test)]
mod tests {
    use starling_core::ids::{Attempt, JobId, TaskId};
    use starling_core::registry::DataPartition;

    use super::*;

    fn node(number: u8) -> NodeId {
        NodeId([number; 32])
    }

    /// Partitions of 100 bytes, with their holders.
    fn set(name: DataName, len: u32, partitions: &[(u32, &[u8])]) -> DataSet {
        let partition = |(number, holders): &(u32, &[u8])| {
            let holders = holders.iter().map(|holder| node(*holder)).collect();
            let task = TaskId::new(JobId(7), *number);
            (*number, DataPartition { task, attempt: Attempt(1), nbytes: 100, holders })
        };
        DataSet { name, len, partitions: partitions.iter().map(partition).collect() }
    }

    fn report() -> DataReport {
        DataReport {
            node: node(1),
            sets: vec![
                set(DataName::Kept(KeptName::Job(JobId(9))), 1, &[(0, &[1])]),
                set(DataName::Kept(KeptName::DataSet("a\nb".to_owned())), 3, &[(0, &[1, 2]), (2, &[2])]),
                set(DataName::OfJob(JobId(7)), 1, &[(5, &[3])]),
            ],
            left_out: [(node(2), 12)].into(),
            names: [(node(1), "alpha".to_owned()), (node(2), "beta".to_owned())].into(),
        }
    }

    #[test]
    fn data_sets_are_listed_with_their_sizes_and_how_much_each_node_holds() {
        let expected = "\
DATA SET          PARTITIONS  BYTES  NODES
results of job 9           1    100  alpha (1)
a\u{fffd}b                   2 of 3    200  alpha (1), beta (2)
outputs of job 7           1    100  030303030303 (1)
beta holds 12 more small outputs that are not listed
";
        assert_eq!(summary(&report()), expected);
    }

    #[test]
    fn each_partition_has_a_line_and_missing_partitions_are_counted() {
        let expected = "\
DATA SET          PARTITION  TASK  BYTES  NODES
results of job 9          0  7.0     100  alpha
a\u{fffd}b                       0  7.0     100  alpha, beta
a\u{fffd}b                       2  7.2     100  beta
outputs of job 7          5  7.5     100  030303030303
a\u{fffd}b: no node lists 1 of 3 partitions
beta holds 12 more small outputs that are not listed
";
        assert_eq!(partitions(&report(), ListFormat::Table).unwrap(), expected);
    }

    #[test]
    fn json_has_one_object_per_data_set() {
        let lines = partitions(&report(), ListFormat::Json).unwrap();
        let lines: Vec<serde_json::Value> = lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert_eq!((&lines[1]["data_set"], &lines[1]["len"]), (&"a\nb".into(), &3.into()));
        assert_eq!((&lines[0]["job"], &lines[0]["is_detached"]), (&9.into(), &true.into()));
        assert_eq!(lines[1]["partitions"][0]["nodes"][1]["name"], "beta");
        assert_eq!((&lines[2]["data_set"], &lines[2]["partitions"][0]["task"]), (&().into(), &"7.5".into()));
    }

    #[test]
    fn an_empty_data_set_list_prints_a_message_or_no_json() {
        let empty = DataReport { sets: Vec::new(), left_out: BTreeMap::new(), ..report() };
        assert_eq!(partitions(&empty, ListFormat::Table).unwrap(), "there are no datasets\n");
        assert_eq!(partitions(&empty, ListFormat::Json).unwrap(), "");
    }
}
