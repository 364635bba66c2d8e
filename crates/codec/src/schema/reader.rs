//! Reads the nodes of a schema from a type's `Deserialize`, breadth-first, so that the limits cut off the deepest types.

use std::collections::{HashMap, VecDeque};

use super::Node;
use super::built_in::is_built_in;
use crate::layout::{Kind, Subkind};
use crate::probe::{DEPTH_MAX, Discovery, ELEMENTS_MAX, Identifier, NODES_MAX, ProbeFn, ProbeStep, Request, Shape};

/// A longer tuple is unknown.
const TUPLE_LENGTH_MAX: usize = 256;

pub(super) fn read_nodes(probe: ProbeFn) -> Vec<Node> {
    let mut reader = Reader { probe, nodes: Vec::new(), indices: HashMap::new(), pending: VecDeque::new() };
    reader.add(Vec::new());
    while let Some(pending) = reader.pending.pop_front() {
        reader.add_children(&pending);
    }
    mark_ancestors(&mut reader.nodes);
    reader.nodes
}

struct Reader {
    probe: ProbeFn,
    nodes: Vec<Node>,
    /// The indices of the primitive and named types, by what was found, its subkind, and whether it is buffered.
    indices: HashMap<(Discovery, Option<Subkind>, bool), u32>,
    pending: VecDeque<PendingNode>,
}

/// A node whose children are not read yet.
struct PendingNode {
    index: usize,
    path: Vec<ProbeStep>,
}

impl Reader {
    /// Adds the type at the end of a path, and returns its index.
    fn add(&mut self, path: Vec<ProbeStep>) -> Option<u32> {
        let finding = (self.probe)(&path);
        let (subkind, is_buffered) =
            (finding.request().and_then(subkind_of), finding.request().is_some_and(is_buffered));
        let key = (finding.discovery()?, subkind, is_buffered);
        if let Some(index) = self.indices.get(&key) {
            return Some(*index);
        }
        let discovery = &key.0;
        let index = self.nodes.len();
        if index >= NODES_MAX || path.len() > DEPTH_MAX {
            return None;
        }
        let kind = kind_of(&discovery.shape);
        let names = self.group_aliases(&path, discovery.names);
        let child_count = match discovery.shape {
            Shape::Primitive(_) => 0,
            Shape::Option | Shape::Seq | Shape::Newtype => 1,
            Shape::Map => 2,
            Shape::Tuple(length) => usize::try_from(length).ok().filter(|length| *length <= TUPLE_LENGTH_MAX)?,
            Shape::Struct(_) | Shape::Enum(_) => names.len(),
        };
        let has_own_fields = matches!(kind, Kind::Struct | Kind::Tuple | Kind::Enum)
            && discovery.identity.is_some_and(|(_, visitor)| !is_built_in(visitor));
        self.nodes.push(Node {
            kind,
            subkind,
            is_buffered,
            name: discovery.identity.map(|(name, _)| name),
            names,
            children: vec![None; child_count],
            needs_check: has_own_fields || kind == Kind::Any,
        });
        if discovery.identity.is_some() || matches!(discovery.shape, Shape::Primitive(_)) {
            self.indices.insert(key, index as u32);
        }
        self.pending.push_back(PendingNode { index, path });
        Some(index as u32)
    }

    fn add_children(&mut self, PendingNode { index, path }: &PendingNode) {
        let Node { kind, names, children, .. } = &self.nodes[*index];
        let (kind, names) = (*kind, names.clone());
        let child_count = if kind == Kind::Tuple { children.len().min(ELEMENTS_MAX) } else { children.len() };
        let mut name_index = 0;
        for position in 0..child_count {
            let mut follow = |step| self.add([&path[..], &[step]].concat());
            // A name needs no placeholders for the earlier fields. But only the position shows that the tag of an
            // adjacently tagged enum is one that postcard cannot read.
            let by_name =
                if kind == Kind::Struct && position > 0 { follow(ProbeStep::Field(name_index)) } else { None };
            let child = by_name.or_else(|| follow(ProbeStep::Child(position)));
            self.nodes[*index].children[position] = child;
            name_index += names.get(position).map_or(0, |aliases| aliases.len());
        }
    }

    /// Serde lists aliases among the names of fields and variants. The type's own visitor tells which mean the same.
    fn group_aliases(&self, path: &[ProbeStep], names: &'static [&'static str]) -> Vec<&'static [&'static str]> {
        let identify = |identifier| (self.probe)(&[path, &[ProbeStep::Identify(identifier)]].concat()).meaning();
        let meanings: Vec<Option<u64>> = (0..names.len()).map(|index| identify(Identifier::Name(index))).collect();
        let (mut groups, mut rest) = (Vec::new(), names);
        for aliases in meanings.chunk_by(|left, right| left.is_some() && left == right) {
            let (group, later) = rest.split_at(aliases.len());
            groups.push(group);
            rest = later;
        }
        // A handwritten visitor may give all names one meaning. It then takes no positions for them.
        let is_confirmed = groups.len() == names.len()
            || meanings.last().copied() == Some(identify(Identifier::Position(groups.len() - 1)));
        if is_confirmed { groups } else { names.chunks(1).collect() }
    }
}

fn kind_of(shape: &Shape) -> Kind {
    match shape {
        Shape::Primitive(name) => match name.as_str() {
            "unit" => Kind::Unit,
            "bool" | "u8" => Kind::Byte,
            "i8" => Kind::SignedByte,
            "u16" | "u32" | "u64" | "u128" => Kind::Unsigned,
            "i16" | "i32" | "i64" | "i128" => Kind::Signed,
            "f32" => Kind::Float32,
            "f64" => Kind::Float64,
            "char" | "string" | "bytes" => Kind::Bytes,
            _ => Kind::Any,
        },
        Shape::Option => Kind::Option,
        Shape::Seq => Kind::Seq,
        Shape::Map => Kind::Map,
        Shape::Newtype => Kind::Newtype,
        Shape::Tuple(_) => Kind::Tuple,
        Shape::Struct(_) => Kind::Struct,
        Shape::Enum(_) => Kind::Enum,
    }
}

fn subkind_of(request: Request) -> Option<Subkind> {
    match request.method {
        "deserialize_bool" => Some(Subkind::Bool),
        "deserialize_char" => Some(Subkind::Char),
        "deserialize_str" | "deserialize_string" => Some(Subkind::String),
        "deserialize_byte_buf" if request.visitor.starts_with("starling_runtime::") => Some(Subkind::Buffer),
        _ => None,
    }
}

/// A struct with `flatten` and an adjacently tagged enum ask for an identifier. Other tagged and untagged enums ask for
/// anything, with a visitor of serde's. Types such as `Decimal` and `serde_json::Value` have visitors of their own.
fn is_buffered(request: Request) -> bool {
    let visitor_crate = request.visitor.split("::").next();
    match request.method {
        "deserialize_identifier" => true,
        "deserialize_any" => matches!(visitor_crate, Some("serde" | "serde_core" | "serde_with")),
        _ => false,
    }
}

/// A type needs a check if one inside it does, or is unknown.
fn mark_ancestors(nodes: &mut [Node]) {
    let mut has_changed = true;
    while std::mem::take(&mut has_changed) {
        for index in (0..nodes.len()).rev() {
            let needs_check = |child: &Option<u32>| child.is_none_or(|child| nodes[child as usize].needs_check);
            if !nodes[index].needs_check && nodes[index].children.iter().any(needs_check) {
                nodes[index].needs_check = true;
                has_changed = true;
            }
        }
    }
}
