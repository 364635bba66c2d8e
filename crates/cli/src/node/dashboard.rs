//! Starts a node's dashboard.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use clap::Args;
use starling_actors::{Node, NodeConfig, NodeStatus};
use starling_link::printed_address::url_host;
use starling_observe::{Dashboard, DashboardConfig, PORT_DEFAULT};
use starling_runtime::command::command_name;
use starling_runtime::mesh::{Multiaddr, Protocol};

use crate::cluster::status::StatusView;
use crate::config::file::ConfigFile;
use crate::error::CliError;
use crate::error::config::ConfigError;
use crate::output::log::is_read_on_terminal;
use crate::output::print::eprint_line;

/// The options of a node's dashboard.
#[derive(Debug, Args)]
pub(crate) struct DashboardOptions {
    /// The address of the dashboard: 8787, or 10.12.0.10:8787. The default is port 8787 where the node listens. If the
    /// port is in use, the next free port is used.
    #[arg(long, value_name = "ADDRESS", value_parser = parse_address)]
    dashboard_address: Option<PartialAddress>,

    /// Serve no dashboard.
    #[arg(long, conflicts_with = "dashboard_address")]
    no_dashboard: bool,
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
pub(crate) struct DashboardPlan {
    /// `None` for no dashboard.
    listen: Option<SocketAddr>,
}

impl DashboardOptions {
    /// The options for a dashboard at this address, or for none.
    pub(crate) fn at(address: Option<&str>) -> Result<DashboardOptions, CliError> {
        let invalid = |problem| ConfigError::Value { option: "dashboard-address", problem };
        let dashboard_address = address.map(parse_address).transpose().map_err(invalid)?;
        Ok(DashboardOptions { dashboard_address, no_dashboard: address.is_none() })
    }

    /// Resolves the dashboard configuration. A node that opens no port gets a dashboard only on explicit request.
    pub(crate) fn plan(&self, file: &ConfigFile, node: &NodeConfig) -> Result<DashboardPlan, CliError> {
        let invalid = |problem| ConfigError::Value { option: "dashboard-address", problem };
        let in_file = file.dashboard_address.as_deref().map(parse_address).transpose().map_err(invalid)?;
        let requested = self.dashboard_address.or(in_file);
        let is_disabled = self.no_dashboard || (file.no_dashboard && self.dashboard_address.is_none());
        let node_ip = node.listen.iter().find_map(ip_of);
        let ip = requested.and_then(|requested| requested.ip).or(node_ip);
        let ip = ip.or(requested.map(|_| IpAddr::V4(Ipv4Addr::LOCALHOST))).filter(|_| !is_disabled);
        let port = requested.map_or(PORT_DEFAULT, |requested| requested.port);
        Ok(DashboardPlan { listen: ip.map(|ip| SocketAddr::new(ip, port)) })
    }
}

impl DashboardPlan {
    /// Starts the dashboard without printing its address. If all ports near the requested one are in use, any free port
    /// is used.
    pub(crate) async fn start_quietly(self, node: &Node) -> Option<Dashboard> {
        let listen = self.listen?;
        let start_at = |listen| Dashboard::start(node.handle(), dashboard_config(listen));
        let started = match start_at(listen).await {
            Err(_) => start_at(SocketAddr::new(listen.ip(), 0)).await,
            started => started,
        };
        started.inspect_err(|error| eprint_line(format_args!("warning: {error}"))).ok()
    }

    /// Starts the dashboard of a node that may lead, and prints its address. If it cannot be started, the node runs
    /// without it.
    pub(crate) async fn start(self, node: &Node) -> Option<Dashboard> {
        let listen = self.listen.filter(|_| node.role().may_lead())?;
        match Dashboard::start(node.handle(), dashboard_config(listen)).await {
            Ok(dashboard) => {
                print_address(&dashboard);
                Some(dashboard)
            }
            Err(error) => {
                eprint_line(format_args!("warning: {error}"));
                None
            }
        }
    }
}

fn dashboard_config(listen: SocketAddr) -> DashboardConfig {
    let losses = Box::new(|status: &NodeStatus| StatusView::of(status).cannot_survive);
    DashboardConfig { listen, secret: None, losses }
}

/// Prints the dashboard's link. Only a terminal gets the token, since logs are often read by others.
fn print_address(dashboard: &Dashboard) {
    let addr = dashboard.addr();
    let host = if addr.ip().is_unspecified() { "localhost".to_owned() } else { url_host(addr.ip()) };
    let line = format!("the dashboard is at http://{host}:{}", addr.port());
    match dashboard.token() {
        Some(token) if is_read_on_terminal() => eprint_line(format_args!("{line}/#token={token}")),
        Some(_) => {
            eprint_line(format_args!("{line}"));
            eprint_line(format_args!("`{} dashboard` prints a link with its token", command_name()));
        }
        None => eprint_line(format_args!("{line}")),
    }
}

fn ip_of(addr: &Multiaddr) -> Option<IpAddr> {
    addr.iter().find_map(|part| match part {
        Protocol::Ip4(ip) => Some(IpAddr::V4(ip)),
        Protocol::Ip6(ip) => Some(IpAddr::V6(ip)),
        _ => None,
    })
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
