//! What a node prints when it is ready: how other machines, programs and this machine join it.

use std::net::IpAddr;

use starling_actors::{Node, NodeRole};
use starling_link::{printed_address, socket_addr};
use starling_runtime::command::command_name;
use starling_runtime::mesh::Multiaddr;

use crate::cluster::connection::Credentials;
use crate::text::shell::shell_quote;

/// The marker in the line that reports readiness.
pub(crate) const IS_READY: &str = " is ready";

/// The address of this node that is printed. `None` if it opens no port.
pub(crate) fn own_address(node: &Node) -> Option<Multiaddr> {
    printed_address::choose(&node.listen_addrs(), &printed_address::default_route_ips()).cloned()
}

/// The readiness message.
pub(crate) fn ready_line(node: &Node, address: Option<&Multiaddr>) -> String {
    let kind = match node.role() {
        NodeRole::Scheduler => "scheduler",
        NodeRole::Auto => "node",
        NodeRole::Service => "service",
        NodeRole::Joining | NodeRole::Worker => "worker",
    };
    let is_loopback = address.and_then(socket_addr).map(|addr| addr.ip()).as_ref().is_some_and(IpAddr::is_loopback);
    let advice = match address {
        None => "; it opens no port".to_owned(),
        Some(_) if is_loopback => "; it listens only on loopback, so no other machine can reach it".to_owned(),
        Some(address) if node.role().may_lead() => {
            format!("; on the other machines run: {} --join {address}", command_name())
        }
        Some(_) => String::new(),
    };
    format!("{kind} {}{IS_READY}{advice}", node.id())
}

/// The lines that follow the readiness message of a node that may lead.
pub(crate) fn next_steps(role: NodeRole, address: &Multiaddr, credentials: &Credentials) -> Vec<String> {
    let Some(endpoint) = socket_addr(address).filter(|_| role.may_lead()) else { return Vec::new() };
    let (keyword, option) = match credentials {
        Credentials::Default => (String::new(), String::new()),
        Credentials::Insecure => (", insecure=True".to_owned(), " --insecure".to_owned()),
        Credentials::SecretFile(path) => {
            let path = path.display().to_string();
            (format!(", secret_file={}", serde_json::json!(path)), format!(" --secret-file {}", shell_word(&path)))
        }
    };
    let mut lines = vec![format!("in Python: from starling import Client; client = Client(\"{endpoint}\"{keyword})")];
    if !role.runs_tasks() {
        let command = format!("{} --join {address}{option}", command_name());
        lines.push(format!("a scheduler runs no tasks; to make this machine compute too, also run here: {command}"));
    }
    lines
}

fn shell_word(text: &str) -> String {
    if text.chars().all(|char| char.is_alphanumeric() || "/._-+".contains(char)) {
        return text.to_owned();
    }
    shell_quote(text)
}

#[cfg(test)]
mod tests {
    use starling_runtime::mesh::parse_addr;

    use super::*;

    #[test]
    fn the_next_steps_have_the_secret_file() {
        let (address, secret) = (parse_addr("[fd00::7]:8786").unwrap(), Credentials::SecretFile("/my keys/a".into()));
        let lines = next_steps(NodeRole::Scheduler, &address, &secret);
        assert!(lines[0].ends_with(r#"Client("[fd00::7]:8786", secret_file="/my keys/a")"#), "{lines:?}");
        assert!(lines[1].ends_with("--join /ip6/fd00::7/tcp/8786 --secret-file '/my keys/a'"), "{lines:?}");
        assert_eq!(next_steps(NodeRole::Auto, &address, &secret).len(), 1);
        assert!(next_steps(NodeRole::Worker, &address, &secret).is_empty());
    }
}
