//! Replaces the ids of nodes in messages by their names, also after the nodes have left.

use std::collections::{BTreeMap, BTreeSet};

use starling_actors::MemberStatus;
use starling_runtime::mesh::Role;

/// The number of departed nodes above which all of them are forgotten.
const DEPARTED_MAX: usize = 10_000;

/// The names of the nodes that have been members.
#[derive(Default)]
pub(super) struct NodeNames {
    /// The key is a node's id as messages print it.
    by_id: BTreeMap<String, String>,
}

impl NodeNames {
    /// Remembers the current members. Those that share a name keep their id beside it.
    pub(super) fn add(&mut self, members: &[MemberStatus]) {
        if self.by_id.len() > members.len() + DEPARTED_MAX {
            self.by_id.clear();
        }
        let mut seen = BTreeSet::new();
        let nodes = members.iter().filter(|member| member.role != Role::Client);
        let shared: BTreeSet<&String> = nodes.map(|member| &member.name).filter(|name| !seen.insert(*name)).collect();
        for MemberStatus { node, name, .. } in members.iter().filter(|member| !member.name.is_empty()) {
            let label = if shared.contains(name) { format!("{name} ({node})") } else { name.clone() };
            self.by_id.insert(node.to_string(), label);
        }
    }

    /// The text with a name in place of each word that is the id of a known node.
    pub(super) fn replace_ids(&self, text: &str) -> String {
        let is_separator = |character: char| !character.is_alphanumeric() && !matches!(character, '-' | '_' | '/');
        let mut replaced = String::with_capacity(text.len());
        for piece in text.split_inclusive(is_separator) {
            let (word, separator) = piece.split_at(piece.trim_end_matches(is_separator).len());
            replaced += self.by_id.get(word).map_or(word, String::as_str);
            replaced += separator;
        }
        replaced
    }
}

#[cfg(test)]
mod tests {
    use starling_core::ids::NodeId;

    use super::*;

    fn member(byte: u8, name: &str) -> MemberStatus {
        let node = NodeId([byte; 32]);
        MemberStatus { node, name: name.to_owned(), role: Role::Worker, keeps: false, addrs: Vec::new() }
    }

    #[test]
    fn a_node_that_has_left_keeps_its_name() {
        let mut names = NodeNames::default();
        names.add(&[member(0xaa, "alpha")]);
        names.add(&[]);
        let text = names.replace_ids("lost (node: aaaaaaaaaaaa), not bbbbbbbbbbbb or /spill/aaaaaaaaaaaa");
        assert_eq!(text, "lost (node: alpha), not bbbbbbbbbbbb or /spill/aaaaaaaaaaaa");
    }

    #[test]
    fn nodes_of_the_same_name_stay_apart() {
        let mut names = NodeNames::default();
        names.add(&[member(0xaa, "host"), member(0xbb, "host")]);
        assert_eq!(names.replace_ids("on bbbbbbbbbbbb"), "on host (bbbbbbbbbbbb)");
    }
}
