//! `node retire`, which gives machines back: some workers, or all nodes of a cluster.

use clap::Args;
use starling_actors::{Cluster, MemberStatus};
use starling_runtime::mesh::Role;
use starling_runtime::task::ClientError;

use crate::cluster::connect::resolve_connection;
use crate::cluster::connection::ConnectionOptions;
use crate::cluster::scheduler_file;
use crate::cluster::status::query_first_node;
use crate::config::parse::parse_addrs;
use crate::error::CliError;
use crate::output::print::print;
use crate::process::runtime::block_on;

/// The options of `node retire`.
#[derive(Debug, Args)]
pub(crate) struct RetireOptions {
    /// The workers to remove, each by its name or by a prefix of its node's id. Naming all nodes ends the cluster.
    #[arg(value_name = "NODE", required = true)]
    workers: Vec<String>,

    #[command(flatten)]
    connection: ConnectionOptions,
}

/// Waits until the nodes have left.
pub(crate) fn retire(options: &RetireOptions) -> Result<(), CliError> {
    block_on(async {
        let (addrs, connect_options) = resolve_connection(&options.connection, scheduler_file::WAIT_TIMEOUT).await?;
        let (join, names) = (parse_addrs(&addrs)?, options.workers.join(", "));
        let mut nodes = query_first_node(&addrs, &connect_options).await?.members;
        nodes.retain(|member| member.role != Role::Client);
        if names_all(&options.workers, &nodes) {
            Cluster::retire_all(&join, connect_options, &nodes).await?;
            return print(format_args!("{names} left; 0 outputs were moved before, since no node remains"));
        }
        let cluster = Cluster::connect_any(&join, connect_options).await?;
        let moved = cluster.retire_workers(&options.workers).await;
        cluster.shutdown().await;
        match moved {
            Ok(moved) => print(format_args!("{names} left; {moved} outputs were moved before")),
            Err(ClientError::NotDone { moved: 0, problem }) => {
                let advice = advice_to_end(&options.workers, &nodes).unwrap_or_default();
                Err(CliError::NotRetired(problem + &advice))
            }
            Err(error) => Err(error.into()),
        }
    })
}

/// True if each name fits exactly one of these nodes, and none is left out.
fn names_all(names: &[String], nodes: &[MemberStatus]) -> bool {
    let mut unnamed: Vec<&MemberStatus> = nodes.iter().collect();
    for name in names {
        let mut matching: Vec<&MemberStatus> = nodes.iter().filter(|member| member.name == *name).collect();
        if matching.is_empty() && !name.is_empty() {
            matching = nodes.iter().filter(|member| member.node.has_prefix(name)).collect();
        }
        // A scheduler and the worker on its machine have the same name by default. It then means the worker.
        if matching.len() > 1 {
            matching.retain(|member| member.role != Role::Scheduler);
        }
        let [named] = matching[..] else { return false };
        unnamed.retain(|member| member.node != named.node);
    }
    unnamed.is_empty()
}

/// How to end the cluster, if the names leave out only schedulers.
fn advice_to_end(names: &[String], nodes: &[MemberStatus]) -> Option<String> {
    let (schedulers, workers): (Vec<_>, Vec<_>) =
        nodes.iter().cloned().partition(|member| member.role == Role::Scheduler);
    let ids: Vec<String> = schedulers.iter().map(|member| member.node.to_string()).collect();
    let advice = format!("; to end the cluster, retire it together with each scheduler: {}", ids.join(" "));
    names_all(names, &workers).then_some(advice)
}

#[cfg(test)]
mod tests {
    use starling_core::ids::NodeId;

    use super::*;

    #[test]
    fn a_cluster_ends_only_if_every_node_is_named_without_doubt() {
        let member = |(byte, name): (u8, &str)| MemberStatus {
            node: NodeId([byte; 32]),
            name: name.to_owned(),
            role: Role::Auto,
            keeps: true,
            addrs: Vec::new(),
        };
        let nodes = [(0x11, "one"), (0x22, "twin"), (0x33, "twin")].map(member);
        let ends = |names: &str| names_all(&Vec::from_iter(names.split(' ').map(str::to_owned)), &nodes);
        assert!(ends("one 22222222 3333333333"));
        assert!(!ends("one twin") && !ends("one 22222222") && !ends("one 22222222 33333333 other"));
    }
}
