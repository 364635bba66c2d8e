//! Hive partitioning: directories such as `year=2024` become columns. All readers and writers share these rules.

#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;

use std::borrow::Cow;
use std::fmt::Write;
use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::{DataType, FieldRef, Schema};
use datafusion::catalog::Session;
use datafusion::common::cast::as_boolean_array;
use datafusion::common::{DFSchema, ScalarValue, plan_err};
use datafusion::datasource::listing::helpers::expr_applicable_for_cols;
use datafusion::error::Result;
use datafusion::logical_expr::Expr;
use datafusion::logical_expr::utils::conjunction;
use percent_encoding::percent_decode_str;

/// The value in a directory's name that means NULL.
pub(crate) const NULL_NAME: &str = "__HIVE_DEFAULT_PARTITION__";
/// The characters that are percent-encoded in names, besides control characters.
const ESCAPED_CHARACTERS: &str = "\"#%'*/:<=>?[\\]^`{|}~";
/// The number of files for which filters are evaluated at once.
const FILES_PER_BATCH: usize = 8192;

/// The names and types of partition columns.
pub(crate) type PartitionColumns = Vec<(String, DataType)>;

/// The decoded keys and values in the directories of one file. `None` is NULL.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PartitionPath(Vec<(String, Option<String>)>);

impl PartitionPath {
    /// Parses the path of a file below its table's location.
    pub(crate) fn parse(path: &str) -> PartitionPath {
        let decode =
            |text: &str| percent_decode_str(text).decode_utf8().map_or_else(|_| text.to_owned(), Cow::into_owned);
        let directories = path.rsplit_once('/').map_or("", |(directories, _)| directories);
        let pairs = directories.split('/').filter_map(|directory| directory.split_once('='));
        PartitionPath(pairs.map(|(key, value)| (decode(key), (value != NULL_NAME).then(|| decode(value)))).collect())
    }

    pub(crate) fn keys(&self) -> Vec<String> {
        self.0.iter().map(|(key, _)| key.clone()).collect()
    }

    /// The value of a column; `None` if no directory has that key.
    pub(crate) fn get(&self, column: &str) -> Option<Option<&str>> {
        self.0.iter().find(|(key, _)| key == column).map(|(_, value)| value.as_deref())
    }
}

/// True for the values that some writers use for NULL. In a string column they are ordinary strings.
fn is_null_unless_string(text: &str) -> bool {
    matches!(text, "" | "NULL")
}

/// `Int64` if all values of the column are integers without leading zeros, and otherwise `Utf8`.
pub(crate) fn infer_type(column: &str, paths: &[PartitionPath]) -> DataType {
    let mut values = paths.iter().filter_map(|path| path.get(column).flatten()).peekable();
    let is_integer = |text: &str| text.parse::<i64>().is_ok_and(|number| number.to_string() == text);
    if values.peek().is_some() && values.all(is_integer) { DataType::Int64 } else { DataType::Utf8 }
}

pub(crate) fn parse_value(text: Option<&str>, data_type: &DataType) -> Result<ScalarValue> {
    match text.filter(|text| without_dictionary(data_type).is_string() || !is_null_unless_string(text)) {
        Some(text) => ScalarValue::try_from_string(text.to_owned(), data_type),
        None => ScalarValue::try_new_null(data_type),
    }
}

fn without_dictionary(data_type: &DataType) -> &DataType {
    if let DataType::Dictionary(_, values) = data_type { values } else { data_type }
}

/// Resolves partition columns that are also stored in the files. Such a column gets its type from the files, and its
/// values from the directories. If the values do not parse as that type, it is not a partition column. Returns the
/// indices of the columns that are read from the files.
pub(crate) fn resolve_stored(
    file_schema: &Schema,
    columns: &mut PartitionColumns,
    paths: &[PartitionPath],
) -> Vec<usize> {
    columns.retain_mut(|(name, data_type)| {
        let field = file_schema.field_with_name(name).ok().filter(|field| !field.data_type().is_null());
        let Some(field) = field else { return true };
        *data_type = without_dictionary(field.data_type()).clone();
        paths.iter().all(|path| parse_value(path.get(name).flatten(), data_type).is_ok())
    });
    let is_read = |index: &usize| columns.iter().all(|(name, _)| name != file_schema.field(*index).name());
    (0..file_schema.fields().len()).filter(is_read).collect()
}

/// True if the values of these columns decide the filter.
pub(crate) fn is_partition_filter(columns: &[FieldRef], filter: &Expr) -> bool {
    let names: Vec<&str> = columns.iter().map(|column| column.name().as_str()).collect();
    !names.is_empty() && expr_applicable_for_cols(&names, filter)
}

/// Keeps the files whose values of the partition columns pass the partition filters among `filters`.
pub(crate) fn prune<T>(
    state: &dyn Session,
    columns: &[FieldRef],
    filters: &[Expr],
    files: &mut Vec<T>,
    value_of: impl Fn(&T, usize) -> Result<ScalarValue>,
) -> Result<()> {
    let filters = filters.iter().filter(|filter| is_partition_filter(columns, filter));
    let Some(filter) = conjunction(filters.cloned()) else { return Ok(()) };
    let schema = Arc::new(Schema::new(columns));
    let filter = state.create_physical_expr(filter, &DFSchema::try_from(Arc::clone(&schema))?)?;
    let mut passes = Vec::with_capacity(files.len());
    for files in files.chunks(FILES_PER_BATCH) {
        let arrays = (0..columns.len()).map(|column| {
            ScalarValue::iter_to_array(files.iter().map(|file| value_of(file, column)).collect::<Result<Vec<_>>>()?)
        });
        let batch = RecordBatch::try_new(Arc::clone(&schema), arrays.collect::<Result<_>>()?)?;
        passes.extend(as_boolean_array(&filter.evaluate(&batch)?.into_array(files.len())?)?);
    }
    let mut passes = passes.into_iter();
    files.retain(|_| passes.next().flatten() == Some(true));
    Ok(())
}

/// A value as the string that [`parse_value`] reads; `None` for NULL.
pub(crate) fn format_value(value: &ScalarValue) -> Result<Option<String>> {
    let data_type = value.data_type();
    Ok(match value {
        _ if data_type.is_nested() => return plan_err!("files cannot be partitioned by a column of type {data_type}"),
        _ if value.is_null() => None,
        ScalarValue::Dictionary(_, value) => format_value(value)?,
        _ if data_type.is_floating() || data_type == DataType::Date64 => Some(value.to_string()),
        _ => Some(value.cast_to(&DataType::Utf8)?.to_string()),
    })
}

/// The name of the directory for a value of a column.
pub(crate) fn directory_name(column: &str, value: Option<&str>) -> String {
    let encode = |text: &str, is_reserved: bool| {
        let mut encoded = String::with_capacity(text.len());
        for (index, character) in text.char_indices() {
            if character.is_ascii_control() || ESCAPED_CHARACTERS.contains(character) || is_reserved && index == 0 {
                let _ = write!(encoded, "%{:02X}", character as u8);
            } else {
                encoded.push(character);
            }
        }
        encoded
    };
    let value = value.map_or_else(|| NULL_NAME.to_owned(), |value| encode(value, value == NULL_NAME));
    format!("{}={value}", encode(column, column.starts_with('.')))
}

#[cfg(test)]
mod tests {
    use rand::prelude::*;
    use rand_chacha::ChaCha8Rng;

    use super::*;

    #[test]
    fn every_string_comes_back_from_one_visible_directory() {
        let pieces = ["a", "ü", " ", "/", "..", "_", "=", "%", "%20", "+", "\n", "\0", "*", "NULL", NULL_NAME];
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let mut text = || (0..rng.random_range(0..4)).map(|_| *pieces.choose(&mut rng).unwrap()).collect::<String>();
        for _ in 0..2_000 {
            let (column, value) = (text(), text());
            for value in [Some(value.as_str()), None] {
                let path = format!("{}/x.csv", directory_name(&column, value));
                assert_eq!(PartitionPath::parse(&path).get(&column), Some(value), "{path}");
                assert_eq!(object_store::path::Path::parse(&path).unwrap().parts().count(), 2, "{path}");
                assert!(!crate::read::tables::is_hidden(&path, ""), "{path}");
            }
        }
    }

    #[test]
    fn nulls_do_not_turn_integers_into_strings() {
        let type_of = |values: &[&str]| {
            let paths: Vec<_> = values.iter().map(|value| PartitionPath::parse(&format!("k={value}/x"))).collect();
            infer_type("k", &paths)
        };
        assert_eq!(type_of(&["9", NULL_NAME, "-10"]), DataType::Int64);
        assert_eq!(type_of(&["09", "10"]), DataType::Utf8);
        assert_eq!(type_of(&["1", "NULL"]), DataType::Utf8);
    }
}
