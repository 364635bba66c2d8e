//! Converts a task failure back to the original `DataFusionError` variant, so that programs can distinguish a division
//! by zero from a missing file. The task and its node are appended to the message.

use std::fmt;

use datafusion::arrow::error::ArrowError;
use datafusion::error::DataFusionError;
use datafusion::parquet::errors::ParquetError;
use starling_core::failure::{FailureCause, TaskFailure};
use starling_runtime::task::ClientError;

/// The text that DataFusion appends to its internal errors.
const BUG_REPORT: &str = ".\nThis issue was likely caused by a bug in DataFusion's code.";

/// The text between an error and its cause.
const CAUSED_BY: &str = "\ncaused by\n";

pub(crate) fn from_client_error(error: ClientError) -> DataFusionError {
    let ClientError::Failed(TaskFailure { cause: FailureCause::Error { message, .. }, task, node, .. }) = &error else {
        return DataFusionError::External(Box::new(error));
    };
    let location = match node {
        Some(node) => format!(" (task {task} on node {node})"),
        None => format!(" (task {task})"),
    };
    if let Some(parsed) = parse_datafusion_error(message, &location) {
        return parsed;
    }
    // The error that wraps this text begins with "External error" too.
    let text = format!("{}{location}", message.strip_prefix("External error: ").unwrap_or(message));
    DataFusionError::External(Box::new(QueryFailed { text, error }))
}

/// A failure that is not an error of DataFusion's own.
#[derive(Debug)]
struct QueryFailed {
    text: String,
    error: ClientError,
}

impl fmt::Display for QueryFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for QueryFailed {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&self.error)
    }
}

/// Parses the text of a DataFusion error; `None` if its kind is unknown.
fn parse_datafusion_error(message: &str, location: &str) -> Option<DataFusionError> {
    if let Some((what, cause)) = message.split_once(CAUSED_BY) {
        return Some(parse_datafusion_error(cause, location)?.context(what));
    }
    let (kind, rest) = message.split_once(": ")?;
    let text = format!("{rest}{location}");
    Some(match kind {
        "Execution error" => DataFusionError::Execution(text),
        "Resources exhausted" => DataFusionError::ResourcesExhausted(text),
        "Error during planning" => DataFusionError::Plan(text),
        "This feature is not implemented" => DataFusionError::NotImplemented(text),
        "Invalid or Unsupported Configuration" => DataFusionError::Configuration(text),
        "Internal error" => {
            let what = rest.split_once(BUG_REPORT).map_or(rest, |(what, _)| what);
            DataFusionError::Internal(format!("{what}{location}"))
        }
        "IO error" => DataFusionError::IoError(std::io::Error::other(text)),
        "Parquet error" => DataFusionError::ParquetError(Box::new(parse_parquet_error(rest, location)?)),
        // The location goes in the backtrace field, which is displayed last. Some Arrow errors have no message.
        "Arrow error" => DataFusionError::ArrowError(Box::new(parse_arrow_error(rest)?), Some(location.to_owned())),
        _ => return None,
    })
}

fn parse_parquet_error(message: &str, location: &str) -> Option<ParquetError> {
    let (kind, rest) = message.split_once(": ")?;
    let text = format!("{rest}{location}");
    Some(match kind {
        "Parquet error" => ParquetError::General(text),
        "NYI" => ParquetError::NYI(text),
        "EOF" => ParquetError::EOF(text),
        "Arrow" => ParquetError::ArrowError(text),
        "External" => ParquetError::External(text.into()),
        _ => return None,
    })
}

fn parse_arrow_error(message: &str) -> Option<ArrowError> {
    match message {
        "Divide by zero error" => return Some(ArrowError::DivideByZero),
        "Dictionary key bigger than the key type" => return Some(ArrowError::DictionaryKeyOverflowError),
        "Run end encoded array index overflow error" => return Some(ArrowError::RunEndIndexOverflowError),
        _ => {}
    }
    let (kind, rest) = message.split_once(": ")?;
    let rest = rest.to_owned();
    Some(match kind {
        "Not yet implemented" => ArrowError::NotYetImplemented(rest),
        "External error" => ArrowError::ExternalError(rest.into()),
        "Cast error" => ArrowError::CastError(rest),
        "Memory error" => ArrowError::MemoryError(rest),
        "Parser error" => ArrowError::ParseError(rest),
        "Schema error" => ArrowError::SchemaError(rest),
        "Compute error" => ArrowError::ComputeError(rest),
        "Arithmetic overflow" => ArrowError::ArithmeticOverflow(rest),
        "Avro error" => ArrowError::AvroError(rest),
        "Csv error" => ArrowError::CsvError(rest),
        "Json error" => ArrowError::JsonError(rest),
        "Io error" => ArrowError::IoError(rest.clone(), std::io::Error::other(rest)),
        "Ipc error" => ArrowError::IpcError(rest),
        "Invalid argument error" => ArrowError::InvalidArgumentError(rest),
        "Parquet argument error" => ArrowError::ParquetError(rest),
        "Offset overflow error" => ArrowError::OffsetOverflowError(rest.parse().ok()?),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_keeps_its_variant_and_message_with_the_location_appended() {
        let errors = [
            DataFusionError::Execution("a: b".into()),
            DataFusionError::ResourcesExhausted("no memory".into()),
            DataFusionError::Plan("p".into()),
            DataFusionError::NotImplemented("n".into()),
            DataFusionError::Configuration("c".into()),
            DataFusionError::IoError(std::io::Error::other("i")),
            DataFusionError::ParquetError(Box::new(ParquetError::General("g".into()))),
            DataFusionError::ParquetError(Box::new(ParquetError::EOF("e".into()))),
            DataFusionError::ArrowError(Box::new(ArrowError::DivideByZero), None),
            DataFusionError::ArrowError(Box::new(ArrowError::CastError("x".into())), None),
            DataFusionError::ArrowError(Box::new(ArrowError::ArithmeticOverflow("x".into())), None),
            DataFusionError::ArrowError(Box::new(ArrowError::OffsetOverflowError(7)), None),
            DataFusionError::Execution("e".into()).context("while it ran"),
        ];
        for error in errors {
            let parsed = parse_datafusion_error(&error.to_string(), " (here)").unwrap();
            assert_eq!(parsed.to_string(), format!("{error} (here)"));
            assert_eq!(std::mem::discriminant(&parsed), std::mem::discriminant(&error));
        }
        let internal = parse_datafusion_error(&DataFusionError::Internal("i".into()).to_string(), " (here)").unwrap();
        assert_eq!(internal.to_string(), DataFusionError::Internal("i (here)".into()).to_string());
        assert!(parse_datafusion_error("External error: something: else", "").is_none());
        assert!(parse_datafusion_error("nothing", "").is_none());
    }
}
