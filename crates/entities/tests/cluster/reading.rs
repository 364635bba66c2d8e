//! Scans and change feeds.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt};
use serde::{Deserialize, Serialize};
use starling_entities::{
    AdminError, ChangeFeed, Context, Durable, Entities, Entity, Handler, Scan, StoredState, TestEntities, entity,
};
use tokio::time::timeout;

use crate::network::pass_seconds;

#[derive(Debug, Default, Serialize, Deserialize)]
struct Note(String);

impl Entity for Note {
    const NAME: &str = "note";
}

impl Durable for Note {}

/// Sets the text, or deletes the note.
impl Handler<Option<String>> for Note {
    type Reply = ();

    async fn handle(&mut self, text: Option<String>, context: &mut Context<Note>) {
        match text {
            Some(text) => self.0 = text,
            None => context.delete(),
        }
    }
}

entity!(durable Note: Option<String>);

/// A later version, which only reads.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Number(u32);

impl Entity for Number {
    const NAME: &str = "note";
}

impl Durable for Number {
    const VERSION: u32 = 2;

    fn migrate(state: StoredState<'_>) -> Result<Number, Box<dyn std::error::Error + Send + Sync>> {
        Ok(Number(state.decode::<Note>()?.0.parse()?))
    }
}

async fn set(entities: &Entities, key: &str, text: Option<&str>) {
    entities.entity::<Note>(key).send(text.map(str::to_owned)).await.unwrap();
}

/// Stores enough for several pages.
async fn set_many(entities: &Entities, letter: char) {
    let set = |key: usize| entities.entity::<Note>(format!("{key:04}")).send(Some(letter.to_string().repeat(1_000)));
    try_join_all((0..1_000).map(set)).await.unwrap();
}

async fn keys(scan: Scan<Note>) -> Vec<String> {
    scan.map_ok(|(key, _)| key).try_collect().await.unwrap()
}

async fn scan_all(entities: &Entities) -> BTreeMap<String, String> {
    entities.scan::<Note>().map_ok(|(key, note)| (key, note.0)).try_collect().await.unwrap()
}

/// Applies batches until the feed has none, and returns the number of changes.
async fn catch_up(feed: &mut ChangeFeed<Note>, projection: &mut BTreeMap<String, String>) -> usize {
    let mut count = 0;
    while let Ok(batch) = timeout(Duration::from_secs(20), feed.next()).await {
        let batch = batch.unwrap();
        if batch.must_rebuild {
            projection.clear();
        }
        for (key, note) in &batch.changes {
            match note {
                Some(note) => projection.insert(key.clone(), note.0.clone()),
                None => projection.remove(key),
            };
        }
        count += batch.changes.len();
        batch.ack().await.unwrap();
    }
    count
}

#[tokio::test(start_paused = true)]
async fn a_scan_keeps_to_its_keys_and_activates_no_entity() {
    let entities = TestEntities::start().await;
    assert!(keys(entities.scan()).await.is_empty());
    for key in ["", "a", "a\0", "ab", "b", "deleted", "ä"] {
        set(&entities, key, Some("x")).await;
    }
    set(&entities, "deleted", None).await;
    entities.reload();
    assert_eq!(keys(entities.scan()).await, ["", "a", "a\0", "ab", "b", "ä"]);
    assert_eq!(keys(entities.scan().prefix("a")).await, ["a", "a\0", "ab"]);
    assert_eq!(keys(entities.scan().range("a\0".."b")).await, ["a\0", "ab"]);
    assert_eq!(keys(entities.scan().range(..="a")).await, ["", "a"]);
    assert_eq!(keys(entities.scan().range("ab"..).prefix("a")).await, ["ab"]);
    assert!(keys(entities.scan().range("b".."a")).await.is_empty());
    assert_eq!(entities.stats().active, 0);
}

#[tokio::test(start_paused = true)]
async fn the_parts_of_a_scan_are_even_and_have_each_key_once() {
    let entities = TestEntities::start().await;
    assert_eq!(entities.scan::<Note>().split(7).await.unwrap().len(), 1);
    set_many(&entities, 'a').await;
    let mut all = Vec::new();
    for range in entities.scan::<Note>().split(7).await.unwrap() {
        let part = keys(entities.scan().within(range)).await;
        assert!((130..155).contains(&part.len()), "{}", part.len());
        all.extend(part);
    }
    assert_eq!(all, Vec::from_iter((0..1_000).map(|key| format!("{key:04}"))));
}

#[tokio::test(start_paused = true)]
async fn states_are_migrated_in_memory_and_an_unreadable_one_is_never_skipped() {
    let entities = TestEntities::start().await;
    for (key, text) in [("a", "1"), ("b", "two"), ("c", "3")] {
        set(&entities, key, Some(text)).await;
    }
    let scanned: Vec<_> = entities.scan::<Number>().collect().await;
    assert!(
        matches!(&scanned[..], [Ok((_, Number(1))), Err(AdminError::State { key, .. }), Ok((_, Number(3)))] if key == "b")
    );
    assert_eq!(entities.admin().show("note", "a").await.unwrap().unwrap().state.unwrap().0, 1);

    let mut feed = entities.changes::<Number>("sql").await.unwrap();
    assert!(matches!(feed.next().await, Err(AdminError::State { .. })));
    entities.admin().delete("note", "b").await.unwrap();
    assert_eq!(feed.next().await.unwrap().changes.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_feed_starts_with_all_entities_and_keeps_one_change_for_each_key() {
    let entities = TestEntities::start().await;
    set_many(&entities, 'a').await;
    let mut feed = entities.changes::<Note>("sql").await.unwrap();
    let mut projection = BTreeMap::from([("stale".to_owned(), String::new())]);
    assert_eq!(entities.admin().feeds().await.unwrap()[0].pending, 1_000);
    assert_eq!((catch_up(&mut feed, &mut projection).await, &projection), (1_000, &scan_all(&entities).await));

    for letter in ['b', 'c', 'd'] {
        set_many(&entities, letter).await;
    }
    set(&entities, "0001", None).await;
    entities.admin().delete("note", "0002").await.unwrap();
    pass_seconds(3).await;
    assert_eq!(entities.admin().backlog().await.unwrap().feeds[0].pending, 1_000);
    let mut feed = entities.changes::<Note>("sql").await.unwrap();
    assert_eq!((catch_up(&mut feed, &mut projection).await, &projection), (1_000, &scan_all(&entities).await));
    assert_eq!((projection.len(), entities.admin().feeds().await.unwrap()[0].pending), (998, 0));
}

#[tokio::test(start_paused = true)]
async fn a_change_comes_again_without_an_acknowledgement_or_after_a_later_change() {
    let entities = TestEntities::start().await;
    let (mut feed, mut projection) = (entities.changes::<Note>("sql").await.unwrap(), BTreeMap::new());
    catch_up(&mut feed, &mut projection).await;
    set(&entities, "a", Some("first")).await;
    drop(feed.next().await.unwrap());
    let batch = feed.next().await.unwrap();
    assert_eq!((batch.must_rebuild, batch.changes.len()), (false, 1));
    set(&entities, "a", Some("second")).await;
    batch.ack().await.unwrap();
    assert_eq!((catch_up(&mut feed, &mut projection).await, projection["a"].as_str()), (1, "second"));
}

#[tokio::test(start_paused = true)]
async fn the_late_batch_of_a_former_consumer_is_repaired() {
    let entities = TestEntities::start().await;
    let mut projection = BTreeMap::new();
    set(&entities, "a", Some("first")).await;
    let mut former = entities.changes::<Note>("sql").await.unwrap();
    let late = former.next().await.unwrap();
    set(&entities, "a", Some("second")).await;
    let mut feed = entities.changes::<Note>("sql").await.unwrap();
    catch_up(&mut feed, &mut projection).await;

    projection.insert("a".to_owned(), "first".to_owned());
    assert!(matches!(late.ack().await, Err(AdminError::FeedTakenOver { .. })));
    assert!(matches!(former.next().await, Err(AdminError::FeedTakenOver { .. })) && former.epoch() < feed.epoch());
    assert_eq!((catch_up(&mut feed, &mut projection).await, projection["a"].as_str()), (1, "second"));
}

#[tokio::test(start_paused = true)]
async fn feeds_are_limited_and_a_removed_one_starts_anew() {
    let entities = TestEntities::start().await;
    let mut feeds = Vec::new();
    for name in 0..8 {
        feeds.push(entities.changes::<Note>(&name.to_string()).await.unwrap());
    }
    assert!(matches!(entities.changes::<Note>("8").await, Err(AdminError::Refused(_))));
    catch_up(&mut feeds[0], &mut BTreeMap::new()).await;
    set(&entities, "a", Some("x")).await;
    assert!(entities.admin().remove_feed("note", "0").await.unwrap());
    assert!(!entities.admin().remove_feed("note", "0").await.unwrap());
    assert!(matches!(feeds[0].next().await, Err(AdminError::Refused(_))));
    assert_eq!(entities.admin().feeds().await.unwrap().len(), 7);
    let mut feed = entities.changes::<Note>("0").await.unwrap();
    assert!(feed.next().await.unwrap().must_rebuild);
    assert_eq!(catch_up(&mut feed, &mut BTreeMap::new()).await, 1);
}
