//! The drivers that are part of this program: those of Starling, and of the peers that Starling itself depends on.

use anyhow::bail;
use starling::{ClusterSecret, Node, NodeRole};

use super::patterns::{self, Assignment, run_driver};
use super::start_node;
use super::systems::System;

mod durable;
mod local;
mod remote;
mod topic;

/// Runs a driver of this system until its standard input closes.
pub(crate) fn run(system: System, assignment: &str) -> ! {
    run_driver(assignment, async |assignment| Box::pin(drive(system, assignment)).await)
}

async fn drive(system: System, assignment: Assignment) -> anyhow::Result<()> {
    match (system, assignment) {
        (System::Starling, Assignment::Local(load)) => {
            patterns::local::serve(local::InlineActors(start_leader().await?), load).await
        }
        (System::StarlingOrdinary, Assignment::Local(load)) => {
            patterns::local::serve(local::OrdinaryActors::new(start_leader().await?, load.pattern), load).await
        }
        (System::Actix, Assignment::Local(load)) => {
            patterns::local::serve(local::PlainActix::start(load.pattern)?, load).await
        }
        (System::Starling, Assignment::Topic) => {
            let node = start_leader().await?;
            patterns::topic::serve(node.entities().topic("announcements")).await
        }
        (System::Tokio, Assignment::Topic) => patterns::topic::serve(topic::broadcast_channel()).await,
        (System::Starling, Assignment::Host { actors }) => {
            remote::host::<remote::InlineSink>(start_leader().await?, actors).await
        }
        (System::StarlingOrdinary, Assignment::Host { actors }) => {
            remote::host::<remote::OrdinarySink>(start_leader().await?, actors).await
        }
        (System::Starling, Assignment::Remote { load, host }) => {
            remote::call::<remote::InlineSink>(join(&host).await?, load).await
        }
        (System::StarlingOrdinary, Assignment::Remote { load, host }) => {
            remote::call::<remote::OrdinarySink>(join(&host).await?, load).await
        }
        (System::Starling, Assignment::Durable { callers, .. }) => durable::serve(callers).await,
        (system, assignment) => bail!("this program has no driver of {system} for {assignment:?}"),
    }
}

async fn start_leader() -> anyhow::Result<Node> {
    Box::pin(start_node(NodeRole::Auto, None, ClusterSecret::find(None, None)?.0)).await
}

async fn join(leader: &str) -> anyhow::Result<Node> {
    Box::pin(start_node(NodeRole::Service, Some(leader), ClusterSecret::find(None, None)?.0)).await
}
