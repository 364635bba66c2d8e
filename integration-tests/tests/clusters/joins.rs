//! Join reordering and runtime filters (join keys pushed into scans), on tables large enough to trigger both.

use datafusion::physical_plan::displayable;
use datafusion::prelude::SessionContext;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use starling::Cluster;
use starling::frame::Frames;
use tempfile::TempDir;

use super::frame::answer;

/// The name of each table, and its number of rows.
const TABLES: [(&str, u32); 4] = [("sale", 24_000), ("item", 12_000), ("shop", 300), ("land", 20)];

/// The same Parquet files in single-process DataFusion and on a cluster. Each table has a primary key `id`, foreign
/// keys `a` and `b`, some of which are NULL or match nothing, and a number `x` below 100.
struct Tables {
    plain: SessionContext,
    frames: Frames,
    _directory: TempDir,
}

impl Tables {
    async fn new() -> Tables {
        let (plain, directory) = (SessionContext::new(), TempDir::new().unwrap());
        // With these filters DataFusion mixes up columns of the same name.
        plain.sql("SET datafusion.optimizer.enable_dynamic_filter_pushdown = false").await.unwrap();
        let frames = Frames::fresh(&Cluster::local(2).await.unwrap());
        for (name, rows) in TABLES {
            let path = directory.path().join(format!("{name}.parquet")).display().to_string();
            let columns = "value AS id, nullif(value * 7919 % 13000 - 5, value % 9) AS a,
                CAST(nullif(value * 31 % 330, 7) AS INT) AS b, value * 53 % 100 AS x";
            let options = "OPTIONS ('format.max_row_group_size' 5000)";
            answer(&plain, &format!("COPY (SELECT {columns} FROM range({rows})) TO '{path}' {options}")).await;
            for context in [&plain, frames.context()] {
                context.register_parquet(name, &path, Default::default()).await.unwrap();
            }
        }
        let tables = Tables { plain, frames, _directory: directory };
        tables.set("repartition_file_min_size = 1000").await;
        tables
    }

    async fn set(&self, option: &str) {
        self.frames.sql(&format!("SET datafusion.optimizer.{option}")).await.unwrap();
    }

    async fn plan(&self, query: &str) -> String {
        let plan = self.frames.sql(query).await.unwrap().create_physical_plan().await.unwrap();
        displayable(&*plan).indent(false).to_string()
    }

    /// Asserts that the cluster's result matches DataFusion's, and returns the cluster's plan.
    async fn assert_same_result(&self, query: &str) -> String {
        let plan = self.plan(query).await;
        assert!(plan.contains("MeshExec"), "{query} does not run on the cluster:\n{plan}");
        assert_eq!(answer(self.frames.context(), query).await, answer(&self.plain, query).await, "{query}\n{plan}");
        plan
    }
}

/// A table, perhaps filtered or grouped, with the usual columns.
fn input(random: &mut ChaCha8Rng, table: &str) -> String {
    match random.random_range(0..6) {
        0 | 1 => format!("(SELECT * FROM {table} WHERE x < {})", random.random_range(0..40)),
        2 => format!("(SELECT id, max(a) AS a, min(b) AS b, sum(x) AS x FROM {table} GROUP BY id)"),
        _ => table.to_owned(),
    }
}

/// A random join query. Each table is joined on its primary key, or by a foreign key to the first table.
fn random_query(random: &mut ChaCha8Rng) -> String {
    let mut tables = TABLES.map(|(name, _)| name);
    tables.shuffle(random);
    let (mut from, mut visible) = (format!("{} t0", input(random, tables[0])), vec![0]);
    for (number, table) in tables.iter().enumerate().take(random.random_range(2..=4)).skip(1) {
        let kind = *["", "", "", "", "", "LEFT", "RIGHT", "FULL", "LEFT SEMI", "LEFT ANTI"].choose(random).unwrap();
        let (other, key) = (visible.choose(random).unwrap(), ["id", "a", "b"].choose(random).unwrap());
        let mut on = match random.random_bool(0.7) {
            true => format!("t{number}.id = t{other}.{key}"),
            false => format!("t{number}.{key} = t0.id"),
        };
        let other = visible.choose(random).unwrap();
        match random.random_range(0..6) {
            0 => on += &format!(" AND t{number}.x <= t{other}.x"),
            1 => on += &format!(" AND t{number}.x = t{other}.x"),
            _ => {}
        }
        from += &format!(" {kind} JOIN {} t{number} ON {on}", input(random, table));
        if !kind.contains(' ') {
            visible.push(number);
        }
    }
    let sums: Vec<String> =
        visible.iter().map(|index| format!("sum(t{index}.id * t{index}.x), count(t{index}.a)")).collect();
    format!("SELECT count(*), {} FROM {from}", sums.join(", "))
}

#[tokio::test(flavor = "multi_thread")]
async fn random_joins_match_datafusion() {
    let (tables, mut filtered) = (Tables::new().await, 0);
    for seed in 0..80 {
        if seed == 40 {
            tables.set("hash_join_single_partition_threshold = 0").await;
        }
        let plan = tables.assert_same_result(&random_query(&mut ChaCha8Rng::seed_from_u64(seed))).await;
        filtered += usize::from(plan.contains("KeyFilterExec"));
    }
    assert!(filtered >= 15, "only {filtered} of the queries push their keys into a scan");
}

#[tokio::test(flavor = "multi_thread")]
async fn key_filters_reach_a_scan_below_an_aggregate_in_another_stage() {
    let tables = Tables::new().await;
    let query =
        "SELECT id, total FROM item JOIN (SELECT a, sum(x) AS total FROM sale GROUP BY a) USING (a) WHERE x = 3";
    let plan = tables.assert_same_result(query).await;
    let below: Vec<&str> = plan.lines().skip_while(|line| !line.contains("mode=Partial,")).collect();
    assert!(below.get(1).is_some_and(|line| line.contains("KeyFilterExec: key=a@")), "{plan}");
}

#[tokio::test(flavor = "multi_thread")]
async fn key_filters_of_a_filtered_aggregate_hold_only_the_remaining_keys() {
    let tables = Tables::new().await;
    tables.set("hash_join_single_partition_threshold = 0").await;
    let query = "SELECT count(*) FROM item WHERE id IN (SELECT a FROM sale GROUP BY a HAVING sum(x) > 195)";
    tables.assert_same_result(query).await;
    let count =
        answer(&tables.plain, query).await.iter().find_map(|line| line.trim_matches(['|', ' ']).parse::<u32>().ok());
    let analyzed = answer(tables.frames.context(), &format!("EXPLAIN ANALYZE {query}")).await;
    let filter = analyzed.iter().find(|line| line.contains("KeyFilterExec")).unwrap();
    assert!(filter.contains(&format!("output_rows={},", count.unwrap())), "{count:?} {filter}");
}

#[tokio::test(flavor = "multi_thread")]
async fn key_filters_are_not_pushed_to_the_preserved_side_of_a_join() {
    let tables = Tables::new().await;
    let small_side = "(SELECT * FROM item WHERE x = 3) AS few";
    for query in [
        format!("SELECT count(*) FROM {small_side} JOIN sale ON few.a IS NOT DISTINCT FROM sale.a"),
        format!("SELECT count(*) FROM {small_side} WHERE id NOT IN (SELECT a FROM sale)"),
        format!("SELECT count(*) FROM {small_side} RIGHT JOIN sale ON few.id = sale.a"),
        format!(
            "SELECT count(*) FROM {small_side} JOIN (SELECT a FROM sale ORDER BY id LIMIT 15000) s ON few.id = s.a"
        ),
        format!(
            "SELECT sum(n) FROM {small_side} JOIN (SELECT a, rank() OVER (ORDER BY id) n FROM sale) s ON few.id = s.a"
        ),
        format!(
            "SELECT sum(n) FROM {small_side} JOIN (SELECT max(a) a, sum(x) n FROM sale GROUP BY b, x) s ON few.id = s.a"
        ),
    ] {
        let plan = tables.assert_same_result(&query).await;
        let filtered = plan.lines().find(|line| line.contains("KeyFilterExec: key=a@"));
        assert_eq!(filtered, None, "{query}\n{plan}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_filter_of_a_join_or_a_sort_does_not_reach_another_column_of_the_same_name() {
    let tables = Tables::new().await;
    tables.set("join_reordering = false").await;
    for query in [
        "SELECT count(*), sum(s.id + i.id) FROM land JOIN (item i JOIN sale s ON s.a = i.id) ON land.id = s.id",
        "SELECT count(*), sum(s.id + i.id) FROM land JOIN (item i JOIN sale s ON s.a = i.id) ON land.id = i.id
        JOIN shop ON shop.id = s.x",
        "SELECT count(*) FROM land JOIN (sale s RIGHT SEMI JOIN item i ON s.a = i.id) ON land.id = i.id",
        "SELECT s.x, i.x FROM item i JOIN sale s ON s.a = i.id ORDER BY s.id LIMIT 5",
    ] {
        tables.assert_same_result(query).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_semi_join_does_not_push_its_key_filter_to_a_same_named_column() {
    let tables = Tables::new().await;
    tables.set("join_reordering = false").await;
    // DataFusion's filters work only within a stage, so the files must not be split.
    tables.set("repartition_file_min_size = 100000000").await;
    let semi_join = "sale s RIGHT SEMI JOIN item i ON s.a = i.id AND s.id <> i.id";
    tables.assert_same_result(&format!("SELECT count(*) FROM land JOIN ({semi_join}) ON land.id = i.id")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_most_selective_join_comes_first_unless_reordering_is_off() {
    let tables = Tables::new().await;
    let query = "SELECT sum(sale.x) FROM sale JOIN item ON sale.a = item.id JOIN shop ON item.b = shop.id
        WHERE shop.x = 3";
    let last_keys = |plan: String| plan.split(" on=[").nth(1).unwrap().split(']').next().unwrap().to_owned();
    assert!(last_keys(tables.assert_same_result(query).await).contains("a@"));
    tables.set("join_reordering = false").await;
    assert!(last_keys(tables.assert_same_result(query).await).contains("item.b"));
}
