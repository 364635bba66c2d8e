//! `FROM 'posts.csv'`: a location in single quotes is a table for one statement.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use async_trait::async_trait;
use datafusion::catalog::{DynamicFileCatalog, TableProvider, UrlTableFactory};
use datafusion::common::TableReference;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::SessionState;
use datafusion::sql::parser::{CopyToSource, CopyToStatement, Statement};
use datafusion::sql::sqlparser::ast::{self, ObjectName, Query, TableFactor};
use starling_frame_common::FrameError;

use super::error::into_query_error;
use super::store_locations::store_location;
use super::{TableSource, WorkingDirectory, open_table};
use crate::exec::mesh_exec::MeshSession;
use crate::sql::syntax_tree::Rewriter;

/// Collects the names in single quotes that a statement reads.
#[derive(Default)]
pub(crate) struct QuotedPaths {
    paths: BTreeSet<String>,
    ctes: BTreeSet<String>,
}

impl Rewriter for QuotedPaths {
    fn enter_query(&mut self, query: &mut Query) -> Result<()> {
        self.ctes.extend(query.with.iter().flat_map(|with| &with.cte_tables).map(|cte| cte.alias.name.value.clone()));
        Ok(())
    }

    fn enter_table(&mut self, table: &mut TableFactor) -> Result<()> {
        if let TableFactor::Table { name, args: None, .. } = table {
            self.add(name);
        }
        Ok(())
    }
}

impl QuotedPaths {
    /// Starts with the table of `DESCRIBE` or `COPY`, which the query visitor does not reach.
    pub(crate) fn new(statement: &Statement) -> QuotedPaths {
        let mut paths = QuotedPaths::default();
        match statement {
            Statement::CopyTo(CopyToStatement { source: CopyToSource::Relation(name), .. }) => paths.add(name),
            Statement::Statement(inner) => {
                if let ast::Statement::ExplainTable { table_name, .. } = &**inner {
                    paths.add(table_name);
                }
            }
            _ => {}
        }
        paths
    }

    fn add(&mut self, name: &ObjectName) {
        if let [name] = &name.0[..]
            && let Some(name) = name.as_ident().filter(|name| name.quote_style == Some('\''))
        {
            self.paths.insert(name.value.clone());
        }
    }

    /// A copy of the state with the paths registered as tables; `None` if there are none. Existing tables take
    /// precedence.
    pub(crate) async fn open(self, state: &SessionState) -> Result<Option<Box<SessionState>>> {
        let cluster = state.config().get_extension::<MeshSession>().and_then(|session| session.cluster.upgrade());
        let Some(cluster) = cluster else { return Ok(None) };
        let directory = state.config().get_extension::<WorkingDirectory>();
        let mut tables = HashMap::new();
        for path in self.paths {
            if self.ctes.contains(&path) || state.schema_for_ref(TableReference::bare(&*path))?.table_exist(&path) {
                continue;
            }
            let location = directory.as_ref().map_or_else(|| path.clone(), |directory| directory.resolve(&path));
            let location = store_location(state, &location)?;
            let table =
                Box::pin(open_table(state, &cluster, &TableSource::new(&location))).await.map_err(
                    |error| match error {
                        FrameError::Table(error) => into_query_error(error),
                        error => DataFusionError::External(Box::new(error)),
                    },
                );
            tables.insert(path, table?);
        }
        if tables.is_empty() {
            return Ok(None);
        }
        let catalogs = DynamicFileCatalog::new(Arc::clone(state.catalog_list()), Arc::new(OpenedTables(tables)));
        let mut state = Box::new(state.clone());
        state.register_catalog_list(Arc::new(catalogs));
        Ok(Some(state))
    }
}

#[derive(Debug)]
struct OpenedTables(HashMap<String, Arc<dyn TableProvider>>);

#[async_trait]
impl UrlTableFactory for OpenedTables {
    async fn try_new(&self, name: &str) -> Result<Option<Arc<dyn TableProvider>>> {
        Ok(self.0.get(name).cloned())
    }
}
