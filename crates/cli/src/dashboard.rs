//! Starts a node's dashboard, and implements `node dashboard`, which prints its URL.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use clap::Args;
use starling_actors::{Cluster, ConnectOptions, MemberStatus, Node, NodeConfig, NodeStatus};
use starling_link::DashboardAddress;
use starling_observe::{Dashboard, DashboardConfig, PORT_DEFAULT, Token};
use starling_runtime::mesh::{Multiaddr, Protocol};
use starling_runtime::secret::ClusterSecret;

use super::config::{ConfigError, ConfigFile};
use super::connect::resolve_connection;
use super::connection::ConnectionOptions;
use super::parse::parse_addrs;
use super::status::{StatusView, query_first_node};
use super::{CliError, block_on, eprint_line, print, scheduler_file};

/// The options of a node's dashboard.
#[derive(Debug, Args)]
pub(super) struct DashboardOptions {
    /// The address of the dashboard: 8787, or 10.12.0.10:8787. The default is port 8787 where the node listens. If the
    /// port is in use, the next free one is taken.
    #[arg(long, value_name = "ADDRESS", value_parser = parse_address)]
    dashboard_address: Option<PartialAddress>,

    /// Serve no dashboard.
    #[arg(long, conflicts_with = "dashboard_address")]
    no_dashboard: bool,
}

/// The options of `node dashboard`.
#[derive(Debug, Args)]
pub(super) struct LinkOptions {
    /// The port of the dashboard, if it is not the default.
    #[arg(long, default_value_t = PORT_DEFAULT)]
    port: u16,

    #[command(flatten)]
    connection: ConnectionOptions,
}

/// A dashboard address, in which the IP and the port are both optional.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct PartialAddress {
    ip: Option<IpAddr>,
    port: u16,
}

/// Parses `8787`, `:8787`, `10.12.0.10` or `10.12.0.10:8787`.
fn parse_address(text: &str) -> Result<PartialAddress, String> {
    let text = text.replace("localhost", "127.0.0.1");
    if let Ok(port) = text.strip_prefix(':').unwrap_or(&text).parse() {
        return Ok(PartialAddress { ip: None, port });
    }
    if let Ok(ip) = text.parse() {
        return Ok(PartialAddress { ip: Some(ip), port: PORT_DEFAULT });
    }
    let addr: SocketAddr =
        text.parse().map_err(|_| format!("{text} is not an address of this machine: write 8787 or 10.12.0.10:8787"))?;
    Ok(PartialAddress { ip: Some(addr.ip()), port: addr.port() })
}

/// The resolved dashboard configuration of a node.
pub(super) struct DashboardPlan {
    /// `None` for no dashboard.
    listen: Option<SocketAddr>,
    secret: Option<ClusterSecret>,
}

impl DashboardOptions {
    /// The options for a dashboard at this address, or for none.
    pub(super) fn at(address: Option<&str>) -> Result<DashboardOptions, CliError> {
        let invalid = |problem| ConfigError::Value { option: "dashboard-address", problem };
        let dashboard_address = address.map(parse_address).transpose().map_err(invalid)?;
        Ok(DashboardOptions { dashboard_address, no_dashboard: address.is_none() })
    }

    /// Resolves the dashboard configuration. A node that opens no port gets a dashboard only on explicit request.
    pub(super) fn plan(&self, file: &ConfigFile, node: &NodeConfig) -> Result<DashboardPlan, CliError> {
        let invalid = |problem| ConfigError::Value { option: "dashboard-address", problem };
        let in_file = file.dashboard_address.as_deref().map(parse_address).transpose().map_err(invalid)?;
        let requested = self.dashboard_address.or(in_file);
        let is_disabled = self.no_dashboard || (file.no_dashboard && self.dashboard_address.is_none());
        let node_ip = node.listen.iter().find_map(ip_of);
        let ip = requested.and_then(|requested| requested.ip).or(node_ip);
        let ip = ip.or(requested.map(|_| IpAddr::V4(Ipv4Addr::LOCALHOST))).filter(|_| !is_disabled);
        let port = requested.map_or(PORT_DEFAULT, |requested| requested.port);
        Ok(DashboardPlan { listen: ip.map(|ip| SocketAddr::new(ip, port)), secret: node.secret.clone() })
    }
}

impl DashboardPlan {
    /// Starts a dashboard that always requires the token, without printing its address. If all ports near the requested
    /// one are in use, any free port is used.
    pub(super) async fn start_private(self, node: &Node) -> Option<Dashboard> {
        let listen = self.listen?;
        let start_at = |listen| Dashboard::start_private(node.handle(), self.config(listen));
        let started = match start_at(listen).await {
            Err(_) => start_at(SocketAddr::new(listen.ip(), 0)).await,
            started => started,
        };
        started.inspect_err(|error| eprint_line(format_args!("warning: {error}"))).ok()
    }

    fn config(&self, listen: SocketAddr) -> DashboardConfig {
        let losses = Box::new(|status: &NodeStatus| StatusView::of(status).cannot_survive);
        DashboardConfig { listen, secret: self.secret.clone(), losses }
    }

    /// Starts the dashboard of a node that may lead, and prints its address. If it cannot be started, the node runs
    /// without it.
    pub(super) async fn start(self, node: &Node) -> Option<Dashboard> {
        let listen = self.listen.filter(|_| node.role().may_lead())?;
        match Dashboard::start(node.handle(), self.config(listen)).await {
            Ok(dashboard) => {
                let addr = dashboard.addr();
                let host = if addr.ip().is_unspecified() { "localhost".to_owned() } else { url_host(addr.ip()) };
                eprint_line(format_args!("the dashboard is at http://{host}:{}", addr.port()));
                Some(dashboard)
            }
            Err(error) => {
                eprint_line(format_args!("warning: {error}"));
                None
            }
        }
    }
}

/// Prints the URL of the leader's dashboard, including the access token.
pub(super) fn link(options: &LinkOptions) -> Result<(), CliError> {
    block_on(async {
        let (addrs, connect_options) = resolve_connection(&options.connection, scheduler_file::WAIT_TIMEOUT).await?;
        let status = query_first_node(&addrs, &connect_options).await?;
        let leader = status.members.iter().find(|member| Some(member.node) == status.leader);
        let ip = leader.ok_or(CliError::NoLeader).map(reachable_ip)?;
        let host = ip.map_or_else(|| "localhost".to_owned(), url_host);
        let token = match &connect_options.secret {
            Some(secret) if secret.ticket().is_some() => ticket_token(&addrs, connect_options).await?,
            secret => secret.as_ref().map(|secret| Token::of(secret).to_string()),
        };
        let token = token.map(|token| format!("#token={token}")).unwrap_or_default();
        print(format_args!("http://{host}:{}/{token}", options.port))
    })
}

/// Requests a dashboard token that expires with this command's ticket.
async fn ticket_token(addrs: &[String], connect_options: ConnectOptions) -> Result<Option<String>, CliError> {
    let cluster = Cluster::connect_any(&parse_addrs(addrs)?, connect_options).await?;
    let found = DashboardAddress::find(cluster.mesh()).await;
    cluster.shutdown().await;
    Ok(found.ok_or(CliError::NoDashboard)?.1.token)
}

/// The address at which other machines most likely reach a node; `None` if only its own machine does.
fn reachable_ip(member: &MemberStatus) -> Option<IpAddr> {
    let mut ips = member.addrs.iter().filter_map(|addr| ip_of(&addr.parse().ok()?));
    ips.find(|ip| !ip.is_loopback())
}

fn ip_of(addr: &Multiaddr) -> Option<IpAddr> {
    addr.iter().find_map(|part| match part {
        Protocol::Ip4(ip) => Some(IpAddr::V4(ip)),
        Protocol::Ip6(ip) => Some(IpAddr::V6(ip)),
        _ => None,
    })
}

/// Formats an IP address as the host of a URL.
fn url_host(ip: IpAddr) -> String {
    if ip.is_ipv6() { format!("[{ip}]") } else { ip.to_string() }
}

#[cfg(test)]
mod tests {
    use starling_actors::NodeRole;
    use starling_runtime::mesh::parse_addr;

    use super::*;

    fn listen(address: Option<&str>, node: &[&str]) -> Option<SocketAddr> {
        let dashboard_address = address.map(|text| parse_address(text).unwrap());
        let options = DashboardOptions { dashboard_address, no_dashboard: false };
        let listen = node.iter().map(|addr| parse_addr(addr).unwrap()).collect();
        let node = NodeConfig { listen, ..NodeConfig::new(NodeRole::Auto) };
        options.plan(&ConfigFile::default(), &node).unwrap().listen
    }

    #[test]
    fn the_dashboard_is_where_the_node_listens() {
        assert_eq!(listen(None, &["/ip4/10.12.0.10/tcp/8786"]), Some("10.12.0.10:8787".parse().unwrap()));
    }

    #[test]
    fn a_port_alone_may_be_given() {
        assert_eq!(listen(Some(":9000"), &["/ip4/0.0.0.0/tcp/8786"]), Some("0.0.0.0:9000".parse().unwrap()));
    }

    #[test]
    fn a_node_without_a_port_has_no_dashboard() {
        assert_eq!(listen(None, &[]), None);
    }

    #[test]
    fn a_node_without_a_port_has_a_dashboard_for_its_machine_if_asked() {
        assert_eq!(listen(Some("9000"), &[]), Some("127.0.0.1:9000".parse().unwrap()));
    }

    #[test]
    fn an_invalid_address_is_named_in_the_error() {
        assert!(parse_address("there:x").unwrap_err().starts_with("there:x is not an address"));
    }
}
