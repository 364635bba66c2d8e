//! The URLs in a statement, with references to the store settings of the client that has sent it.

use std::sync::Arc;

use datafusion::common::plan_datafusion_err;
use datafusion::error::Result;
use datafusion::execution::SessionState;
use datafusion::sql::parser::Statement;
use starling_client::WeakCluster;
use starling_files::paths::{canonical_url, shown_url};
use starling_files::stores::{ClientEnvironment, StorageOptions};

/// An extension of the configuration with which one statement is planned. There is no `Debug`, since it is secret.
pub(crate) struct ClientStorage {
    pub(crate) cluster: WeakCluster,
    pub(crate) environment: Arc<ClientEnvironment>,
    /// The options for the locations that have none of their own.
    pub(crate) options: StorageOptions,
}

impl ClientStorage {
    /// The location under which nodes access the store with the client's settings.
    pub(crate) fn attach(&self, location: &str, options: Option<&StorageOptions>) -> Result<String> {
        let cluster = self.cluster.upgrade().ok_or_else(|| plan_datafusion_err!("the client is closed"))?;
        let attached = self.environment.attach(&cluster, location, options.unwrap_or(&self.options));
        let attached = attached.map_err(|problem| plan_datafusion_err!("{problem}"))?;
        let is_remote = location.contains("://") && !location.starts_with("file:");
        if is_remote && attached == location && options.is_some_and(|options| !options.is_empty()) {
            let url = shown_url(location);
            return Err(plan_datafusion_err!("storage_options is only for S3, GCS and Azure: leave it out for {url}"));
        }
        Ok(attached)
    }
}

/// A location of a statement, in the form in which stores take it.
pub(super) fn store_location(state: &SessionState, location: &str) -> Result<String> {
    let location = canonical_url(location);
    state.config().get_extension::<ClientStorage>().map_or(Ok(location.clone()), |it| it.attach(&location, None))
}

/// Rewrites the locations of `CREATE EXTERNAL TABLE` and the target of `COPY`.
pub(crate) fn resolve_store_locations(state: &SessionState, statement: &mut Statement) -> Result<()> {
    let locations = match statement {
        Statement::CreateExternalTable(table) => &mut table.locations[..],
        Statement::CopyTo(copy) => std::slice::from_mut(&mut copy.target),
        Statement::Explain(explain) => return resolve_store_locations(state, &mut explain.statement),
        _ => return Ok(()),
    };
    for location in locations {
        *location = store_location(state, location)?;
    }
    Ok(())
}
