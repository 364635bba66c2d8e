use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::compute::concat_batches;
use datafusion::prelude::{DataFrame, SessionContext};
use starling_client::Cluster;

use super::SHORT_TERMS_MAX;
use crate::{Frames, recursion};

const TABLE: &str = "CREATE TABLE t (i INT, f DOUBLE, d DECIMAL(9, 2), s TEXT, day DATE) AS VALUES \
    (1, 1e16, 1.25, 'x', '2024-01-31'), (500, 0.1, -3.5, '', '2023-05-01'), (NULL, NULL, NULL, NULL, NULL)";

/// A chain that is just long enough to be flattened. `#` in a link is its number.
fn chain(first: &str, links: &[&str]) -> String {
    let links = links.iter().cycle().take(SHORT_TERMS_MAX + 2).enumerate();
    links.fold(first.to_owned(), |chain, (number, link)| format!("{chain} {}", link.replace('#', &number.to_string())))
}

async fn rows(frame: DataFrame) -> RecordBatch {
    let batches = frame.collect().await.unwrap();
    concat_batches(&batches[0].schema(), &batches).unwrap()
}

/// Compares names, types and values with DataFusion's own. Returns the depth of each plan's expressions.
async fn compare(queries: &[String]) -> Vec<usize> {
    let comparing = Box::pin(async {
        let cluster = Cluster::local(1).await.unwrap();
        let (frames, plain, mut levels) = (Frames::of(&cluster), SessionContext::new(), Vec::new());
        frames.sql(TABLE).await.unwrap();
        plain.sql(TABLE).await.unwrap();
        for query in queries {
            let frame = frames.sql(query).await.unwrap();
            levels.push(recursion::plan_depth(&frame.clone().into_optimized_plan().unwrap()).unwrap());
            assert_eq!(rows(frame).await, rows(plain.sql(query).await.unwrap()).await, "{query}");
        }
        cluster.shutdown().await;
        levels
    });
    recursion::with_statement_stack(recursion::LEVELS_MAX, comparing).await
}

#[tokio::test(flavor = "multi_thread")]
async fn flat_chains_have_the_names_types_and_values_of_nested_ones() {
    let chains = [
        // In another order the small terms would add up before they are rounded away.
        chain("f", &["+ 0.75", "- i / 2"]),
        chain("i", &["* 7", "/ 2", "% 1000"]),
        chain("i", &["+ d", "- #"]),
        chain("s", &["|| i", "|| #"]),
        chain("i", &["^ #"]),
        chain("day", &["+ INTERVAL '1' MONTH"]),
        chain("i < 0", &["OR (i = # AND f > #)"]),
        chain("i > 0", &["AND (i > # OR f < #)"]),
    ];
    let levels = compare(&chains.map(|chain| format!("SELECT {chain} FROM t"))).await;
    assert!(levels.iter().all(|levels| *levels < 20), "{levels:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn long_filters_stay_shallow_in_the_optimizer() {
    let filters = [
        chain("t.i = u.i AND t.i IN (SELECT i FROM t)", &["AND t.i + # <> u.f"]),
        format!("NOT ({})", chain("t.i < 0", &["OR t.i + # = 7"])),
    ];
    let levels = compare(&filters.map(|filter| format!("SELECT count(*) FROM t, t u WHERE {filter}"))).await;
    assert!(levels.iter().all(|levels| *levels < SHORT_TERMS_MAX), "{levels:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_chain_may_begin_with_the_key_of_a_grouping() {
    compare(&[format!("SELECT {} AS n FROM t GROUP BY i + f ORDER BY n", chain("i + f", &["+ #"]))]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_union_has_the_names_of_its_first_query() {
    let unions = ["UNION ALL SELECT #, #", "UNION SELECT # % 3, 0"];
    compare(&unions.map(|link| format!("{} ORDER BY a, b", chain("SELECT 0.5 AS a, 1 AS b", &[link])))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_union_converts_each_query_to_the_type_of_all() {
    let unions = ["UNION ALL", "UNION"].map(|union| {
        let links = ["#", "#.5"].map(|value| format!("{union} SELECT {value}"));
        format!("{} ORDER BY a", chain("SELECT 'x' AS a", &links.each_ref().map(String::as_str)))
    });
    compare(&unions).await;
}
