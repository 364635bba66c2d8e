//! Converts options from SQL, the command line and programs to those of the formats' readers. Only a reader knows its
//! options. An unknown one is an error that lists the known ones.

use std::collections::HashMap;

use datafusion::error::DataFusionError;

use super::TableError;
use super::TableFormat;

/// Options for a reader, by the reader's names.
pub(super) type FormatOptions = HashMap<String, String>;

/// The prefix of all file options in DataFusion.
const PREFIX: &str = "format.";

/// The reader's name for the option `name`.
pub(super) fn key_of(name: &str) -> String {
    let name = name.trim().to_ascii_lowercase();
    resolve_alias(if name.contains('.') { name } else { format!("{PREFIX}{name}") })
}

/// Maps the aliases that other tools use to DataFusion's option names.
pub(super) fn resolve_alias(key: String) -> String {
    if key == "format.header" { "format.has_header".to_owned() } else { key }
}

/// The most common options of a format, for errors.
fn common_options(format: TableFormat) -> &'static [&'static str] {
    match format {
        TableFormat::Csv | TableFormat::Tsv => &[
            "delimiter",
            "has_header",
            "encoding",
            "quote",
            "escape",
            "comment",
            "nulls",
            "types",
            "decimal",
            "thousands",
            "on_bad_row",
            "on_bad_file",
            "union_by_name",
            "truncated_rows",
            "allow_merged_rows",
            "schema_infer_max_rec",
            "compression",
        ],
        TableFormat::Json => &["on_bad_row", "on_bad_file", "newline_delimited", "schema_infer_max_rec", "compression"],
        TableFormat::Parquet => {
            &["pruning", "pushdown_filters", "skip_metadata", "binary_as_string", "coerce_int96", "on_bad_file"]
        }
        TableFormat::Avro | TableFormat::Arrow => &["on_bad_file"],
    }
}

/// The error for an option that the format does not have.
pub(super) fn unknown_option_error(name: &str, format: TableFormat) -> TableError {
    let name = name.strip_prefix(PREFIX).unwrap_or(name).to_owned();
    let known_options = match common_options(format) {
        [name] => format!("there is only {name}"),
        names => format!("there are {}", names.join(", ")),
    };
    TableError::Option { name, format, known: known_options }
}

/// Converts a reader's error about its options. An unknown option becomes an error that lists the known ones.
pub(super) fn explain_option_error(error: DataFusionError, format: TableFormat) -> TableError {
    let name = unknown_name(&error.to_string()).map(str::to_owned);
    match name.filter(|name| !common_options(format).contains(&name.as_str())) {
        Some(name) => unknown_option_error(&name, format),
        None => TableError::Read(error),
    }
}

/// The option that DataFusion's error calls unknown.
pub(super) fn unknown_name(message: &str) -> Option<&str> {
    let (_, rest) = message.split_once("Config value \"")?;
    let (name, rest) = rest.split_once('"')?;
    rest.starts_with(" not found on ").then_some(name)
}

#[cfg(test)]
mod tests {
    use datafusion::common::config::{ConfigFileType, TableOptions};

    use super::*;

    #[test]
    fn options_have_one_name_for_readers() {
        for name in ["delimiter", " Delimiter", "format.delimiter", "FORMAT.DELIMITER"] {
            assert_eq!(key_of(name), "format.delimiter");
        }
        assert_eq!(key_of("header"), "format.has_header");
        assert_eq!(key_of("aws.region"), "aws.region");
    }

    #[test]
    fn an_unknown_option_lists_the_known_ones() {
        let mut options = TableOptions::new();
        options.set_config_format(ConfigFileType::CSV);
        let set = |key: &str, value: &str| HashMap::from([(key.to_owned(), value.to_owned())]);
        let unknown = options.alter_with_string_hash_map(&set("format.delimeter", ";")).unwrap_err();
        let message = explain_option_error(unknown, TableFormat::Csv).to_string();
        assert!(
            message.starts_with("csv files have no option delimeter: there are delimiter, has_header, "),
            "{message}"
        );
        let wrong = options.alter_with_string_hash_map(&set("format.has_header", "perhaps")).unwrap_err();
        assert!(matches!(explain_option_error(wrong, TableFormat::Csv), TableError::Read(_)));
        let message = super::unknown_option_error("format.delimiter", TableFormat::Avro).to_string();
        assert_eq!(message, "avro files have no option delimiter: there is only on_bad_file");
    }
}
