//! The lines of all rooms, in Redis.

use std::time::Duration;

use anyhow::Result;
use deadpool_redis::redis::{AsyncConnectionConfig, cmd};
use deadpool_redis::{Manager, Pool, Runtime};
use serde::{Deserialize, Serialize};

/// Appends a line unless its id is known, and returns whether it did. Redis runs a script as a whole.
const APPEND: &str = "
    if redis.call('SADD', KEYS[1], ARGV[1]) == 0 then return 0 end
    redis.call('RPUSH', KEYS[2], ARGV[2])
    return 1
";
/// The largest number of lines that are read at once.
const PAGE_LEN: usize = 100;
/// The timeout for connecting to Redis and for each answer. With the default of 500 ms, a short stall closes WebSockets.
const REDIS_TIMEOUT: Duration = Duration::from_secs(30);

/// Something that was said.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Line {
    /// The client chooses it, so that it can repeat a line whose fate it does not know.
    pub id: String,
    pub author: String,
    pub text: String,
}

/// A pool of connections. The web handlers and the rooms share it, and any of them may open a connection.
#[derive(Clone)]
pub struct Store(Pool);

impl Store {
    pub fn new(url: &str) -> Result<Store> {
        let timeout = Some(REDIS_TIMEOUT);
        let config = AsyncConnectionConfig::new().set_connection_timeout(timeout).set_response_timeout(timeout);
        let manager = Manager::new_with_config(url, config)?;
        Ok(Store(Pool::builder(manager).runtime(Runtime::Tokio1).build()?))
    }

    /// Returns false if the room has a line with this id already.
    pub async fn append(&self, room: &str, line: &Line) -> Result<bool> {
        let mut append = cmd("EVAL");
        append.arg(APPEND).arg(2).arg(format!("ids:{room}")).arg(format!("lines:{room}"));
        append.arg(&line.id).arg(serde_json::to_string(line)?);
        Ok(append.query_async(&mut self.0.get().await?).await?)
    }

    /// The next lines as JSON, after the first `skipped` ones.
    pub async fn read(&self, room: &str, skipped: usize) -> Result<Vec<String>> {
        let mut read = cmd("LRANGE");
        read.arg(format!("lines:{room}")).arg(skipped).arg(skipped + PAGE_LEN - 1);
        Ok(read.query_async(&mut self.0.get().await?).await?)
    }
}
