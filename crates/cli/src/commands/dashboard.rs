//! `node dashboard`, which prints the URL of a running cluster's dashboard.

use std::net::Ipv4Addr;
use std::time::Duration;

use clap::Args;
use starling_actors::Cluster;
use starling_link::printed_address::dashboard_host;
use starling_link::{DashboardAddress, Hello, question};
use tokio::time::timeout;

use crate::cluster::connect::resolve_connection;
use crate::cluster::connection::ConnectionOptions;
use crate::cluster::local_node::or_local;
use crate::cluster::scheduler_file;
use crate::cluster::status::has_leader;
use crate::config::parse::parse_addrs;
use crate::error::CliError;
use crate::output::print::print;
use crate::process::runtime::block_on;

/// The longest wait for gossip about the leader.
const GOSSIP_TIMEOUT: Duration = Duration::from_secs(5);

/// The options of `node dashboard`.
#[derive(Debug, Args)]
pub(crate) struct LinkOptions {
    /// The port for the URL, if it is not the one on which the dashboard listens.
    #[arg(long)]
    port: Option<u16>,

    #[command(flatten)]
    connection: ConnectionOptions,
}

/// Prints the URL of the leader's dashboard, including the access token.
pub(crate) fn link(options: &LinkOptions) -> Result<(), CliError> {
    block_on(async {
        let connection = or_local(&options.connection).await?;
        let (addrs, connect_options) = resolve_connection(&connection, scheduler_file::WAIT_TIMEOUT).await?;
        if !has_leader(&addrs, &connect_options).await? {
            return Err(CliError::NoLeader);
        }
        let cluster = Cluster::connect_any(&parse_addrs(&addrs)?, connect_options).await?;
        let url = find_url(&cluster, options.port).await;
        cluster.shutdown().await;
        print(format_args!("{}", url.ok_or(CliError::NoDashboard)?))
    })
}

/// The URL of the leader's dashboard, or else of any other. For a ticket, the token expires with that.
async fn find_url(cluster: &Cluster, port: Option<u16>) -> Option<String> {
    let mesh = cluster.mesh();
    let of_leader = async {
        let leader = cluster.leader()?;
        let member = timeout(GOSSIP_TIMEOUT, mesh.met(|member| member.node == leader)).await.ok()?;
        let address: Option<DashboardAddress> = question::ask(mesh, leader, &Hello::Dashboard).await.ok()?;
        Some((member, address?))
    };
    let (member, DashboardAddress { addr, token }) = match of_leader.await {
        Some(found) => found,
        None => DashboardAddress::find(mesh).await?,
    };
    let host = dashboard_host(mesh, &member, addr.ip(), mesh.join_address_of(member.node)).await;
    let host = if host == Ipv4Addr::LOCALHOST.to_string() { "localhost" } else { &host };
    let token = token.map(|token| format!("#token={token}")).unwrap_or_default();
    Some(format!("http://{host}:{}/{token}", port.unwrap_or(addr.port())))
}
