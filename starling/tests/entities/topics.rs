//! Publish and subscribe.

use futures::StreamExt;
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
