//! Builds Arrow columns from JSON values. A value that does not match its column's type is an error, and is never
//! coerced.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;

use datafusion::arrow::array::builder::NullBufferBuilder;
use datafusion::arrow::array::{Array, ArrayRef, ListArray, StructArray};
use datafusion::arrow::buffer::{OffsetBuffer, ScalarBuffer};
use datafusion::arrow::datatypes::{DataType, FieldRef, Fields};
use datafusion::arrow::error::ArrowError;
use serde::{Deserialize, Serialize};

use super::arrow_fallback::ArrowColumn;
use super::mismatch::{JsonColumnError, JsonMismatch, LateMismatches, MismatchReason};
use super::non_finite::is_non_finite;
use super::value::{JsonKind, JsonValue};
use crate::read::csv::columns::{InvalidValue, TextColumn, TextColumnError, new_text_column as text_column};

/// The source of the columns' types.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum TypeOrigin {
    /// Inferred from the files. A value that does not match was outside the sample.
    Inferred,
    /// A schema that the user gave. Strings may hold numbers, and keys without a column are ignored.
    DialectOptions,
}

/// An Arrow column that is being built.
pub(super) enum JsonColumn {
    Scalar(ScalarColumn),
    List(ListColumn),
    Object(ObjectColumn),
    Arrow(ArrowColumn),
}

impl JsonColumn {
    pub(super) fn new(data_type: &DataType, type_origin: TypeOrigin, rows: usize) -> Result<JsonColumn, ArrowError> {
        use DataType as T;
        Ok(match data_type {
            T::List(items) => JsonColumn::List(ListColumn {
                items: Box::new(JsonColumn::new(items.data_type(), type_origin, rows)?),
                field: Arc::clone(items),
                offsets: vec![0],
                nulls: NullBufferBuilder::new(rows),
            }),
            T::Struct(fields) => {
                let projection_indices = (0..fields.len()).collect::<Vec<_>>();
                JsonColumn::Object(ObjectColumn::new(fields, &projection_indices, type_origin, rows)?)
            }
            T::Null | T::Boolean | T::Float16 | T::Float32 | T::Float64 | T::Utf8 | T::LargeUtf8 | T::Utf8View => {
                JsonColumn::Scalar(ScalarColumn::new(data_type, type_origin, rows)?)
            }
            T::Decimal32(..) | T::Decimal64(..) | T::Decimal128(..) | T::Decimal256(..) => {
                JsonColumn::Scalar(ScalarColumn::new(data_type, type_origin, rows)?)
            }
            other if other.is_integer() => JsonColumn::Scalar(ScalarColumn::new(data_type, type_origin, rows)?),
            other => JsonColumn::Arrow(ArrowColumn::new(other)),
        })
    }

    pub(super) fn push(&mut self, value: JsonValue<'_>) -> Result<(), JsonMismatch> {
        if value.kind() == JsonKind::Null {
            self.push_null();
            return Ok(());
        }
        match self {
            JsonColumn::Scalar(column) => column.push(value),
            JsonColumn::List(column) => column.push(value),
            JsonColumn::Object(column) => column.append(value),
            JsonColumn::Arrow(column) => {
                column.push(value.raw());
                Ok(())
            }
        }
    }

    pub(super) fn push_null(&mut self) {
        match self {
            JsonColumn::Scalar(column) => {
                column.builder.push_null();
                column.rows += 1;
            }
            JsonColumn::List(column) => {
                column.offsets.push(column.offsets.last().copied().unwrap_or_default());
                column.nulls.append_null();
            }
            JsonColumn::Object(column) => {
                column.columns.iter_mut().for_each(|(_, column)| column.push_null());
                column.nulls.append_null();
                column.rows += 1;
            }
            JsonColumn::Arrow(column) => column.push("null"),
        }
    }

    /// The number of values so far.
    fn rows(&self) -> usize {
        match self {
            JsonColumn::Scalar(column) => column.rows,
            JsonColumn::List(column) => column.offsets.len() - 1,
            JsonColumn::Object(column) => column.rows,
            JsonColumn::Arrow(column) => column.rows(),
        }
    }

    /// Keeps only the first `rows` values.
    fn truncate(&mut self, rows: usize) {
        if self.rows() <= rows {
            return;
        }
        match self {
            JsonColumn::Scalar(column) => {
                column.builder.truncate(rows);
                column.rows = rows;
            }
            JsonColumn::List(column) => {
                column.offsets.truncate(rows + 1);
                column.nulls.truncate(rows);
                column.items.truncate(column.offsets.last().map_or(0, |end| *end as usize));
            }
            JsonColumn::Object(column) => {
                column.columns.iter_mut().for_each(|(_, column)| column.truncate(rows));
                column.nulls.truncate(rows);
                column.rows = rows;
            }
            JsonColumn::Arrow(column) => column.truncate(rows),
        }
    }

    /// Like `truncate`, but also removes the nested values of a partly appended row.
    fn roll_back(&mut self, rows: usize) {
        self.truncate(rows);
        match self {
            JsonColumn::List(column) => column.items.roll_back(column.offsets.last().map_or(0, |end| *end as usize)),
            JsonColumn::Object(column) => column.columns.iter_mut().for_each(|(_, column)| column.roll_back(rows)),
            JsonColumn::Scalar(_) | JsonColumn::Arrow(_) => {}
        }
    }

    /// Returns the array of all values. The column is empty afterwards and can be reused.
    pub(super) fn finish(&mut self, late_mismatches: &mut LateMismatches) -> Result<ArrayRef, JsonColumnError> {
        match self {
            JsonColumn::Scalar(column) => column.finish(),
            JsonColumn::List(column) => column.finish(late_mismatches),
            JsonColumn::Object(column) => Ok(Arc::new(column.finish(late_mismatches)?)),
            JsonColumn::Arrow(column) => column.finish(late_mismatches),
        }
    }
}

/// A column of scalars, which are parsed as in CSV.
pub(super) struct ScalarColumn {
    data_type: DataType,
    type_origin: TypeOrigin,
    builder: Box<dyn TextColumn>,
    rows: usize,
}

impl ScalarColumn {
    fn new(data_type: &DataType, type_origin: TypeOrigin, rows: usize) -> Result<ScalarColumn, ArrowError> {
        Ok(ScalarColumn { data_type: data_type.clone(), type_origin, builder: text_column(data_type, rows)?, rows: 0 })
    }

    fn push(&mut self, value: JsonValue<'_>) -> Result<(), JsonMismatch> {
        let pushed = match (value.kind(), &self.data_type) {
            (JsonKind::Text, DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View) => match value.text() {
                Some(text) => self.builder.push(text.as_bytes()),
                None => Err(InvalidValue),
            },
            (_, DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View) => self.builder.push(value.raw().as_bytes()),
            (JsonKind::Boolean, DataType::Boolean) => self.builder.push(value.raw().as_bytes()),
            (_, DataType::Boolean | DataType::Null) => Err(InvalidValue),
            (JsonKind::Number, data_type) => {
                let raw = as_integer_text(value.raw(), data_type);
                // Reject numbers that would be rounded: fractions in a decimal column, long integers in a float column.
                let is_lossy = match data_type {
                    _ if self.type_origin == TypeOrigin::DialectOptions => false,
                    DataType::Float64 => is_digits(&raw) && !is_exact(&raw),
                    data_type => data_type.is_decimal() && !is_digits(&raw),
                };
                if is_lossy { Err(InvalidValue) } else { self.builder.push(raw.as_bytes()) }
            }
            (JsonKind::Text, data_type) if data_type.is_floating() && is_non_finite(value) => {
                self.builder.push(value.raw().trim_matches('"').as_bytes())
            }
            (JsonKind::Text, _) if self.type_origin == TypeOrigin::DialectOptions => match value.text() {
                Some(text) if !text.is_empty() => self.builder.push(text.as_bytes()),
                _ => Err(InvalidValue),
            },
            _ => Err(InvalidValue),
        };
        pushed.map_err(|InvalidValue| JsonMismatch::of(value, &self.data_type))?;
        self.rows += 1;
        Ok(())
    }

    fn finish(&mut self) -> Result<ArrayRef, JsonColumnError> {
        self.rows = 0;
        self.builder.finish().map_err(|error| match error {
            TextColumnError::Arrow(error) => JsonColumnError::Arrow(error),
            // All pushed values were valid UTF-8.
            TextColumnError::NotUtf8(row) => {
                JsonColumnError::Arrow(ArrowError::JsonError(format!("row {row} is not valid UTF-8")))
            }
        })
    }
}

/// True if a float can represent this whole number exactly.
fn is_exact(raw: &str) -> bool {
    raw.len() <= 15 || raw.parse::<f64>().is_ok_and(|float| raw.parse() == Ok(float as i128))
}

fn is_digits(raw: &str) -> bool {
    raw.strip_prefix('-').unwrap_or(raw).bytes().all(|byte| byte.is_ascii_digit())
}

/// Rewrites a number such as `1.0` or `1e3` as an integer, if the column is an integer column and this is lossless.
fn as_integer_text<'a>(raw: &'a str, data_type: &DataType) -> Cow<'a, str> {
    /// Up to this value floats represent all integers.
    const EXACT_MAX: f64 = 9_007_199_254_740_992.0;
    if !data_type.is_integer() || is_digits(raw) {
        return Cow::Borrowed(raw);
    }
    match raw.parse::<f64>() {
        Ok(number) if number.fract() == 0.0 && number.abs() < EXACT_MAX => Cow::Owned((number as i64).to_string()),
        _ => Cow::Borrowed(raw),
    }
}

pub(super) struct ListColumn {
    items: Box<JsonColumn>,
    field: FieldRef,
    offsets: Vec<i32>,
    nulls: NullBufferBuilder,
}

impl ListColumn {
    fn push(&mut self, value: JsonValue<'_>) -> Result<(), JsonMismatch> {
        let mismatch = || JsonMismatch::of(value, &DataType::List(Arc::clone(&self.field)));
        if value.kind() != JsonKind::List {
            return Err(mismatch());
        }
        let mut end = self.offsets.last().copied().unwrap_or_default();
        for item in value.items() {
            if item.kind() == JsonKind::Null && !self.field.is_nullable() {
                return Err(JsonMismatch { column: String::new(), reason: MismatchReason::Null });
            }
            self.items.push(item)?;
            end =
                end.checked_add(1).ok_or_else(|| JsonMismatch::of(value, &DataType::List(Arc::clone(&self.field))))?;
        }
        self.offsets.push(end);
        self.nulls.append_non_null();
        Ok(())
    }

    fn finish(&mut self, late_mismatches: &mut LateMismatches) -> Result<ArrayRef, JsonColumnError> {
        let ends = self.offsets.get(1..).unwrap_or_default();
        // The row of the list that an item belongs to.
        let row_of = |item: usize| ends.partition_point(|end| *end as usize <= item);
        let mut item_mismatches = LateMismatches { is_collecting: late_mismatches.is_collecting, rows: Vec::new() };
        let items = self.items.finish(&mut item_mismatches).map_err(|error| match error {
            JsonColumnError::Mismatch(item, mismatch) => JsonColumnError::Mismatch(row_of(item), mismatch),
            error => error,
        })?;
        late_mismatches.rows.extend(item_mismatches.rows.into_iter().map(|(item, mismatch)| (row_of(item), mismatch)));
        let offsets = OffsetBuffer::new(ScalarBuffer::from(std::mem::replace(&mut self.offsets, vec![0])));
        Ok(Arc::new(ListArray::try_new(Arc::clone(&self.field), offsets, items, self.nulls.finish())?))
    }
}

/// A struct column, with a child column for each projected key.
pub(super) struct ObjectColumn {
    fields: Fields,
    columns: Vec<(FieldRef, JsonColumn)>,
    /// All keys in schema order, each with the index of its column if it is projected.
    keys: Vec<(String, Option<usize>)>,
    key_indices: HashMap<String, usize>,
    type_origin: TypeOrigin,
    nulls: NullBufferBuilder,
    rows: usize,
}

impl ObjectColumn {
    /// Creates a column for objects with these fields. `projection_indices` are the indices of the projected fields.
    pub(super) fn new(
        fields: &Fields,
        projection_indices: &[usize],
        type_origin: TypeOrigin,
        rows: usize,
    ) -> Result<ObjectColumn, ArrowError> {
        let mut keys: Vec<_> = fields.iter().map(|field| (field.name().clone(), None)).collect();
        let mut columns = Vec::with_capacity(projection_indices.len());
        for (index, number) in projection_indices.iter().enumerate() {
            let field: &FieldRef = &fields[*number];
            keys[*number].1 = Some(index);
            columns.push((Arc::clone(field), JsonColumn::new(field.data_type(), type_origin, rows)?));
        }
        let key_indices = keys.iter().enumerate().map(|(index, (key, _))| (key.clone(), index)).collect();
        let fields = columns.iter().map(|(field, _)| Arc::clone(field)).collect();
        Ok(ObjectColumn {
            fields,
            columns,
            keys,
            key_indices,
            type_origin,
            nulls: NullBufferBuilder::new(rows),
            rows: 0,
        })
    }

    /// Appends a record. On a mismatch, the partly appended values are rolled back.
    pub(super) fn push(&mut self, value: JsonValue<'_>) -> Result<(), JsonMismatch> {
        let rows = self.rows;
        self.append(value).inspect_err(|_| self.columns.iter_mut().for_each(|(_, column)| column.roll_back(rows)))
    }

    fn append(&mut self, value: JsonValue<'_>) -> Result<(), JsonMismatch> {
        if value.kind() != JsonKind::Object {
            return Err(JsonMismatch::of(value, &DataType::Struct(self.fields.clone())));
        }
        for (number, (key, value)) in value.fields().enumerate() {
            let index = match self.keys.get(number) {
                Some((expected_key, _)) if *expected_key == key => Some(number),
                _ => self.key_indices.get(&*key).copied(),
            };
            let Some(index) = index else {
                if self.type_origin == TypeOrigin::DialectOptions {
                    continue;
                }
                return Err(JsonMismatch { column: key.into_owned(), reason: MismatchReason::NoColumn });
            };
            let Some((_, column)) = self.keys[index].1.map(|column| &mut self.columns[column]) else { continue };
            // For a duplicate key, the last value wins.
            column.truncate(self.rows);
            column.push(value).map_err(|mismatch| mismatch.under_key(&key))?;
        }
        self.rows += 1;
        for (_, column) in &mut self.columns {
            if column.rows() < self.rows {
                column.push_null();
            }
        }
        self.nulls.append_non_null();
        Ok(())
    }

    pub(super) fn finish_columns(
        &mut self,
        late_mismatches: &mut LateMismatches,
    ) -> Result<Vec<ArrayRef>, JsonColumnError> {
        self.rows = 0;
        self.nulls = NullBufferBuilder::new(0);
        let arrays = self.arrays(late_mismatches)?;
        for (field, array) in self.fields.iter().zip(&arrays) {
            if !field.is_nullable() && array.null_count() > 0 {
                for row in (0..array.len()).filter(|row| array.is_null(*row)) {
                    late_mismatches
                        .mismatch(row, JsonMismatch { column: field.name().clone(), reason: MismatchReason::Null })?;
                }
            }
        }
        Ok(arrays)
    }

    fn arrays(&mut self, late_mismatches: &mut LateMismatches) -> Result<Vec<ArrayRef>, JsonColumnError> {
        let mut arrays = Vec::with_capacity(self.columns.len());
        for (field, column) in &mut self.columns {
            let earlier_mismatches = late_mismatches.rows.len();
            let array = column.finish(late_mismatches).map_err(|error| match error {
                JsonColumnError::Mismatch(row, mismatch) => {
                    JsonColumnError::Mismatch(row, mismatch.under_key(field.name()))
                }
                error => error,
            })?;
            for (_, mismatch) in late_mismatches.rows.iter_mut().skip(earlier_mismatches) {
                *mismatch = mismatch.clone().under_key(field.name());
            }
            arrays.push(array);
        }
        Ok(arrays)
    }

    fn finish(&mut self, late_mismatches: &mut LateMismatches) -> Result<StructArray, JsonColumnError> {
        let (rows, nulls) = (std::mem::take(&mut self.rows), self.nulls.finish());
        if self.columns.is_empty() {
            return Ok(StructArray::new_empty_fields(rows, nulls));
        }
        Ok(StructArray::try_new(self.fields.clone(), self.arrays(late_mismatches)?, nulls)?)
    }
}

#[cfg(test)]
mod tests {
    use datafusion::arrow::array::AsArray;
    use datafusion::arrow::datatypes::{Field, Int64Type, TimeUnit};
    use datafusion::arrow::util::display::array_value_to_string;

    use super::*;

    /// The column's values as strings, or the mismatch.
    fn column_strings(data_type: DataType, type_origin: TypeOrigin, values: &[&str]) -> Result<Vec<String>, String> {
        let mut column = JsonColumn::new(&data_type, type_origin, 8).unwrap();
        for value in values {
            column.push(JsonValue::new(value)).map_err(|mismatch| format!("{mismatch:?}"))?;
        }
        let array = column.finish(&mut LateMismatches::default()).map_err(|error| format!("{error:?}"))?;
        assert_eq!(array.data_type(), &data_type);
        Ok((0..array.len()).map(|row| array_value_to_string(&array, row).unwrap()).collect())
    }

    #[test]
    fn a_value_of_another_type_is_reported() {
        for type_origin in [TypeOrigin::Inferred, TypeOrigin::DialectOptions] {
            assert!(column_strings(DataType::Int64, type_origin, &["1", "2.75"]).unwrap_err().contains("2.75"));
            assert!(column_strings(DataType::Int8, type_origin, &["300"]).is_err());
            assert!(column_strings(DataType::Boolean, type_origin, &["1"]).is_err());
            assert!(column_strings(DataType::Null, type_origin, &["0"]).is_err());
            assert_eq!(
                column_strings(DataType::Int64, type_origin, &["1.0", "1e3", "null"]).unwrap(),
                ["1", "1000", ""]
            );
        }
        // If the sample had held a string, the column would be one of strings.
        assert!(column_strings(DataType::Int64, TypeOrigin::Inferred, &["\"007\""]).is_err());
        assert_eq!(column_strings(DataType::Int64, TypeOrigin::DialectOptions, &["\"7\""]).unwrap(), ["7"]);
        assert!(column_strings(DataType::Float64, TypeOrigin::Inferred, &["0.5", "9007199254740993"]).is_err());
        assert!(
            column_strings(DataType::Decimal128(38, 0), TypeOrigin::Inferred, &["12345678901234567890", "2.5"])
                .is_err()
        );
        assert_eq!(
            column_strings(DataType::Decimal128(9, 2), TypeOrigin::DialectOptions, &["2.5", "\"1.25\""]).unwrap(),
            ["2.50", "1.25"]
        );
    }

    #[test]
    fn a_string_column_keeps_the_source_text_of_other_values() {
        let raw = ["\"a\\n\"", "1.10", "true", "[1, {\"a\": null}]", "\"\""];
        assert_eq!(
            column_strings(DataType::Utf8, TypeOrigin::Inferred, &raw).unwrap(),
            ["a\n", "1.10", "true", "[1, {\"a\": null}]", ""]
        );
    }

    #[test]
    fn times_are_read_as_arrow_reads_them_and_the_wrong_one_is_found() {
        let times = DataType::Timestamp(TimeUnit::Second, None);
        assert_eq!(
            column_strings(times.clone(), TypeOrigin::DialectOptions, &["\"2024-02-01T10:00:00\"", "null"]).unwrap(),
            ["2024-02-01T10:00:00", ""]
        );
        let error = column_strings(
            DataType::new_list(times, true),
            TypeOrigin::DialectOptions,
            &["[\"2024-02-01\"]", "[null, \"soon\"]"],
        );
        assert!(error.unwrap_err().starts_with("Mismatch(1, "));
    }

    #[test]
    fn a_mismatched_record_is_rolled_back() {
        let number = |name: &str| Field::new(name, DataType::Int64, true);
        let fields = Fields::from(vec![
            number("a"),
            Field::new("b", DataType::new_list(DataType::Int64, true), true),
            Field::new("c", DataType::Struct(vec![number("d"), number("e")].into()), true),
        ]);
        let mut rows = ObjectColumn::new(&fields, &[0, 1, 2], TypeOrigin::Inferred, 4).unwrap();
        let valid_record = |n: usize| format!(r#"{{"a": {n}, "b": [{n}], "c": {{"d": {n}, "e": {n}}}}}"#);
        rows.push(JsonValue::new(&valid_record(1))).unwrap();
        for mismatched in
            [r#"{"a": 7, "b": [7, 7, "x"]}"#, r#"{"b": [7], "c": {"d": 7, "e": "x"}}"#, r#"{"a": 7, "f": 7}"#]
        {
            rows.push(JsonValue::new(mismatched)).unwrap_err();
        }
        rows.push(JsonValue::new(&valid_record(2))).unwrap();
        let columns = rows.finish_columns(&mut LateMismatches::default()).unwrap();
        let display_row =
            |row| columns.iter().map(|column| array_value_to_string(column, row).unwrap()).collect::<Vec<_>>();
        assert_eq!(display_row(0), ["1", "[1]", "{d: 1, e: 1}"]);
        assert_eq!(display_row(1), ["2", "[2]", "{d: 2, e: 2}"]);
        assert!(columns.iter().all(|column| column.len() == 2));
    }

    #[test]
    fn late_mismatches_can_be_collected() {
        let times = DataType::Timestamp(TimeUnit::Second, None);
        let fields = Fields::from(vec![
            Field::new("at", DataType::new_list(times, true), true),
            Field::new("n", DataType::Int64, false),
        ]);
        let mut rows = ObjectColumn::new(&fields, &[0, 1], TypeOrigin::DialectOptions, 4).unwrap();
        for record in [r#"{"n": 1}"#, r#"{"n": 2, "at": ["2024-02-01", "soon"]}"#, "{}", r#"{"n": 3, "at": []}"#] {
            rows.push(JsonValue::new(record)).unwrap();
        }
        let mut late_mismatches = LateMismatches { is_collecting: true, rows: Vec::new() };
        let columns = rows.finish_columns(&mut late_mismatches).unwrap();
        assert_eq!(columns[0].len(), 4);
        let listed: Vec<_> =
            late_mismatches.rows.iter().map(|(row, mismatch)| (*row, mismatch.column.as_str())).collect();
        assert_eq!(listed, [(1, "at"), (2, "n")]);
        assert!(
            late_mismatches.rows[0].1.to_string().starts_with("\"soon\" in column at is not of type Timestamp"),
            "{late_mismatches:?}"
        );
    }

    #[test]
    fn the_last_duplicate_key_wins_and_missing_keys_are_null() {
        let fields = Fields::from(vec![
            Field::new("a", DataType::Int64, true),
            Field::new("b", DataType::new_list(DataType::Int64, true), true),
        ]);
        let mut rows = ObjectColumn::new(&fields, &[1, 0], TypeOrigin::Inferred, 4).unwrap();
        for record in [r#"{"a": 1, "b": [1, 2], "b": [3], "a": 2}"#, "{}", r#"{"b": null, "a": 3}"#] {
            rows.push(JsonValue::new(record)).unwrap();
        }
        let error = rows.push(JsonValue::new(r#"{"c": 1}"#)).unwrap_err();
        assert_eq!(error, JsonMismatch { column: "c".into(), reason: MismatchReason::NoColumn });
        let columns = rows.finish_columns(&mut LateMismatches::default()).unwrap();
        assert_eq!(columns[1].as_primitive::<Int64Type>().iter().collect::<Vec<_>>(), [Some(2), None, Some(3)]);
        assert_eq!(array_value_to_string(&columns[0], 0).unwrap(), "[3]");
        assert_eq!(columns[0].null_count(), 2);
    }
}
