//! The names of tables, columns and functions in a session, for completion and hints.

use std::collections::BTreeMap;

use starling_frame::Frames;

/// The names in a session at one moment.
#[derive(Clone, Debug, Default)]
pub(super) struct SessionNames {
    /// The columns of each table. The key is the table's name in SQL, with its schema unless that is the default one.
    pub(super) tables: BTreeMap<String, Vec<String>>,
    /// All functions, sorted.
    pub(super) functions: Vec<String>,
}

impl SessionNames {
    /// Reads the names. A table that cannot be opened is listed without columns.
    pub(super) async fn of(frames: &Frames) -> SessionNames {
        let context = frames.context();
        let state = context.state();
        let defaults = &state.config_options().catalog;
        let mut names = SessionNames::default();
        for catalog_name in context.catalog_names() {
            let Some(catalog) = context.catalog(&catalog_name) else { continue };
            for schema_name in catalog.schema_names() {
                let Some(schema) = catalog.schema(&schema_name).filter(|_| schema_name != "information_schema") else {
                    continue;
                };
                for table in schema.table_names() {
                    let columns = match schema.table(&table).await {
                        Ok(Some(table)) => table.schema().fields().iter().map(|field| field.name().clone()).collect(),
                        Ok(None) | Err(_) => Vec::new(),
                    };
                    let mut name = quote_identifier(&table);
                    if schema_name != defaults.default_schema {
                        name = format!("{}.{name}", quote_identifier(&schema_name));
                    }
                    if catalog_name != defaults.default_catalog {
                        name = format!("{}.{name}", quote_identifier(&catalog_name));
                    }
                    names.tables.insert(name, columns);
                }
            }
        }
        let functions = state.scalar_functions().keys().chain(state.aggregate_functions().keys());
        let functions = functions.chain(state.window_functions().keys()).chain(state.table_functions().keys());
        names.functions = functions.cloned().collect();
        names.functions.sort_unstable();
        names.functions.dedup();
        names
    }
}

/// Double-quotes an identifier if SQL requires that.
pub(super) fn quote_identifier(name: &str) -> String {
    let is_plain = name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_')
        && !name.starts_with(|c: char| c.is_ascii_digit())
        && !name.is_empty();
    if is_plain { name.to_owned() } else { format!("\"{}\"", name.replace('"', "\"\"")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_that_need_quotes_get_them() {
        assert_eq!(quote_identifier("post_2"), "post_2");
        assert_eq!(quote_identifier("PostTypeId"), "\"PostTypeId\"");
        assert_eq!(quote_identifier("2nd"), "\"2nd\"");
        assert_eq!(quote_identifier("a \"b\""), "\"a \"\"b\"\"\"");
    }
}
