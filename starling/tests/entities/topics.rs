//! Publish and subscribe.

use std::sync::atomic::{AtomicU64, Ordering};

use futures::StreamExt;
use futures::future::{join_all, try_join_all};
use serde::{Deserialize, Serialize};
use starling::entities::EntityError;

use crate::common::two_nodes;

#[tokio::test(flavor = "multi_thread")]
async fn subscribers_get_each_message_in_order_and_a_slow_one_delays_nobody() {
    let (first, second, _directory) = two_nodes().await;
    let topic = first.entities().topic::<u32>("numbers");
    topic.publish(&999).await.unwrap();
    let mut local = topic.subscribe().await.unwrap();
    let mut remote = second.entities().topic::<u32>("numbers").subscribe().await.unwrap();
    let mut slow = second.entities().topic::<u32>("numbers").subscribe().await.unwrap();
    let mut other_type = second.entities().topic::<String>("numbers").subscribe().await.unwrap();
    let mut other_topic = second.entities().topic::<u32>("others").subscribe().await.unwrap();
    for start in (0..17_000).step_by(1_000) {
        for number in start..start + 1_000 {
            topic.publish(&number).await.unwrap();
        }
        for number in start..start + 1_000 {
            assert_eq!((local.recv().await, remote.recv().await), (Ok(number), Ok(number)));
        }
        if start == 0 {
            assert!(matches!(other_type.recv().await, Err(EntityError::Message(_))));
        }
    }
    first.entities().topic::<u32>("others").publish(&7).await.unwrap();
    assert_eq!(other_topic.recv().await, Ok(7));
    assert_eq!((slow.recv().await, slow.recv().await), (Err(EntityError::Lagged(616)), Ok(616)));

    second.shutdown().await;
    assert_eq!(remote.recv().await, Err(EntityError::Closed));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscription_is_a_stream_that_ends_with_its_node() {
    let (first, second, _directory) = two_nodes().await;
    let handle = second.handle();
    let mut numbers = handle.entities().topic::<u32>("numbers").subscribe().await.unwrap();
    let topic = first.entities().topic::<u32>("numbers");
    for number in 0..3 {
        topic.publish(&number).await.unwrap();
    }
    assert_eq!(numbers.by_ref().take(3).collect::<Vec<_>>().await, [Ok(0), Ok(1), Ok(2)]);

    let (rest, ()) = tokio::join!(numbers.count(), handle.shutdown());
    assert_eq!(rest, 0);
}

static DECODED_QUOTES: AtomicU64 = AtomicU64::new(0);

/// Counts how often it is decoded.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(from = "u32")]
struct Quote(u32);

impl From<u32> for Quote {
    fn from(price: u32) -> Quote {
        DECODED_QUOTES.fetch_add(1, Ordering::SeqCst);
        Quote(price)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_node_decodes_a_message_once_for_all_its_subscribers() {
    let (first, second, _directory) = two_nodes().await;
    let topics = [&first, &second].map(|node| node.entities().topic::<Quote>("quotes"));
    let subscriptions = try_join_all((0..20).map(|number| topics[number % 2].subscribe())).await.unwrap();
    let read = |subscription: starling::entities::Subscription<Quote>| subscription.take(100).collect::<Vec<_>>();
    let readers: Vec<_> = subscriptions.into_iter().map(read).map(tokio::spawn).collect();

    for price in 0..100 {
        first.entities().topic::<u32>("quotes").publish(&price).await.unwrap();
    }
    let expected: Vec<_> = (0..100).map(|price| Ok(Quote(price))).collect();
    for received in join_all(readers).await {
        assert_eq!(received.unwrap(), expected);
    }
    assert_eq!(DECODED_QUOTES.load(Ordering::SeqCst), 200);
}
