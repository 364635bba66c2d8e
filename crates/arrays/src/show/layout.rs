//! Lays out formatted elements in rows and brackets, as NumPy does.

/// The width of a line in characters.
const LINE_WIDTH: usize = 75;

/// The formatted elements of an array, and its shape.
pub(super) struct Layout<'a> {
    /// One string per element, in C order.
    items: Vec<String>,
    shape: &'a [usize],
    /// True for each axis that is summarized with `...` after its first `edge` elements.
    is_summarized: &'a [bool],
    edge: usize,
}

impl<'a> Layout<'a> {
    pub(super) fn new(items: Vec<String>, shape: &'a [usize], is_summarized: &'a [bool], edge: usize) -> Layout<'a> {
        Layout { items, shape, is_summarized, edge }
    }

    /// Formats the array, which must have at least one axis and one element.
    pub(super) fn text(&self) -> String {
        self.format_subarray(0, &self.items)
    }

    /// Formats the subarray whose first axis is `axis`.
    fn format_subarray(&self, axis: usize, items: &[String]) -> String {
        let inner_axes = self.shape.len() - axis - 1;
        if inner_axes == 0 {
            return format!("[{}]", self.format_row(axis, items));
        }
        let parts = items.chunks(items.len() / self.shape[axis]).map(|items| self.format_subarray(axis + 1, items));
        let parts = self.insert_ellipsis(axis, parts.collect());
        // Each outer axis adds one blank line between its subarrays.
        format!("[{}]", parts.join(&format!("{}{}", "\n".repeat(inner_axes), " ".repeat(axis + 1))))
    }

    /// Formats the last axis, with line wrapping.
    fn format_row(&self, axis: usize, items: &[String]) -> String {
        let (indent, width) = (axis + 1, LINE_WIDTH - (axis + 1).min(LINE_WIDTH));
        let mut lines = vec![String::new()];
        for item in self.insert_ellipsis(axis, items.to_vec()) {
            match lines.last_mut() {
                Some(line) if line.is_empty() => *line = item,
                Some(line) if indent + line.len() + 1 + item.len() <= width => *line += &format!(" {item}"),
                _ => lines.push(item),
            }
        }
        let last = lines.len() - 1;
        for line in &mut lines[..last] {
            line.truncate(line.trim_end().len());
        }
        lines.join(&format!("\n{}", " ".repeat(indent)))
    }

    fn insert_ellipsis(&self, axis: usize, mut parts: Vec<String>) -> Vec<String> {
        if self.is_summarized[axis] {
            parts.insert(self.edge, "...".to_owned());
        }
        parts
    }
}
