//! Starts the service, and plays its clients.

use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use chat::room::{Chat, Room};
use chat::store::{Line, Store};
use futures::{SinkExt, StreamExt};
use starling::testing::TestCluster;
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::{MaybeTlsStream, WebSocketStream, connect_async};

pub const TIMEOUT: Duration = Duration::from_secs(120);
pub const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A server that listens only on a socket in its own folder.
struct Redis {
    process: Child,
    folder: TempDir,
}

impl Redis {
    async fn start() -> Result<Redis> {
        let folder = TempDir::new()?;
        let mut command = Command::new("redis-server");
        command.args(["--port", "0", "--save", "", "--unixsocket"]).arg(folder.path().join("socket"));
        let process = command.stdout(Stdio::null()).spawn().context("install redis-server")?;
        let redis = Redis { process, folder };
        let store = redis.new_pool()?;
        let answering = async {
            while store.read("", 0).await.is_err() {
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(TIMEOUT, answering).await?;
        Ok(redis)
    }

    fn new_pool(&self) -> Result<Store> {
        Store::new(&format!("redis+unix://{}", self.folder.path().join("socket").display()))
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        drop(self.process.kill().and_then(|()| self.process.wait()));
    }
}

pub struct Service {
    pub nodes: TestCluster,
    addresses: Vec<SocketAddr>,
    redis: Redis,
}

impl Service {
    pub async fn start() -> Result<Service> {
        let (nodes, redis) = (TestCluster::start(3).await?, Redis::start().await?);
        let mut service = Service { nodes, addresses: Vec::new(), redis };
        for replica in 0..3 {
            let address = service.serve(replica).await?;
            service.addresses.push(address);
        }
        Ok(service)
    }

    async fn serve(&self, replica: usize) -> Result<SocketAddr> {
        let chat = Chat { node: self.nodes.node(replica).handle(), store: self.redis.new_pool()? };
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        tokio::spawn(async move {
            let node = chat.node.clone();
            axum::serve(listener, chat::web::router(chat))
                .with_graceful_shutdown(async move { drop(node.stopped().await) })
                .await
        });
        Ok(address)
    }

    pub async fn restart(&mut self, replica: usize) -> Result<()> {
        self.nodes.restart(replica).await?;
        self.nodes.wait_until_ready().await?;
        self.addresses[replica] = self.serve(replica).await?;
        Ok(())
    }

    /// Makes Redis hold back all answers for this long.
    pub fn stall_redis(&self, duration: Duration) -> Result<()> {
        let mut command = Command::new("redis-cli");
        command.arg("-s").arg(self.redis.folder.path().join("socket"));
        let output = command.args(["client", "pause", &duration.as_millis().to_string()]).output()?;
        anyhow::ensure!(output.stdout == b"OK\n", "Redis has not paused: {output:?}");
        Ok(())
    }

    pub async fn enter(&self, replica: usize, room: &str) -> Result<Guest> {
        Ok(Guest(connect_async(format!("ws://{}/rooms/{room}", self.addresses[replica])).await?.0))
    }

    /// The replica that has the actor of a room, as `asker` knows.
    pub async fn host_of(&self, room: &str, asker: usize) -> Result<usize> {
        let host = self.nodes.node(asker).lookup::<Room>(format!("room/{room}")).await?.node();
        self.nodes.connected().into_iter().find(|replica| self.nodes.node(*replica).id() == host).context("it is gone")
    }
}

pub struct Guest(WebSocketStream<MaybeTlsStream<TcpStream>>);

impl Guest {
    /// Says a line whose id is its text.
    pub async fn say(&mut self, text: &str) -> Result<()> {
        let line = Line { id: text.to_owned(), author: "guest".to_owned(), text: text.to_owned() };
        Ok(self.0.send(Message::text(serde_json::to_string(&line)?)).await?)
    }

    /// The texts of the next lines.
    pub async fn hear(&mut self, count: usize) -> Result<Vec<String>> {
        let mut texts = Vec::new();
        for _ in 0..count {
            let json = timeout(TIMEOUT, self.0.next()).await?.context("the socket is closed")??.into_text()?;
            texts.push(serde_json::from_str::<Line>(&json).with_context(|| json.to_string())?.text);
        }
        Ok(texts)
    }
}
