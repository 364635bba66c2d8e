//! The Markdown tables of the comparison, as `bench/README.md` shows them.

use std::collections::BTreeSet;

use super::comparison::{Cell, RowResult};
use super::systems::System;
use crate::measure::median;

/// Renders one table for each group of rows, with a column for each system that has run in the group.
pub(super) fn render(results: &[RowResult]) -> String {
    results.chunk_by(|first, second| first.row.group() == second.row.group()).map(render_group).collect()
}

fn render_group(results: &[RowResult]) -> String {
    let systems: BTreeSet<System> = results.iter().flat_map(|result| &result.cells).map(|cell| cell.system).collect();
    let has_two_kinds = systems.contains(&System::StarlingOrdinary);
    let subjects: Vec<System> = systems.iter().copied().filter(|system| system.is_starling()).collect();
    let title = |system: System| match system {
        System::Starling if has_two_kinds => "inline",
        System::Starling => "Starling",
        System::StarlingOrdinary => "ordinary",
        peer => peer.name(),
    };

    let mut head = vec![format!("{}, thousand/s", results[0].row.group())];
    head.extend(systems.iter().map(|&system| title(system).to_owned()));
    head.extend(subjects.iter().map(|&system| format!("{} / best peer", title(system))));
    let mut table = format!("\n| {} |\n|{}\n", head.join(" | "), "---|".repeat(head.len()));
    for result in results {
        let cell_of = |system: &System| result.cells.iter().find(|cell| cell.system == *system);
        let peers = result.cells.iter().filter(|cell| !cell.system.is_starling());
        let best_peer_rate = peers.filter_map(median_rate).reduce(f64::max);
        let ratio = |system: &System| Some(median_rate(cell_of(system)?)? / best_peer_rate?);

        let mut line = vec![format!("`{}`", result.row.name)];
        line.extend(systems.iter().map(|system| cell_of(system).map_or_default(format_cell)));
        line.extend(subjects.iter().map(|system| ratio(system).map_or_default(|ratio| format!("{ratio:.2}"))));
        table.push_str(&format!("| {} |\n", line.join(" | ")));
    }
    table
}

fn median_rate(cell: &Cell) -> Option<f64> {
    median(cell.rates.as_ref().ok()?)
}

/// The median and the range of the rounds.
fn format_cell(cell: &Cell) -> String {
    let (Ok(rates), Some(median)) = (&cell.rates, median_rate(cell)) else { return "failed".to_owned() };
    let lowest = rates.iter().copied().fold(median, f64::min);
    let highest = rates.iter().copied().fold(median, f64::max);
    format!("{} ({}–{})", format_rate(median), format_rate(lowest), format_rate(highest))
}

/// A rate with at least three digits if it is 1 or more, and with a comma between thousands.
fn format_rate(rate: f64) -> String {
    let whole = rate.round() as u64;
    match rate {
        ..9.995 => format!("{rate:.2}"),
        ..99.95 => format!("{rate:.1}"),
        ..999.5 => whole.to_string(),
        _ => format!("{},{:03}", whole / 1_000, whole % 1_000),
    }
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;
    use crate::actors::rows::ROWS;

    fn result(name: &str, cells: Vec<Cell>) -> RowResult {
        RowResult { row: ROWS.iter().find(|row| row.name == name).unwrap(), cells }
    }

    fn cell(system: System, rates: &[f64]) -> Cell {
        Cell { system, rates: Ok(rates.to_vec()) }
    }

    #[test]
    fn a_ratio_divides_by_the_best_median_of_the_peers_that_have_succeeded() {
        let local = vec![
            cell(System::Starling, &[1_000.0, 900.0, 12_004.0]),
            cell(System::StarlingOrdinary, &[600.0]),
            cell(System::Actix, &[80.0, 2_000.0, 9.8]),
            cell(System::Kameo, &[500.0]),
        ];
        let durable = vec![cell(System::Starling, &[0.8]), Cell { system: System::Etcd, rates: Err(anyhow!("lost")) }];

        let expected = "
| within a process, thousand/s | inline | ordinary | actix | kameo | inline / best peer | ordinary / best peer |
|---|---|---|---|---|---|---|
| `local-ring` | 1,000 (900–12,004) | 600 (600–600) | 80.0 (9.80–2,000) | 500 (500–500) | 2.00 | 1.20 |

| durable changes, thousand/s | Starling | etcd | Starling / best peer |
|---|---|---|---|
| `durable-1` | 0.80 (0.80–0.80) | failed |  |
";
        assert_eq!(render(&[result("local-ring", local), result("durable-1", durable)]), expected);
    }
}
