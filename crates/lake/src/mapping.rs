//! Column mapping for schema evolution: renames the columns in a Parquet footer to their current names in the table.
//!
//! After that a reader matches columns by name as for any Parquet file, with the pruning of row groups and pages.

use std::collections::HashMap;
use std::sync::Arc;

use parquet::errors::{ParquetError, Result};
use parquet::schema::types::{Type, TypePtr};
use serde::{Deserialize, Serialize};

use crate::StoredValue;

/// Maps a table column, or a struct field, to its counterpart in data files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColumnMapping {
    /// Its name in the table.
    pub name: String,
    /// The field id, if the table matches columns by id.
    pub id: Option<i32>,
    /// The physical names in files, used if the table or the file has no field ids.
    pub stored_names: Vec<String>,
    /// True if the column has a non-null default value that `nesting` cannot represent.
    pub has_default: bool,
    /// The fields inside it.
    pub nesting: Nesting,
}

/// The mappings of the fields nested in a type.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Nesting {
    /// A type without nested fields.
    Primitive,
    /// The fields of a struct.
    Struct(Vec<ColumnMapping>),
    /// The nesting of a list's element type.
    List(Box<Nesting>),
    /// The nesting of a map's key and value types.
    Map(Box<Nesting>, Box<Nesting>),
    /// A primitive type with a default value for files that lack the column.
    WithDefault(StoredValue),
}

impl Nesting {
    /// True if the type has a default value, or a field inside it has one.
    pub fn has_default(&self) -> bool {
        match self {
            Nesting::Primitive => false,
            Nesting::Struct(fields) => fields.iter().any(|field| field.nesting.has_default()),
            Nesting::List(element) => element.has_default(),
            Nesting::Map(key, value) => key.has_default() || value.has_default(),
            Nesting::WithDefault(_) => true,
        }
    }
}

/// Renames a file's columns to the table's names. Dropped columns get placeholder names.
///
/// # Errors
/// The file lacks a nested column with a default value.
pub fn rename_columns(schema: &Type, columns: &[ColumnMapping]) -> Result<TypePtr> {
    rebuild_field(schema, schema.name(), rename_fields(schema.get_fields(), columns)?)
}

fn rename_fields(fields: &[TypePtr], columns: &[ColumnMapping]) -> Result<Vec<TypePtr>> {
    let infos = || fields.iter().map(|field| field.get_basic_info()).zip(0..);
    let by_id: HashMap<i32, usize> =
        infos().filter(|(info, _)| info.has_id()).map(|(info, index)| (info.id(), index)).collect();
    let by_name: HashMap<&str, usize> = infos().map(|(info, index)| (info.name(), index)).collect();
    let by_lowercase: HashMap<String, usize> =
        infos().map(|(info, index)| (info.name().to_lowercase(), index)).collect();
    let mut matched = vec![None; fields.len()];
    for column in columns {
        let mut names = column.stored_names.iter();
        let index = match column.id {
            Some(id) if !by_id.is_empty() => by_id.get(&id),
            Some(_) => names.find_map(|name| by_name.get(name.as_str())),
            // Delta Lake ignores the case of names.
            None => {
                names.find_map(|name| by_name.get(name.as_str()).or_else(|| by_lowercase.get(&name.to_lowercase())))
            }
        };
        match index {
            Some(index) => matched[*index] = Some(column),
            None if column.has_default => {
                let feature = format!("the initial-default of the column {}", column.name);
                return Err(ParquetError::External(Box::new(crate::LakeError::Unsupported(feature))));
            }
            None => {}
        }
    }
    let renamed = fields.iter().zip(matched).enumerate().map(|(index, (field, column))| match column {
        Some(column) => rename_field(field, &column.name, &column.nesting),
        None => rename_field(field, &format!("__dropped_column_{index}"), &Nesting::Primitive),
    });
    renamed.collect()
}

fn rename_field(field: &Type, name: &str, nesting: &Nesting) -> Result<TypePtr> {
    let children = match (nesting, children_of(field)) {
        (Nesting::Struct(columns), fields) => rename_fields(fields, columns)?,
        (Nesting::List(inner), [repeated]) => vec![match children_of(repeated) {
            [element] if repeated.name() != "array" && !repeated.name().ends_with("_tuple") => {
                rebuild_field(repeated, "list", vec![rename_field(element, "element", inner)?])?
            }
            // In the two-level lists of old writers the repeated field is the element.
            _ => rename_field(repeated, "array", inner)?,
        }],
        (Nesting::Map(keys, values), [entries]) => {
            let pair = children_of(entries).iter().zip([("key", keys), ("value", values)]);
            let pair = pair.map(|(field, (name, inner))| rename_field(field, name, inner));
            vec![rebuild_field(entries, "key_value", pair.collect::<Result<_>>()?)?]
        }
        (_, fields) => fields.to_vec(),
    };
    rebuild_field(field, name, children)
}

fn children_of(field: &Type) -> &[TypePtr] {
    if field.is_group() { field.get_fields() } else { &[] }
}

/// A copy of a field with another name, other children if it is a group, and no id.
///
/// # Errors
/// The field is not valid Parquet.
pub fn rebuild_field(field: &Type, name: &str, children: Vec<TypePtr>) -> Result<TypePtr> {
    let info = field.get_basic_info();
    let (logical, converted) = (info.logical_type_ref().cloned(), info.converted_type());
    let rebuilt = match *field {
        Type::PrimitiveType { physical_type, type_length, scale, precision, .. } => {
            let builder = Type::primitive_type_builder(name, physical_type).with_repetition(info.repetition());
            let builder = builder.with_logical_type(logical).with_converted_type(converted);
            builder.with_length(type_length).with_precision(precision).with_scale(scale).build()
        }
        Type::GroupType { .. } => {
            let builder = Type::group_type_builder(name).with_fields(children);
            let builder = builder.with_logical_type(logical).with_converted_type(converted);
            if info.has_repetition() { builder.with_repetition(info.repetition()) } else { builder }.build()
        }
    };
    rebuilt.map(Arc::new)
}
