//! `bench scans`: ClickBench-style queries on one wide table of page views.

use crate::measure::BenchPlan;
use crate::peers::PeerSystem;
use crate::queries::{self, Suite, SuiteQuery, check};
use crate::report::BenchReport;

mod data;

/// The subcommand's name in the output.
const BENCH: &str = "scans";
const ROWS: u64 = 5_000_000;
const ROWS_QUICK: u64 = 500_000;
const ROWS_CHECK: u64 = 100_000;

/// The name and SQL of each query, and the indices of the columns that it orders by.
const QUERIES: [(&str, &str, &[usize]); 10] = [
    ("sums", "select sum(n00) as a, count(*) as b, avg(n07) as c from views", &[]),
    ("rare", "select engine, count(*) as n from views where engine <> 0 group by engine order by engine", &[0]),
    ("visitor", "select id, page from views where visitor = (select max(visitor) from views) order by id", &[0]),
    ("distinct", "select count(distinct visitor) as n from views", &[]),
    (
        "regions",
        "select region, count(distinct visitor) as n from views group by region order by n desc, region limit 10",
        &[1, 0],
    ),
    (
        "phrases",
        "select phrase, count(*) as n from views where phrase <> '' group by phrase order by n desc, phrase limit 10",
        &[1, 0],
    ),
    ("like", "select count(*) as n from views where page like '%/77%'", &[]),
    ("first-rows", "select * from views where page like '%/77%' order by seconds, id limit 10", &[1, 0]),
    ("pages", "select page, count(*) as n from views group by page order by n desc, page limit 10", &[1, 0]),
    (
        "one-site",
        "select page, count(*) as n from views where site = 3 and n03 = 0 and seconds between 100000 and 900000
        group by page order by n desc, page limit 10",
        &[1, 0],
    ),
];

/// Measures the selected cases on a table of this size, or with `check` only checks the answers.
pub(crate) fn run(
    plan: &BenchPlan,
    rows: Option<u64>,
    check: Option<&[u32]>,
    peers: &[PeerSystem],
    report: &mut BenchReport,
) -> anyhow::Result<()> {
    let default_rows = if plan.quick { ROWS_QUICK } else { ROWS };
    let rows = rows.unwrap_or(if check.is_some() { ROWS_CHECK } else { default_rows });
    let directory = data::cached(rows)?;
    let questions =
        QUERIES.map(|(case, sql, ordered_by)| SuiteQuery { case: case.to_owned(), sql: sql.to_owned(), ordered_by });
    let suite = Suite {
        bench: BENCH,
        tables: vec![data::table(&directory)],
        queries: questions.into(),
        answers: directory.join("answers"),
        agrees: |_, _| Ok(()),
        note: format!("{rows} rows"),
    };
    match check {
        Some(sizes) => check::run(&suite, plan, sizes, report),
        None => queries::run(&suite, &[], plan, peers, report),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn every_query_returns_rows() {
        let directory = tempfile::tempdir().unwrap();
        data::write(directory.path(), 10_000).unwrap();
        let context = queries::plain_datafusion(2);
        queries::register(&context, &[data::table(directory.path())]).await.unwrap();
        for (case, sql, _) in QUERIES {
            assert!(queries::collect(context.sql(sql).await.unwrap()).await.unwrap().rows() > 0, "{case}");
        }
    }
}
