//! Tables that only one statement sees.

use std::sync::Arc;

use datafusion::catalog::{
    CatalogProvider, CatalogProviderList, MemoryCatalogProvider, MemoryCatalogProviderList, MemorySchemaProvider,
    SchemaProvider, TableProvider,
};
use datafusion::common::{TableReference, plan_err};
use datafusion::error::Result;
use datafusion::execution::SessionState;

/// Gives `state` a copy of its catalogs with these tables in the default schema. They hide those of the same names.
pub(crate) async fn with_temporary_tables(
    state: &mut SessionState,
    tables: Vec<(String, Arc<dyn TableProvider>)>,
) -> Result<()> {
    if tables.is_empty() {
        return Ok(());
    }
    let schema = MemorySchemaProvider::new();
    for (name, table) in tables {
        let TableReference::Bare { table: bare } = TableReference::from(name.as_str()) else {
            return plan_err!("the name of table {name} has a schema: give it a name without a dot");
        };
        schema.register_table(bare.to_string(), table)?;
    }
    let shared = state.schema_for_ref(TableReference::bare(""))?;
    for name in shared.table_names() {
        if !schema.table_exist(&name)
            && let Some(table) = shared.table(&name).await?
        {
            schema.register_table(name, table)?;
        }
    }
    let catalogs = with_default_schema(state, Arc::new(schema))?;
    state.register_catalog_list(Arc::new(catalogs));
    Ok(())
}

fn with_default_schema(state: &SessionState, schema: Arc<dyn SchemaProvider>) -> Result<MemoryCatalogProviderList> {
    let (shared, names) = (state.catalog_list(), &state.config_options().catalog);
    let (catalogs, default) = (MemoryCatalogProviderList::new(), MemoryCatalogProvider::new());
    for name in shared.catalog_names() {
        if let Some(catalog) = shared.catalog(&name) {
            catalogs.register_catalog(name, catalog);
        }
    }
    if let Some(catalog) = shared.catalog(&names.default_catalog) {
        for name in catalog.schema_names() {
            if let Some(other) = catalog.schema(&name) {
                default.register_schema(&name, other)?;
            }
        }
    }
    default.register_schema(&names.default_schema, schema)?;
    catalogs.register_catalog(names.default_catalog.clone(), Arc::new(default));
    Ok(catalogs)
}
