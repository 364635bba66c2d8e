//! Task graph visualization, as Graphviz DOT or SVG.
//!
//! Tasks are boxes, existing values are ellipses, and edges follow the data flow. Files are written atomically.

use std::collections::{BTreeSet, HashMap};
use std::fmt::Write;
use std::path::{Path, PathBuf};

use starling_core::graph::GraphInput;

use super::future::ClientError;
use super::graph::Graph;
use crate::whole_file;

/// The maximum size of a layout: the tasks, plus one for each rank that an edge crosses. More would take many seconds.
#[cfg(feature = "visualize")]
const LAYOUT_NODES_MAX: usize = 1_500;

/// The number of characters of a name that are shown.
const TITLE_CHARS_MAX: usize = 60;

/// Errors of drawing a graph. No file is left of it.
#[derive(Debug, thiserror::Error)]
pub enum DrawError {
    /// The file's extension names no known format.
    #[error("{} has no known extension: use .svg, or .dot for Graphviz", .0.display())]
    UnknownFormat(PathBuf),
    /// The graph is too large for the built-in layout.
    #[error(
        "a graph of {tasks} tasks and {arrows} edges is too large to be drawn here: write a .dot file, for Graphviz's \
         sfdp"
    )]
    TooLarge {
        /// The number of its tasks.
        tasks: usize,
        /// The number of its edges.
        arrows: usize,
    },
    /// The graph has a cycle, so it has no topological order.
    #[error("the graph has a cycle and cannot be drawn as .svg: write a .dot file to see it")]
    Cyclic,
    /// The library that arranges the graph has failed, which is a fault of the library.
    #[error("the graph could not be laid out: write a .dot file, and draw it with Graphviz")]
    Layout,
    /// This program was built without the feature `visualize`.
    #[error("this binary was built without the feature `visualize`: write a .dot file, or build it with the feature")]
    NotBuilt,
    /// A call of the graph is invalid.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The file could not be written.
    #[error("{} could not be written: {source}", .path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: std::io::Error,
    },
}

/// The nodes and edges of a diagram.
struct Diagram {
    nodes: Vec<DiagramNode>,
    /// The distinct edges, from dependency to dependent.
    arrows: BTreeSet<(usize, usize)>,
}

struct DiagramNode {
    title: String,
    /// True for a task of the graph; false for a value that exists already, or is missing.
    is_task: bool,
}

impl Graph {
    /// Writes a diagram of the graph to this file: SVG for `.svg`, and Graphviz DOT for `.dot` and `.gv`. A graph of
    /// a few hundred tasks may take a second.
    ///
    /// # Errors
    /// [`DrawError::TooLarge`] for an SVG of more than about a thousand tasks, or fewer with many edges: write `.dot`.
    pub fn visualize(&self, path: impl AsRef<Path>) -> Result<(), DrawError> {
        let path = path.as_ref();
        let text = match path.extension().and_then(|extension| extension.to_str()) {
            Some("svg") => self.to_svg()?,
            Some("dot" | "gv") => self.to_dot(),
            _ => return Err(DrawError::UnknownFormat(path.to_owned())),
        };
        whole_file::write(path, text.as_bytes()).map_err(|source| DrawError::Io { path: path.to_owned(), source })
    }

    /// The graph in Graphviz's DOT language.
    pub fn to_dot(&self) -> String {
        let Diagram { nodes, arrows } = self.diagram();
        let mut dot = "digraph {\n  node [shape=box, style=rounded, fontname=\"sans-serif\"];\n".to_owned();
        for (index, node) in nodes.iter().enumerate() {
            let shape = if node.is_task { "" } else { ", shape=ellipse" };
            // Writing to a string does not fail.
            let _ = writeln!(dot, "  n{index} [label=\"{}\"{shape}];", escape_dot(&node.title));
        }
        for (from, to) in arrows {
            let _ = writeln!(dot, "  n{from} -> n{to};");
        }
        dot.push_str("}\n");
        dot
    }

    fn diagram(&self) -> Diagram {
        let tasks = self.tasks();
        let titles = self.titles();
        let mut index_of: HashMap<GraphInput, usize> =
            tasks.iter().enumerate().map(|(index, task)| (GraphInput::Key(task.key.to_owned()), index)).collect();
        let title = |task: &starling_core::graph::GraphTask<'_>| {
            titles.get(task.key).cloned().unwrap_or_else(|| {
                let function = self.name_of(task.kind);
                if function == task.key {
                    function.to_owned()
                } else {
                    format!("{}\n{function}", truncate_title(task.key))
                }
            })
        };
        let mut nodes: Vec<DiagramNode> =
            tasks.iter().map(|task| DiagramNode { title: truncate_title(&title(task)), is_task: true }).collect();
        let mut arrows = BTreeSet::new();
        for (to, task) in tasks.iter().enumerate() {
            for input in task.inputs {
                let from = *index_of.entry(input.clone()).or_insert_with(|| {
                    let title = match input {
                        GraphInput::Key(key) => format!("{} is missing", truncate_title(key)),
                        GraphInput::Submitted(index) => format!("future {index}"),
                    };
                    nodes.push(DiagramNode { title, is_task: false });
                    nodes.len() - 1
                });
                arrows.insert((from, to));
            }
        }
        Diagram { nodes, arrows }
    }

    #[cfg(not(feature = "visualize"))]
    fn to_svg(&self) -> Result<String, DrawError> {
        Err(DrawError::NotBuilt)
    }

    /// The graph as a picture in SVG.
    #[cfg(feature = "visualize")]
    fn to_svg(&self) -> Result<String, DrawError> {
        let diagram = self.diagram();
        let too_large = DrawError::TooLarge { tasks: self.len(), arrows: diagram.arrows.len() };
        if diagram.nodes.len() > LAYOUT_NODES_MAX {
            return Err(too_large);
        }
        let node_ranks = diagram.ranks().ok_or(DrawError::Cyclic)?;
        let crossings: usize = diagram.arrows.iter().map(|(from, to)| node_ranks[*to] - node_ranks[*from] - 1).sum();
        if diagram.nodes.len() + crossings > LAYOUT_NODES_MAX {
            return Err(too_large);
        }
        // A failed assertion in the layout library must not crash the user's program.
        std::panic::catch_unwind(|| svg::draw(&diagram)).map_err(|_| DrawError::Layout)
    }
}

#[cfg(feature = "visualize")]
impl Diagram {
    /// The rank of each node, which is the length of the longest path to it; `None` if there is a cycle.
    fn ranks(&self) -> Option<Vec<usize>> {
        let mut in_degrees = vec![0_usize; self.nodes.len()];
        let mut successors = vec![Vec::new(); self.nodes.len()];
        for (from, to) in &self.arrows {
            in_degrees[*to] += 1;
            successors[*from].push(*to);
        }
        let mut node_ranks = vec![0; self.nodes.len()];
        let mut ready: Vec<usize> = (0..self.nodes.len()).filter(|node| in_degrees[*node] == 0).collect();
        let mut count = 0;
        while let Some(from) = ready.pop() {
            count += 1;
            for &to in &successors[from] {
                node_ranks[to] = node_ranks[to].max(node_ranks[from] + 1);
                in_degrees[to] -= 1;
                if in_degrees[to] == 0 {
                    ready.push(to);
                }
            }
        }
        (count == self.nodes.len()).then_some(node_ranks)
    }
}

#[cfg(feature = "visualize")]
mod svg {
    use layout::backends::svg::SVGWriter;
    use layout::core::base::Orientation;
    use layout::core::geometry::{Point, get_size_for_str};
    use layout::core::style::StyleAttr;
    use layout::std_shapes::shapes::{Arrow, Element, ShapeKind};
    use layout::topo::layout::VisualGraph;

    use super::Diagram;

    pub(super) fn draw(diagram: &Diagram) -> String {
        let orientation = Orientation::TopToBottom;
        let mut graph = VisualGraph::new(orientation);
        let mut handles = Vec::with_capacity(diagram.nodes.len());
        for node in &diagram.nodes {
            let style = StyleAttr::simple();
            let size = get_size_for_str(&node.title, style.font_size);
            let shape = if node.is_task { ShapeKind::new_box(&node.title) } else { ShapeKind::new_circle(&node.title) };
            let size = Point::new(size.x + 20., size.y + 16.);
            handles.push(graph.add_node(Element::create(shape, style, orientation, size)));
        }
        for (from, to) in &diagram.arrows {
            graph.add_edge(Arrow::simple(""), handles[*from], handles[*to]);
        }
        let mut writer = SVGWriter::new();
        // The layout does not take a graph without tasks.
        if !handles.is_empty() {
            graph.do_it(false, false, false, &mut writer);
        }
        writer.finalize()
    }
}

/// Truncates a name, and removes unprintable characters.
fn truncate_title(name: &str) -> String {
    let is_shown = |char: &char| !char.is_control() || *char == '\n';
    let mut shown: String = name.chars().filter(is_shown).take(TITLE_CHARS_MAX).collect();
    if name.chars().filter(is_shown).nth(TITLE_CHARS_MAX).is_some() {
        shown.push('…');
    }
    shown
}

fn escape_dot(text: &str) -> String {
    text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

#[cfg(test)]
#[path = "draw_tests.rs"]
mod tests;
