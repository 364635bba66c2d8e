//! Checks the columns that a statement declares for files with columns of their own. They are found by name, but those
//! of Arrow files by position.

use datafusion::arrow::datatypes::{DataType, FieldRef, SchemaRef};
use datafusion::catalog::{Session, TableProvider};
use datafusion::datasource::listing::ListingTable;
use datafusion::error::Result;
use datafusion::logical_expr::CreateExternalTable;
use futures::{StreamExt, TryStreamExt};

use crate::tables::TableFormat;
use crate::tables::locations::shown;

/// The number of files that are compared.
const FILES_MAX: usize = 8;

/// A declared column that an Arrow file has in another position, or with another type.
#[derive(Debug, thiserror::Error)]
#[error(
    "column {column} is declared as {declared}, but {path} holds {found}, in this order, and Arrow files are read without conversion: leave the \
     columns out of the statement, and cast in queries"
)]
pub(super) struct NotAsDeclared {
    column: String,
    declared: DataType,
    path: String,
    found: String,
}

/// Compares the declared columns with those of existing files. A column that no file has is NULL, which is logged.
pub(super) async fn check(
    state: &dyn Session,
    command: &CreateExternalTable,
    format: TableFormat,
    table: &dyn TableProvider,
) -> std::result::Result<(), NotAsDeclared> {
    let Some(table) = table.downcast_ref::<ListingTable>() else { return Ok(()) };
    // A broken file is an error when it is read.
    let found = files_of(state, table).await.unwrap_or_default();
    let Some((path, first)) = found.first() else { return Ok(()) };
    let is_of_file = |field: &&FieldRef| !command.table_partition_cols.contains(field.name());
    let declared: Vec<&FieldRef> = command.schema.as_arrow().fields().iter().filter(is_of_file).collect();
    if format == TableFormat::Arrow {
        return found.iter().try_for_each(|(path, schema)| compare(&declared, path, schema));
    }
    for field in declared {
        if found.iter().all(|(_, schema)| schema.fields().find(field.name()).is_none()) {
            let names: Vec<&str> = first.fields().iter().map(|field| field.name().as_str()).collect();
            tracing::warn!(
                "{} has a column {}, which is NULL since the files lack it: {path} has {}; names with capitals need double quotes",
                command.name,
                field.name(),
                names.join(", ")
            );
        }
    }
    Ok(())
}

fn compare(declared: &[&FieldRef], path: &str, schema: &SchemaRef) -> std::result::Result<(), NotAsDeclared> {
    let is_read = |place: usize, field: &FieldRef| {
        // A different name in the same position does not matter.
        let is_elsewhere = schema.fields().find(field.name()).is_some_and(|(at, _)| at != place);
        let theirs = schema.fields().get(place).map(|theirs| theirs.data_type());
        !is_elsewhere && theirs.is_some_and(|theirs| theirs.equals_datatype(field.data_type()))
    };
    let other = declared.iter().enumerate().find(|(place, field)| !is_read(*place, field));
    let Some((_, field)) = other else { return Ok(()) };
    let found: Vec<String> =
        schema.fields().iter().map(|field| format!("{} {}", field.name(), field.data_type())).collect();
    Err(NotAsDeclared {
        column: field.name().clone(),
        declared: field.data_type().clone(),
        path: path.to_owned(),
        found: found.join(", "),
    })
}

/// The paths and columns of the table's first files.
async fn files_of(state: &dyn Session, table: &ListingTable) -> Result<Vec<(String, SchemaRef)>> {
    let options = table.options();
    let mut found = Vec::new();
    for url in table.table_paths() {
        let store = state.runtime_env().object_store(url)?;
        let listed = url.list_all_files(state, store.as_ref(), &options.file_extension).await?;
        let files: Vec<_> = listed.take(FILES_MAX - found.len()).try_collect().await?;
        for file in files.iter().filter(|file| file.size > 0) {
            let schema = options.format.infer_schema(state, &store, std::slice::from_ref(file)).await?;
            found.push((shown(url, file), schema));
        }
    }
    Ok(found)
}
