//! The layout of a type as it follows a value to its reader, and its comparison with the reader's type.
//!
//! Only a difference that gives the reader another value is a conflict. So a field may be renamed, a number may be
//! widened, fields may be wrapped in a struct, and variants may be added at the end. A renamed variant needs an alias,
//! since nothing else tells it from a replaced one.

use std::collections::HashSet;

use serde::{Deserialize, Serialize};

use crate::schema::Node;

/// The largest number of types that one comparison looks at. It finds no conflict beyond them.
const STEPS_MAX: usize = 100_000;

/// A schema with hashes in place of its names.
#[derive(Serialize, Deserialize)]
pub(crate) struct Layout {
    root: u32,
    nodes: Vec<LayoutNode>,
    /// False in a layout of 0.5.0, which has no subkinds. Its values stay readable as any type whose bytes agree.
    #[serde(skip)]
    is_exact: bool,
}

#[derive(Serialize, Deserialize)]
struct LayoutNode {
    kind: Kind,
    /// The subkinds are encoded behind the whole layout, where 0.5.0 does not look.
    #[serde(skip)]
    subkind: Option<Subkind>,
    names: Vec<Vec<NameHash>>,
    children: Vec<Option<u32>>,
}

/// What postcard writes for a type, without the types inside it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Kind {
    /// The type asks the format what comes next, which postcard cannot tell.
    Any,
    Unit,
    Byte,
    SignedByte,
    Unsigned,
    Signed,
    Float32,
    Float64,
    Bytes,
    Option,
    Seq,
    Map,
    Newtype,
    Tuple,
    Struct,
    Enum,
}

/// Tells apart the types of one [`Kind`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Subkind {
    Bool,
    Char,
    String,
    /// Starling's `Buffer`, whose bytes may be out of band.
    Buffer,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct NameHash([u8; 3]);

impl NameHash {
    /// FNV-1a gives the same hash in every build.
    fn of(name: &str) -> NameHash {
        let hash = name.bytes().fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
        let [first, second, third, _] = (hash ^ (hash >> 24)).to_le_bytes();
        NameHash([first, second, third])
    }
}

impl Kind {
    /// Returns whether postcard writes only the types inside it, one after the other.
    fn is_record(self) -> bool {
        matches!(self, Kind::Unit | Kind::Newtype | Kind::Tuple | Kind::Struct)
    }

    /// Names such a type in an error.
    fn describe(self, subkind: Option<Subkind>) -> &'static str {
        match (self, subkind) {
            (_, Some(Subkind::Bool)) => "a `bool`",
            (_, Some(Subkind::Char)) => "a `char`",
            (_, Some(Subkind::String)) => "a string",
            (_, Some(Subkind::Buffer)) => "a `Buffer`",
            (Kind::Byte, None) => "a `u8`",
            (Kind::SignedByte, None) => "an `i8`",
            (Kind::Unsigned, None) => "an unsigned integer",
            (Kind::Signed, None) => "a signed integer",
            (Kind::Float32, None) => "an `f32`",
            (Kind::Float64, None) => "an `f64`",
            (Kind::Bytes, None) => "bytes",
            (Kind::Option, None) => "an `Option`",
            (Kind::Seq, None) => "a list",
            (Kind::Map, None) => "a map",
            (Kind::Enum, None) => "an enum",
            (Kind::Any | Kind::Unit | Kind::Newtype | Kind::Tuple | Kind::Struct, None) => "another type",
        }
    }
}

impl Layout {
    pub(crate) fn of(nodes: &[Node]) -> Layout {
        let hashes = |aliases: &&[&str]| aliases.iter().map(|name| NameHash::of(name)).collect();
        let convert = |node: &Node| LayoutNode {
            kind: node.kind,
            subkind: node.subkind,
            names: node.names.iter().map(hashes).collect(),
            children: node.children.clone(),
        };
        Layout { root: 0, nodes: nodes.iter().map(convert).collect(), is_exact: true }
    }

    /// The layout of a list of the type.
    pub(crate) fn of_list(nodes: &[Node]) -> Layout {
        let mut layout = Layout { root: nodes.len() as u32, ..Layout::of(nodes) };
        layout.nodes.push(LayoutNode { kind: Kind::Seq, subkind: None, names: Vec::new(), children: vec![Some(0)] });
        layout
    }

    pub(crate) fn encode(&self) -> postcard::Result<Vec<u8>> {
        let subkinds = self.nodes.iter().enumerate().filter_map(|(index, node)| Some((index, node.subkind?)));
        postcard::to_stdvec(&(self, Vec::from_iter(subkinds)))
    }

    pub(crate) fn decode(bytes: &[u8]) -> postcard::Result<Layout> {
        let (mut layout, rest) = postcard::take_from_bytes::<Layout>(bytes)?;
        layout.is_exact = !rest.is_empty();
        if layout.is_exact {
            for (index, subkind) in postcard::from_bytes::<Vec<(usize, Subkind)>>(rest)? {
                layout.nodes.get_mut(index).ok_or(postcard::Error::DeserializeBadEncoding)?.subkind = Some(subkind);
            }
        }
        Ok(layout)
    }

    /// Describes why a reader with these nodes would misread values of this layout, if it would.
    pub(crate) fn find_conflict(&self, reader: &[Node]) -> Option<String> {
        let mut comparison = Comparison { writer: self, reader, pending: Vec::new(), seen: HashSet::new(), steps: 0 };
        comparison.schedule(&[Some(self.root)], &[Some(0)], true, "the value");
        while let Some(run) = comparison.pending.pop() {
            if let Err(conflict) = comparison.compare(run) {
                return Some(conflict);
            }
        }
        None
    }
}

struct Comparison<'a> {
    writer: &'a Layout,
    reader: &'a [Node],
    pending: Vec<Run>,
    seen: HashSet<Run>,
    steps: usize,
}

/// Types that are written one after the other, and those that are read from their bytes. The next ones are last.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Run {
    written: Vec<Option<u32>>,
    read: Vec<Option<u32>>,
    /// True if nothing follows, so that further written types do no harm.
    is_last: bool,
    /// The closest named type around it.
    owner: &'static str,
}

impl Comparison<'_> {
    fn schedule(&mut self, written: &[Option<u32>], read: &[Option<u32>], is_last: bool, owner: &'static str) {
        let reversed = |types: &[Option<u32>]| types.iter().rev().copied().collect();
        let run = Run { written: reversed(written), read: reversed(read), is_last, owner };
        self.steps += written.len();
        if self.steps < STEPS_MAX && self.seen.insert(run.clone()) {
            self.pending.push(run);
        }
    }

    fn compare(&mut self, mut run: Run) -> Result<(), String> {
        let (writer, reader) = (self.writer, self.reader);
        let fields_differ = |owner| Err(format!("the fields of {owner} differ from those that were written"));
        while self.steps < STEPS_MAX {
            self.steps += 1;
            let written = run.written.last().map(|index| writer.nodes.get((*index)? as usize));
            let read = run.read.last().map(|index| reader.get((*index)? as usize));
            match (written, read) {
                (None, None) => break,
                (Some(_), None) if run.is_last => break,
                // Nothing tells where an unknown type ends, unless both sides have as many types left.
                (Some(None), _) | (_, Some(None)) if run.written.len() != run.read.len() => break,
                (Some(None), _) | (_, Some(None)) => drop((run.written.pop(), run.read.pop())),
                (Some(Some(written)), Some(Some(read))) if written.kind.is_record() && read.kind.is_record() => {
                    run.owner = read.name.unwrap_or(run.owner);
                    check_positions(written, read, run.owner)?;
                    if writer.is_exact && have_other_lengths(written, read) {
                        return fields_differ(run.owner);
                    }
                    self.expand(&mut run.written, &written.children);
                    self.expand(&mut run.read, &read.children);
                }
                (Some(Some(written)), _) if written.kind.is_record() => {
                    // A reader that expects a single value must not get the first of several fields.
                    run.is_last &= !writer.is_exact || written.children.len() <= 1;
                    self.expand(&mut run.written, &written.children);
                }
                (_, Some(Some(read))) if read.kind.is_record() => self.expand(&mut run.read, &read.children),
                (Some(Some(written)), Some(Some(read))) => {
                    run.written.pop();
                    run.read.pop();
                    let (is_last, owner) = (run.is_last && run.read.is_empty(), read.name.unwrap_or(run.owner));
                    if !self.have_same_encoding(written, read, is_last, owner)? {
                        let (written, read) =
                            (written.kind.describe(written.subkind), read.kind.describe(read.subkind));
                        return fields_differ(run.owner).map_err(|text| format!("{text}: {written} is read as {read}"));
                    }
                }
                (Some(Some(_)), None) | (None, Some(Some(_))) => return fields_differ(run.owner),
            }
        }
        Ok(())
    }

    /// Replaces the next type of a run by the types inside it.
    fn expand(&mut self, types: &mut Vec<Option<u32>>, children: &[Option<u32>]) {
        types.pop();
        types.extend(children.iter().rev());
        self.steps += children.len();
    }

    /// Compares two types that are no records, and schedules the types inside them.
    fn have_same_encoding(
        &mut self,
        written: &LayoutNode,
        read: &Node,
        is_last: bool,
        owner: &'static str,
    ) -> Result<bool, String> {
        use Kind::{Any, Byte, Bytes, Enum, Map, Seq, Unsigned};
        match (written.kind, read.kind) {
            (Enum, Enum) => {
                check_positions(written, read, owner)?;
                check_variant_names(written, read, owner)?;
                for (written, read) in written.children.iter().zip(&read.children) {
                    self.schedule(&[*written], &[*read], is_last, owner);
                }
            }
            (Kind::Option, Kind::Option) => self.schedule(&written.children, &read.children, is_last, owner),
            (Seq | Map, Seq | Map) => self.schedule(&written.children, &read.children, false, owner),
            (Any, _) | (_, Any) => {}
            _ if self.writer.is_exact => return Ok((written.kind, written.subkind) == (read.kind, read.subkind)),
            // These may stand for each other, as a list of bytes does for a string.
            (Bytes, Seq) | (Seq, Bytes) => {}
            (Enum, Byte | Unsigned | Kind::Option) | (Byte | Unsigned | Kind::Option, Enum) => {}
            (written, read) => return Ok(written == read),
        }
        Ok(true)
    }
}

/// Returns whether both types are tuples or arrays, and one has more elements.
fn have_other_lengths(written: &LayoutNode, read: &Node) -> bool {
    let are_tuples = written.kind == Kind::Tuple && read.kind == Kind::Tuple && read.name.is_none();
    are_tuples && written.children.len() != read.children.len()
}

/// Returns whether the writer and the reader have a name or an alias in common.
fn share_name(hashes: &[NameHash], aliases: &[&str]) -> bool {
    aliases.iter().any(|name| hashes.contains(&NameHash::of(name)))
}

/// Fails if the reader has another variant than the writer at one position.
fn check_variant_names(written: &LayoutNode, read: &Node, owner: &str) -> Result<(), String> {
    match written.names.iter().zip(&read.names).find(|(hashes, aliases)| !share_name(hashes, aliases)) {
        Some((_, aliases)) => Err(format!(
            "`{}` has replaced another variant of {owner}: if that was only renamed, add its name as a `#[serde(alias)]`",
            aliases.join("` or `")
        )),
        None => Ok(()),
    }
}

/// Fails if the reader has a field or variant of the writer at another position.
fn check_positions(written: &LayoutNode, read: &Node, owner: &str) -> Result<(), String> {
    for (position, hashes) in written.names.iter().enumerate() {
        if read.names.get(position).is_some_and(|aliases| share_name(hashes, aliases)) {
            continue;
        }
        if let Some(aliases) = read.names.iter().find(|aliases| share_name(hashes, aliases)) {
            return Err(format!("`{}` has moved within {owner}", aliases.join("` or `")));
        }
    }
    Ok(())
}
