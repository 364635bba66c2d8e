//! Arrays through the prelude, checked against the output shown in `docs/arrays.md`.

use starling::array::random;
use starling::prelude::*;

#[tokio::test(flavor = "multi_thread")]
async fn examples_print_the_documented_output() {
    let page = include_str!("../../../docs/arrays.md");
    let cluster = Cluster::local(2).await.unwrap();

    let numbers = Array::arange(&cluster, 1, 2_001_i64, 1, Blocks::Auto);
    let products = numbers.expand_dims(-1) * &numbers;
    let (text, sum) = (products.show().await.unwrap(), products.sum(All).value().await.unwrap());
    let printed = format!("```text\n{text}\n{sum}\n```");
    assert!(page.contains(&printed), "{printed}");

    let x = random::normal(&cluster, [16_000, 16_000], 0.0, 1.0, 7, Blocks::Auto);
    let printed = format!("```text\n{}\n```", (&x * 2.0 + 1.0).mean(All).explain().unwrap());
    assert!(page.contains(&printed), "{printed}");

    let (days, months) = (Array::<f64>::zeros(&cluster, [365, 721], [0, 0]), Array::<f64>::zeros(&cluster, [12], [0]));
    let error = (days + months).check().unwrap_err().to_string();
    let message = error.split(" (built at ").next().unwrap();
    assert!(page.contains(message), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn user_closures_run_on_blocks() {
    let cluster = Cluster::local(2).await.unwrap();
    let x = Array::from_ndarray(&cluster, starling::ndarray::arr1(&[1.5, 2.5, 4.0]), [2]);
    let doubled = x.map_blocks(task!(|block: &Block<f64>| Block::from(block.view().mapv(|x| (2.0 * x) as i64))));
    assert_eq!(doubled.slice(s![1..]).compute().await.unwrap().into_raw_vec_and_offset().0, [5, 8]);
}
