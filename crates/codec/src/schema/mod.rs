//! What the `Deserialize` of a type expects from postcard: a graph of the types inside it, with the real positions of
//! their fields and variants.
//!
//! A type that the probe cannot reach is unknown, and anything passes there.

mod built_in;
mod reader;

use std::any::{TypeId, type_name};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::iter::successors;
use std::sync::OnceLock;

use parking_lot::{Mutex, RwLock};
use serde::de::DeserializeOwned;

use crate::check::WrittenVariant;
use crate::field_model::FieldModel;
use crate::layout::{Kind, Layout, Subkind};
use crate::probe::{ELEMENTS_MAX, ProbeFn, probe};

/// The largest layout that follows a value, in bytes.
const LAYOUT_BYTES_MAX: usize = 16 * 1024;
/// The number of other builds' layouts whose comparison a schema remembers.
const VERDICTS_MAX: usize = 16;
/// The number of schemas that a thread finds without a lock.
const RECENT_SCHEMAS: usize = 32;

/// The schema of one type. It lasts as long as the process.
pub struct Schema {
    probe: ProbeFn,
    /// The first is the root, and recursive types are cycles. Empty for a built-in type.
    pub(crate) nodes: Vec<Node>,
    /// The nodes of a built-in type. They are read only once the type meets a layout.
    built_in_nodes: OnceLock<Vec<Node>>,
    /// True if serde may read a part of the type through a buffer, behind which the probe cannot see.
    pub(crate) needs_round_trip: bool,
    /// False if no `Some` in the type can be around a value that CBOR writes as `null`.
    pub(crate) may_lose_some: bool,
    /// The variants that are known to arrive as themselves, although the reader does not list their names.
    pub(crate) verified_variants: RwLock<BTreeSet<WrittenVariant>>,
    /// What the messages so far have shown about the type's fields in CBOR.
    pub(crate) field_model: FieldModel,
    layout: OnceLock<Option<Vec<u8>>>,
    list_layout: OnceLock<Option<Vec<u8>>>,
    verdicts: Mutex<Vec<Verdict>>,
}

/// A type in a schema.
pub(crate) struct Node {
    pub(crate) kind: Kind,
    pub(crate) subkind: Option<Subkind>,
    /// True if the type belongs to serde's `flatten`, `tag` or `untagged`.
    is_buffered: bool,
    /// The name of a struct or enum, without its path.
    pub(crate) name: Option<&'static str>,
    /// For each field or variant, its name and its aliases.
    pub(crate) names: Vec<&'static [&'static str]>,
    /// The indices of the types of the fields, elements or variants. `None` if a type is unknown.
    pub(crate) children: Vec<Option<u32>>,
    /// False if postcard is known to carry each value of this type.
    pub(crate) needs_check: bool,
}

/// The outcome of a comparison with the layout of another build.
struct Verdict {
    layout: Vec<u8>,
    conflict: Option<String>,
}

impl Schema {
    /// The schema of a type. The first call for it runs its `Deserialize` code many times.
    #[inline]
    pub fn of<T: DeserializeOwned>() -> &'static Schema {
        Schema::cached(typeid::of::<T>(), type_name::<T>(), probe::<T>)
    }

    #[inline]
    fn cached(id: TypeId, type_name: &str, probe: ProbeFn) -> &'static Schema {
        type Entry = Cell<Option<(TypeId, &'static Schema)>>;
        thread_local!(static RECENT: [Entry; RECENT_SCHEMAS] = const { [const { Cell::new(None) }; RECENT_SCHEMAS] });

        let mut hasher = TypeIdHasher(0);
        id.hash(&mut hasher);
        RECENT.with(|recent| {
            let entry = &recent[hasher.finish() as usize % RECENT_SCHEMAS];
            match entry.get() {
                Some((recent_id, schema)) if recent_id == id => schema,
                _ => {
                    let schema = Schema::shared(id, type_name, probe);
                    entry.set(Some((id, schema)));
                    schema
                }
            }
        })
    }

    #[cold]
    fn shared(id: TypeId, type_name: &str, probe: ProbeFn) -> &'static Schema {
        static SCHEMAS: RwLock<BTreeMap<TypeId, &'static Schema>> = RwLock::new(BTreeMap::new());
        if let Some(schema) = SCHEMAS.read().get(&id) {
            return schema;
        }
        // This runs the program's code, so the lock is not held.
        let nodes = if built_in::is_built_in(type_name) { Vec::new() } else { reader::read_nodes(probe) };
        let needs_round_trip = nodes.iter().any(|node| node.is_buffered || node.has_unknown_child());
        let schema = Schema {
            probe,
            needs_round_trip,
            may_lose_some: needs_round_trip || nodes.is_empty() || has_option_of_null(&nodes),
            nodes,
            built_in_nodes: OnceLock::new(),
            verified_variants: RwLock::default(),
            field_model: FieldModel::new(),
            layout: OnceLock::new(),
            list_layout: OnceLock::new(),
            verdicts: Mutex::default(),
        };
        SCHEMAS.write().entry(id).or_insert_with(|| Box::leak(Box::new(schema)))
    }

    /// False if postcard carries each value of this type, and no build can change its fields.
    #[inline]
    pub fn needs_check(&self) -> bool {
        self.nodes.first().is_some_and(|root| root.needs_check)
    }

    /// The layout that should follow an argument or a result of a task. A plain type gets none, since the task's
    /// signature names it.
    #[inline]
    pub fn layout(&self) -> Option<&[u8]> {
        if self.needs_check() { self.full_layout() } else { None }
    }

    /// The layout of any type, also of a plain one such as `u64`. `None` if it is too large.
    pub fn full_layout(&self) -> Option<&[u8]> {
        let nodes = self.all_nodes();
        self.layout.get_or_init(|| encode_layout(&Layout::of(nodes))).as_deref()
    }

    /// As [`layout`](Schema::layout), for a list of this type.
    pub fn list_layout(&self) -> Option<&[u8]> {
        let encode = || if self.needs_check() { encode_layout(&Layout::of_list(&self.nodes)) } else { None };
        self.list_layout.get_or_init(encode).as_deref()
    }

    /// The nodes, also those of a built-in type.
    fn all_nodes(&self) -> &[Node] {
        if !self.nodes.is_empty() {
            return &self.nodes;
        }
        self.built_in_nodes.get().unwrap_or_else(|| {
            // The type's code may decode values itself, so it does not run within the initialization.
            let nodes = reader::read_nodes(self.probe);
            self.built_in_nodes.get_or_init(|| nodes)
        })
    }

    /// Describes why this type would misread the values of a writer with this layout, if it would.
    pub fn find_conflict(&self, written: &[u8]) -> Option<String> {
        if self.full_layout() == Some(written) {
            return None;
        }
        let mut verdicts = self.verdicts.lock();
        if let Some(verdict) = verdicts.iter().find(|verdict| verdict.layout == written) {
            return verdict.conflict.clone();
        }
        let conflict = match Layout::decode(written) {
            Ok(layout) if written.len() <= LAYOUT_BYTES_MAX => layout.find_conflict(self.all_nodes()),
            _ => return Some("the layout that follows it is malformed".to_owned()),
        };
        if let Some(conflict) = &conflict {
            tracing::warn!(conflict, "refusing values of another type");
        }
        if verdicts.len() == VERDICTS_MAX {
            verdicts.remove(0);
        }
        verdicts.push(Verdict { layout: written.to_vec(), conflict: conflict.clone() });
        conflict
    }

    #[inline]
    pub(crate) fn child(&self, node: Option<&Node>, position: usize) -> Option<&Node> {
        self.nodes.get((*node?.children.get(position)?)? as usize)
    }
}

/// Returns whether one of these types is an `Option` whose content may be written as `null`.
fn has_option_of_null(nodes: &[Node]) -> bool {
    let content_of = |node: &Node| nodes.get((*node.children.first()?)? as usize);
    nodes.iter().filter(|node| node.kind == Kind::Option).any(|option| {
        // Newtypes may form a cycle.
        let mut contents = successors(content_of(option), |newtype| content_of(newtype)).take(nodes.len());
        let content = contents.find(|node| node.kind != Kind::Newtype);
        content.is_none_or(|node| matches!(node.kind, Kind::Option | Kind::Unit | Kind::Any))
    })
}

fn encode_layout(layout: &Layout) -> Option<Vec<u8>> {
    layout.encode().ok().filter(|bytes| bytes.len() <= LAYOUT_BYTES_MAX)
}

impl Node {
    /// The later elements of a long array do not count, since they have the type of the first.
    fn has_unknown_child(&self) -> bool {
        let probed = if self.kind == Kind::Tuple { ELEMENTS_MAX } else { usize::MAX };
        self.children.iter().take(probed).any(Option::is_none)
    }

    /// The position of the field or variant with this name, which is probably at `expected`.
    #[inline]
    pub(crate) fn position_of(&self, name: &str, expected: usize) -> Option<usize> {
        let has_name = |names: &&[&str]| names.iter().any(|known| std::ptr::eq(*known, name) || *known == name);
        if self.names.get(expected).is_some_and(has_name) {
            Some(expected)
        } else {
            self.names.iter().position(has_name)
        }
    }
}

/// A `TypeId` is a hash already.
struct TypeIdHasher(u64);

impl Hasher for TypeIdHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        self.0 = bytes.iter().fold(self.0, |hash, byte| hash.rotate_left(5) ^ u64::from(*byte));
    }

    fn write_u64(&mut self, number: u64) {
        self.0 ^= number;
    }
}
