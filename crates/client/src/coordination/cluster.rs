//! The [`Cluster`] methods that create locks, queues and other coordination primitives.

use std::sync::Arc;

use serde::Serialize;
use starling_runtime::value::Data;

use super::{
    Barrier, ClientSession, ClientSessions, CoordinationError, Event, Lock, LoggedEvent, Metadata, Queue, Semaphore,
    Subscription, Variable, events, log_event, subscribe, topics,
};
use crate::cluster::Cluster;

impl Cluster {
    /// The client's session at the coordinator, which is opened if there is none.
    pub(crate) fn coordination(&self) -> Result<Arc<ClientSession>, CoordinationError> {
        self.extension(ClientSessions::default).current(|| self.route())
    }

    /// The lock of this name. In the whole cluster, one client or task holds it at a time. If the holder dies, the lock
    /// is free when its lease ends: after 30 s, unless [`Lock::lease`] sets another time.
    ///
    /// ```no_run
    /// # use starling_client::Cluster;
    /// # use starling_client::coordination::CoordinationError;
    /// # async fn run(cluster: Cluster) -> Result<(), CoordinationError> {
    /// let guard = cluster.lock("index").acquire().await?;
    /// println!("writing with token {}", guard.token());
    /// guard.release().await?; // or drop it
    /// # Ok(())
    /// # }
    /// ```
    pub fn lock(&self, name: impl Into<String>) -> Lock {
        Lock::new(self.clone(), name.into())
    }

    /// The cluster-wide semaphore of this name, with the given number of leases. Concurrent users must all pass the
    /// same number.
    ///
    /// ```no_run
    /// # use starling_client::Cluster;
    /// # use starling_client::coordination::CoordinationError;
    /// # async fn run(cluster: Cluster) -> Result<(), CoordinationError> {
    /// let connections = cluster.semaphore("database", 4);
    /// let connection = connections.acquire().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn semaphore(&self, name: impl Into<String>, leases: u32) -> Semaphore {
        Semaphore::new(self.clone(), name.into(), leases)
    }

    /// The event of this name: a flag that clients and tasks can wait for.
    ///
    /// ```no_run
    /// # use starling_client::Cluster;
    /// # use starling_client::coordination::CoordinationError;
    /// # async fn run(cluster: Cluster) -> Result<(), CoordinationError> {
    /// cluster.event("loaded").wait().await?; // until another client calls cluster.event("loaded").set().await?
    /// # Ok(())
    /// # }
    /// ```
    pub fn event(&self, name: impl Into<String>) -> Event {
        Event::new(self.clone(), name.into())
    }

    /// The queue of this name. [`put`](Queue::put) waits while the queue has `maxsize` values. With 0 there is only the
    /// limit of all queues together, 64 MiB.
    ///
    /// ```no_run
    /// # use starling_client::Cluster;
    /// # use starling_client::coordination::CoordinationError;
    /// # async fn run(cluster: Cluster) -> Result<(), CoordinationError> {
    /// let found = cluster.queue::<String>("found", 100);
    /// found.put(&"a.csv".to_owned()).await?;
    /// assert_eq!(found.get().await?, "a.csv");
    /// # Ok(())
    /// # }
    /// ```
    pub fn queue<T: Data>(&self, name: impl Into<String>, maxsize: u64) -> Queue<T> {
        Queue::new(self.clone(), name.into(), maxsize)
    }

    /// The variable of this name.
    ///
    /// ```no_run
    /// # use starling_client::Cluster;
    /// # use starling_client::coordination::CoordinationError;
    /// # async fn run(cluster: Cluster) -> Result<(), CoordinationError> {
    /// let rate = cluster.variable::<f64>("rate");
    /// rate.set(&0.5).await?;
    /// assert_eq!(rate.get().await?, 0.5);
    /// # Ok(())
    /// # }
    /// ```
    pub fn variable<T: Data>(&self, name: impl Into<String>) -> Variable<T> {
        Variable::new(self.clone(), name.into())
    }

    /// The barrier of this name, at which `parties` parties wait for each other.
    ///
    /// ```no_run
    /// # use starling_client::Cluster;
    /// # use starling_client::coordination::CoordinationError;
    /// # async fn run(cluster: Cluster) -> Result<(), CoordinationError> {
    /// let passed = cluster.barrier("epoch", 3).wait().await?;
    /// if passed.index == 0 {
    ///     println!("exactly one of the three parties prints this");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn barrier(&self, name: impl Into<String>, parties: u32) -> Barrier {
        Barrier::new(self.clone(), name.into(), parties)
    }

    /// The cluster's metadata, a tree of JSON.
    ///
    /// ```no_run
    /// # use starling_client::Cluster;
    /// # use starling_client::coordination::CoordinationError;
    /// # async fn run(cluster: Cluster) -> Result<(), CoordinationError> {
    /// cluster.metadata().set("run.rate", &0.5).await?;
    /// assert_eq!(cluster.metadata().get::<f64>(["run", "rate"]).await?, Some(0.5));
    /// # Ok(())
    /// # }
    /// ```
    pub fn metadata(&self) -> Metadata {
        Metadata::new(self.clone())
    }

    /// Adds an event to a topic, and returns the event's number. The topic is created if there is none of this name. It
    /// keeps its last thousand events, and at most 1 MiB of them. There are at most 256 topics, which are never
    /// removed.
    ///
    /// # Errors
    /// [`CoordinationError::Json`] if the value cannot be serialized as JSON.
    /// [`Refused::TooLarge`](super::Refused::TooLarge) if the JSON has more than 64 KiB. Otherwise another
    /// [`CoordinationError`].
    pub async fn log_event(
        &self,
        topic: impl Into<String>,
        value: &(impl Serialize + ?Sized),
    ) -> Result<u64, CoordinationError> {
        log_event(self, topic.into(), value).await
    }

    /// The events of a topic, in order. Empty for a topic without events.
    ///
    /// # Errors
    /// [`CoordinationError`].
    pub async fn events(&self, topic: impl Into<String>) -> Result<Vec<LoggedEvent>, CoordinationError> {
        events(self, topic.into()).await
    }

    /// The names of all topics.
    ///
    /// # Errors
    /// [`CoordinationError`].
    pub async fn topics(&self) -> Result<Vec<String>, CoordinationError> {
        topics(self).await
    }

    /// Subscribes to the events of a topic that are logged from now on.
    ///
    /// ```no_run
    /// # use starling_client::Cluster;
    /// # use starling_client::coordination::CoordinationError;
    /// # async fn run(cluster: Cluster) -> Result<(), CoordinationError> {
    /// let mut steps = cluster.subscribe("steps").await?;
    /// cluster.log_event("steps", &"loaded").await?;
    /// assert_eq!(steps.next().await?.value, "loaded");
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`CoordinationError`].
    pub async fn subscribe(&self, topic: impl Into<String>) -> Result<Subscription, CoordinationError> {
        subscribe(self, topic.into(), None).await
    }

    /// Subscribes to the events of a topic after the one with this number; 0 for all that the topic has.
    ///
    /// # Errors
    /// [`CoordinationError`].
    pub async fn subscribe_after(
        &self,
        topic: impl Into<String>,
        number: u64,
    ) -> Result<Subscription, CoordinationError> {
        subscribe(self, topic.into(), Some(number)).await
    }
}
