//! Futures in queues and variables.
//!
//! The futures in one value are published as a data set, a *share*, which the value refers to by name. The set
//! [`REFERENCED`] lists the shares that are in a queue or variable. A client that has read the futures holds a lease on
//! the share's semaphore while any of its outputs depends on them. Clients garbage-collect the shares that are neither
//! referenced nor leased.

use std::collections::HashSet;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use serde::Deserialize;
use serde_json::Value;
use starling_client::coordination::{CoordinationError, SharedSet};
use starling_client::{BoxError, Cluster};

use super::lineage::Lineage;
use super::{Output, OutputState, Session};
use crate::task;
use crate::value::PyValue;

/// The prefix of share names. A value with futures starts with its share's name and a space.
const PREFIX: &str = "starling.share/";
const REFERENCED: &str = "starling.shares";
/// The minimum interval between garbage collections.
const COLLECT_INTERVAL: Duration = Duration::from_secs(1);

/// A request about the named share, from Python's `_shared_values.py`.
#[derive(Debug, PartialEq, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum ShareRequest {
    /// Creates a share of these outputs.
    Create { name: String, tasks: Vec<u64> },
    /// Registers the share's outputs under these numbers. Returns false if the share is no longer referenced.
    Open { name: String, tasks: Vec<u64> },
    /// Records that no queue or variable references the share any more.
    Unlink { name: String },
}

impl Session {
    pub(super) async fn share(self: &Arc<Session>, request: ShareRequest) -> Result<Value, BoxError> {
        let cluster = self.cluster();
        match request {
            ShareRequest::Create { name, tasks } => {
                let (futures, lineage) = self.inputs(&tasks).map_err(|failure| failure.text)?;
                // A data set has only outputs of its client's job.
                let owned = futures.into_iter().map(|future| match cluster.owns(&future) {
                    true => future,
                    false => cluster.submit(task::copying(future)),
                });
                let owned: Vec<_> = owned.collect();
                referenced(&cluster).insert(&name).await?;
                cluster.publish_outcomes(name.clone(), &owned).await?;
                self.track_share(name, lineage);
            }
            ShareRequest::Open { name, tasks } => {
                let lease = cluster.semaphore(name.clone(), u32::MAX).acquire().await?;
                if !referenced(&cluster).contains(&name).await? {
                    return Ok(false.into());
                }
                let lineage = Some(Lineage::of_lease(lease));
                for (number, future) in tasks.into_iter().zip(cluster.data_set::<PyValue>(name.clone()).await?) {
                    let state = OutputState::Submitted(future.clone());
                    self.register_output(number, Output { state, lineage: lineage.clone(), watcher: None });
                    self.watch_completion(number, future);
                }
                self.track_share(name, None);
            }
            ShareRequest::Unlink { name } => {
                referenced(&cluster).remove(&name).await?;
                self.track_share(name, None);
            }
        }
        Ok(true.into())
    }

    /// Retains a share's lineage, and runs garbage collection until the share is gone.
    fn track_share(self: &Arc<Session>, name: String, lineage: Option<Arc<Lineage>>) {
        let mut shares = self.shares.lock();
        if shares.is_empty() {
            self.runtime.spawn(gc_loop(Arc::downgrade(self)));
        }
        shares.entry(name).or_insert(lineage);
    }

    /// Sets or deletes a variable, and unlinks the share of its old value.
    pub(super) async fn replace_variable(
        self: &Arc<Session>,
        name: String,
        value: Option<String>,
    ) -> Result<(), CoordinationError> {
        let cluster = self.cluster();
        // Two writers that replace the same old value would leave one of their own shares linked.
        let _guard = match value.as_deref().and_then(share_in) {
            Some(_) => Some(cluster.lock(format!("{PREFIX}{:x}", crc32fast::hash(name.as_bytes()))).acquire().await?),
            None => None,
        };
        let variable = cluster.variable::<String>(name);
        // A program in Rust may have stored another type.
        let old = variable.try_get().await.ok().flatten();
        match &value {
            Some(value) => variable.set(value).await?,
            None => drop(variable.delete().await?),
        }
        if let Some(share) = old.as_deref().and_then(share_in) {
            referenced(&cluster).remove(&share).await?;
            self.track_share(share, None);
        }
        Ok(())
    }
}

fn share_in(value: &str) -> Option<String> {
    value.starts_with(PREFIX).then(|| value.split(' ').next().unwrap_or_default().to_owned())
}

fn referenced(cluster: &Cluster) -> SharedSet<String> {
    cluster.shared_set(REFERENCED)
}

async fn gc_loop(session: Weak<Session>) {
    let mut interval = COLLECT_INTERVAL;
    loop {
        tokio::time::sleep(interval).await;
        let Some(session) = session.upgrade() else { return };
        let tracked: Vec<String> = session.shares.lock().keys().cloned().collect();
        let started = Instant::now();
        let existing = collect(&session.cluster()).await;
        interval = COLLECT_INTERVAL + 2 * started.elapsed();
        let Ok(existing) =
            existing.inspect_err(|error| tracing::debug!(%error, "unused shared futures will be released later"))
        else {
            continue;
        };
        let mut shares = session.shares.lock();
        tracked.iter().filter(|name| !existing.contains(*name)).for_each(|name| drop(shares.remove(name)));
        if shares.is_empty() {
            return;
        }
    }
}

/// Unpublishes unused shares, unless another client is doing so. Returns the shares that existed before.
async fn collect(cluster: &Cluster) -> Result<HashSet<String>, BoxError> {
    // A share is referenced before it is published, and leased before it is unlinked. Read in the reverse order.
    let shares: HashSet<String> =
        cluster.data_sets().await?.into_iter().filter(|name| name.starts_with(PREFIX)).collect();
    let Some(_guard) = cluster.lock(REFERENCED).try_acquire().await? else { return Ok(shares) };
    let linked: HashSet<String> = referenced(cluster).values().await?.into_iter().collect();
    for name in shares.difference(&linked) {
        if cluster.semaphore(name.clone(), u32::MAX).held().await? == 0 {
            cluster.unpublish(name.clone()).await?;
        }
    }
    Ok(shares)
}
