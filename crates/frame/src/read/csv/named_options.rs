//! Sets options by their names, as in `OPTIONS` of `CREATE EXTERNAL TABLE` and on command lines.

use datafusion::arrow::datatypes::{DataType, TimeUnit};

use super::CsvTableError;

use super::options::{CsvReadOptions, OnBadRow};

impl CsvReadOptions {
    /// Sets an option by its name, which may begin with `format.`:
    ///
    /// | name | value |
    /// |---|---|
    /// | `delimiter`, `quote`, `escape`, `comment` | a character; `tab` and `\t` are a tab |
    /// | `decimal`, `thousands` | the decimal separator (`.` or `,`) and the thousands separator |
    /// | `encoding` | a name such as `windows-1250` |
    /// | `nulls` (or `null_values`) | strings that are NULL, with commas between them: `N/A,-` |
    /// | `types` | types of some columns: `zip text, price decimal(10,2)`, or `zip:text` |
    /// | `has_header`, `truncated_rows`, `union_by_name` | `true` or `false` |
    /// | `allow_merged_rows`, `ignore_other_extensions` | `true` or `false` |
    /// | `schema_infer_max_rec` | a number |
    /// | `on_bad_row` | `fail` or `skip` |
    ///
    /// Returns false if there is no such option.
    ///
    /// # Errors
    /// [`CsvTableError::Option`] if the value is invalid.
    pub fn set(&mut self, name: &str, value: &str) -> Result<bool, CsvTableError> {
        let name = name.strip_prefix("format.").unwrap_or(name);
        let to_error = |expected| CsvTableError::Option { name: name.to_owned(), value: value.to_owned(), expected };
        let character = || character(value).ok_or_else(|| to_error("one ASCII character"));
        let is_true = || match value.to_ascii_lowercase().as_str() {
            "true" => Ok(true),
            "false" => Ok(false),
            _ => Err(to_error("true or false")),
        };
        match name {
            "delimiter" => {
                self.delimiter = character()?;
                self.find_delimiter = false;
            }
            "quote" => self.quote = character()?,
            "escape" => self.escape = Some(character()?),
            "comment" => self.comment = Some(character()?),
            "decimal" => match value {
                "." | "," => self.decimal = Some(character()?),
                _ => return Err(to_error("a point or a comma")),
            },
            "thousands" => match value {
                "." | "," | " " | "'" => self.thousands = Some(character()?),
                _ => return Err(to_error("a comma, a point, a space or an apostrophe")),
            },
            "encoding" => self.encoding = Some(value.to_owned()),
            "nulls" | "null_values" => self.null_values = value.split(',').map(str::to_owned).collect(),
            "types" => {
                self.types = types(value)
                    .ok_or_else(|| to_error("names of columns, each with a type: zip text, price double"))?;
            }
            "has_header" => self.has_header = is_true()?,
            "truncated_rows" => self.truncated_rows = is_true()?,
            "union_by_name" => self.union_by_name = is_true()?,
            "allow_merged_rows" => self.allow_merged_rows = is_true()?,
            "ignore_other_extensions" => self.ignore_other_extensions = is_true()?,
            "schema_infer_max_rec" => {
                self.schema_infer_max_rec = value.parse().map_err(|_| to_error("a number of records"))?;
            }
            "on_bad_row" => {
                self.on_bad_row = match value.to_ascii_lowercase().as_str() {
                    "fail" => OnBadRow::Fail,
                    "skip" => OnBadRow::Skip,
                    _ => return Err(to_error("fail or skip")),
                };
            }
            _ => return Ok(false),
        }
        Ok(true)
    }
}

fn character(value: &str) -> Option<u8> {
    match value.as_bytes() {
        b"\\t" | b"tab" => Some(b'\t'),
        [character] if character.is_ascii() => Some(*character),
        _ => None,
    }
}

/// Parses columns with their types. Commas within parentheses do not separate columns.
fn types(value: &str) -> Option<Vec<(String, DataType)>> {
    let mut depth = 0;
    let between = |character: char| {
        match character {
            '(' => depth += 1,
            ')' => depth -= 1,
            _ => {}
        }
        depth == 0 && character == ','
    };
    let column = |column: &str| {
        let column = column.trim();
        // A name may contain spaces. A type has them only within its parentheses.
        let end = column.find('(').unwrap_or(column.len());
        let is_between = |character| matches!(character, ' ' | ':');
        let (name, _) = column[..end].trim_end().rsplit_once(is_between)?;
        let data_type = data_type(column[name.len()..].trim_start_matches(is_between))?;
        Some((name.trim_end_matches(is_between).to_owned(), data_type))
    };
    value.split(between).map(column).collect()
}

/// A type by its name in SQL or in Arrow.
fn data_type(name: &str) -> Option<DataType> {
    Some(match name.to_ascii_lowercase().as_str() {
        "text" | "string" | "varchar" | "char" => DataType::Utf8,
        "integer" | "int" | "bigint" => DataType::Int64,
        "double" | "float" | "number" => DataType::Float64,
        "boolean" | "bool" => DataType::Boolean,
        "date" => DataType::Date32,
        "timestamp" => DataType::Timestamp(TimeUnit::Microsecond, None),
        "timestamptz" => DataType::Timestamp(TimeUnit::Microsecond, Some("+00:00".into())),
        lower => match lower.strip_prefix("decimal(").and_then(|rest| rest.strip_suffix(')')) {
            None => name.parse().ok()?,
            Some(size) => {
                let (precision, scale) = size.split_once(',').unwrap_or((size, "0"));
                let precision = precision.trim().parse::<u8>().ok().filter(|digits| (1..=38).contains(digits))?;
                DataType::Decimal128(precision, scale.trim().parse().ok()?)
            }
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(name: &str, value: &str) -> Result<CsvReadOptions, String> {
        let mut options = CsvReadOptions::default();
        match options.set(name, value) {
            Ok(true) => Ok(options),
            Ok(false) => Err("unknown".to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }

    #[test]
    fn options_are_set_by_name() {
        let options = set("format.delimiter", "\\t").unwrap();
        assert_eq!((options.delimiter, options.find_delimiter), (b'\t', false));
        assert!(!set("delimiter", ",").unwrap().find_delimiter);
        assert_eq!(set("nulls", "N/A,-").unwrap().null_values, ["N/A", "-"]);
        assert_eq!(set("on_bad_row", "SKIP").unwrap().on_bad_row, OnBadRow::Skip);
        assert_eq!(set("color", "red").unwrap_err(), "unknown");
        assert_eq!(set("decimal", ";").unwrap_err(), "the option decimal is \";\"; it may be a point or a comma");
    }

    #[test]
    fn types_are_those_of_sql_or_arrow() {
        let types = set("types", "zip text, net price decimal(10, 2),n:Int32").unwrap().types;
        let expected = [("zip", DataType::Utf8), ("net price", DataType::Decimal128(10, 2)), ("n", DataType::Int32)];
        assert_eq!(types, expected.map(|(name, data_type)| (name.to_owned(), data_type)));
        for wrong in ["zip", "zip texts", "a decimal(99,1)", ""] {
            assert!(set("types", wrong).unwrap_err().contains("each with a type"), "{wrong}");
        }
    }
}
