//! Follows the changes of a type: [`ChangeFeed`].

use std::fmt;
use std::marker::PhantomData;

use serde::{Deserialize, Serialize};

use super::scan::{KeyRange, decode_record, decode_row};
use super::wire::{AdminRequest, AdminResponse, Delivered, FeedName, FeedPage, FeedRead, FeedReceipt};
use super::{AdminError, EntityAdmin};
use crate::entity::Durable;
use crate::ids::Epoch;

/// The consumer of a named, durable feed. It gets the latest state of every entity of type `E` that has changed or was
/// deleted, at least once. Intermediate states may be skipped, and an entity may come although its state is the same.
///
/// A feed has one consumer at a time: the one that has opened it last.
pub struct ChangeFeed<E> {
    admin: EntityAdmin,
    name: FeedName,
    consumer: Epoch,
    entity: PhantomData<fn() -> E>,
}

/// Some changes of a feed. They come again until the batch is [acknowledged](ChangeBatch::ack).
#[must_use = "the feed delivers these changes again until `ack` is called"]
pub struct ChangeBatch<E> {
    /// True if the consumer must first discard all that it has built from this feed. The feed is new, or the cluster was
    /// restored from a backup, and all existing entities follow, beginning with this batch.
    pub must_rebuild: bool,
    /// The key and the state of each entity, once. The state is `None` if the entity has none, for example after
    /// [`delete`](crate::Context::delete).
    pub changes: Vec<(String, Option<E>)>,
    admin: EntityAdmin,
    receipt: FeedReceipt,
}

/// A feed, as [`EntityAdmin::feeds`] lists it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FeedInfo {
    /// The [name](crate::Entity::NAME) of its entities' type.
    pub type_name: String,
    /// The name of the feed.
    pub name: String,
    /// Its lag: the number of entities that it has yet to deliver, or whose batch is not acknowledged.
    pub pending: u64,
}

impl EntityAdmin {
    /// Opens the feed of type `E` with this name, and takes it over from its last consumer. A feed that does not exist is
    /// created, and starts with all existing entities. It stays until it is [removed](EntityAdmin::remove_feed).
    ///
    /// # Errors
    /// If no leader answers, if a node runs release 0.5.0, or if the type already has 8 feeds.
    pub async fn changes<E: Durable>(&self, name: &str) -> Result<ChangeFeed<E>, AdminError> {
        let name = FeedName { type_name: E::NAME.to_owned(), name: name.to_owned() };
        let consumer = self.open_feed(&name).await?;
        Ok(ChangeFeed { admin: self.clone(), name, consumer, entity: PhantomData })
    }

    /// All feeds, with their current lags.
    pub async fn feeds(&self) -> Result<Vec<FeedInfo>, AdminError> {
        match self.ask_until_answered(&AdminRequest::Feeds).await? {
            AdminResponse::Feeds(feeds) => Ok(feeds),
            _ => Err(AdminError::Interrupted),
        }
    }

    /// Removes a feed with its undelivered changes. Returns false if there is none with this name.
    pub async fn remove_feed(&self, type_name: &str, name: &str) -> Result<bool, AdminError> {
        self.change(&AdminRequest::RemoveFeed(FeedName { type_name: type_name.to_owned(), name: name.to_owned() }))
            .await
    }

    async fn open_feed(&self, name: &FeedName) -> Result<Epoch, AdminError> {
        match self.ask_until_answered(&AdminRequest::OpenFeed(name.clone())).await? {
            AdminResponse::FeedOpened(consumer) => Ok(consumer),
            _ => Err(AdminError::Interrupted),
        }
    }
}

impl<E: Durable> ChangeFeed<E> {
    /// Waits for the next batch. It follows the feed to a new leader, and dropping the future loses nothing.
    ///
    /// # Errors
    /// [`AdminError::FeedTakenOver`] if another consumer has opened the feed, and [`AdminError::State`] if a state cannot
    /// be decoded. No change is skipped, so that error repeats until the program can read the state or it is deleted.
    pub async fn next(&mut self) -> Result<ChangeBatch<E>, AdminError> {
        loop {
            let request = AdminRequest::ReadFeed(self.name.clone(), self.consumer);
            let AdminResponse::FeedRead(read) = self.admin.ask_until_answered(&request).await? else {
                return Err(AdminError::Interrupted);
            };
            match read {
                FeedRead::Page(page) => return self.decode(page),
                FeedRead::Unchanged => {}
                FeedRead::Restored => self.consumer = self.admin.open_feed(&self.name).await?,
                FeedRead::TakenOver => return Err(taken_over(&self.name)),
            }
        }
    }

    /// A fencing token: each later consumer of the feed has a greater one. A projection that refuses lower tokens is safe
    /// from the late writes of a former consumer.
    pub fn epoch(&self) -> Epoch {
        self.consumer
    }

    fn decode(&self, FeedPage { records, receipt }: FeedPage) -> Result<ChangeBatch<E>, AdminError> {
        let backfill = if let Delivered::Backfill { range, .. } = &receipt.delivered { Some(range) } else { None };
        let mut changes = Vec::with_capacity(records.len());
        for (key, record) in receipt.keys.iter().zip(records) {
            let state = decode_row(E::NAME, key, record, decode_record::<E>)?;
            if state.is_some() || backfill.is_none() {
                changes.push((key.clone(), state));
            }
        }
        let must_rebuild = backfill == Some(&KeyRange::default());
        Ok(ChangeBatch { must_rebuild, changes, admin: self.admin.clone(), receipt })
    }
}

impl<E> ChangeBatch<E> {
    /// Tells the feed that the batch is processed. An entity that has changed again meanwhile comes again.
    ///
    /// # Errors
    /// If no leader answers, or another consumer has opened the feed. The changes may then come again.
    pub fn ack(&self) -> impl Future<Output = Result<(), AdminError>> + Send + use<E> {
        // The future must not hold the states, which need not be `Sync`.
        let (admin, receipt) = (self.admin.clone(), self.receipt.clone());
        async move {
            let name = receipt.name.clone();
            match admin.ask_until_answered(&AdminRequest::AcknowledgeFeed(receipt)).await? {
                AdminResponse::Done(true) => Ok(()),
                _ => Err(taken_over(&name)),
            }
        }
    }
}

fn taken_over(name: &FeedName) -> AdminError {
    AdminError::FeedTakenOver { name: name.name.clone() }
}

impl<E> fmt::Debug for ChangeFeed<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChangeFeed").field("name", &self.name).finish_non_exhaustive()
    }
}

impl<E: fmt::Debug> fmt::Debug for ChangeBatch<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut batch = f.debug_struct("ChangeBatch");
        batch.field("must_rebuild", &self.must_rebuild).field("changes", &self.changes).finish_non_exhaustive()
    }
}
