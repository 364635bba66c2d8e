//! Per-worker activity timelines: the last minute as a row of cells.

use std::collections::BTreeMap;

use starling_observe::api::Overview;

/// The number of cells in a row.
pub(super) const CELLS: usize = 30;
/// The duration of a cell, in microseconds.
const CELL_US: i64 = 2_000_000;

/// One time bucket of a worker's timeline.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Cell {
    /// The busy thread time, by function index.
    busy_us: BTreeMap<u32, f64>,
}

impl Cell {
    /// A block character whose fill shows the thread utilization.
    pub(super) fn symbol(&self, threads: u32) -> char {
        let busy_us: f64 = self.busy_us.values().sum();
        match busy_us / (CELL_US as f64 * f64::from(threads.max(1))) {
            utilization if utilization < 0.01 => '·',
            utilization if utilization < 0.25 => '░',
            utilization if utilization < 0.5 => '▒',
            utilization if utilization < 0.75 => '▓',
            _ => '█',
        }
    }

    /// The function that took most of the time.
    pub(super) fn function(&self) -> Option<u32> {
        self.busy_us.iter().max_by(|(_, left), (_, right)| left.total_cmp(right)).map(|(function, _)| *function)
    }
}

/// The cells of all workers with bars, the newest at the end.
pub(super) fn timelines(overview: &Overview) -> BTreeMap<u32, Vec<Cell>> {
    let from_us = overview.at_ms as i64 * 1_000 - CELLS as i64 * CELL_US;
    let mut rows: BTreeMap<u32, Vec<Cell>> = BTreeMap::new();
    for bar in &overview.bars.rows {
        let begin_us = overview.bars.from_ms as i64 * 1_000 + bar.2 - from_us;
        let end_us = begin_us + bar.3 as i64;
        if end_us <= 0 || bar.3 == 0 {
            continue;
        }
        // A bar of several tasks has gaps. A bar of a worker with many threads may have tasks side by side.
        let density = bar.6 as f64 / bar.3 as f64;
        let row = rows.entry(bar.0).or_insert_with(|| vec![Cell::default(); CELLS]);
        for (cell, cell_begin_us) in row.iter_mut().zip((0_i64..).map(|number| number * CELL_US)) {
            let overlap_us = end_us.min(cell_begin_us + CELL_US) - begin_us.max(cell_begin_us);
            if overlap_us > 0 {
                *cell.busy_us.entry(bar.4).or_default() += overlap_us as f64 * density;
            }
        }
    }
    rows
}

#[cfg(test)]
mod tests {
    use starling_observe::api::{Bar, Bars};

    use super::*;

    /// The row of worker 1 with one thread and this bar, which counts from the beginning of the row.
    fn row(begin_us: i64, length_us: u64) -> String {
        let bars = Bars { from_ms: 0, rows: vec![Bar(1, 0, begin_us, length_us, 3, 1, length_us, 0)], forgotten: 0 };
        let overview = Overview { at_ms: 60_000, bars, ..Overview::default() };
        timelines(&overview)[&1].iter().map(|cell| cell.symbol(1)).collect()
    }

    #[test]
    fn a_task_fills_the_cells_of_its_time() {
        assert_eq!(row(2 * CELL_US, 2 * CELL_US as u64), format!("··██{}", "·".repeat(26)));
    }

    #[test]
    fn a_short_task_fills_a_part_of_a_cell() {
        assert_eq!(row(0, 600_000), format!("▒{}", "·".repeat(29)));
    }

    #[test]
    fn a_cell_has_the_function_that_took_most_of_its_time() {
        let cell = Cell { busy_us: [(1, 5.0), (2, 7.0), (3, 1.0)].into() };
        assert_eq!(cell.function(), Some(2));
    }
}
