//! The dependence patterns of Task Bench, as its core library defines them (Slaughter et al., SC'20, table 2;
//! `core/core.cc` of StanfordLegion/task-bench).
//!
//! A graph is a grid of steps and columns. Each step is a row of tasks that depend on the previous row, as defined by
//! a dependence set. A pattern has one or more sets, which rotate from step to step.

/// Which outputs of the previous row a task depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pattern {
    /// No output.
    Trivial,
    /// The output of its own column.
    NoComm,
    /// The outputs of its own column and the two beside it.
    Stencil,
    /// The outputs of its own column and of two others. Their distance is another power of two in each step.
    Fft,
    /// The output of the column with half its number. The rows double in width until they are full.
    Tree,
    /// The outputs of the [`RADIX`] nearest columns.
    Nearest,
    /// The outputs of [`RADIX`] columns spread over the row, which differ in each of [`PERIOD`] steps.
    Spread,
    /// The output of its own column, and of each of the [`RADIX`] nearest ones with the probability [`CONNECTED`].
    Random,
}

/// The number of columns that `nearest`, `spread` and `random` choose from, as in the experiments of the paper.
const RADIX: u32 = 5;
/// The number of steps after which `spread` and `random` repeat. This and the next are the defaults of the core
/// library.
const PERIOD: u32 = 3;
const CONNECTED: f64 = 0.25;

impl Pattern {
    pub(super) const ALL: [Pattern; 8] = [
        Pattern::Trivial,
        Pattern::NoComm,
        Pattern::Stencil,
        Pattern::Fft,
        Pattern::Tree,
        Pattern::Nearest,
        Pattern::Spread,
        Pattern::Random,
    ];

    /// The pattern's name in the output.
    pub(super) fn name(self) -> &'static str {
        match self {
            Pattern::Trivial => "trivial",
            Pattern::NoComm => "no-comm",
            Pattern::Stencil => "stencil",
            Pattern::Fft => "fft",
            Pattern::Tree => "tree",
            Pattern::Nearest => "nearest",
            Pattern::Spread => "spread",
            Pattern::Random => "random",
        }
    }
}

/// The tasks of a graph and their inputs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Grid {
    pub(super) pattern: Pattern,
    /// The number of columns of a full row, at least 1.
    pub(super) width: u32,
    /// The number of rows.
    pub(super) steps: u32,
}

impl Grid {
    /// The number of tasks in a row. They are in the columns from 0 on.
    pub(super) fn width_at(&self, step: u32) -> u32 {
        match self.pattern {
            Pattern::Tree => self.width.min(1_u32.checked_shl(step).unwrap_or(u32::MAX)),
            _ => self.width,
        }
    }

    /// The columns of the previous row that the task depends on. Each is listed once, in ascending order except for
    /// `spread`.
    pub(super) fn inputs(&self, step: u32, column: u32) -> Vec<u32> {
        let Some(before) = step.checked_sub(1) else { return Vec::new() };
        let width = self.width_at(before);
        let all = self.dependencies(self.set_at(step), column);
        all.into_iter().filter(|column| *column < width).collect()
    }

    /// True if a task of the next row depends on this one.
    pub(super) fn is_used(&self, step: u32, column: u32) -> bool {
        let next = step + 1;
        next < self.steps
            && self.dependents(self.set_at(next), column).iter().any(|column| *column < self.width_at(next))
    }

    /// The number of dependence sets in the rotation.
    fn sets(&self) -> u32 {
        match self.pattern {
            // One set for each power of two below the width.
            Pattern::Fft => self.width.next_power_of_two().ilog2().max(1),
            // More sets would wrap around and name a column twice.
            Pattern::Spread => PERIOD.min(self.width.div_ceil(self.spread())),
            Pattern::Random => PERIOD,
            _ => 1,
        }
    }

    /// The dependence set between a row and the one before.
    fn set_at(&self, step: u32) -> u32 {
        let sets = self.sets();
        match self.pattern {
            Pattern::Fft => (step + sets - 1) % sets,
            _ => step % sets,
        }
    }

    /// The number of inputs in `spread`, limited by the row's width.
    fn spread(&self) -> u32 {
        RADIX.min(self.width)
    }

    /// The dependencies of `column` in this set, assuming that the previous row is full.
    fn dependencies(&self, set: u32, column: u32) -> Vec<u32> {
        match self.pattern {
            Pattern::Trivial => Vec::new(),
            Pattern::NoComm => vec![column],
            Pattern::Stencil => self.window(column, 1, 1),
            Pattern::Fft => self.butterfly(set, column),
            Pattern::Tree => vec![column / 2],
            Pattern::Nearest => self.window(column, RADIX / 2, (RADIX - 1) / 2),
            Pattern::Spread => {
                (0..self.spread()).map(|index| (column + self.offset(set, index)) % self.width).collect()
            }
            Pattern::Random => {
                let candidates = self.window(column, RADIX / 2, (RADIX - 1) / 2);
                candidates.into_iter().filter(|from| is_connected(set, *from, column)).collect()
            }
        }
    }

    /// The dependents of `column` in this set, assuming that the next row is full. It mirrors [`Grid::dependencies`].
    fn dependents(&self, set: u32, column: u32) -> Vec<u32> {
        match self.pattern {
            Pattern::Trivial => Vec::new(),
            Pattern::NoComm => vec![column],
            Pattern::Stencil => self.window(column, 1, 1),
            Pattern::Fft => self.butterfly(set, column),
            Pattern::Tree => [column * 2, column * 2 + 1].into_iter().filter(|child| *child < self.width).collect(),
            Pattern::Nearest => self.window(column, (RADIX - 1) / 2, RADIX / 2),
            Pattern::Spread => (0..self.spread())
                .map(|index| (column + self.width - self.offset(set, index) % self.width) % self.width)
                .collect(),
            Pattern::Random => {
                let candidates = self.window(column, (RADIX - 1) / 2, RADIX / 2);
                candidates.into_iter().filter(|to| is_connected(set, column, *to)).collect()
            }
        }
    }

    /// The columns from `below` before `column` to `above` after it, as far as they exist.
    fn window(&self, column: u32, below: u32, above: u32) -> Vec<u32> {
        (column.saturating_sub(below)..=(column + above).min(self.width - 1)).collect()
    }

    fn butterfly(&self, set: u32, column: u32) -> Vec<u32> {
        let distance = 1 << set;
        let below = column.checked_sub(distance);
        let above = Some(column + distance).filter(|column| *column < self.width);
        [below, Some(column), above].into_iter().flatten().collect()
    }

    /// The offset of the `index`-th input in `spread`.
    fn offset(&self, set: u32, index: u32) -> u32 {
        index * self.width / self.spread() + if index > 0 { set } else { 0 }
    }
}

/// True if `random` connects the two columns. The result is the same every time.
fn is_connected(set: u32, from: u32, to: u32) -> bool {
    let edge_key = u64::from(set) << 48 | u64::from(from) << 24 | u64::from(to);
    from == to || (mix_bits(edge_key) as f64) < CONNECTED * u64::MAX as f64
}

/// Mixes a number, so that each bit of the result depends on all bits of the number. This is the finalizer of
/// SplitMix64.
pub(super) fn mix_bits(number: u64) -> u64 {
    starling_core::splitmix::SplitMix64::new(number).next_u64()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn grid(pattern: Pattern, width: u32) -> Grid {
        Grid { pattern, width, steps: 9 }
    }

    #[test]
    fn known_cells_have_the_expected_inputs() {
        assert!(grid(Pattern::Trivial, 8).inputs(3, 4).is_empty());
        assert_eq!(grid(Pattern::NoComm, 8).inputs(3, 4), [4]);

        let stencil = grid(Pattern::Stencil, 8);
        assert_eq!(stencil.inputs(1, 0), [0, 1]);
        assert_eq!(stencil.inputs(1, 4), [3, 4, 5]);
        assert_eq!(stencil.inputs(8, 7), [6, 7]);

        // The distances are 1, 2, 4, and 1 again.
        let fft = grid(Pattern::Fft, 8);
        assert_eq!(fft.inputs(1, 3), [2, 3, 4]);
        assert_eq!(fft.inputs(2, 3), [1, 3, 5]);
        assert_eq!(fft.inputs(3, 3), [3, 7]);
        assert_eq!(fft.inputs(4, 3), [2, 3, 4]);

        let tree = grid(Pattern::Tree, 8);
        assert_eq!((0..6).map(|step| tree.width_at(step)).collect::<Vec<_>>(), [1, 2, 4, 8, 8, 8]);
        assert_eq!(tree.inputs(1, 1), [0]);
        assert_eq!(tree.inputs(3, 7), [3]);
        assert!(tree.is_used(2, 3));
        assert!(!tree.is_used(3, 4), "in a full row, the children of the upper half would be outside");

        let nearest = grid(Pattern::Nearest, 8);
        assert_eq!(nearest.inputs(1, 0), [0, 1, 2]);
        assert_eq!(nearest.inputs(1, 4), [2, 3, 4, 5, 6]);
        assert_eq!(nearest.inputs(1, 7), [5, 6, 7]);

        // Every second of 10 columns is taken. All but its own are one further in each later set.
        let spread = grid(Pattern::Spread, 10);
        assert_eq!(spread.inputs(1, 4), [4, 7, 9, 1, 3]);
        assert_eq!(spread.inputs(2, 4), [4, 6, 8, 0, 2]);
        assert_eq!(spread.inputs(3, 4), [4, 7, 9, 1, 3], "a width of 10 has room for two sets of five");
    }

    #[test]
    fn spread_has_as_many_sets_as_its_period_if_the_row_is_wide_enough() {
        let spread = grid(Pattern::Spread, 32);
        assert_eq!(spread.sets(), PERIOD);
        assert_eq!(spread.inputs(3, 0), [0, 6, 12, 19, 25]);
        assert_eq!(spread.inputs(4, 0), [0, 7, 13, 20, 26]);
        assert_eq!(spread.inputs(5, 0), [0, 8, 14, 21, 27]);
    }

    #[test]
    fn random_takes_its_own_column_and_about_a_quarter_of_the_four_beside() {
        let random = Grid { pattern: Pattern::Random, width: 1_000, steps: 4 };
        let mut neighbors = 0;
        for step in 1..4 {
            for column in 0..1_000 {
                let inputs = random.inputs(step, column);
                assert!(inputs.contains(&column));
                assert!(inputs.iter().all(|from| from.abs_diff(column) <= 2));
                neighbors += inputs.len() - 1;
            }
        }
        assert!((2_700..3_300).contains(&neighbors), "{neighbors} of 12,000");
        let first: Vec<_> = (0..100).map(|column| random.inputs(1, column)).collect();
        let second: Vec<_> = (0..100).map(|column| random.inputs(2, column)).collect();
        assert_ne!(first, second);
    }

    #[test]
    fn dependents_mirror_dependencies_at_every_width() {
        for pattern in Pattern::ALL {
            for width in [1, 2, 3, 5, 6, 7, 8, 16, 31, 32, 33] {
                let grid = grid(pattern, width);
                for set in 0..grid.sets() {
                    let all = |edges: fn(&Grid, u32, u32) -> Vec<u32>| {
                        (0..width)
                            .flat_map(move |column| edges(&grid, set, column).into_iter().map(move |o| (column, o)))
                    };
                    let edges_in: BTreeSet<_> = all(Grid::dependencies).map(|(to, from)| (from, to)).collect();
                    let edges_out: BTreeSet<_> = all(Grid::dependents).collect();
                    assert_eq!(edges_in, edges_out, "{pattern:?}, width {width}, set {set}");
                }
            }
        }
    }

    #[test]
    fn every_input_is_a_task_of_the_row_before_and_is_taken_once() {
        for pattern in Pattern::ALL {
            for width in [1, 2, 3, 5, 8, 10, 33] {
                let grid = grid(pattern, width);
                for step in 0..grid.steps {
                    for column in 0..grid.width_at(step) {
                        let inputs = grid.inputs(step, column);
                        let distinct: BTreeSet<_> = inputs.iter().copied().collect();
                        assert_eq!(distinct.len(), inputs.len(), "{pattern:?}, width {width}: {inputs:?}");
                        if step == 0 {
                            assert!(inputs.is_empty());
                        } else {
                            assert!(
                                inputs.iter().all(|from| *from < grid.width_at(step - 1)),
                                "{pattern:?}: {inputs:?}"
                            );
                        }
                        // An output is unused if no task names it.
                        let is_input = step + 1 < grid.steps
                            && (0..grid.width_at(step + 1)).any(|to| grid.inputs(step + 1, to).contains(&column));
                        assert_eq!(
                            grid.is_used(step, column),
                            is_input,
                            "{pattern:?}, width {width}, ({step}, {column})"
                        );
                    }
                }
            }
        }
    }
}
