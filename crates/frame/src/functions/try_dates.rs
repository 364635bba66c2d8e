//! `try_to_date` and `try_to_timestamp`, which give NULL for the strings that `to_date` and `to_timestamp` reject.

use std::sync::Arc;

use chrono::format::{Item, StrftimeItems};
use datafusion::arrow::array::ArrayRef;
use datafusion::arrow::datatypes::DataType;
use datafusion::common::config::ConfigOptions;
use datafusion::common::{ScalarValue, exec_err, plan_err};
use datafusion::error::Result;
use datafusion::functions::datetime::{to_date, to_timestamp};
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility};

pub(super) fn try_date_functions() -> impl Iterator<Item = Arc<ScalarUDF>> {
    let parsers = [("try_to_date", to_date()), ("try_to_timestamp", to_timestamp(&ConfigOptions::default()))];
    parsers.into_iter().map(|(name, parser)| {
        let signature = Signature::user_defined(Volatility::Immutable);
        Arc::new(ScalarUDF::new_from_impl(TryParse { name, parser, signature }))
    })
}

/// Takes a string, and any number of constant formats.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct TryParse {
    name: &'static str,
    parser: Arc<ScalarUDF>,
    signature: Signature,
}

impl TryParse {
    /// A wrong format is an error, since it would turn every value into NULL.
    fn check_format(&self, format: &ColumnarValue) -> Result<()> {
        let ColumnarValue::Scalar(ScalarValue::Utf8(Some(format))) = format else {
            return exec_err!("the formats of {} must be constant strings", self.name);
        };
        if !format.contains('%') || StrftimeItems::new(format).any(|item| item == Item::Error) {
            return exec_err!("'{format}' is not a format of {}: write one such as '%d.%m.%Y'", self.name);
        }
        Ok(())
    }

    fn parse_each(&self, texts: &ArrayRef, call: &ScalarFunctionArgs) -> Result<ArrayRef> {
        let null = ScalarValue::try_new_null(call.return_type())?;
        let mut values = Vec::with_capacity(texts.len());
        for row in 0..texts.len() {
            let mut single = ScalarFunctionArgs { number_rows: 1, ..call.clone() };
            single.args[0] = ColumnarValue::Array(texts.slice(row, 1));
            values.push(match self.parser.invoke_with_args(single) {
                Ok(value) => ScalarValue::try_from_array(&value.into_array(1)?, 0)?,
                Err(_) => null.clone(),
            });
        }
        ScalarValue::iter_to_array(values)
    }
}

impl ScalarUDFImpl for TryParse {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    /// A column may be read as numbers or dates on a day when it has no bad value, so those are parsed as text too.
    fn coerce_types(&self, arguments: &[DataType]) -> Result<Vec<DataType>> {
        if arguments.is_empty() || arguments.iter().any(DataType::is_nested) {
            return plan_err!("{} takes a string, and optionally formats", self.name);
        }
        Ok(vec![DataType::Utf8; arguments.len()])
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        self.parser.return_type(arguments)
    }

    fn with_updated_config(&self, config: &ConfigOptions) -> Option<ScalarUDF> {
        let parser = Arc::new(self.parser.inner().with_updated_config(config)?);
        Some(ScalarUDF::new_from_impl(TryParse { parser, ..self.clone() }))
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [texts, formats @ ..] = &call.args[..] else { return exec_err!("{} needs an argument", self.name) };
        for format in formats {
            self.check_format(format)?;
        }
        // Most batches have no bad value.
        if let Ok(values) = self.parser.invoke_with_args(call.clone()) {
            return Ok(values);
        }
        self.parse_each(&texts.to_array(call.number_rows)?, &call).map(ColumnarValue::Array)
    }
}
