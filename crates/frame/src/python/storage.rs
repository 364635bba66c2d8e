//! The credentials and endpoints that a Python client sends with a query.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use datafusion::error::Result;
use serde::Deserialize;
use starling_client::Cluster;
use starling_files::stores::{ClientEnvironment, StorageOptions};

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
    pub(super) fn for_cluster(&self, cluster: &Cluster) -> Option<ClientStorage> {
        let has_options = !self.options.is_empty() || !self.tables.is_empty();
        if !has_options && !self.environment.has_overrides() {
            return None;
        }
        let (environment, options) = (Arc::clone(&self.environment), self.options.clone());
        Some(ClientStorage { cluster: cluster.downgrade(), environment, options })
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
