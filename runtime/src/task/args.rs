//! Task arguments: conversion and encoding on the caller's side, and typed extraction on the worker's.

use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use starling_core::failure::FailureCause;
use starling_core::ids::{JobId, TaskId};

use super::delayed::{Delayed, DelayedNode};
use super::future::{Future, FutureInner};
use super::graph::Key;
use super::origin::read_origin;
use crate::value::{CodecError, Data, Encoded, LiveValue, OutputType, TaskOutput, Value};

/// An argument in a task's payload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Arg {
    /// The encoded value.
    Value(Encoded),
    /// The output of the task's input with this number.
    Input(u32),
    /// A list of the outputs of these inputs.
    Inputs(Vec<u32>),
}

/// A value that a caller may pass where a task takes a `T`: a `T`, a reference to one, a future of one, or, for a list,
/// a list of futures. Strings, paths and lists may also be borrowed: a `&str`, a `&Path`, a `&[T]`.
///
/// ```
/// #[starling_macros::task(crate = starling_runtime)]
/// fn count(path: &str, words: &[String]) -> usize {
///     path.len() + words.len()
/// }
///
/// let call = count::task("a.txt", vec!["one", "two"]);
/// ```
///
/// An argument of another type is an error that names both types:
///
/// ```compile_fail,E0277
/// # #[starling_macros::task(crate = starling_runtime)]
/// # fn count(path: &str) -> usize { path.len() }
/// let call = count::task(5);
/// ```
#[diagnostic::on_unimplemented(
    message = "the task takes `{T}` here, and `{Self}` does not give it one",
    label = "not an argument for `{T}`",
    note = "an argument is the value, a reference to it, or a `Future`, `Delayed` or `Key` of it; for a `Vec` also a `Vec` of these"
)]
pub trait IntoArg<T> {
    /// Adds itself to the call's arguments.
    fn into_arg(self, args: &mut ArgList);
}

/// An output that an argument refers to.
#[derive(Clone)]
pub enum Input {
    /// A submitted task's output.
    Future(Arc<FutureInner>),
    /// The output of the task of this key, in the same [`Graph`](super::Graph), and the type as which it is read.
    Key(String, Option<OutputType>),
    /// The output of a call that is not submitted yet.
    Delayed(Arc<DelayedNode>),
}

/// The arguments of a call under construction.
#[derive(Default)]
pub struct ArgList {
    pub(super) args: Vec<Arg>,
    pub(super) inputs: Vec<Input>,
    pub(super) error: Option<CodecError>,
}

impl ArgList {
    /// Adds a literal argument. It is encoded immediately, so it can be borrowed. An error is deferred until the call
    /// is submitted.
    fn value<T: Data, V: Serialize + ?Sized>(&mut self, value: &V) {
        match Encoded::checked::<T, V>(value) {
            Ok(encoded) => self.args.push(Arg::Value(encoded)),
            Err(error) => {
                self.error.get_or_insert(error);
            }
        }
    }

    fn input<T>(&mut self, future: Future<T>) -> u32 {
        self.inputs.push(Input::Future(future.inner));
        self.inputs.len() as u32 - 1
    }

    fn delayed_list<T>(&mut self, delayed: impl Iterator<Item = Delayed<T>>) {
        let first = self.inputs.len() as u32;
        self.inputs.extend(delayed.map(|delayed| Input::Delayed(delayed.node)));
        self.args.push(Arg::Inputs((first..self.inputs.len() as u32).collect()));
    }
}

impl<T: Data> IntoArg<T> for T {
    fn into_arg(self, args: &mut ArgList) {
        args.value::<T, _>(&self);
    }
}

impl<T: Data> IntoArg<T> for &T {
    fn into_arg(self, args: &mut ArgList) {
        args.value::<T, _>(self);
    }
}

impl<T: Data> IntoArg<Vec<T>> for &[T] {
    fn into_arg(self, args: &mut ArgList) {
        args.value::<Vec<T>, _>(self);
    }
}

impl<T: Data, const N: usize> IntoArg<Vec<T>> for &[T; N] {
    fn into_arg(self, args: &mut ArgList) {
        args.value::<Vec<T>, _>(self.as_slice());
    }
}

/// Implements `IntoArg` for borrowed types that encode like the parameter's type. An owned value converts only to its
/// own type, so that [`Call::arg`](super::Call::arg) can infer it.
macro_rules! borrowed {
    ($($given:ty => $taken:ty,)*) => {
        $(impl IntoArg<$taken> for $given {
            fn into_arg(self, args: &mut ArgList) {
                args.value::<$taken, _>(&self);
            }
        })*
    };
}

borrowed! {
    &str => String,
    &Path => PathBuf,
    &str => PathBuf,
    &String => PathBuf,
    &[&str] => Vec<String>,
    Vec<&str> => Vec<String>,
}

impl<T> IntoArg<T> for Future<T> {
    fn into_arg(self, args: &mut ArgList) {
        let number = args.input(self);
        args.args.push(Arg::Input(number));
    }
}

impl<T> IntoArg<T> for &Future<T> {
    fn into_arg(self, args: &mut ArgList) {
        self.clone().into_arg(args);
    }
}

impl<T: TaskOutput> IntoArg<T> for Key<T> {
    fn into_arg(self, args: &mut ArgList) {
        args.inputs.push(Input::Key(self.name, T::TYPE));
        args.args.push(Arg::Input(args.inputs.len() as u32 - 1));
    }
}

impl<T: TaskOutput> IntoArg<Vec<T>> for Vec<Key<T>> {
    fn into_arg(self, args: &mut ArgList) {
        let first = args.inputs.len() as u32;
        args.args.push(Arg::Inputs((first..first + self.len() as u32).collect()));
        args.inputs.extend(self.into_iter().map(|key| Input::Key(key.name, T::TYPE)));
    }
}

impl<T> IntoArg<Vec<T>> for Vec<Future<T>> {
    fn into_arg(self, args: &mut ArgList) {
        let numbers = self.into_iter().map(|future| args.input(future)).collect();
        args.args.push(Arg::Inputs(numbers));
    }
}

impl<T> IntoArg<Vec<T>> for &[Future<T>] {
    fn into_arg(self, args: &mut ArgList) {
        IntoArg::<Vec<T>>::into_arg(self.to_vec(), args);
    }
}

impl<T> IntoArg<Vec<T>> for &Vec<Future<T>> {
    fn into_arg(self, args: &mut ArgList) {
        IntoArg::<Vec<T>>::into_arg(self.clone(), args);
    }
}

/// A list whose elements the task shares instead of owning them.
impl<T> IntoArg<Vec<Arc<T>>> for Vec<Future<T>> {
    fn into_arg(self, args: &mut ArgList) {
        let numbers = self.into_iter().map(|future| args.input(future)).collect();
        args.args.push(Arg::Inputs(numbers));
    }
}

impl<T> IntoArg<T> for Delayed<T> {
    fn into_arg(self, args: &mut ArgList) {
        args.inputs.push(Input::Delayed(self.node));
        args.args.push(Arg::Input(args.inputs.len() as u32 - 1));
    }
}

impl<T> IntoArg<T> for &Delayed<T> {
    fn into_arg(self, args: &mut ArgList) {
        self.clone().into_arg(args);
    }
}

impl<T> IntoArg<Vec<T>> for Vec<Delayed<T>> {
    fn into_arg(self, args: &mut ArgList) {
        args.delayed_list(self.into_iter());
    }
}

impl<T> IntoArg<Vec<T>> for &[Delayed<T>] {
    fn into_arg(self, args: &mut ArgList) {
        args.delayed_list(self.iter().cloned());
    }
}

impl<T> IntoArg<Vec<T>> for &Vec<Delayed<T>> {
    fn into_arg(self, args: &mut ArgList) {
        args.delayed_list(self.iter().cloned());
    }
}

/// A list whose elements the task shares instead of owning them.
impl<T> IntoArg<Vec<Arc<T>>> for Vec<Delayed<T>> {
    fn into_arg(self, args: &mut ArgList) {
        args.delayed_list(self.into_iter());
    }
}

/// An input that came encoded, and its decoded value.
pub(crate) struct DecodedInput {
    pub(crate) number: u32,
    pub(crate) encoded: Encoded,
    pub(crate) live: Value,
}

/// The arguments of a task that is about to run.
pub struct TaskArgs {
    args: Vec<Option<Arg>>,
    inputs: Vec<Value>,
    /// The inputs that came encoded and were decoded, by number.
    decoded: Vec<DecodedInput>,
    /// The task of each input, if the inputs are from a store and any came encoded.
    input_tasks: Vec<TaskId>,
    /// The origin of a nested task.
    pub(crate) origin: Option<JobId>,
}

impl TaskArgs {
    /// Reads the arguments from `payload`, which refers to `inputs` by number.
    pub fn new(payload: &[u8], inputs: Vec<Value>) -> Result<TaskArgs, FailureCause> {
        let (args, behind_arguments) = postcard::take_from_bytes::<Vec<Arg>>(payload)
            .map_err(|error| FailureCause::Codec { message: format!("the task's payload: {error}") })?;
        Ok(TaskArgs {
            args: args.into_iter().map(Some).collect(),
            inputs,
            decoded: Vec::new(),
            input_tasks: Vec::new(),
            origin: read_origin(behind_arguments),
        })
    }

    /// Records the tasks whose outputs the inputs are.
    pub(crate) fn with_input_tasks(mut self, tasks: &[TaskId]) -> TaskArgs {
        if self.inputs.iter().any(|input| matches!(input, Value::Encoded(_))) {
            self.input_tasks = tasks.to_vec();
        }
        self
    }

    /// Lets `replace` exchange each encoded element of the list argument `index`, given the task whose output it is.
    #[doc(hidden)]
    pub fn for_each_encoded(&mut self, index: usize, mut replace: impl FnMut(TaskId, &mut Value)) {
        let Some(Some(Arg::Inputs(numbers))) = self.args.get(index) else { return };
        for number in numbers.iter().map(|number| *number as usize) {
            if let (Some(task), Some(value @ Value::Encoded(_))) =
                (self.input_tasks.get(number), self.inputs.get_mut(number))
            {
                replace(*task, value);
            }
        }
    }

    /// The number of arguments.
    pub fn len(&self) -> usize {
        self.args.len()
    }

    /// True if there are no arguments.
    pub fn is_empty(&self) -> bool {
        self.args.is_empty()
    }

    /// Argument `index` as it is, live or encoded, for code that does not know its type.
    pub fn value(&mut self, index: usize) -> Result<Value, FailureCause> {
        match self.take(index)? {
            Arg::Value(encoded) => Ok(Value::Encoded(encoded)),
            Arg::Input(number) => self
                .inputs
                .get(number as usize)
                .cloned()
                .ok_or_else(|| FailureCause::Codec { message: format!("input {number} is missing") }),
            Arg::Inputs(_) => {
                Err(FailureCause::Codec { message: format!("argument {index} is a list of futures, not one value") })
            }
        }
    }

    /// The inputs, for a task that runs other calls.
    pub(super) fn inputs(&self) -> &[Value] {
        &self.inputs
    }

    /// Argument `index`, shared with the store if it is another task's output.
    pub fn shared<T: Data>(&mut self, index: usize) -> Result<Arc<T>, FailureCause> {
        match self.take(index)? {
            Arg::Value(encoded) => encoded.decode().map(Arc::new).map_err(codec_failure),
            Arg::Input(number) => self.input(number),
            Arg::Inputs(_) => Err(FailureCause::Codec {
                message: format!(
                    "argument {index} is a list of futures, but {} is not a list",
                    std::any::type_name::<T>()
                ),
            }),
        }
    }

    /// Argument `index`, owned. It is copied if the store or another task holds it, too.
    pub fn owned<T: Data>(&mut self, index: usize) -> Result<T, FailureCause> {
        self.shared(index).map(Arc::unwrap_or_clone)
    }

    /// The list argument `index`, its elements shared.
    pub fn list_shared<T: Data>(&mut self, index: usize) -> Result<Vec<Arc<T>>, FailureCause> {
        match self.take(index)? {
            Arg::Inputs(numbers) => numbers.into_iter().map(|number| self.input(number)).collect(),
            arg => {
                self.args[index] = Some(arg);
                Ok(self.owned::<Vec<T>>(index)?.into_iter().map(Arc::new).collect())
            }
        }
    }

    /// The list argument `index`, owned.
    pub fn list<T: Data>(&mut self, index: usize) -> Result<Vec<T>, FailureCause> {
        match self.take(index)? {
            Arg::Inputs(numbers) => {
                numbers.into_iter().map(|number| self.input(number).map(Arc::unwrap_or_clone)).collect()
            }
            arg => {
                self.args[index] = Some(arg);
                self.owned(index)
            }
        }
    }

    fn take(&mut self, index: usize) -> Result<Arg, FailureCause> {
        self.args
            .get_mut(index)
            .and_then(Option::take)
            .ok_or_else(|| FailureCause::Codec { message: format!("argument {index} is missing") })
    }

    fn input<T: Data>(&mut self, number: u32) -> Result<Arc<T>, FailureCause> {
        let value = self
            .inputs
            .get_mut(number as usize)
            .ok_or_else(|| FailureCause::Codec { message: format!("input {number} is missing") })?;
        let live: Arc<T> = value.get().map_err(codec_failure)?;
        if let Value::Encoded(encoded) = value {
            let encoded = encoded.clone();
            *value = Value::Live(Arc::clone(&live) as Arc<dyn LiveValue>);
            self.decoded.push(DecodedInput { number, encoded, live: value.clone() });
        }
        Ok(live)
    }

    /// The inputs that came encoded, with their decoded values.
    pub(crate) fn into_decoded(self) -> Vec<DecodedInput> {
        self.decoded
    }
}

fn codec_failure(error: CodecError) -> FailureCause {
    FailureCause::Codec { message: error.to_string() }
}

/// Selects how an argument is extracted from its parameter's type, by autoref specialization. The macros call
/// `(&&&Extract::<T>::new()).extract(..)`, and method lookup tries the traits below in order, so that a list may also
/// be a list of futures.
pub struct Extract<T>(PhantomData<fn() -> T>);

impl<T> Extract<T> {
    /// The choice for a parameter of type `T`.
    #[allow(clippy::new_without_default)]
    pub const fn new() -> Extract<T> {
        Extract(PhantomData)
    }
}

/// Takes an argument for a parameter of type `Vec<Arc<T>>`.
pub trait ExtractListShared<T> {
    /// Takes argument `index`.
    fn extract(&self, args: &mut TaskArgs, index: usize) -> Result<Arc<T>, FailureCause>;
}

impl<T: Data> ExtractListShared<Vec<Arc<T>>> for &&Extract<Vec<Arc<T>>> {
    fn extract(&self, args: &mut TaskArgs, index: usize) -> Result<Arc<Vec<Arc<T>>>, FailureCause> {
        args.list_shared(index).map(Arc::new)
    }
}

/// Takes an argument for a parameter of type `Vec<T>`.
pub trait ExtractList<T> {
    /// Takes argument `index`.
    fn extract(&self, args: &mut TaskArgs, index: usize) -> Result<Arc<T>, FailureCause>;
}

impl<T: Data> ExtractList<Vec<T>> for &Extract<Vec<T>> {
    fn extract(&self, args: &mut TaskArgs, index: usize) -> Result<Arc<Vec<T>>, FailureCause> {
        if matches!(args.args.get(index), Some(Some(Arg::Inputs(_)))) {
            args.list(index).map(Arc::new)
        } else {
            args.shared(index)
        }
    }
}

/// Takes an argument for a parameter of any other type.
pub trait ExtractPlain<T> {
    /// Takes argument `index`.
    fn extract(&self, args: &mut TaskArgs, index: usize) -> Result<Arc<T>, FailureCause>;
}

impl<T: Data> ExtractPlain<T> for Extract<T> {
    fn extract(&self, args: &mut TaskArgs, index: usize) -> Result<Arc<T>, FailureCause> {
        args.shared(index)
    }
}

#[cfg(test)]
#[path = "args_tests.rs"]
mod tests;
