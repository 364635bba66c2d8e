//! Publish/subscribe topics of structured events.

use std::collections::VecDeque;
use std::fmt;
use std::time::{Duration, SystemTime};

use futures::Stream;
use serde::Serialize;
use starling_core::coordination::{Ask, Change, Logged, Outcome, Read};

use super::CoordinationError;
use super::metadata::json_error;
use super::queue::count;
use crate::cluster::Cluster;

/// An event of a topic.
#[derive(Clone, Debug, PartialEq)]
pub struct LoggedEvent {
    /// The event's number in its topic. The numbers begin with 1 and have no gaps.
    pub number: u64,
    /// The time of the event, by the clock of the node that held the scheduler.
    pub at: SystemTime,
    /// The logged value.
    pub value: serde_json::Value,
}

impl LoggedEvent {
    fn of(logged: Logged) -> Result<LoggedEvent, CoordinationError> {
        let value = serde_json::from_str(&logged.value).map_err(|error| json_error(&error))?;
        let at = SystemTime::UNIX_EPOCH + Duration::from_millis(logged.at_unix_ms);
        Ok(LoggedEvent { number: logged.number, at, value })
    }
}

pub(crate) async fn log_event(
    cluster: &Cluster,
    topic: String,
    value: &(impl Serialize + ?Sized),
) -> Result<u64, CoordinationError> {
    let value = serde_json::to_string(value).map_err(|error| json_error(&error))?;
    let log = Change::Log { topic, at_unix_ms: 0, value };
    Ok(count(&cluster.coordination()?.ask(Ask::Change(log), None).await?))
}

pub(crate) async fn events(cluster: &Cluster, topic: String) -> Result<Vec<LoggedEvent>, CoordinationError> {
    let mut events: Vec<LoggedEvent> = Vec::new();
    loop {
        let after = events.last().map_or(0, |event| event.number);
        let page = cluster.events_after(&topic, after, Some(Duration::ZERO)).await?;
        if page.is_empty() {
            return Ok(events);
        }
        events.extend(page);
    }
}

pub(crate) async fn topics(cluster: &Cluster) -> Result<Vec<String>, CoordinationError> {
    match cluster.coordination()?.ask(Ask::Read(Read::Topics), None).await? {
        Outcome::Names(names) => Ok(names),
        _ => Ok(Vec::new()),
    }
}

pub(crate) async fn subscribe(
    cluster: &Cluster,
    topic: String,
    after: Option<u64>,
) -> Result<Subscription, CoordinationError> {
    let after = match after {
        Some(after) => after,
        None => cluster.last_event(topic.clone()).await?,
    };
    Ok(Subscription { cluster: cluster.clone(), topic, after, events: VecDeque::new() })
}

#[doc(hidden)]
impl Cluster {
    /// The number of a topic's last event; 0 if it has none.
    pub async fn last_event(&self, topic: String) -> Result<u64, CoordinationError> {
        Ok(count(&self.coordination()?.ask(Ask::Read(Read::LastEvent(topic)), None).await?))
    }

    /// The first events after the one with this number. Waits for one, at most for `timeout`.
    pub async fn events_after(
        &self,
        topic: &str,
        after: u64,
        timeout: Option<Duration>,
    ) -> Result<Vec<LoggedEvent>, CoordinationError> {
        let read = Ask::Read(Read::Events { topic: topic.to_owned(), after });
        match self.coordination()?.ask(read, timeout).await? {
            Outcome::Events(events) => events.into_iter().map(LoggedEvent::of).collect(),
            _ => Ok(Vec::new()),
        }
    }
}

/// A subscription to a topic: [`Cluster::subscribe`]. It is pull-based, so a slow subscriber delays no one, and a
/// failover loses no events. A topic retains only its last thousand events, so a subscriber that lags further misses
/// some, which shows as a gap in the event numbers.
pub struct Subscription {
    cluster: Cluster,
    topic: String,
    /// The number of the last event that was received.
    after: u64,
    events: VecDeque<LoggedEvent>,
}

impl Subscription {
    /// Waits for the next event. If this is dropped before it resolves, no event is lost.
    ///
    /// # Errors
    /// Any [`CoordinationError`]. The next call tries again.
    pub async fn next(&mut self) -> Result<LoggedEvent, CoordinationError> {
        loop {
            if let Some(event) = self.events.pop_front() {
                return Ok(event);
            }
            let events = self.cluster.events_after(&self.topic, self.after, None).await?;
            self.after = events.last().map_or(self.after, |event| event.number);
            self.events.extend(events);
        }
    }

    /// Turns the subscription into a stream, which ends after the first error.
    pub fn into_stream(self) -> impl Stream<Item = Result<LoggedEvent, CoordinationError>> {
        futures::stream::unfold(Some(self), |subscription| async {
            let mut subscription = subscription?;
            let event = subscription.next().await;
            let next_state = event.is_ok().then_some(subscription);
            Some((event, next_state))
        })
    }
}

impl fmt::Debug for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Subscription({:?}, after {})", self.topic, self.after)
    }
}
