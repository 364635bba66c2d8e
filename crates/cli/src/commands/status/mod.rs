//! `node status`, which shows the leader, voters, nodes and fault tolerance of a cluster. The `workers` module
//! implements `--workers`.

mod workers;

use std::fmt::Write;
use std::time::Duration;

use clap::Args;
use starling_actors::{ClusterError, ConnectOptions};
use starling_runtime::mesh::{MeshError, Role};
use tokio::time::{Instant, sleep, timeout_at};

use crate::cluster::connect::resolve_connection;
use crate::cluster::connection::ConnectionOptions;
use crate::cluster::local_node::or_local;
use crate::cluster::scheduler_file;
use crate::cluster::status::{StatusView, query_first_node, role_str};
use crate::config::parse::parse_addrs;
use crate::error::CliError;
use crate::output::print::print_text;
use crate::process::runtime::block_on;
use crate::text::table_format::{Align, ListFormat, sanitize, table};

/// The default of `--timeout`, in seconds.
const TIMEOUT_SECONDS: u64 = 60;
/// The poll interval of `--wait`.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The options of `node status`.
#[derive(Debug, Args)]
pub(crate) struct StatusOptions {
    /// Print human-readable text, or one JSON object.
    #[arg(long, value_enum, default_value_t)]
    pub(crate) output: ListFormat,

    /// Wait until the cluster has a leader and at least N workers. Fails after --timeout.
    #[arg(long, value_name = "N")]
    wait: Option<usize>,

    /// The timeout of --wait. The default is 60.
    #[arg(long, value_name = "SECONDS", requires = "wait")]
    timeout: Option<u64>,

    /// Also ask each worker about its memory, CPU time, disk and transfers.
    #[arg(long)]
    workers: bool,

    #[command(flatten)]
    pub(crate) connection: ConnectionOptions,
}

/// Runs `node status`. A cluster without a leader is an error.
pub(crate) fn status(options: &StatusOptions) -> Result<(), CliError> {
    block_on(async {
        let seconds = options.timeout.unwrap_or(TIMEOUT_SECONDS);
        let limit = Duration::from_secs(seconds);
        let started_at = Instant::now();
        let file_timeout = options.wait.map_or(scheduler_file::WAIT_TIMEOUT, |_| limit);
        let (addrs, connect_options) = resolve_connection(&or_local(&options.connection).await?, file_timeout).await?;
        // Validate the addresses before connecting.
        parse_addrs(&addrs)?;
        let view = match options.wait {
            // A timeout that overflows the clock means no limit.
            Some(workers) => wait_for(&addrs, &connect_options, workers, started_at.checked_add(limit)).await?,
            None => StatusView::of(&query_first_node(&addrs, &connect_options).await?),
        };
        print_text(&view.text(options.output)?)?;
        match options.wait.and_then(|workers| view.missing(workers)) {
            Some(missing) => Err(CliError::WaitTimeout { seconds, missing }),
            None if view.leader.is_none() => Err(CliError::NoLeader),
            None if options.workers => workers::print_workers(&addrs, connect_options, options.output).await,
            None => Ok(()),
        }
    })
}

/// Polls the status until the cluster is ready or the deadline passes. Returns the last status.
async fn wait_for(
    addrs: &[String],
    connect_options: &ConnectOptions,
    workers: usize,
    deadline: Option<Instant>,
) -> Result<StatusView, CliError> {
    let is_expired = || deadline.is_some_and(|deadline| Instant::now() >= deadline);
    let mut last = None;
    loop {
        let request = query_first_node(addrs, connect_options);
        let response = match deadline {
            Some(deadline) => timeout_at(deadline, request).await.ok(),
            None => Some(request.await),
        };
        match response.map(|status| status.map(|status| StatusView::of(&status))) {
            Some(Ok(view)) if view.missing(workers).is_none() => return Ok(view),
            Some(Err(error)) if is_refusal(&error) => return Err(error),
            // If the node stops answering, its last status is more informative than the error.
            Some(Err(_)) if matches!(last, Some(Ok(_))) => {}
            Some(result) => last = Some(result),
            None => {}
        }
        if is_expired() {
            return last.unwrap_or_else(|| Err(CliError::NoAnswer(addrs.join(", "))));
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// True if the error is permanent, so that retrying is pointless.
fn is_refusal(error: &CliError) -> bool {
    matches!(error, CliError::Cluster(error) if matches!(**error, ClusterError::Mesh(MeshError::Refused { .. })))
}

impl StatusView {
    /// Describes what is still missing: a leader, or some of the required workers.
    fn missing(&self, workers: usize) -> Option<String> {
        let present = self.members.iter().filter(|member| matches!(member.role, Role::Auto | Role::Worker)).count();
        match (&self.leader, present < workers) {
            (Some(_), false) => None,
            (Some(_), true) => Some(format!("the cluster has {present} of {workers} workers")),
            (None, false) => Some("the cluster has no leader".to_owned()),
            (None, true) => Some(format!("the cluster has no leader, and has {present} of {workers} workers")),
        }
    }

    /// Formats the status, with a trailing newline.
    pub(crate) fn text(&self, output: ListFormat) -> Result<String, CliError> {
        match output {
            ListFormat::Table => Ok(self.table_text()),
            ListFormat::Json => Ok(serde_json::to_string(self).map_err(|error| CliError::Print(error.into()))? + "\n"),
        }
    }

    fn table_text(&self) -> String {
        let mut text = String::new();
        // Writing to a string does not fail.
        let _ = match &self.leader {
            Some(leader) => writeln!(text, "{} leads, in term {}", sanitize(leader), self.term),
            None => writeln!(text, "there is no leader; the last term is {}", self.term),
        };
        let voters = self.voters.iter().map(|voter| {
            let is_connected = self.members.iter().any(|member| member.name == voter.name);
            let state = match (voter.is_live, is_connected) {
                (true, _) => "",
                (false, true) => ", does not vote",
                (false, false) => ", down",
            };
            format!("{} ({}{state})", sanitize(&voter.name), voter.node)
        });
        let voters = voters.collect::<Vec<_>>().join(", ");
        let voter_list = if voters.is_empty() { "not known to this node, which has no vote" } else { &voters };
        let _ = writeln!(text, "voters: {voter_list}\n");
        let rows: Vec<[String; 3]> = self
            .members
            .iter()
            .map(|member| {
                let addrs = if member.addrs.is_empty() { "dials out only".to_owned() } else { member.addrs.join(", ") };
                [member.name.clone(), role_str(member.role).to_owned(), addrs]
            })
            .collect();
        text += &table([("NODE", Align::Left), ("ROLE", Align::Left), ("ADDRESSES", Align::Left)], &rows);
        for (title, sentences) in [("problems", &self.problems), ("losses", &self.cannot_survive)] {
            if !sentences.is_empty() {
                let _ = write!(text, "\n{title}:\n");
            }
            for sentence in sentences {
                let _ = writeln!(text, "  {}", sanitize(sentence));
            }
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use starling_actors::{MemberStatus, NodeStatus};
    use starling_core::ids::{NodeId, Term};

    use super::*;
    use crate::cluster::status::{MemberView, VoterView};

    fn view() -> StatusView {
        let voter = |byte, name: &str, is_live| VoterView { node: NodeId([byte; 32]), name: name.to_owned(), is_live };
        let member = |name: &str, role, addrs: &[&str]| MemberView {
            name: name.to_owned(),
            role,
            addrs: addrs.iter().map(|&addr| addr.to_owned()).collect(),
        };
        StatusView {
            term: 7,
            leader: Some("alpha".to_owned()),
            voters: vec![voter(0xaa, "alpha", true), voter(0xbb, "beta", true), voter(0xcc, "gamma", false)],
            members: vec![
                member("alpha", Role::Scheduler, &["/ip4/10.12.0.10/tcp/8786", "/ip4/127.0.0.1/tcp/8786"]),
                member("worker-1", Role::Worker, &[]),
            ],
            problems: Vec::new(),
            cannot_survive: vec!["gamma is down".to_owned()],
        }
    }

    #[test]
    fn the_text_shows_leader_voters_members_and_fault_tolerance() {
        let expected = "\
alpha leads, in term 7
voters: alpha (aaaaaaaaaaaa), beta (bbbbbbbbbbbb), gamma (cccccccccccc, down)

NODE      ROLE       ADDRESSES
alpha     scheduler  /ip4/10.12.0.10/tcp/8786, /ip4/127.0.0.1/tcp/8786
worker-1  worker     dials out only

losses:
  gamma is down
";
        assert_eq!(view().text(ListFormat::Table).unwrap(), expected);
    }

    #[test]
    fn a_leader_with_enough_workers_is_ready() {
        assert_eq!(view().missing(1), None);
    }

    #[test]
    fn a_scheduler_does_not_count_as_a_worker() {
        assert_eq!(view().missing(2).as_deref(), Some("the cluster has 1 of 2 workers"));
    }

    #[test]
    fn workers_without_a_leader_are_not_enough() {
        let view = StatusView { leader: None, ..view() };
        assert_eq!(view.missing(1).as_deref(), Some("the cluster has no leader"));
    }

    #[test]
    fn problems_precede_fault_tolerance_and_a_missing_leader_is_reported() {
        let view = StatusView { leader: None, problems: vec!["no quorum\u{7}".to_owned()], ..view() };
        let output_text = view.text(ListFormat::Table).unwrap();
        assert!(output_text.starts_with("there is no leader; the last term is 7\n"), "{output_text}");
        assert!(
            output_text.ends_with("\nproblems:\n  no quorum\u{fffd}\n\nlosses:\n  gamma is down\n"),
            "{output_text}"
        );
    }

    #[test]
    fn a_non_voter_reports_no_voters_and_ignores_a_departed_leader() {
        let node = NodeId([7; 32]);
        let member = MemberStatus {
            node,
            name: "worker-1".to_owned(),
            role: Role::Worker,
            keeps: false,
            addrs: vec!["/ip4/127.0.0.1/tcp/1".to_owned()],
        };
        let mut status = NodeStatus {
            node,
            name: "worker-1".to_owned(),
            term: Some(Term(7)),
            leader: Some(NodeId([1; 32])),
            quorum: None,
            members: vec![member.clone()],
        };
        let view = StatusView::of(&status);
        assert_eq!((&view.leader, view.term, view.cannot_survive.len()), (&None, 7, 0));
        let output_text = view.text(ListFormat::Table).unwrap();
        assert!(
            output_text.starts_with("there is no leader; the last term is 7\nvoters: not known to this node"),
            "{output_text}"
        );
        status.members.push(MemberStatus { node: NodeId([1; 32]), name: "alpha".to_owned(), ..member });
        assert_eq!(StatusView::of(&status).leader.as_deref(), Some("alpha"));
    }

    #[test]
    fn json_is_one_object_on_one_line() {
        let output_text = view().text(ListFormat::Json).unwrap();
        assert_eq!(output_text.find('\n'), Some(output_text.len() - 1));
        let object: serde_json::Value = serde_json::from_str(&output_text).unwrap();
        assert_eq!((&object["leader"], &object["term"]), (&"alpha".into(), &7.into()));
        assert_eq!(object["voters"][2]["node"], "cc".repeat(32));
        assert_eq!(object["voters"][2]["is_live"], false);
        assert_eq!(object["members"][1]["role"], "worker");
        assert_eq!(object["problems"], serde_json::json!([]));
    }
}
