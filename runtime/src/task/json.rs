//! Calls a task by name from outside the program, with its arguments and result in JSON.
//!
//! `#[task]` generates a JSON conversion function for each parameter and for the result; the remaining code is shared
//! by all tasks. Closures have no conversions, since their name is a source location, nor do tasks with `json = false`.

use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Deserializer;

use super::{Call, TaskDef, Tasks};
use crate::deep;
use crate::suggest::distance_if_near;
use crate::value::{self, CodecError, Data, Encoded, OutputType, TaskOutput, Value};

/// The number of names that an error lists.
const LISTED_NAMES_MAX: usize = 8;

/// The number of characters of an argument that an error shows.
const ARGUMENT_CHARS_MAX: usize = 60;

/// The functions for calls of a task with arguments in JSON. Written by the macro.
pub struct JsonEntry {
    /// The parameters of the task.
    pub parameters: &'static [JsonParameter],
    /// Writes its result as JSON.
    pub show: fn(&Value) -> Result<String, JsonResultError>,
    /// The type of its result.
    pub output: Option<OutputType>,
}

impl JsonEntry {
    /// The entry of a task that returns a `T`.
    pub const fn new<T: Data>(parameters: &'static [JsonParameter]) -> JsonEntry {
        JsonEntry { parameters, show: show_json::<T>, output: T::TYPE }
    }
}

/// A parameter of a task. Written by the macro.
pub struct JsonParameter {
    /// The parameter's name.
    pub name: &'static str,
    /// The parameter's type, as written in the source.
    pub written: &'static str,
    /// Encodes the argument that this JSON text stands for.
    pub encode: fn(&str) -> Result<Encoded, JsonArgumentError>,
}

/// Errors of reading an argument from JSON.
#[derive(Debug, thiserror::Error)]
pub enum JsonArgumentError {
    /// The text is not JSON, or that of another type.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// The value cannot be sent to a task.
    #[error(transparent)]
    Codec(#[from] CodecError),
}

/// Errors of writing a result as JSON. The result itself can still be used.
#[derive(Debug, thiserror::Error)]
pub enum JsonResultError {
    /// JSON cannot express the value, such as a map whose keys are not strings, numbers or booleans.
    #[error("a value of type {type_name} cannot be written as JSON: {source}")]
    Json {
        /// The Rust type.
        type_name: &'static str,
        /// The serializer's error.
        source: serde_json::Error,
    },
    /// The value is not of the type that the task returns.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// The task's results cannot be written as JSON.
    #[error("the results of {task} cannot be written as JSON")]
    NotByJson {
        /// The task's name.
        task: &'static str,
    },
}

/// Errors of making a call from a name and arguments in JSON. Nothing was submitted.
#[derive(Debug, thiserror::Error)]
pub enum JsonCallError {
    /// The program has no task of this name, nor one whose path ends in it.
    #[error("this binary has no task {name}: {}", format_suggestion(.known))]
    NoSuchTask {
        /// The name.
        name: String,
        /// The names that may have been meant, the nearest first; empty if no task of the program can be called by
        /// name.
        known: Vec<&'static str>,
    },
    /// Several tasks have paths that end in this name.
    #[error("{name} may be any of {}: use a longer part of its path", format_names(.matching))]
    AmbiguousTask {
        /// The name.
        name: String,
        /// The tasks that match.
        matching: Vec<&'static str>,
    },
    /// The task has a parameter or a result that cannot be written as JSON.
    #[error("{task} cannot be called by its name: it has a parameter or a result that cannot be written as JSON")]
    NotByJson {
        /// The task's name.
        task: &'static str,
    },
    /// The text is not a JSON array.
    #[error("the arguments of {call} are not a JSON array, such as [\"a.txt\", 3]: {problem}")]
    NoArray {
        /// The task, with its parameters.
        call: String,
        /// The problem.
        problem: ArrayProblem,
    },
    /// There are too many arguments, or too few.
    #[error("{call} takes {takes} argument{}, not {given}", if *.takes == 1 { "" } else { "s" })]
    Count {
        /// The task, with its parameters.
        call: String,
        /// The number of arguments that the task takes.
        takes: usize,
        /// The number of arguments that were given.
        given: usize,
    },
    /// An argument does not have its parameter's type.
    #[error("argument {position} of {call} is {given}, which is not a valid {written}: {source}")]
    Argument {
        /// The task, with its parameters.
        call: String,
        /// The position of the argument, from 1.
        position: usize,
        /// The argument, truncated if it is long.
        given: String,
        /// The parameter's type.
        written: &'static str,
        /// The problem.
        source: JsonArgumentError,
    },
}

/// Problems of a string that should be a JSON array.
#[derive(Debug, thiserror::Error)]
pub enum ArrayProblem {
    /// The text begins with something else.
    #[error("it does not begin with [")]
    NoOpeningBracket,
    /// An element is not JSON.
    #[error("element {position}: {source}")]
    Element {
        /// The position of the element, from 1.
        position: usize,
        /// The problem.
        source: serde_json::Error,
    },
    /// The text ends before the array does.
    #[error("it has no ] at its end")]
    Unfinished,
    /// An element is followed by neither a comma nor `]`.
    #[error("after element {0} comes neither a comma nor ]")]
    NoSeparator(usize),
    /// Something follows after the end of the array.
    #[error("something follows after its end")]
    Trailing,
}

/// Advice on a name that no task has.
fn format_suggestion(known: &[&'static str]) -> String {
    if known.is_empty() {
        return "it has none that can be called by name; run a program of yours that has tasks and calls \
                starling::main()"
            .to_owned();
    }
    format!("did you mean {}?", format_names(known))
}

fn format_names(names: &[&'static str]) -> String {
    let more = names.len().saturating_sub(LISTED_NAMES_MAX);
    let mut list = names[..names.len() - more].join(", ");
    if more > 0 {
        list += &format!(" and {more} more");
    }
    list
}

/// Encodes the `T` that this JSON text stands for. The macro names this function for each parameter.
pub fn encode_json<T: Data>(text: &str) -> Result<Encoded, JsonArgumentError> {
    let argument: T = from_json(text)?;
    Ok(Encoded::checked::<T, T>(&argument)?)
}

fn from_json<T: DeserializeOwned>(text: &str) -> Result<T, serde_json::Error> {
    value::with_in_band_buffers(|| serde_json::from_str(text))
}

/// Writes a value that is a `T` as JSON. The macro names this function for each result. A [`Buffer`](value::Buffer) and
/// [`Parts`](crate::parts::Parts) become their sizes, and a number that is not finite becomes `null`.
fn show_json<T: Data>(value: &Value) -> Result<String, JsonResultError> {
    // This stack is as large as the one for which the codec limits the depth of values.
    deep::on_deep_stack(u64::MAX, || {
        let result = value.get::<T>()?;
        value::with_buffer_lengths(|| serde_json::to_string(&*result))
            .map_err(|source| JsonResultError::Json { type_name: std::any::type_name::<T>(), source })
    })
}

impl TaskDef {
    /// Writes a result of the task as JSON, on one line. A [`Buffer`](value::Buffer) and [`Parts`](crate::parts::Parts)
    /// become their sizes, and a number that is not finite becomes `null`.
    ///
    /// # Errors
    /// If JSON cannot express the value, or it is not a result of this task.
    pub fn show(&self, result: &Value) -> Result<String, JsonResultError> {
        let entry = self.json.as_ref().ok_or(JsonResultError::NotByJson { task: self.name })?;
        (entry.show)(result)
    }

    /// The task with its parameters, such as `crate::count(path: &str, n: u64)`; without them if it cannot be called by
    /// name.
    fn display_signature(&self) -> String {
        let Some(entry) = &self.json else { return self.name.to_owned() };
        let parameters =
            entry.parameters.iter().map(|JsonParameter { name, written, .. }| format!("{name}: {written}"));
        format!("{}({})", self.name, parameters.collect::<Vec<_>>().join(", "))
    }
}

impl Call<Value> {
    /// A call of the task with this name, with the arguments in a JSON array. The name is the function's path, or an
    /// unambiguous suffix of it. The type of the output is not known here: see
    /// [`Future::value`](super::Future::value) and [`TaskDef::show`].
    ///
    /// ```
    /// # use starling_runtime::task::Call;
    /// #[starling_macros::task(crate = starling_runtime)]
    /// fn repeat(text: &str, times: usize) -> String {
    ///     text.repeat(times)
    /// }
    ///
    /// let call = Call::from_json("repeat", r#"["la", 3]"#)?;
    /// assert_eq!(call.def().signature, "(&str,usize,)->String");
    /// assert!(Call::from_json("repeat", r#"["la"]"#).is_err());
    /// # Ok::<(), starling_runtime::task::JsonCallError>(())
    /// ```
    ///
    /// # Errors
    /// If there is no such task or more than one, or if the arguments are not those that it takes.
    pub fn from_json(name: &str, args: &str) -> Result<Call<Value>, JsonCallError> {
        parse_call(Tasks::linked().find(name)?, args)
    }
}

impl Tasks {
    /// Finds a task by its path, or by a suffix that is unambiguous among the tasks callable by name.
    ///
    /// # Errors
    /// If there is no such task, or more than one.
    pub fn find(&self, name: &str) -> Result<&'static TaskDef, JsonCallError> {
        find(name, &self.by_kind.values().map(|task| task.def).collect::<Vec<_>>())
    }
}

/// The task that `name` means among `defs`.
fn find(name: &str, defs: &[&'static TaskDef]) -> Result<&'static TaskDef, JsonCallError> {
    if let Some(exact) = defs.iter().find(|def| def.name == name) {
        return Ok(exact);
    }
    let has_suffix = |def: &TaskDef| def.name.strip_suffix(name).is_some_and(|path| path.ends_with("::"));
    let mut callable: Vec<&'static TaskDef> = defs.iter().copied().filter(|def| def.json.is_some()).collect();
    callable.sort_unstable_by_key(|def| def.name);
    let matching: Vec<_> = callable.iter().copied().filter(|def| has_suffix(def)).collect();
    match (matching.as_slice(), defs.iter().find(|def| has_suffix(def))) {
        ([def], _) => Ok(def),
        ([], Some(def)) => Ok(def),
        ([], None) => Err(JsonCallError::NoSuchTask { name: name.to_owned(), known: suggest_tasks(name, &callable) }),
        (several, _) => Err(JsonCallError::AmbiguousTask {
            name: name.to_owned(),
            matching: several.iter().map(|def| def.name).collect(),
        }),
    }
}

/// Suggestions for an unknown name: the tasks with similar names, or else all.
fn suggest_tasks(name: &str, callable: &[&'static TaskDef]) -> Vec<&'static str> {
    let last_segment = |path: &'static str| path.rsplit("::").next().unwrap_or(path);
    let distance = |def: &TaskDef| {
        let by_path = distance_if_near(name, def.name).filter(|_| name.contains("::"));
        by_path.into_iter().chain(distance_if_near(name, last_segment(def.name))).min()
    };
    let mut similar: Vec<_> = callable.iter().filter_map(|def| Some((distance(def)?, def.name))).collect();
    similar.sort_unstable();
    if similar.is_empty() {
        return callable.iter().map(|def| def.name).collect();
    }
    similar.into_iter().map(|(_, name)| name).take(3).collect()
}

fn parse_call(def: &'static TaskDef, args: &str) -> Result<Call<Value>, JsonCallError> {
    let entry = def.json.as_ref().ok_or(JsonCallError::NotByJson { task: def.name })?;
    let args =
        split_array(args).map_err(|problem| JsonCallError::NoArray { call: def.display_signature(), problem })?;
    let (takes, given) = (entry.parameters.len(), args.len());
    if takes != given {
        return Err(JsonCallError::Count { call: def.display_signature(), takes, given });
    }
    let mut call = Call::new(def);
    for (index, (parameter, arg)) in entry.parameters.iter().zip(args).enumerate() {
        let encoded = (parameter.encode)(arg).map_err(|source| JsonCallError::Argument {
            call: def.display_signature(),
            position: index + 1,
            given: truncate_argument(arg),
            written: parameter.written,
            source,
        })?;
        call = call.encoded_arg(encoded);
    }
    Ok(call)
}

fn truncate_argument(text: &str) -> String {
    match text.char_indices().nth(ARGUMENT_CHARS_MAX) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    }
}

/// Splits a JSON array into the source text of its elements. Each is parsed later with its own type, since a generic
/// JSON value cannot hold every number.
fn split_array(text: &str) -> Result<Vec<&str>, ArrayProblem> {
    let mut rest = text.trim_ascii().strip_prefix('[').ok_or(ArrayProblem::NoOpeningBracket)?.trim_ascii_start();
    let mut elements = Vec::new();
    if let Some(after) = rest.strip_prefix(']') {
        return if after.is_empty() { Ok(elements) } else { Err(ArrayProblem::Trailing) };
    }
    loop {
        let position = elements.len() + 1;
        let mut values = Deserializer::from_str(rest).into_iter::<IgnoredAny>();
        match values.next() {
            Some(Ok(IgnoredAny)) => {}
            Some(Err(source)) => return Err(ArrayProblem::Element { position, source }),
            None => return Err(ArrayProblem::Unfinished),
        }
        let (element, after) = rest.split_at(values.byte_offset());
        elements.push(element);
        rest = after.trim_ascii_start();
        if let Some(after) = rest.strip_prefix(',') {
            rest = after.trim_ascii_start();
        } else if let Some(after) = rest.strip_prefix(']') {
            return if after.is_empty() { Ok(elements) } else { Err(ArrayProblem::Trailing) };
        } else {
            return Err(if rest.is_empty() { ArrayProblem::Unfinished } else { ArrayProblem::NoSeparator(position) });
        }
    }
}

#[cfg(test)]
#[path = "json_tests.rs"]
mod tests;
