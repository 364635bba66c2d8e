//! Bursts from one publisher to many subscribers in its process. Each subscriber must get every message, in order.

use anyhow::ensure;
use futures::future::try_join_all;
use serde::{Deserialize, Serialize};

use super::rounds::{self, Arrivals, Call};
use super::{leak, or_exit};

const SUBSCRIBERS: usize = 1_000;
/// The number of messages that are published before the publisher waits for their delivery.
const BURST: u64 = 32;
const TEXT_BYTES: usize = 48;

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Announcement {
    sequence: u64,
    text: String,
}

pub(crate) trait Topic: Send + Sync + 'static {
    type Subscription: Subscription;

    fn subscribe(&self) -> impl Future<Output = anyhow::Result<Self::Subscription>>;
    fn publish(&self, message: Announcement) -> impl Future<Output = anyhow::Result<()>> + Send;
}

pub(crate) trait Subscription: Send + 'static {
    fn receive(&mut self) -> impl Future<Output = anyhow::Result<Announcement>> + Send;
}

/// Starts the subscribers, and answers requests for rounds. An operation is one delivery.
pub(crate) async fn serve(topic: impl Topic) -> anyhow::Result<()> {
    let (topic, arrivals) = (leak(topic), leak(Arrivals::default()));
    for subscription in try_join_all((0..SUBSCRIBERS).map(|_| topic.subscribe())).await? {
        tokio::spawn(async move { or_exit(receive_bursts(subscription, arrivals).await) });
    }
    let call = move |call| arrivals.wait_for(SUBSCRIBERS, publish_burst(topic, call));
    rounds::serve(1, BURST as usize * SUBSCRIBERS, call, async |_| Ok(())).await
}

async fn publish_burst(topic: &impl Topic, call: Call) -> anyhow::Result<()> {
    for sequence in call.number * BURST..(call.number + 1) * BURST {
        topic.publish(Announcement { sequence, text: "x".repeat(TEXT_BYTES) }).await?;
    }
    Ok(())
}

async fn receive_bursts(mut subscription: impl Subscription, arrivals: &Arrivals) -> anyhow::Result<()> {
    let mut expected = 0;
    loop {
        let Announcement { sequence, text } = subscription.receive().await?;
        ensure!(sequence == expected, "message {sequence} has arrived instead of {expected}");
        ensure!(text.len() == TEXT_BYTES, "message {sequence} is incomplete");
        expected += 1;
        if expected % BURST == 0 {
            arrivals.record();
        }
    }
}
