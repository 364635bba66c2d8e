//! Formats a stage as one line, for `explain` and error messages.

use std::collections::HashSet;
use std::fmt::Write;

use starling_files::plain::shown_url;
use starling_kernels::{Instr, Op, Program, Reduction, Src};

use super::{Stage, StageOutput};
use crate::source::{Fused, Read, SourceKind};

/// The number of operations that are shown. The last ones reveal most about the result.
const SHOWN_MAX: usize = 6;

/// The longest text, in bytes.
const BYTES_MAX: usize = 240;

/// Builds the description of a stage.
#[derive(Default)]
struct StageText {
    /// The name of each source's result.
    names: Vec<String>,
    /// The operations so far, as `r0 = in0 * 2`.
    operations: Vec<String>,
    inputs: usize,
}

impl Stage {
    /// The paths or URLs of the files that tasks read, each once.
    pub(crate) fn files(&self) -> Vec<String> {
        let files = self.sources.iter().filter_map(|source| match &source.kind {
            SourceKind::File { file, .. } => Some(shown_url(file.path())),
            _ => None,
        });
        let mut seen = HashSet::new();
        files.filter(|file| seen.insert(file.clone())).collect()
    }

    /// The operations of a stage, such as `r0 = in0 * 2; sum(r0) over 0`.
    pub(crate) fn text(&self) -> String {
        let mut text = StageText::default();
        for source in &self.sources {
            let name = match &source.kind {
                SourceKind::Blocks { .. } | SourceKind::File { .. } => {
                    text.inputs += 1;
                    format!("in{}", text.inputs - 1)
                }
                SourceKind::Place { axis } => format!("index({axis})"),
                SourceKind::Random { .. } => "random".to_owned(),
                SourceKind::Fused(fused) => text.results(fused).pop().unwrap_or_default(),
                SourceKind::Arranged { input, .. } => format!("arranged({})", text.name(input)),
                SourceKind::Reshaped { input, .. } => format!("reshaped({})", text.name(input)),
                SourceKind::Concat { inputs, .. } => format!("concat of {}", inputs.len()),
            };
            text.names.push(name);
        }
        let output_text = match &self.output {
            // The last operation is shown, and is the result.
            StageOutput::Store { root } if text.operations.is_empty() => text.name(root).to_owned(),
            StageOutput::Store { .. } => String::new(),
            StageOutput::Reduce(spec) => {
                let mut output_text = format_reductions(&text.results(&spec.fused), &spec.reductions, &spec.axes);
                if let Some(groups) = &spec.groups {
                    // Writing to a string cannot fail.
                    let _ = write!(output_text, " in {} groups", groups.count);
                }
                output_text
            }
            StageOutput::Call(closure) => {
                let inputs: Vec<&str> = closure.inputs.iter().map(|(read, _)| text.name(read)).collect();
                format!("{}({})", closure.name, inputs.join(", "))
            }
        };
        let hidden = text.operations.len().saturating_sub(SHOWN_MAX);
        let mut parts: Vec<&str> = text.operations.iter().skip(hidden).map(String::as_str).collect();
        parts.extend(Some(output_text.as_str()).filter(|output_text| !output_text.is_empty()));
        let line = parts.join("; ");
        let cutoff = line.char_indices().map(|(offset, _)| offset).find(|offset| *offset >= BYTES_MAX);
        let line = cutoff.map_or_else(|| line.clone(), |output_text| format!("{}...", &line[..output_text]));
        if hidden > 0 { format!("{hidden} more; {line}") } else { line }
    }
}

/// The reductions of some values, such as `mean(r0), std(r0) over 0, 2`.
fn format_reductions(values: &[String], reductions: &[Reduction], axes: &[bool]) -> String {
    // Reductions by group share one value.
    let folds =
        values.iter().cycle().zip(reductions).map(|(value, reduction)| format!("{}({value})", reduction.name()));
    let mut text = folds.collect::<Vec<_>>().join(", ");
    if axes.contains(&false) {
        let axes = axes.iter().enumerate().filter(|(_, is_reduced)| **is_reduced).map(|(axis, _)| axis.to_string());
        // Writing to a string cannot fail.
        let _ = write!(text, " over {}", axes.collect::<Vec<_>>().join(", "));
    }
    text
}

impl StageText {
    fn name(&self, read: &Read) -> &str {
        self.names.get(read.source as usize).map_or("?", String::as_str)
    }

    /// Adds the operations of a program, and returns the names of its results.
    fn results(&mut self, fused: &Fused) -> Vec<String> {
        let first = self.operations.len();
        let program = &fused.program;
        for (index, instr) in program.code.iter().enumerate() {
            let value = self.operation(fused, first, instr);
            self.operations.push(format!("r{} = {value}", first + index));
        }
        program.outputs.iter().map(|output| self.value(fused, first, *output)).collect()
    }

    fn value(&self, fused: &Fused, first: usize, src: Src) -> String {
        let Program { constants, .. } = &fused.program;
        match src {
            Src::Input(index) => {
                fused.operands.get(usize::from(index)).map_or_else(String::new, |read| self.name(read).to_owned())
            }
            Src::Constant(index) => constants.get(usize::from(index)).map_or_else(String::new, ToString::to_string),
            Src::Value(index) => format!("r{}", first + usize::from(index)),
        }
    }

    fn operation(&self, fused: &Fused, first: usize, instr: &Instr) -> String {
        let [a, b, c] = instr.args.map(|arg| self.value(fused, first, arg));
        let operator = match instr.op {
            Op::Add => "+",
            Op::Sub => "-",
            Op::Mul => "*",
            Op::Div => "/",
            Op::FloorDiv => "//",
            Op::Rem => "%",
            Op::Pow => "**",
            Op::And => "&",
            Op::Or => "|",
            Op::Xor => "^",
            Op::Shl => "<<",
            Op::Shr => ">>",
            Op::Eq => "==",
            Op::Ne => "!=",
            Op::Lt => "<",
            Op::Le => "<=",
            Op::Gt => ">",
            Op::Ge => ">=",
            Op::Neg => return format!("-{a}"),
            Op::Select => return format!("where({a}, {b}, {c})"),
            Op::Cast(dtype) => return format!("{dtype}({a})"),
            op => {
                let name = format!("{op:?}").to_lowercase();
                return if op.arity() == 2 { format!("{name}({a}, {b})") } else { format!("{name}({a})") };
            }
        };
        format!("{a} {operator} {b}")
    }
}
