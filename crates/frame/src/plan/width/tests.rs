use datafusion::arrow::array::AsArray;
use starling_client::Cluster;

use super::scans::piece_counts;
use super::*;
use crate::plan::low_memory::PARTITIONS_MAX;

#[test]
fn partitions_are_cut_by_their_size_up_to_the_maximum() {
    assert_eq!(piece_counts(&[64, 64], 16), [4, 4]);
    assert_eq!(piece_counts(&[96, 0, 32], 16), [6, 1, 2]);
    assert_eq!(piece_counts(&[4, 4, 4], 16), [1, 1, 1]);
    assert_eq!(piece_counts(&[0, 0], 16), [1, 1]);
    assert_eq!(piece_counts(&[1 << 50, 1 << 50, 1 << 49], TASK_BYTES).iter().sum::<usize>(), PARTITIONS_MAX);
}

#[test]
fn pieces_are_consecutive_and_never_empty() {
    let split = |sizes: &[u64], count| split_evenly(sizes.to_vec(), count, |size| *size);
    assert_eq!(split(&[3, 1, 2, 6], 2), [vec![3, 1, 2], vec![6]]);
    assert_eq!(split(&[9, 1], 8), [vec![9], vec![1]]);
    assert_eq!(split(&[0, 0], 2), [vec![0, 0]]);
    assert_eq!(split(&[], 2), [Vec::<u64>::new()]);
}

async fn shown_partitions(frames: &Frames) -> String {
    let frame = Box::pin(frames.sql(&format!("SHOW {TARGET_PARTITIONS}"))).await.unwrap();
    let batches = Box::pin(frame.collect()).await.unwrap();
    batches[0].column(1).as_string::<i32>().value(0).to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_partitions_follow_the_slots_until_the_user_sets_them() {
    let cluster = Cluster::local(1).await.unwrap();
    let frames = Frames::fresh(&cluster);
    let present = partitions_for(cluster.nthreads());
    let is_chosen_by_starling = || is_automatic(frames.context().state().config_options());

    // As if the session had begun on a larger cluster.
    change_session(&frames, |options| set_automatic(options, present + 6));
    let replanned = with_present_slots(&frames.context().state(), &cluster).unwrap();
    assert_eq!(replanned.config().target_partitions(), present);
    assert_eq!(shown_partitions(&frames).await, present.to_string());

    // The user's value wins even if it equals the automatic one.
    Box::pin(frames.sql(&format!("SET target_partitions = {present}"))).await.unwrap();
    assert!(!is_chosen_by_starling());
    Box::pin(frames.sql(&format!("SET {TARGET_PARTITIONS} = 77"))).await.unwrap();
    assert_eq!(shown_partitions(&frames).await, "77");
    assert!(with_present_slots(&frames.context().state(), &cluster).is_none());

    Box::pin(frames.sql(&format!("RESET {TARGET_PARTITIONS}"))).await.unwrap();
    assert!(is_chosen_by_starling());
    assert_eq!(shown_partitions(&frames).await, present.to_string());
    cluster.shutdown().await;
}
