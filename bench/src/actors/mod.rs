//! `bench actors`: the rates of actors, topics and durable entities, beside the systems that a user would pick instead.
//!
//! `rows` lists what is compared, `patterns` has the code that all systems share, and `comparison` lets their drivers take
//! turns. The cases of `million` and `stored` measure Starling alone and take minutes, so they run only if `--only`
//! selects them.

use anyhow::ensure;
use starling::mesh::parse_addr;
use starling::{ClusterSecret, Node, NodeConfig, NodeRole};

use crate::measure::BenchPlan;
use crate::report::{BenchReport, eprint_line};

mod comparison;
pub(crate) mod drivers;
mod etcd;
mod million;
mod patterns;
mod programs;
mod rows;
mod stored;
mod systems;
mod table;

pub(crate) use programs::build_peers;
pub(crate) use systems::System;

/// The subcommand's name in the output.
const BENCH: &str = "actors";

/// Measures the selected rows and cases, and prints the rows as Markdown tables.
pub(crate) fn run(plan: &BenchPlan, peers: &[System], report: &mut BenchReport) -> anyhow::Result<()> {
    if !plan.only.is_empty() {
        million::run(plan, report)?;
        stored::run(plan, report);
    }
    let mut results = Vec::new();
    for row in rows::ROWS.iter().filter(|row| plan.is_selected(row.name)) {
        eprint_line(format_args!("{BENCH}: {}", row.name));
        let result = comparison::measure_row(row, peers, plan);
        for cell in &result.cells {
            report.push(cell.result_line(row));
        }
        results.push(result);
    }
    eprint_line(format_args!("{}", table::render(&results)));
    let has_failed = |cell: &comparison::Cell| cell.system.is_starling() && cell.rates.is_err();
    ensure!(!results.iter().flat_map(|result| &result.cells).any(has_failed), "Starling has failed in a row");
    Ok(())
}

/// Starts a node on the current runtime.
async fn start_node(role: NodeRole, join: Option<&str>, secret: ClusterSecret) -> anyhow::Result<Node> {
    let config = NodeConfig {
        listen: vec![parse_addr("/ip4/127.0.0.1/tcp/0")?],
        join: join.map(parse_addr).transpose()?.into_iter().collect(),
        secret: Some(secret),
        ..NodeConfig::new(role)
    };
    Ok(Node::start(config).await?)
}
