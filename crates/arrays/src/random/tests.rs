//! Tests of random arrays, for several chunkings.

use ndarray::Array2;
use starling_client::Cluster;

use super::{binomial, choice, integers, normal, permutation, poisson, shuffle, uniform};
use crate::{All, Array, Blocks};

#[tokio::test(flavor = "multi_thread")]
async fn numbers_depend_on_the_seed_and_not_on_blocks() {
    let cluster = Cluster::local(2).await.unwrap();
    let single_block = normal(&cluster, [50, 41], 3.0, 2.0, 7, [0, 0]).compute().await.unwrap();
    let chunked = normal(&cluster, [50, 41], 3.0, 2.0, 7, [7, 9]).compute().await.unwrap();
    assert_eq!(single_block, chunked);
    assert!((single_block.mean().unwrap() - 3.0).abs() < 0.2, "{:?}", single_block.mean());
    let other = normal(&cluster, [50, 41], 3.0, 2.0, 8, [7, 9]).compute().await.unwrap();
    assert_ne!(single_block, other);
    let one = integers(&cluster, [100], -5, 1_000_000, None, Blocks::Auto).compute().await.unwrap();
    let other = integers(&cluster, [100], -5, 1_000_000, None, Blocks::Auto).compute().await.unwrap();
    assert!(one != other && one.iter().all(|number| (-5..1_000_000).contains(number)));
}

#[tokio::test(flavor = "multi_thread")]
async fn distributions_have_their_means_and_bounds() {
    let cluster = Cluster::local(2).await.unwrap();
    let x = uniform(&cluster, [10_000], -1.0, 3.0, 1, [3000]);
    let (min, max) = (x.min(All).value().await.unwrap(), x.max(All).value().await.unwrap());
    assert!((-1.0..-0.99).contains(&min) && (2.99..3.0).contains(&max), "{min} to {max}");
    let successes = binomial(&cluster, [10_000], 20, 0.25, 2, [3000]).mean(All).value().await.unwrap();
    assert!((successes - 5.0).abs() < 0.1, "{successes}");
    let events = poisson(&cluster, [10_000], 4.0, 3, [3000]).var(All).value().await.unwrap();
    assert!((events - 4.0).abs() < 0.3, "{events}");
    let error = |array: &Array<f64>| array.check().unwrap_err().to_string();
    assert!(error(&normal(&cluster, [1], 0.0, -1.0, 1, [1])).contains("no negative scale"));
    assert!(binomial(&cluster, [1], 1, 1.5, 1, [1]).check().is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_are_shuffled_whole_in_the_order_of_the_permutation() {
    let cluster = Cluster::local(2).await.unwrap();
    let order = permutation(&cluster, 30, 5, [11]).compute().await.unwrap().into_raw_vec_and_offset().0;
    let mut sorted = order.clone();
    sorted.sort_unstable();
    assert!(sorted.iter().copied().eq(0..30) && order != sorted);
    let rows = Array::from_ndarray(&cluster, Array2::from_shape_fn((30, 2), |(row, _)| row as i64), [7, 1]);
    let shuffled = shuffle(&rows, 0, 5).compute().await.unwrap();
    assert_eq!(shuffled, Array2::from_shape_fn((30, 2), |(row, _)| order[row]).into_dyn());
    let chosen = choice(&rows, 4, false, 5).compute().await.unwrap();
    assert_eq!(chosen, Array2::from_shape_fn((4, 2), |(row, _)| order[row]).into_dyn());
    assert_eq!(choice(&rows, 100, true, 5).shape().as_slice(), [100, 2]);
    assert!(choice(&rows, 31, false, 5).check().unwrap_err().to_string().contains("sample with replacement"));
}
