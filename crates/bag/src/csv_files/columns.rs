//! Column projection: derives the columns that a row type needs from its `Deserialize` implementation.

use serde::de::value::Error as ProbeError;
use serde::de::{DeserializeOwned, Deserializer, Error, Visitor};
use serde::forward_to_deserialize_any;

use starling_files::csv_parse::{CsvError, find_column, find_columns};

/// The columns that a row's type needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ColumnProjection {
    /// All columns, for types such as maps and sequences.
    All,
    /// The columns with these names, which include the aliases of fields.
    Named(&'static [&'static str]),
}

impl ColumnProjection {
    /// The columns that `T` needs.
    pub(crate) fn of<T: DeserializeOwned>() -> ColumnProjection {
        let mut projection = ColumnProjection::All;
        // The probe always returns an error, since it only asks the type for its fields.
        let _ = T::deserialize(FieldProbe { projection: &mut projection });
        projection
    }

    /// Resolves the projection against `columns`, the header of the file at `path`. Returns the column indices and the
    /// matching field names. A missing column is an error unless `allow_missing` is set.
    pub(crate) fn select(
        self,
        columns: &[String],
        path: &str,
        allow_missing: bool,
    ) -> Result<(Vec<u32>, Vec<String>), CsvError> {
        let names = match self {
            ColumnProjection::All => return Ok(((0..columns.len() as u32).collect(), columns.to_vec())),
            ColumnProjection::Named(names) => names,
        };
        if !allow_missing && let Some(column) = names.iter().find(|name| find_column(columns, name).is_none()) {
            return Err(CsvError::UnknownColumn {
                path: path.to_owned(),
                column: (*column).to_owned(),
                known: columns.to_vec(),
            });
        }
        let found = find_columns(columns, names.iter().copied());
        Ok(found.into_iter().map(|(index, name)| (index, name.to_owned())).unzip())
    }
}

struct FieldProbe<'a> {
    projection: &'a mut ColumnProjection,
}

impl<'de> Deserializer<'de> for FieldProbe<'_> {
    type Error = ProbeError;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, ProbeError> {
        Err(ProbeError::custom("the probe asks the type only for its fields"))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ProbeError> {
        *self.projection = ColumnProjection::Named(fields);
        self.deserialize_any(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, ProbeError> {
        visitor.visit_newtype_struct(self)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct seq
        tuple tuple_struct map enum identifier ignored_any
    }
}
