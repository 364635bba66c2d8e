//! The functions that select values from strings of JSON. They have the names and the paths of DuckDB's.
//!
//! Values are found as in JSON tables, without building a tree, and numbers keep their digits.

mod path;

use std::borrow::Cow;
use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, BooleanArray, StringViewArray, StringViewBuilder};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::cast::{as_int64_array, as_string_view_array};
use datafusion::common::{exec_err, plan_err};
use datafusion::error::Result;
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility};
use serde::de::IgnoredAny;

use self::path::JsonPath;
use crate::read::json::value::{JsonKind, JsonValue};

/// The function of the operator `->`.
pub(crate) const EXTRACT: &str = "json_extract";
/// The function of the operator `->>`.
pub(crate) const EXTRACT_STRING: &str = "json_extract_string";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Operation {
    /// Gives the value at a path as JSON.
    Extract,
    /// Like `Extract`, but a string loses its quotes and escapes, and `null` is NULL.
    ExtractString,
    /// Tells whether a string is JSON. The other operations give NULL if it is not.
    Validate,
}

pub(super) fn json_functions() -> impl Iterator<Item = Arc<ScalarUDF>> {
    let functions = [
        (EXTRACT, Operation::Extract),
        (EXTRACT_STRING, Operation::ExtractString),
        ("json_valid", Operation::Validate),
    ];
    functions.into_iter().map(|(name, operation)| {
        let signature = Signature::user_defined(Volatility::Immutable);
        Arc::new(ScalarUDF::new_from_impl(JsonFunction { name, operation, signature }))
    })
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct JsonFunction {
    name: &'static str,
    operation: Operation,
    signature: Signature,
}

impl JsonFunction {
    fn extract(&self, documents: &StringViewArray, paths: &ColumnarValue) -> Result<ArrayRef> {
        // A constant path is parsed only once.
        let is_constant = matches!(paths, ColumnarValue::Scalar(_));
        let paths = parse_paths(&paths.to_array(if is_constant { 1 } else { documents.len() })?)?;
        let mut values = StringViewBuilder::with_capacity(documents.len());
        for (document, path) in documents.iter().zip(paths.iter().cycle()) {
            let document = document.filter(|document| is_valid(document)).map(JsonValue::new);
            let value = document.zip(path.as_ref()).and_then(|(document, path)| path.select(document));
            values.append_option(value.and_then(|value| self.format(value)));
        }
        Ok(Arc::new(values.finish()))
    }

    fn format<'a>(&self, value: JsonValue<'a>) -> Option<Cow<'a, str>> {
        match (self.operation, value.kind()) {
            (Operation::ExtractString, JsonKind::Null) => None,
            (Operation::ExtractString, JsonKind::Text) => value.text(),
            _ => Some(Cow::Borrowed(value.raw())),
        }
    }
}

impl ScalarUDFImpl for JsonFunction {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, arguments: &[DataType]) -> Result<Vec<DataType>> {
        match (self.operation, arguments) {
            (_, [document, ..]) if document.is_nested() => {
                plan_err!("{} takes a string of JSON: select the field of a struct with column['field']", self.name)
            }
            (Operation::Validate, [document]) if is_string(document) => Ok(vec![DataType::Utf8View]),
            (Operation::Validate, _) => plan_err!("{} takes one string", self.name),
            (_, [document, path]) if is_string(document) && is_string(path) => Ok(vec![DataType::Utf8View; 2]),
            (_, [document, index]) if is_string(document) && index.is_integer() => {
                Ok(vec![DataType::Utf8View, DataType::Int64])
            }
            _ => plan_err!("{} takes a string of JSON, and a key, an index or a path", self.name),
        }
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(if self.operation == Operation::Validate { DataType::Boolean } else { DataType::Utf8View })
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [documents, others @ ..] = &call.args[..] else { return exec_err!("{} needs an argument", self.name) };
        let documents = documents.to_array(call.number_rows)?;
        let documents = as_string_view_array(&documents)?;
        let result: ArrayRef = match others {
            [paths] => self.extract(documents, paths)?,
            _ => Arc::new(documents.iter().map(|document| document.map(is_valid)).collect::<BooleanArray>()),
        };
        Ok(ColumnarValue::Array(result))
    }
}

fn is_string(data_type: &DataType) -> bool {
    match data_type {
        DataType::Dictionary(_, values) => is_string(values),
        _ => data_type.is_string() || data_type.is_null(),
    }
}

fn parse_paths(paths: &ArrayRef) -> Result<Vec<Option<JsonPath>>> {
    if paths.data_type().is_integer() {
        return Ok(as_int64_array(paths)?.iter().map(|index| index.map(JsonPath::of_index)).collect());
    }
    as_string_view_array(paths)?.iter().map(|path| path.map(JsonPath::parse).transpose()).collect()
}

/// True for JSON, also with the `NaN` and `Infinity` that Python writes.
fn is_valid(document: &str) -> bool {
    let is_json = |text: &str| serde_json::from_str::<IgnoredAny>(text).is_ok();
    // Within a string, the replacement does not change whether the document is valid.
    is_json(document) || is_json(&document.replace("NaN", " 0 ").replace("-Infinity", " 0 ").replace("Infinity", " 0 "))
}
