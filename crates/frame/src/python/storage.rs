//! The credentials and endpoints that a Python client sends with a query.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use datafusion::error::Result;
use serde::Deserialize;
use starling_client::{Cluster, SecretRef};
use starling_files::stores::{ClientEnvironment, StorageOptions};
use starling_link::question::NotSpoken;

use crate::read::tables::ClientStorage;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct StorageRequest {
    environment: Arc<ClientEnvironment>,
    /// The options for the URLs in the statement, and for the tables without their own.
    options: StorageOptions,
    /// The options of those tables that have some.
    tables: BTreeMap<String, StorageOptions>,
}

impl StorageRequest {
    /// `None` if the nodes' own settings apply.
    pub(super) async fn for_cluster(&self, cluster: &Cluster) -> Result<Option<ClientStorage>, String> {
        let has_options = !self.options.is_empty() || !self.tables.is_empty();
        if !has_options && !self.environment.has_overrides() {
            return Ok(None);
        }
        match SecretRef::check_support(cluster).await {
            Err(error @ NotSpoken::Earlier(..)) if has_options => {
                Err(format!("storage_options cannot be used: {error}"))
            }
            Err(error @ NotSpoken::Earlier(..)) => {
                tracing::warn!("nodes access stores with their own settings, and not with the client's: {error}");
                Ok(None)
            }
            // A node that does not answer runs no tasks either.
            Ok(()) | Err(NotSpoken::Unknown(..)) => {
                let (environment, options) = (Arc::clone(&self.environment), self.options.clone());
                Ok(Some(ClientStorage { cluster: cluster.downgrade(), environment, options }))
            }
        }
    }

    /// The locations of a table, with references to its settings.
    pub(super) fn attach(&self, storage: &ClientStorage, table: &str, locations: &[String]) -> Result<Vec<String>> {
        locations.iter().map(|location| storage.attach(location, self.tables.get(table))).collect()
    }
}

impl fmt::Debug for StorageRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StorageRequest")
    }
}
