//! The layout of a message and its answer, with all nested types. Nodes compare it before they accept a message.
//!
//! The schema hash of [`MessageDef`](crate::MessageDef) covers only the text of the message type. The layout is read
//! from the `Deserialize` impls instead, so nested types need no derive. What cannot be read is unknown, and matches
//! anything, so identical definitions are never refused.

use std::any::TypeId;
use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use starling_codec::probe::{DEPTH_MAX, Discovery, ELEMENTS_MAX, NODES_MAX, ProbeFn, ProbeStep, Shape, probe};

use crate::protocol::message::RemoteMessage;

/// The largest size of an encoded layout, in bytes. A larger one is not sent.
pub(crate) const LAYOUT_BYTES_MAX: usize = 128 * 1024;
/// The largest number of pairs of types that one comparison looks at.
const PAIRS_MAX: usize = 16 * NODES_MAX;

/// A graph of types. The first is the root, and recursive types are cycles.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Layout {
    nodes: Vec<LayoutNode>,
}

#[derive(Serialize, Deserialize)]
struct LayoutNode {
    /// The name of a struct or enum, without its path.
    name: Option<String>,
    shape: Shape,
    /// The indices of the types of the fields, elements or variants. `None` if a type is unknown.
    children: Vec<Option<u32>>,
}

/// What follows an encoded layout.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Extension {
    /// [`RemoteMessage::NORMALIZED_SCHEMA`].
    pub(crate) normalized_schema: u64,
    /// [`RemoteMessage::IS_BY_NAME`].
    pub(crate) is_by_name: bool,
}

impl Extension {
    pub(crate) const fn of<M: RemoteMessage>() -> Extension {
        Extension { normalized_schema: M::NORMALIZED_SCHEMA, is_by_name: M::IS_BY_NAME }
    }

    /// The extension behind an encoded layout, if it has one.
    pub(crate) fn behind(layout: &[u8]) -> Option<Extension> {
        let (_, rest) = postcard::take_from_bytes::<Layout>(layout).ok()?;
        postcard::from_bytes(rest).ok()
    }
}

/// The root of a layout.
#[derive(Deserialize)]
#[expect(dead_code, reason = "only the layout of this type is read")]
struct Signature<M, R> {
    message: M,
    answer: R,
}

/// The encoded layout of a message type and its answer, with its [`Extension`]. It is computed once in a process.
pub(crate) fn layout_of<M: RemoteMessage>() -> &'static [u8] {
    cached_layout(TypeId::of::<M>(), probe::<Signature<M, M::Result>>, Extension::of::<M>())
}

/// The encoded layout of any type.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn layout_of_type<T: serde::de::DeserializeOwned>() -> Vec<u8> {
    Layout::read(probe::<T>).encode()
}

fn cached_layout(message: TypeId, probe: ProbeFn, extension: Extension) -> &'static [u8] {
    static LAYOUTS: Mutex<BTreeMap<TypeId, &'static [u8]>> = Mutex::new(BTreeMap::new());
    if let Some(layout) = LAYOUTS.lock().get(&message) {
        return layout;
    }
    // This runs the program's code, so the lock is not held.
    let encoded = postcard::to_extend(&extension, Layout::read(probe).encode()).unwrap_or_default();
    LAYOUTS.lock().entry(message).or_insert_with(|| encoded.leak())
}

/// Describes a difference between two encoded layouts, if they have one that changes the meaning of a value.
pub(crate) fn find_difference(local: &[u8], remote: &[u8]) -> Option<String> {
    if local == remote {
        return None;
    }
    match (postcard::from_bytes::<Layout>(local), postcard::from_bytes::<Layout>(remote)) {
        (Ok(local), Ok(remote)) if remote.nodes.len() <= NODES_MAX => local.find_difference(&remote),
        _ => Some("the sender's layout is malformed".to_owned()),
    }
}

/// Reads a layout breadth-first, so that the limits cut off the deepest types.
#[derive(Default)]
struct LayoutReader {
    layout: Layout,
    /// The indices of the primitive and named types.
    indices: HashMap<Discovery, u32>,
    /// The nodes whose children are not read yet, with their paths.
    pending: VecDeque<(usize, Vec<ProbeStep>)>,
}

impl LayoutReader {
    /// Adds the type at the end of a path, and returns its index.
    fn add(&mut self, probe: ProbeFn, path: Vec<ProbeStep>) -> Option<u32> {
        let discovery = probe(&path).discovery()?;
        if let Some(index) = self.indices.get(&discovery) {
            return Some(*index);
        }
        let index = self.layout.nodes.len();
        if index >= NODES_MAX {
            return None;
        }
        let (name, shape) = (discovery.identity.map(|(name, _)| name.to_owned()), discovery.shape.clone());
        if name.is_some() || matches!(shape, Shape::Primitive(_)) {
            self.indices.insert(discovery, index as u32);
        }
        self.layout.nodes.push(LayoutNode { name, shape, children: Vec::new() });
        if path.len() < DEPTH_MAX {
            self.pending.push_back((index, path));
        }
        Some(index as u32)
    }
}

impl Layout {
    fn read(probe: ProbeFn) -> Layout {
        let mut reader = LayoutReader::default();
        reader.add(probe, Vec::new());
        while let Some((index, path)) = reader.pending.pop_front() {
            let shape = reader.layout.nodes[index].shape.clone();
            for position in 0..child_count(&shape) {
                let mut follow = |step| reader.add(probe, [&path[..], &[step]].concat());
                let field = if matches!(shape, Shape::Struct(_)) { follow(ProbeStep::Field(position)) } else { None };
                let child = field.or_else(|| follow(ProbeStep::Child(position)));
                reader.layout.nodes[index].children.push(child);
            }
        }
        reader.layout
    }

    fn encode(&self) -> Vec<u8> {
        // Numbers and text can always be encoded.
        postcard::to_stdvec(self).unwrap_or_default()
    }

    fn find_difference(&self, remote: &Layout) -> Option<String> {
        let (local_names, remote_names) = (self.names(), remote.names());
        let mut seen = HashSet::new();
        // Each pair comes with the closest named type around it.
        let mut pending = vec![(0, 0, "")];
        while let Some((local_index, remote_index, outer_name)) = pending.pop() {
            let (Some(here), Some(there)) = (self.nodes.get(local_index), remote.nodes.get(remote_index)) else {
                continue;
            };
            let name = here.name.as_deref().unwrap_or(outer_name);
            if !shapes_match(&here.shape, &there.shape) {
                return Some(format!("in {name}: {:?} here, {:?} at the sender", here.shape, there.shape));
            }
            // A type may be renamed, but not exchanged for another one of the message.
            if let (Some(here), Some(there)) = (here.name.as_deref(), there.name.as_deref())
                && here != there
                && (local_names.contains(there) || remote_names.contains(here))
            {
                return Some(format!("in {outer_name}: {here:?} here, {there:?} at the sender"));
            }
            for (here, there) in here.children.iter().zip(&there.children) {
                if let (Some(here), Some(there)) = (*here, *there)
                    && seen.len() < PAIRS_MAX
                    && seen.insert((here, there))
                {
                    pending.push((here as usize, there as usize, name));
                }
            }
        }
        None
    }

    fn names(&self) -> HashSet<&str> {
        self.nodes.iter().filter_map(|node| node.name.as_deref()).collect()
    }
}

fn child_count(shape: &Shape) -> usize {
    match shape {
        Shape::Primitive(_) => 0,
        Shape::Option | Shape::Seq | Shape::Newtype => 1,
        Shape::Map => 2,
        Shape::Tuple(len) => (*len).min(ELEMENTS_MAX as u64) as usize,
        Shape::Struct(names) | Shape::Enum(names) => names.len(),
    }
}

fn shapes_match(here: &Shape, there: &Shape) -> bool {
    match (here, there) {
        // A variant that only one side has appended fails to decode, and is never taken for another.
        (Shape::Enum(here), Shape::Enum(there)) => here.starts_with(there) || there.starts_with(here),
        _ => here == there,
    }
}
