//! Values that are scattered while workers leave.

#![allow(missing_docs, clippy::unwrap_used)]

use starling_actors::Cluster;

#[tokio::test(flavor = "multi_thread")]
async fn no_value_is_lost_with_a_worker_that_retires() {
    let cluster = Cluster::local(6).await.unwrap();
    for worker in cluster.settled_workers().await.unwrap().into_iter().skip(1) {
        // The worker holds no data, so it is retired while the first values are in flight.
        let (retired, scattered) = tokio::join!(cluster.retire_workers([worker.name]), cluster.scatter_many(0..32_u32));
        retired.unwrap();
        let futures = scattered.unwrap();
        assert_eq!(cluster.who_has(&futures).await.unwrap().len(), 32);
        assert_eq!(cluster.gather(&futures).await.unwrap(), Vec::from_iter(0..32));
    }
    cluster.shutdown().await;
}
