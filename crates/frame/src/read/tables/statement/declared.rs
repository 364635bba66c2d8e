//! Validates declared columns against the schemas of self-describing files. Columns are matched by name, except in
//! Arrow files, where they are matched by position.

use datafusion::arrow::datatypes::{DataType, FieldRef, Schema, SchemaRef};
use datafusion::catalog::Session;
use datafusion::common::TableReference;
use datafusion::datasource::file_format::FileFormat;

use crate::notes;
use crate::read::tables::TableFormat;
use crate::read::tables::schema_inference::TableFiles;

/// The number of files that are compared.
const FILES_MAX: usize = 8;

/// A declared column that an Arrow file has in another position, or with another type.
#[derive(Debug, thiserror::Error)]
#[error(
    "column {column} is declared as {declared}, but {path} holds {found}, in this order, and Arrow files are read without conversion: leave the \
     columns out of the statement, and cast in queries"
)]
pub(super) struct DeclaredColumnMismatch {
    column: String,
    declared: DataType,
    path: String,
    found: String,
}

/// Compares the declared columns with those of existing files. A column that no file has is NULL, with a warning.
pub(super) async fn check_declared_columns(
    state: &dyn Session,
    table: &TableReference,
    declared: &Schema,
    kind: TableFormat,
    format: &dyn FileFormat,
    files: &TableFiles,
) -> Result<(), DeclaredColumnMismatch> {
    let mut schemas = Vec::new();
    for file in files.files.iter().take(FILES_MAX) {
        // A broken file is an error when it is read.
        if file.size > 0
            && let Ok(schema) = format.infer_schema(state, &files.store, std::slice::from_ref(file)).await
        {
            schemas.push((files.display_path(file), schema));
        }
    }
    let Some((path, first)) = schemas.first() else { return Ok(()) };
    let declared: Vec<&FieldRef> = declared.fields().iter().collect();
    if kind == TableFormat::Arrow {
        return schemas.iter().try_for_each(|(path, schema)| check_arrow_columns(&declared, path, schema));
    }
    for field in declared {
        if schemas.iter().all(|(_, schema)| schema.fields().find(field.name()).is_none()) {
            let names: Vec<&str> = first.fields().iter().map(|field| field.name().as_str()).collect();
            notes::warn(format!(
                "{table} has a column {}, which is NULL since the files lack it: {path} has {}; names with capitals need double quotes",
                field.name(),
                names.join(", ")
            ));
        }
    }
    Ok(())
}

fn check_arrow_columns(declared: &[&FieldRef], path: &str, schema: &SchemaRef) -> Result<(), DeclaredColumnMismatch> {
    let is_compatible = |index: usize, field: &FieldRef| {
        // A different name in the same position does not matter.
        let is_elsewhere = schema.fields().find(field.name()).is_some_and(|(position, _)| position != index);
        let stored = schema.fields().get(index).map(|stored| stored.data_type());
        !is_elsewhere && stored.is_some_and(|stored| stored.equals_datatype(field.data_type()))
    };
    let other = declared.iter().enumerate().find(|(index, field)| !is_compatible(*index, field));
    let Some((_, field)) = other else { return Ok(()) };
    let found: Vec<String> =
        schema.fields().iter().map(|field| format!("{} {}", field.name(), field.data_type())).collect();
    Err(DeclaredColumnMismatch {
        column: field.name().clone(),
        declared: field.data_type().clone(),
        path: path.to_owned(),
        found: found.join(", "),
    })
}
