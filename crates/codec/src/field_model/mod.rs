//! What a type does with each part of a CBOR message: which fields it reads, and which it ignores.
//!
//! No schema shows this behind serde's buffer for `flatten` and `tag`. So the model learns from real messages: when one
//! has a part that is new, altered copies of that message are decoded. Later messages cost one pass, without a lock.
//!
//! The model is a tree that only grows. All elements of a list share a node, and so do all values of a map.
//!
//! - `walk`: the pass over a message. `learning`: the conclusions about a new part.
//! - `witness`: the copy of a message that gets altered. `trial`: decodes it, and records what the type does.

mod learning;
mod trial;
mod walk;
mod witness;

use std::any::TypeId;
use std::iter::successors;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::Mutex;

pub(crate) use self::trial::MARKER;
pub(crate) use self::walk::{Event, Message, Unlearnable};
pub(crate) use self::witness::Witness;
use crate::default_fields::{Label, Omission};

/// The largest number of nodes of one type.
const NODES_MAX: u32 = 8_192;
/// The largest number of fields, variants or positions of one node. The keys of a flattened map count as fields.
const CHILDREN_MAX: u32 = 256;
/// The longest name of a field or variant, in bytes.
const NAME_BYTES_MAX: usize = 256;

/// The model of one type. It lasts as long as the process.
pub(crate) struct FieldModel {
    root: Node,
    node_count: AtomicU32,
    /// Held while a node is added, and never while the program's code runs.
    growth: Mutex<()>,
}

/// A place in the type.
pub(crate) struct Node {
    /// Unique within the model, and 0 for the root.
    pub(crate) id: u32,
    pub(crate) parent: Option<&'static Node>,
    /// The step from the parent.
    pub(crate) label: Label<String>,
    pub(crate) role: Role,
    /// Filled for a field, once this process has sent it.
    pub(crate) omission: OnceLock<Omission>,
    /// Filled once a message has had a list here.
    list_kind: OnceLock<ListKind>,
    /// Filled once a message has had a map here.
    map_kind: OnceLock<MapKind>,
    child_count: AtomicU32,
    first_child: OnceLock<&'static Node>,
    next_sibling: OnceLock<&'static Node>,
}

/// What the type does with a field. Other nodes count as read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Read,
    /// The field names the variant of a tagged enum. The later fields of its map belong to that variant's node.
    Tag,
    Ignored,
    /// The field is an entry of a flattened map.
    Data,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ListKind {
    Sequence,
    HashSet,
    Tuple,
    /// The type takes any value, or tries alternatives, so nothing can be learned about the parts.
    Opaque,
}

#[derive(Clone, Copy)]
enum MapKind {
    /// A struct or an enum. Its visitor identifies it, and is unknown behind serde's buffer.
    Fields { visitor: Option<TypeId> },
    /// The same struct or enum as this ancestor.
    Recursive(&'static Node),
    /// A real map.
    Entries,
    /// As [`ListKind::Opaque`].
    Opaque,
}

impl FieldModel {
    pub(crate) fn new() -> FieldModel {
        let root = Node::new(0, None, Label::Other, Role::Read);
        FieldModel { root, node_count: AtomicU32::new(1), growth: Mutex::new(()) }
    }

    fn has_room(&self, parent: &Node, label: Label<&[u8]>) -> bool {
        self.node_count.load(Ordering::Relaxed) < NODES_MAX
            && parent.child_count.load(Ordering::Relaxed) < CHILDREN_MAX
            && label.name().is_none_or(|name| name.len() <= NAME_BYTES_MAX)
    }

    /// Adds a node, unless another thread has done so. Returns `None` at a limit.
    #[cold]
    fn add_child(&self, parent: &'static Node, label: Label<&[u8]>, role: Role) -> Option<&'static Node> {
        let _growth = self.growth.lock();
        if let Some(child) = parent.find_child(label, None) {
            return Some(child);
        }
        if !self.has_room(parent, label) {
            return None;
        }
        let label = label.to_stored()?;
        let id = self.node_count.fetch_add(1, Ordering::Relaxed);
        if id + 1 == NODES_MAX {
            tracing::warn!(limit = NODES_MAX, "a message type has too many fields: further ones are not checked");
        }
        parent.child_count.fetch_add(1, Ordering::Relaxed);
        let link = parent.children().last().map_or(&parent.first_child, |last| &last.next_sibling);
        Some(link.get_or_init(|| Box::leak(Box::new(Node::new(id, Some(parent), label, role)))))
    }
}

impl Node {
    fn new(id: u32, parent: Option<&'static Node>, label: Label<String>, role: Role) -> Node {
        Node {
            id,
            parent,
            label,
            role,
            omission: OnceLock::new(),
            list_kind: OnceLock::new(),
            map_kind: OnceLock::new(),
            child_count: AtomicU32::new(0),
            first_child: OnceLock::new(),
            next_sibling: OnceLock::new(),
        }
    }

    /// The nodes from the parent to the root.
    pub(crate) fn ancestors(&self) -> impl Iterator<Item = &'static Node> {
        successors(self.parent, |node| node.parent)
    }

    /// The node that has the children for this place: an ancestor if the type is recursive, or else this node.
    pub(crate) fn resolve(&self) -> &Node {
        match self.map_kind.get() {
            Some(MapKind::Recursive(ancestor)) => ancestor,
            _ => self,
        }
    }

    fn children(&self) -> impl Iterator<Item = &'static Node> {
        successors(self.first_child.get().copied(), |child| child.next_sibling.get().copied())
    }

    /// Fields usually come in the same order, so the child after `previous` is tried first.
    #[inline]
    fn find_child(&self, label: Label<&[u8]>, previous: Option<&Node>) -> Option<&'static Node> {
        let has_label = |child: &&Node| child.label.as_bytes() == label;
        let expected = previous.and_then(|previous| previous.next_sibling.get().copied());
        expected.filter(has_label).or_else(|| self.children().find(has_label))
    }
}
