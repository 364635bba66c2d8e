//! The topic pattern on Starling's topics, and on tokio's broadcast channel.

use anyhow::anyhow;
use starling::entities;
use tokio::sync::broadcast;

use crate::actors::patterns::MAILBOX_CAPACITY;
use crate::actors::patterns::topic::{Announcement, Subscription, Topic};

impl Topic for entities::Topic<Announcement> {
    type Subscription = entities::Subscription<Announcement>;

    async fn subscribe(&self) -> anyhow::Result<Self::Subscription> {
        Ok(entities::Topic::subscribe(self).await?)
    }

    async fn publish(&self, message: Announcement) -> anyhow::Result<()> {
        Ok(entities::Topic::publish(self, &message).await?)
    }
}

impl Subscription for entities::Subscription<Announcement> {
    async fn receive(&mut self) -> anyhow::Result<Announcement> {
        Ok(self.recv().await?)
    }
}

pub(super) fn broadcast_channel() -> broadcast::Sender<Announcement> {
    broadcast::Sender::new(MAILBOX_CAPACITY)
}

impl Topic for broadcast::Sender<Announcement> {
    type Subscription = broadcast::Receiver<Announcement>;

    async fn subscribe(&self) -> anyhow::Result<Self::Subscription> {
        Ok(broadcast::Sender::subscribe(self))
    }

    async fn publish(&self, message: Announcement) -> anyhow::Result<()> {
        self.send(message).map_err(|error| anyhow!("{error}"))?;
        Ok(())
    }
}

impl Subscription for broadcast::Receiver<Announcement> {
    async fn receive(&mut self) -> anyhow::Result<Announcement> {
        Ok(self.recv().await?)
    }
}
