//! `pluck`: extracts fields from JSON items.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use starling_core::failure::FailureCause;
use starling_runtime::task::items::{AnySink, Buckets, ItemType, Sink, Stop};
use starling_runtime::value::Data;

use super::Bag;
use super::json::Json;
use super::plan::BagStep;
use super::scalar::{Scalar, ScalarKind, with_scalar};

/// The largest number of characters that an error shows of a value.
const ERROR_VALUE_CHARS_MAX: usize = 200;

/// A selector into a JSON value: an object field by name, an array element by index, or several selectors, which
/// yield an array.
///
/// ```
/// use starling_bag::Field;
///
/// let fields = [Field::from("name"), Field::from(0), Field::from(["id", "name"])];
/// assert_eq!(fields.map(|field| field.to_string()), ["\"name\"", "0", "[\"id\",\"name\"]"]);
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Field {
    /// A field of an object.
    Name(String),
    /// An element of an array, counted from 0.
    Index(usize),
    /// An array of several parts.
    Several(Vec<Field>),
}

impl From<&str> for Field {
    fn from(name: &str) -> Field {
        Field::Name(name.to_owned())
    }
}

impl From<String> for Field {
    fn from(name: String) -> Field {
        Field::Name(name)
    }
}

impl From<usize> for Field {
    fn from(index: usize) -> Field {
        Field::Index(index)
    }
}

impl<F: Into<Field>, const N: usize> From<[F; N]> for Field {
    fn from(fields: [F; N]) -> Field {
        Field::Several(fields.map(Into::into).into())
    }
}

impl fmt::Display for Field {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Field::Name(name) => write!(f, "{name:?}"),
            Field::Index(index) => write!(f, "{index}"),
            Field::Several(fields) => {
                f.write_str("[")?;
                for (number, field) in fields.iter().enumerate() {
                    let comma = if number == 0 { "" } else { "," };
                    write!(f, "{comma}{field}")?;
                }
                f.write_str("]")
            }
        }
    }
}

impl Field {
    /// Returns this part of `value`, or the first missing field as the error.
    fn of<'a>(&'a self, value: &Value, default: Option<&Value>) -> Result<Value, &'a Field> {
        let found = match self {
            Field::Name(name) => value.get(name),
            Field::Index(index) => value.get(*index),
            Field::Several(fields) => {
                return fields.iter().map(|field| field.of(value, default)).collect::<Result<_, _>>().map(Value::Array);
            }
        };
        found.or(default).cloned().ok_or(self)
    }
}

/// The type of items that [`Bag::pluck_as`] makes: a [`Scalar`], or an `Option` of one for fields that may be absent or
/// null.
pub trait Plucked: Data {
    #[doc(hidden)]
    const KIND: ScalarKind;
    #[doc(hidden)]
    const OPTIONAL: bool;
}

impl<S: Scalar> Plucked for S {
    const KIND: ScalarKind = S::KIND;
    const OPTIONAL: bool = false;
}

impl<S: Scalar> Plucked for Option<S> {
    const KIND: ScalarKind = S::KIND;
    const OPTIONAL: bool = true;
}

mod sealed {
    pub trait Sealed {}
    impl Sealed for super::Value {}
    impl Sealed for super::Json {}
}

/// An item that is a JSON value: a [`Json`] or a `serde_json::Value`. The latter cannot be decoded between tasks, so it
/// exists only within a stage.
pub trait JsonItem: Data + From<Value> + sealed::Sealed {
    #[doc(hidden)]
    const TRAVELS: bool;
    #[doc(hidden)]
    fn value(&self) -> &Value;
}

impl JsonItem for Value {
    const TRAVELS: bool = false;

    fn value(&self) -> &Value {
        self
    }
}

impl JsonItem for Json {
    const TRAVELS: bool = true;

    fn value(&self) -> &Value {
        self
    }
}

/// A step that extracts a field from each JSON value.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Pluck {
    field: Field,
    /// The value for an absent field, as JSON text.
    default: Option<String>,
    /// The type of the new items, and true if they are `Option`s of it. With `None` they stay JSON values.
    scalar: Option<(ScalarKind, bool)>,
    /// True for the serializable [`Json`], false for `serde_json::Value`.
    travels: bool,
}

impl Pluck {
    fn of<J: JsonItem>(field: Field) -> Pluck {
        Pluck { field, default: None, scalar: None, travels: J::TRAVELS }
    }

    /// The step's output item type.
    pub(crate) fn output_type(&self) -> ItemType {
        match self.scalar {
            None => self.input_type(),
            Some((kind, false)) => with_scalar!(kind, S => ItemType::of::<S>()),
            Some((kind, true)) => with_scalar!(kind, S => ItemType::of::<Option<S>>()),
        }
    }

    /// The step's input item type.
    pub(crate) fn input_type(&self) -> ItemType {
        if self.travels { ItemType::of::<Json>() } else { ItemType::of::<Value>() }
    }

    /// Creates the step's sink, which feeds `next`.
    pub(crate) fn open(&self, next: AnySink) -> Result<AnySink, FailureCause> {
        if self.travels { self.open_for::<Json>(next) } else { self.open_for::<Value>(next) }
    }

    fn open_for<J: JsonItem>(&self, next: AnySink) -> Result<AnySink, FailureCause> {
        match self.scalar {
            None => self.sink::<J, J>(next, |value| Ok(value.into())),
            Some((kind, false)) => with_scalar!(kind, S => self.sink::<J, S>(next, serde_json::from_value)),
            Some((kind, true)) => with_scalar!(kind, S => self.sink::<J, Option<S>>(next, serde_json::from_value)),
        }
    }

    fn sink<J: JsonItem, R: Data>(&self, next: AnySink, convert: Convert<R>) -> Result<AnySink, FailureCause> {
        let default = match (&self.default, self.scalar) {
            (Some(text), _) => Some(serde_json::from_str(text).map_err(|error| FailureCause::Codec {
                message: format!("the default of the field {}: {error}", self.field),
            })?),
            (None, Some((_, true))) => Some(Value::Null),
            (None, _) => None,
        };
        let field = self.field.clone();
        Ok(AnySink::new::<J>(PluckSink { field, default, convert, next: next.typed::<R>()? }))
    }
}

type Convert<R> = fn(Value) -> Result<R, serde_json::Error>;

struct PluckSink<R> {
    field: Field,
    default: Option<Value>,
    convert: Convert<R>,
    next: Box<dyn Sink<R>>,
}

impl<J: JsonItem, R: 'static> Sink<J> for PluckSink<R> {
    fn push(&mut self, item: J) -> Result<(), Stop> {
        let to_stop = |message| Stop::from(FailureCause::Error { message, sources: Vec::new() });
        let item = item.value();
        let extracted = self.field.of(item, self.default.as_ref()).map_err(|missing_field| {
            let item = truncate_for_error(item);
            to_stop(format!(
                "{item} has no {missing_field}: use pluck_or, or pluck_as::<Option<_>>, if it may be absent"
            ))
        })?;
        let extracted = (self.convert)(extracted)
            .map_err(|error| to_stop(format!("{} of {}: {error}", self.field, truncate_for_error(item))))?;
        self.next.push(extracted)
    }

    fn finish(self: Box<Self>) -> Result<Buckets, FailureCause> {
        self.next.finish()
    }
}

/// Formats a value for an error message, truncated.
fn truncate_for_error(value: &Value) -> String {
    let text = value.to_string();
    match text.char_indices().nth(ERROR_VALUE_CHARS_MAX) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text,
    }
}

/// Methods for items that are JSON values. To take a field out of a struct or tuple, use a closure with its type:
/// `map(task!(|post: &Post| post.score))`.
impl<J: JsonItem> Bag<J> {
    /// Takes this field or element out of each value. The computation fails if a value does not have it.
    ///
    /// ```no_run
    /// # macro_rules! task { ($($t:tt)*) => { starling_macros::task_closure!(crate = starling_runtime, $($t)*) } }
    /// use starling_bag::{Bag, Json};
    ///
    /// # async fn run(cluster: starling_actors::Cluster) -> Result<(), Box<dyn std::error::Error>> {
    /// let posts = Bag::read_text(&cluster, "posts/*.jsonl").try_map(task!(|line: &str| serde_json::from_str::<Json>(line)));
    /// let names = posts.pluck("owner").pluck_as::<String>("name").frequencies().collect().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn pluck(self, field: impl Into<Field>) -> Bag<J> {
        self.with_step(BagStep::Pluck(Pluck::of::<J>(field.into())))
    }

    /// As [`pluck`](Bag::pluck), but an absent field becomes `default`. A null field stays null.
    pub fn pluck_or(self, field: impl Into<Field>, default: Value) -> Bag<J> {
        let default = Some(default.to_string());
        self.with_step(BagStep::Pluck(Pluck { default, ..Pluck::of::<J>(field.into()) }))
    }

    /// As [`pluck`](Bag::pluck), and converts the field to a number, string or boolean. The computation fails if a
    /// field has another type. An absent or null field fails it too, unless `R` is an `Option`.
    pub fn pluck_as<R: Plucked>(self, field: impl Into<Field>) -> Bag<R> {
        let scalar = Some((R::KIND, R::OPTIONAL));
        self.with_step(BagStep::Pluck(Pluck { scalar, ..Pluck::of::<J>(field.into()) }))
    }
}
