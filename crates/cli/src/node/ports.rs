//! `--ports`: a range of ports, of which a node takes the first that is free.

use std::fmt;

use starling_actors::{MeshOptions, Node, NodeConfig, NodeError};
use starling_runtime::mesh::{MeshError, Multiaddr, Protocol};

/// The ports from `first` to `last`, in steps. There is at least one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PortRange {
    first: u16,
    last: u16,
    step: u16,
}

impl PortRange {
    /// Parses `PORT`, `FIRST:LAST` or `FIRST:LAST:STEP`.
    pub(crate) fn parse(text: &str) -> Result<PortRange, String> {
        let numbers: Option<Vec<u16>> = text.split(':').map(|number| number.parse().ok()).collect();
        let range = match numbers.as_deref() {
            Some(&[port]) => Some(PortRange { first: port, last: port, step: 1 }),
            Some(&[first, last]) => Some(PortRange { first, last, step: 1 }),
            Some(&[first, last, step]) => Some(PortRange { first, last, step }),
            _ => None,
        };
        let range = range.filter(|range| range.first <= range.last && range.step > 0);
        range.ok_or_else(|| format!("{text} is not a range of ports: write it as 9000:9100"))
    }

    /// The share of one of `count` workers. Shares are disjoint, since two nodes that bind a port at the same moment
    /// may both get it. `None` if there are too few ports.
    pub(super) fn share(self, index: u32, count: u32) -> Option<PortRange> {
        let step = self.step.checked_mul(count.try_into().ok()?)?;
        Some(PortRange { first: self.ports().nth(index as usize)?, step, ..self })
    }

    fn ports(self) -> impl Iterator<Item = u16> {
        (self.first..=self.last).step_by(self.step.into())
    }
}

impl fmt::Display for PortRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.first, self.last, self.step)
    }
}

/// Starts a node. With a range, its first free port replaces the ports of the listen addresses.
pub(crate) async fn start_node(
    mut config: NodeConfig,
    mesh: MeshOptions,
    range: Option<PortRange>,
) -> Result<Node, NodeError> {
    let mut ports = range.into_iter().flat_map(PortRange::ports).peekable();
    loop {
        if let Some(port) = ports.next() {
            config.listen = config.listen.iter().map(|addr| with_port(addr, port)).collect();
        }
        // The command has looked for the secret, so the configuration lacks one only with `--insecure`.
        match Node::start_with(config.clone(), mesh.clone().insecure()).await {
            Err(NodeError::Mesh(MeshError::PortInUse { .. })) if ports.peek().is_some() => {}
            started => return started,
        }
    }
}

pub(super) fn with_port(addr: &Multiaddr, port: u16) -> Multiaddr {
    addr.iter().map(|part| if let Protocol::Tcp(_) = part { Protocol::Tcp(port) } else { part }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_have_disjoint_shares_of_a_range() {
        let share = |index| PortRange::parse("9000:9004").unwrap().share(index, 2).unwrap();
        let ports = |index| PortRange::parse(&share(index).to_string()).unwrap().ports().collect::<Vec<_>>();
        assert_eq!([ports(0), ports(1)], [vec![9000, 9002, 9004], vec![9001, 9003]]);
        assert_eq!(PortRange::parse("9000").unwrap().share(1, 2), None);
    }

    #[test]
    fn an_empty_or_malformed_range_is_an_error() {
        for text in ["", "9:8", "1:2:0", "1:70000", "a", "1:2:3:4"] {
            assert!(PortRange::parse(text).is_err(), "{text}");
        }
    }
}
