//! `bench csv`: queries over a large file of posts, in SQL and with bags, on a cluster of processes.
//!
//! There are two files of the same size. In the clean one every record is one line; in the other, quoted fields
//! contain newlines, as real posts do. Every answer is checked against the generator's. Nothing is cached between runs,
//! so the time includes finding record boundaries.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use anyhow::Context;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use starling::csv::{CsvFiles, CsvOptions};
use starling::frame::FrameExt;
use starling::frame::csv::{CsvReadOptions, CsvTable};
use starling::frame::datafusion::arrow::datatypes::{DataType, Field, Schema};
use starling::frame::datafusion::arrow::util::display::array_value_to_string;
use starling::prelude::{BagError, Cluster, task};
use starling::stackexchange::{Facts, GenerateOptions, Moment, QUESTION, generate, tags};
use starling_runtime::whole_file::NewFile;

use crate::measure::{BenchPlan, Repeat};
use crate::peers::{self, PeerCase, PeerSystem};
use crate::processes::NodeProcesses;
use crate::report::{BenchReport, ResultLine, STARLING, eprint_line};

/// The subcommand's name in the output.
const BENCH: &str = "csv";
const UNIT: &str = "GB/s";
const NBYTES: u64 = 1_000_000_000;
const NBYTES_QUICK: u64 = 100_000_000;
/// The number of tags in the answer of `top-tags`.
const TOP_TAGS: usize = 20;
/// The system name for bags in the output. SQL is reported as Starling, and other systems are compared with it.
const BAG: &str = "starling-bag";
/// The table's name in the queries.
const TABLE: &str = "posts";

/// The columns of the file, and whether they hold numbers. Every system gets them.
const COLUMNS: [(&str, bool); 14] = [
    ("Id", true),
    ("PostTypeId", true),
    ("AcceptedAnswerId", true),
    ("ParentId", true),
    ("CreationDate", false),
    ("Score", true),
    ("ViewCount", true),
    ("Body", false),
    ("OwnerUserId", true),
    ("Title", false),
    ("Tags", false),
    ("AnswerCount", true),
    ("CommentCount", true),
    ("FavoriteCount", true),
];

/// The interface that runs a query: SQL or bags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CsvInterface {
    Frame,
    Bag,
}

impl CsvInterface {
    const ALL: [CsvInterface; 2] = [CsvInterface::Frame, CsvInterface::Bag];

    fn name(self) -> &'static str {
        match self {
            CsvInterface::Frame => STARLING,
            CsvInterface::Bag => BAG,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CsvQuery {
    Count,
    ByType,
    TopTags,
    Months,
}

impl CsvQuery {
    const ALL: [CsvQuery; 4] = [CsvQuery::Count, CsvQuery::ByType, CsvQuery::TopTags, CsvQuery::Months];

    fn name(self) -> &'static str {
        match self {
            CsvQuery::Count => "count",
            CsvQuery::ByType => "by-type",
            CsvQuery::TopTags => "top-tags",
            CsvQuery::Months => "months",
        }
    }

    /// Runs the query on the cluster. The answer has the same form as that of a driver.
    async fn run(self, system: CsvInterface, cluster: &Cluster, path: &str) -> anyhow::Result<Value> {
        match system {
            CsvInterface::Frame => self.run_sql(cluster, path).await,
            CsvInterface::Bag => Ok(self.run_bag(cluster, path).await?),
        }
    }

    /// The query in SQL, the same as in the driver of DataFusion.
    fn sql(self) -> &'static str {
        match self {
            CsvQuery::Count => "select count(*) from posts",
            CsvQuery::ByType => r#"select "PostTypeId", count(*), sum("Score") from posts group by 1"#,
            CsvQuery::TopTags => {
                r#"select tag, count(*) from (
                       select unnest(string_to_array(btrim("Tags", '<>'), '><')) as tag
                       from posts where "PostTypeId" = 1
                   ) where tag <> '' group by 1 order by 2 desc, 1 limit 20"#
            }
            CsvQuery::Months => {
                r#"select substr("CreationDate", 1, 7), count(*) from posts where "PostTypeId" = 1 group by 1"#
            }
        }
    }

    async fn run_sql(self, cluster: &Cluster, path: &str) -> anyhow::Result<Value> {
        let field =
            |(name, is_number)| Field::new(name, if is_number { DataType::Int64 } else { DataType::Utf8 }, true);
        let options = CsvReadOptions {
            schema: Some(Arc::new(Schema::new(COLUMNS.map(field).to_vec()))),
            // Each run finds the record boundaries again.
            reuse_cuts: false,
            ..CsvReadOptions::default()
        };
        let frames = cluster.frames();
        let table = CsvTable::open(cluster, vec![path.to_owned()], options).await?;
        frames.context().deregister_table(TABLE)?;
        frames.context().register_table(TABLE, table)?;
        let batches = frames.sql(self.sql()).await?.collect().await?;
        let mut rows = Vec::new();
        for batch in &batches {
            for row in 0..batch.num_rows() {
                let cells = batch.columns().iter().map(|column| array_value_to_string(column, row));
                rows.push(cells.collect::<Result<Vec<String>, _>>()?);
            }
        }
        self.answer(&rows)
    }

    /// Converts rows of SQL to an answer.
    fn answer(self, rows: &[Vec<String>]) -> anyhow::Result<Value> {
        let cell = |row: &[String], column: usize| row.get(column).cloned().context("the answer has too few columns");
        let number = |row: &[String], column: usize| Ok::<i64, anyhow::Error>(cell(row, column)?.parse()?);
        let mut pairs = Vec::with_capacity(rows.len());
        for row in rows.iter().filter(|row| row.len() > 1) {
            pairs.push((cell(row, 0)?, number(row, 1)?));
        }
        Ok(match self {
            CsvQuery::Count => json!({ "records": number(rows.first().context("there is no answer")?, 0)? }),
            CsvQuery::ByType => {
                let mut scores = BTreeMap::new();
                for row in rows {
                    scores.insert(cell(row, 0)?, number(row, 2)?);
                }
                json!({ "by_post_type": BTreeMap::from_iter(pairs), "score_sum_by_post_type": scores })
            }
            CsvQuery::TopTags => json!({ "top_tags": pairs }),
            CsvQuery::Months => json!({ "questions_per_month": BTreeMap::from_iter(pairs) }),
        })
    }

    async fn run_bag(self, cluster: &Cluster, path: &str) -> Result<Value, BagError> {
        let files = CsvFiles::new(cluster, path, CsvOptions::default());
        match self {
            CsvQuery::Count => Ok(json!({ "records": files.records::<PostType>().count().await? })),
            CsvQuery::ByType => by_type(&files).await,
            CsvQuery::TopTags => top_tags(&files).await,
            CsvQuery::Months => months(&files).await,
        }
    }

    /// The expected answer.
    fn expected(self, facts: &Facts) -> Value {
        match self {
            CsvQuery::Count => json!({ "records": facts.records }),
            CsvQuery::ByType => json!({
                "by_post_type": facts.by_post_type,
                "score_sum_by_post_type": facts.score_sum_by_post_type,
            }),
            CsvQuery::TopTags => json!({ "top_tags": facts.top_tags }),
            CsvQuery::Months => json!({ "questions_per_month": facts.questions_per_month }),
        }
    }
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct PostType {
    post_type_id: u32,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ScoredPost {
    post_type_id: u32,
    score: Option<i64>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct TaggedPost {
    post_type_id: u32,
    tags: Option<String>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DatedPost {
    post_type_id: u32,
    creation_date: Moment,
}

async fn by_type(files: &CsvFiles) -> Result<Value, BagError> {
    let groups = files.records::<ScoredPost>().foldby(
        task!(|post: &ScoredPost| post.post_type_id),
        (0_u64, 0_i64),
        task!(|sums: (u64, i64), post: &ScoredPost| (sums.0 + 1, sums.1 + post.score.unwrap_or(0))),
        task!(|a: (u64, i64), b: (u64, i64)| (a.0 + b.0, a.1 + b.1)),
    );
    let (mut counts, mut scores) = (BTreeMap::new(), BTreeMap::new());
    for (kind, (count, score)) in groups.collect().await? {
        counts.insert(kind, count);
        scores.insert(kind, score);
    }
    Ok(json!({ "by_post_type": counts, "score_sum_by_post_type": scores }))
}

async fn top_tags(files: &CsvFiles) -> Result<Value, BagError> {
    let top = files
        .records::<TaggedPost>()
        .filter(task!(|post: &TaggedPost| post.post_type_id == QUESTION))
        .flat_map(task!(|post: TaggedPost| {
            tags(post.tags.as_deref().unwrap_or("")).map(str::to_owned).collect::<Vec<_>>()
        }))
        .frequencies()
        .topk(TOP_TAGS, task!(|tag: &(String, u64)| (tag.1, Reverse(tag.0.clone()))))
        .await?;
    Ok(json!({ "top_tags": top }))
}

async fn months(files: &CsvFiles) -> Result<Value, BagError> {
    let months = files
        .records::<DatedPost>()
        .filter(task!(|post: &DatedPost| post.post_type_id == QUESTION))
        .map(task!(|post: &DatedPost| post.creation_date.month()))
        .frequencies()
        .collect()
        .await?;
    let months: BTreeMap<String, u64> = months.into_iter().map(|(month, count)| (month.to_string(), count)).collect();
    Ok(json!({ "questions_per_month": months }))
}

/// An input file, and the expected answers to queries on it.
struct CsvInput {
    /// The suffix of its case names.
    name: &'static str,
    path: PathBuf,
    nbytes: u64,
    facts: Facts,
}

impl CsvInput {
    /// The file of about this size. It is created unless the cache has it.
    fn cached(name: &'static str, clean: bool, size: u64) -> anyhow::Result<CsvInput> {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../.bench/csv");
        fs::create_dir_all(&directory)?;
        let directory = directory.canonicalize()?;
        let path = directory.join(format!("posts-{name}-{size}.csv"));
        let expected_path = path.with_extension("json");
        if !path.is_file() || !expected_path.is_file() {
            eprint_line(format_args!("{BENCH}: generating {}", path.display()));
            let options = GenerateOptions { size, clean, ..GenerateOptions::default() };
            let new_file = NewFile::create(&path)?;
            let mut file = BufWriter::new(new_file.file());
            let facts = generate(&options, &mut file)?;
            file.flush()?;
            drop(file);
            // The expected answers are written first, so that a file is only used with the answers generated with it.
            fs::write(&expected_path, serde_json::to_string(&facts)?)?;
            new_file.put_in_place()?;
        }
        let facts = serde_json::from_str(&fs::read_to_string(&expected_path)?)
            .with_context(|| format!("{} holds no expected answers: remove it", expected_path.display()))?;
        let nbytes = fs::metadata(&path)?.len();
        Ok(CsvInput { name, path, nbytes, facts })
    }

    fn case(&self, query: CsvQuery) -> String {
        format!("{}-{}", query.name(), self.name)
    }

    fn path_text(&self) -> anyhow::Result<&str> {
        self.path.to_str().context("the cache's path is not UTF-8")
    }

    /// Reads the file into the page cache, so that no system has to read it from disk.
    fn warm(&self) -> anyhow::Result<()> {
        std::io::copy(&mut File::open(&self.path)?, &mut std::io::sink())?;
        Ok(())
    }
}

/// Measures the selected cases.
pub(crate) fn run(plan: &BenchPlan, peers: &[PeerSystem], report: &mut BenchReport) -> anyhow::Result<()> {
    let size = if plan.quick { NBYTES_QUICK } else { NBYTES };
    let inputs = [CsvInput::cached("clean", true, size)?, CsvInput::cached("quoted", false, size)?];
    for input in &inputs {
        input.warm()?;
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    if let Err(error) = runtime.block_on(measure_all(plan, &inputs, report)) {
        report.push(ResultLine::failed(BENCH, "cluster", STARLING, UNIT, format!("{error:#}")));
    }
    for &peer in peers {
        let reads_no_files = [PeerSystem::Numpy, PeerSystem::Ray, PeerSystem::Hyperqueue, PeerSystem::Ballista];
        if reads_no_files.contains(&peer) {
            eprint_line(format_args!("{BENCH}: {peer} reads no CSV"));
            continue;
        }
        peers::measure(peer, BENCH, peer_cases(&inputs)?, true, plan, report);
    }
    Ok(())
}

async fn measure_all(plan: &BenchPlan, inputs: &[CsvInput], report: &mut BenchReport) -> anyhow::Result<()> {
    let nodes = NodeProcesses::start(plan)?;
    let cluster = nodes.connect().await?;
    if let Some(first) = inputs.first() {
        // Each system runs one query before the measurements.
        for system in CsvInterface::ALL {
            let warm = tokio::time::timeout(plan.timeout(), CsvQuery::Count.run(system, &cluster, first.path_text()?));
            warm.await.context("the first query did not finish in time")??;
        }
    }
    for input in inputs {
        for query in CsvQuery::ALL {
            let case = input.case(query);
            if !plan.is_selected(&case) {
                continue;
            }
            for system in CsvInterface::ALL {
                let name = system.name();
                eprint_line(format_args!("{BENCH}: {case}, {name}"));
                let line = measure(plan, &cluster, input, query, system).await;
                let failed = |error| ResultLine::failed(BENCH, &case, name, UNIT, format!("{error:#}"));
                report.push(line.unwrap_or_else(failed));
            }
        }
    }
    Ok(())
}

async fn measure(
    plan: &BenchPlan,
    cluster: &Cluster,
    input: &CsvInput,
    query: CsvQuery,
    system: CsvInterface,
) -> anyhow::Result<ResultLine> {
    let path = input.path_text()?;
    let mut repeat = Repeat::start(plan.runs, plan.budget());
    let mut answer = Value::Null;
    while repeat.should_continue() {
        let started = Instant::now();
        let timed_query = tokio::time::timeout(plan.timeout(), query.run(system, cluster, path));
        answer = timed_query.await.context("the query did not finish in time")??;
        repeat.add(input.nbytes as f64 / started.elapsed().as_secs_f64() / 1e9);
    }
    let wrong = answer != query.expected(&input.facts);
    let line = ResultLine::new(BENCH, input.case(query), system.name(), UNIT, &repeat.finish())
        .wrong(wrong)
        .note(if wrong { "the answer is wrong" } else { "" })
        .note(size_note(input))
        .note("record boundaries are found anew in each run");
    Ok(line)
}

fn size_note(input: &CsvInput) -> String {
    format!("{} MB in the page cache", input.nbytes / 1_000_000)
}

fn peer_cases(inputs: &[CsvInput]) -> anyhow::Result<Vec<PeerCase>> {
    let mut peer_cases = Vec::new();
    for input in inputs {
        for query in CsvQuery::ALL {
            let nbytes = input.nbytes as f64;
            let mut peer_case =
                PeerCase::new(input.case(query), UNIT, query.name(), input.nbytes, move |s| nbytes / s / 1e9);
            let quoted = input.name == "quoted";
            peer_case.request =
                Map::from_iter([("path".to_owned(), json!(input.path_text()?)), ("quoted".to_owned(), json!(quoted))]);
            let expected = Arc::new(query.expected(&input.facts));
            peer_case.check = Box::new(move |answer| *answer == *expected);
            peer_case.note = size_note(input);
            peer_cases.push(peer_case);
        }
    }
    Ok(peer_cases)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn every_query_matches_the_generator_on_both_kinds_of_file() {
        let directory = tempfile::tempdir().unwrap();
        let cluster = Cluster::local(2).await.unwrap();
        for clean in [true, false] {
            let path = directory.path().join(format!("{clean}.csv"));
            let options = GenerateOptions { size: 300_000, clean, ..GenerateOptions::default() };
            let facts = generate(&options, &mut File::create(&path).unwrap()).unwrap();
            // The facts go through JSON, as those beside a cached file do.
            let facts: Facts = serde_json::from_str(&serde_json::to_string(&facts).unwrap()).unwrap();
            for (query, system) in
                CsvQuery::ALL.into_iter().flat_map(|query| CsvInterface::ALL.map(|system| (query, system)))
            {
                let query_future = query.run(system, &cluster, path.to_str().unwrap());
                let answer = tokio::time::timeout(Duration::from_secs(60), query_future).await.unwrap().unwrap();
                assert_eq!(answer, query.expected(&facts), "{query:?}, {system:?}, clean: {clean}");
            }
        }
    }
}
