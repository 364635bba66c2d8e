//! The typed handle of a closure that `task!` has registered.

use std::any::{TypeId, type_name};
use std::cell::Cell;
use std::error::Error;
use std::marker::PhantomData;
use std::ops::Deref;

use serde::{Deserialize, Serialize};
use starling_core::failure::FailureCause;
use starling_core::ids::KindId;

use super::ItemFns;
use crate::task::args::{Arg, ArgList, IntoArg};
use crate::task::{Call, TaskDef, TaskResult, Tasks};
use crate::value::{CodecError, Data, Encoded, Value};

/// Marks a parameter in a [`TaskFn`]'s type that is taken by reference.
pub struct Ref<U: ?Sized>(PhantomData<fn(&U)>);

/// A parameter of a closure: a type stands for itself, and [`Ref`] for a reference to a type.
pub trait Param: 'static {
    /// The type of the value that a caller gives, and of an item.
    type Item: Data;
}

impl<A: Data> Param for A {
    type Item = A;
}

impl<U: ToOwned<Owned: Data> + ?Sized + 'static> Param for Ref<U> {
    type Item = U::Owned;
}

/// The parameters of a closure with several of them, over which `starmap` spreads a tuple.
pub trait Params: 'static {
    /// The type of the tuple.
    type Items: Data;
}

macro_rules! params {
    ($($param:ident)*) => {
        impl<$($param: Param),*> Params for ($($param,)*) {
            type Items = ($($param::Item,)*);
        }
    };
}

params!(P1 P2);
params!(P1 P2 P3);
params!(P1 P2 P3 P4);
params!(P1 P2 P3 P4 P5);

/// A closure of the binary and the values that it has captured, in the form that a collection's task gets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FnRef {
    /// The id of the closure.
    pub kind: KindId,
    /// The captured values, encoded as a tuple.
    pub captures: Encoded,
}

impl FnRef {
    /// The closure's item-wise entry points in this binary.
    pub fn resolve(&self) -> Result<&'static ItemFns, FailureCause> {
        Tasks::linked().get(self.kind).and_then(|task| task.entries.items.as_ref()).ok_or_else(|| FailureCause::Error {
            message: format!(
                "the closure {:?} is not in the worker's binary: start the worker from the program that submits it",
                self.kind
            ),
            sources: Vec::new(),
        })
    }
}

/// A closure that `task!` has made a task. `P` is a tuple of its parameters ([`Ref`] for those by reference), and `R`
/// is the type that it returns.
///
/// [`call`](PlainFn::call) makes an ordinary task of it; if the closure returns a `Result`, its error fails the task.
/// Collections run the closure item by item.
pub struct TaskFn<P, R> {
    plain: PlainFn<P, R>,
}

/// A closure for a step of a collection: a [`TaskFn`], and nothing else. For a bare closure, the compiler says what to
/// write.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a task that this step takes",
    label = "not made by `task!`, or with other parameters or another result",
    note = "a closure goes to the workers as a task, with the types of its parameters: `task!(|line: String| line.len())`",
    note = "`filter` and `remove` take the item by reference and give a `bool`: `task!(|line: &String| line.is_empty())`"
)]
pub trait TaskClosure<P, R> {
    /// The closure's handle.
    fn into_task(self) -> TaskFn<P, R>;
}

impl<P, R> TaskClosure<P, R> for TaskFn<P, R> {
    fn into_task(self) -> TaskFn<P, R> {
        self
    }
}

/// The part of a [`TaskFn`] that treats a `Result` like every other value.
pub struct PlainFn<P, R> {
    def: &'static TaskDef,
    captures: Result<Encoded, CodecError>,
    types: PhantomData<fn(P) -> R>,
}

impl<P, R: 'static> TaskFn<P, R> {
    /// The handle of `def`, a closure that returns the type that `like` would return (`like` is not called). Written by
    /// `task!`.
    ///
    /// # Panics
    /// If the closure by itself returns another type than the code around the handle takes it to return, as `|| 1` may:
    /// the closure then needs a written return type.
    pub fn new<C: Data>(def: &'static TaskDef, captures: C, like: impl FnOnce() -> R) -> TaskFn<P, R> {
        drop(like);
        if let Some(items) = &(def.entries)().items
            && items.returns != TypeId::of::<R>()
        {
            panic!(
                "the closure {} returns {} but is used as if it returned {}: write its return type, |..| -> {} {{ .. }}",
                def.name,
                items.returns_name,
                type_name::<R>(),
                type_name::<R>(),
            );
        }
        TaskFn { plain: PlainFn { def, captures: Encoded::of(&captures), types: PhantomData } }
    }
}

impl<P, R> PlainFn<P, R> {
    /// The closure's name: its module, line and column.
    pub fn name(&self) -> &'static str {
        self.def.name
    }

    /// The closure in the form that a collection's task gets. Fails if a captured value cannot be encoded.
    pub fn reference(&self) -> Result<FnRef, CodecError> {
        Ok(FnRef { kind: self.def.kind(), captures: self.captures.clone()? })
    }

    fn begin<T>(&self) -> Call<T> {
        Call::new(self.def).arg::<Captures>(Captures(self.captures.clone()))
    }
}

impl<P, R> Deref for TaskFn<P, R> {
    type Target = PlainFn<P, R>;

    fn deref(&self) -> &PlainFn<P, R> {
        &self.plain
    }
}

impl<P, R> Clone for TaskFn<P, R> {
    fn clone(&self) -> TaskFn<P, R> {
        let plain = &self.plain;
        TaskFn { plain: PlainFn { def: plain.def, captures: plain.captures.clone(), types: PhantomData } }
    }
}

/// The encoded captures of a closure.
struct Captures(Result<Encoded, CodecError>);

impl IntoArg<Captures> for Captures {
    fn into_arg(self, args: &mut ArgList) {
        match self.0 {
            Ok(encoded) => args.args.push(Arg::Value(encoded)),
            Err(error) => {
                args.error.get_or_insert(error);
            }
        }
    }
}

macro_rules! call {
    ($($param:ident $arg:ident),*) => {
        impl<$($param: Param,)* R: Data> PlainFn<($($param,)*), R> {
            /// A call of the closure as one task.
            pub fn call(&self, $($arg: impl IntoArg<$param::Item>),*) -> Call<R> {
                self.begin()$(.arg::<$param::Item>($arg))*
            }
        }

        impl<$($param: Param,)* T: Data, E: Into<Box<dyn Error + Send + Sync>>> TaskFn<($($param,)*), Result<T, E>> {
            /// A call of the closure as one task, which fails if the closure returns an error.
            pub fn call(&self, $($arg: impl IntoArg<$param::Item>),*) -> Call<T> {
                self.begin()$(.arg::<$param::Item>($arg))*
            }
        }
    };
}

call!();
call!(P1 a);
call!(P1 a, P2 b);
call!(P1 a, P2 b, P3 c);
call!(P1 a, P2 b, P3 c, P4 d);
call!(P1 a, P2 b, P3 c, P4 d, P5 e);

/// Stands for a value where only its type is needed. The code that calls it never runs.
pub fn never<T>() -> T {
    unreachable!("a closure was run that only has a type to show")
}

/// The value that a closure returned, on its way to a task's output. As with `Extract`, method lookup tries the traits
/// below in their order: a `Result` of a value, a value, anything else.
pub struct Outcome<R>(Cell<Option<R>>);

impl<R> Outcome<R> {
    /// Wraps the value that the closure returned.
    pub fn new(returned: R) -> Outcome<R> {
        Outcome(Cell::new(Some(returned)))
    }

    fn take(&self) -> Result<R, FailureCause> {
        self.0.take().ok_or_else(|| FailureCause::Codec { message: "a task's outcome was taken twice".into() })
    }
}

/// Makes an output of a `Result<T, E>`.
pub trait OutcomeResult {
    /// The output, or the failure.
    fn output(&self) -> Result<Value, FailureCause>;
}

impl<T: Data, E: Into<Box<dyn Error + Send + Sync>>> OutcomeResult for &&Outcome<Result<T, E>> {
    fn output(&self) -> Result<Value, FailureCause> {
        self.take()?.into_outcome().map(Value::live)
    }
}

/// Makes an output of a plain value.
pub trait OutcomePlain {
    /// The output.
    fn output(&self) -> Result<Value, FailureCause>;
}

impl<T: Data> OutcomePlain for &Outcome<T> {
    fn output(&self) -> Result<Value, FailureCause> {
        self.take().map(Value::live)
    }
}

/// Refuses a value that cannot be a task's output, such as an iterator.
pub trait OutcomeNone {
    /// The error that says so.
    fn output(&self) -> Result<Value, FailureCause>;
}

impl<T> OutcomeNone for Outcome<T> {
    fn output(&self) -> Result<Value, FailureCause> {
        Err(FailureCause::Codec { message: format!("{} cannot be a task's output", type_name::<T>()) })
    }
}
