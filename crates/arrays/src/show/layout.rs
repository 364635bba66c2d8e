//! Lays out formatted elements in rows and brackets, as NumPy does.

/// The width of a line in characters.
const LINE: usize = 75;

/// The formatted elements of an array, and its shape.
pub(super) struct Layout<'a> {
    /// One string per element, in C order.
    words: Vec<String>,
    shape: &'a [usize],
    /// True for each axis that is summarized with `...` after its first `edge` elements.
    is_cut: &'a [bool],
    edge: usize,
}

impl<'a> Layout<'a> {
    pub(super) fn new(words: Vec<String>, shape: &'a [usize], is_cut: &'a [bool], edge: usize) -> Layout<'a> {
        Layout { words, shape, is_cut, edge }
    }

    /// Formats the array, which must have at least one axis and one element.
    pub(super) fn text(&self) -> String {
        self.part(0, &self.words)
    }

    /// Formats the subarray whose first axis is `axis`.
    fn part(&self, axis: usize, words: &[String]) -> String {
        let behind = self.shape.len() - axis - 1;
        if behind == 0 {
            return format!("[{}]", self.row(axis, words));
        }
        let parts = words.chunks(words.len() / self.shape[axis]).map(|words| self.part(axis + 1, words));
        let parts = self.with_dots(axis, parts.collect());
        // Each outer axis adds one blank line between its subarrays.
        format!("[{}]", parts.join(&format!("{}{}", "\n".repeat(behind), " ".repeat(axis + 1))))
    }

    /// Formats the last axis, with line wrapping.
    fn row(&self, axis: usize, words: &[String]) -> String {
        let (indent, width) = (axis + 1, LINE - (axis + 1).min(LINE));
        let mut lines = vec![String::new()];
        for word in self.with_dots(axis, words.to_vec()) {
            match lines.last_mut() {
                Some(line) if line.is_empty() => *line = word,
                Some(line) if indent + line.len() + 1 + word.len() <= width => *line += &format!(" {word}"),
                _ => lines.push(word),
            }
        }
        let last = lines.len() - 1;
        for line in &mut lines[..last] {
            line.truncate(line.trim_end().len());
        }
        lines.join(&format!("\n{}", " ".repeat(indent)))
    }

    fn with_dots(&self, axis: usize, mut parts: Vec<String>) -> Vec<String> {
        if self.is_cut[axis] {
            parts.insert(self.edge, "...".to_owned());
        }
        parts
    }
}
