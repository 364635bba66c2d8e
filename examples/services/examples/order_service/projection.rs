//! Keeps a copy of all orders in SQLite, from a change feed. A batch is acknowledged only after its transaction, so a crash
//! repeats it, which does no harm.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rusqlite::Connection;
use starling::entities::{AdminError, ChangeBatch, Entities, Entity};
use tokio::task::block_in_place;

use crate::model::Order;

const FEED: &str = "sqlite";
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const SCHEMA: &str = "CREATE TABLE orders (
    id TEXT PRIMARY KEY,
    state TEXT NOT NULL,
    status TEXT AS (state ->> 'status'),
    cents INTEGER AS (state ->> 'cents')
)";

/// Follows the feed, and resumes after errors. During a deploy, an old process waits at the first order of the new version.
pub(crate) async fn run(entities: Entities, path: PathBuf) {
    loop {
        let Err(error) = follow_feed(&entities, &path).await;
        if matches!(error.downcast_ref::<AdminError>(), Some(AdminError::FeedTakenOver { .. })) {
            // If two processes kept taking the feed from each other, each would miss changes.
            tracing::error!(%error, "the projection has stopped: give --projection to only one process");
            return;
        }
        tracing::warn!(%error, "the projection has failed, and is retried");
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

async fn follow_feed(entities: &Entities, path: &Path) -> anyhow::Result<Infallible> {
    let mut database = block_in_place(|| Connection::open(path))?;
    if !block_in_place(|| has_schema(&database))? {
        // A new file needs all orders, and only a new feed starts with them.
        entities.admin().remove_feed(Order::NAME, FEED).await?;
        block_in_place(|| database.execute_batch(SCHEMA))?;
    }
    let mut feed = entities.changes::<Order>(FEED).await?;
    loop {
        let batch = feed.next().await?;
        block_in_place(|| store_batch(&mut database, &batch))?;
        batch.ack().await?;
    }
}

fn has_schema(database: &Connection) -> rusqlite::Result<bool> {
    database.query_row("SELECT EXISTS (SELECT 1 FROM sqlite_schema WHERE name = 'orders')", (), |row| row.get(0))
}

fn store_batch(database: &mut Connection, batch: &ChangeBatch<Order>) -> anyhow::Result<()> {
    let transaction = database.transaction()?;
    if batch.must_rebuild {
        transaction.execute("DELETE FROM orders", ())?;
    }
    for (id, order) in &batch.changes {
        if let Some(order) = order {
            let state = serde_json::to_string(order)?;
            transaction.execute("INSERT OR REPLACE INTO orders (id, state) VALUES (?1, ?2)", (id, state))?;
        } else {
            transaction.execute("DELETE FROM orders WHERE id = ?1", (id,))?;
        }
    }
    Ok(transaction.commit()?)
}
