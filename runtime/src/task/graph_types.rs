//! Compares the types of a graph's outputs with the types as which their names are read.

use std::collections::HashMap;

use crate::value::{CodecError, OutputType};

/// The types that a graph's tasks return, and those that they expect of each other.
#[derive(Debug, Default)]
pub struct GraphTypes {
    outputs: HashMap<String, OutputType>,
    /// The arguments that name a task.
    reads: Vec<(String, OutputType)>,
}

impl GraphTypes {
    pub(super) fn add_output(&mut self, name: String, output: Option<OutputType>) {
        self.outputs.extend(output.map(|output| (name, output)));
    }

    pub(super) fn add_read(&mut self, name: &str, expected: Option<OutputType>) {
        self.reads.extend(expected.map(|expected| (name.to_owned(), expected)));
    }

    /// The type that the task of this name returns, if it is known.
    pub fn output(&self, name: &str) -> Option<OutputType> {
        self.outputs.get(name).copied()
    }

    /// Fails if a task would misread the output of another.
    pub fn check_arguments(&self) -> Result<(), CodecError> {
        self.reads.iter().try_for_each(|(name, expected)| self.check_read(name, *expected))
    }

    /// Fails if the output of this name would be misread as `expected`.
    pub fn check_read(&self, name: &str, expected: OutputType) -> Result<(), CodecError> {
        let Some(output) = self.output(name).filter(|output| output.name() != expected.name()) else { return Ok(()) };
        let Some(layout) = output.layout() else { return Ok(()) };
        expected.check_reads(&format_args!("the output of the graph's task {name}"), output.name(), layout)
    }
}
