//! Deterministic input matrices, identical for every system, and the expected answers.

use std::fs;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use starling_runtime::whole_file::NewFile;

use super::{ArrayCase, BENCH, SMALL_BLOCK, TALL_COLUMNS};
use crate::report::eprint_line;

/// The number of different elements: a prime, so that rows and columns have no pattern in common.
pub(super) const PERIOD: usize = 1009;

/// The row and column strides through the periodic sequence of elements.
pub(super) type Strides = (usize, usize);

/// The strides of the first input.
pub(super) const FIRST_STRIDES: Strides = (31, 17);
/// The strides of the second input.
pub(super) const SECOND_STRIDES: Strides = (7, 23);

/// The tolerance for a different order of summation.
pub(super) const ROUNDING_TOLERANCE: f64 = 1e-9;

/// The sweeps of the stencil.
pub(super) const SWEEPS: usize = 10;

/// The element at a position.
pub(super) fn element(row: usize, column: usize, strides: Strides) -> f64 {
    ((row * strides.0 + column * strides.1) % PERIOD) as f64 / PERIOD as f64
}

/// The positions that are sampled in a matrix of this size.
pub(super) fn sample_positions(size: usize) -> [[usize; 2]; 3] {
    [[0, 0], [5, size.saturating_sub(7)], [size / 2, size / 3]]
}

/// An expected answer and its tolerance.
#[derive(Clone, Debug)]
pub(super) struct ExpectedAnswer {
    pub(super) values: Vec<f64>,
    /// Relative to the value, or to 1 if that is more.
    pub(super) tolerance: f64,
}

impl ExpectedAnswer {
    /// True if an answer is within the tolerance.
    pub(super) fn accepts(&self, answer: &[f64]) -> bool {
        let is_close =
            |(actual, expected): (&f64, &f64)| (actual - expected).abs() <= self.tolerance * expected.abs().max(1.0);
        answer.len() == self.values.len() && answer.iter().zip(&self.values).all(is_close)
    }
}

/// The expected answer of a case.
pub(super) fn expected(case: ArrayCase, size: usize) -> ExpectedAnswer {
    let elements = (size * size) as f64;
    let at_positions = |function: &dyn Fn(usize, usize) -> f64| -> Vec<f64> {
        sample_positions(size).iter().map(|[row, column]| function(*row, *column)).collect()
    };
    let values = match case {
        ArrayCase::ChainSum => vec![sum(size, |x| (x * 2.0 + 1.0) * x - 0.5)],
        ArrayCase::SinCos => vec![elements],
        ArrayCase::TransposeMean => vec![2.0 * sum(size, |x| x) / elements],
        ArrayCase::MeanStd => [1, size - 1].into_iter().flat_map(|column| mean_and_std(size, column)).collect(),
        ArrayCase::Stencil => at_positions(&|row, column| stencil_element(size, row, column)),
        ArrayCase::NormalMean => vec![0.0],
        ArrayCase::Matmul => at_positions(&|row, column| {
            (0..size).map(|inner| element(row, inner, FIRST_STRIDES) * element(inner, column, SECOND_STRIDES)).sum()
        }),
        ArrayCase::Qr | ArrayCase::Svd => vec![TALL_COLUMNS as f64],
        ArrayCase::SvdCompressed => vec![largest_singular_value(size)],
        ArrayCase::ZarrRead => vec![sum(size, |x| x)],
        ArrayCase::Rechunk | ArrayCase::ZarrWrite => at_positions(&|row, column| element(row, column, FIRST_STRIDES)),
        ArrayCase::SmallBlocks => {
            let count = (size * SMALL_BLOCK) as f64;
            vec![count * (count - 1.0) / 2.0]
        }
        ArrayCase::BeyondMemory => {
            let largest = |column: usize| {
                let [mean, _] = mean_and_std(size, column);
                (0..size).map(|row| (element(row, column, FIRST_STRIDES) - mean).abs()).fold(0.0, f64::max)
            };
            vec![largest(1), largest(size - 1)]
        }
    };
    // The mean of random numbers has a standard deviation of 1 / size.
    ExpectedAnswer {
        values,
        tolerance: if case == ArrayCase::NormalMean { 6.0 / size as f64 } else { ROUNDING_TOLERANCE },
    }
}

/// The sum of a function over all elements, computed from the counts of the few distinct values.
pub(super) fn sum(size: usize, function: impl Fn(f64) -> f64) -> f64 {
    let (rows, columns) = (counts(size, FIRST_STRIDES.0), counts(size, FIRST_STRIDES.1));
    let mut value_counts = vec![0_usize; PERIOD];
    for (row, rows) in rows.iter().enumerate() {
        for (column, columns) in columns.iter().enumerate() {
            value_counts[(row + column) % PERIOD] += rows * columns;
        }
    }
    value_counts.iter().enumerate().map(|(number, count)| *count as f64 * function(number as f64 / PERIOD as f64)).sum()
}

/// The number of rows or columns of each kind. Those that begin with the same element are equal.
fn counts(size: usize, step: usize) -> Vec<usize> {
    let mut counts = vec![0; PERIOD];
    (0..size).for_each(|index| counts[index * step % PERIOD] += 1);
    counts
}

/// The largest singular value, by power iteration on vectors with one number for each kind of row or column.
fn largest_singular_value(size: usize) -> f64 {
    let axis_counts = [counts(size, FIRST_STRIDES.1), counts(size, FIRST_STRIDES.0)];
    let length = |vector: &[f64], counts: &[usize]| {
        vector.iter().zip(counts).map(|(x, count)| x * x * *count as f64).sum::<f64>().sqrt()
    };
    let (mut vector, mut value) = (vec![1.0; PERIOD], 0.0);
    // The second value is a third of the largest, so each product gains a digit.
    for iteration in 0..12 {
        let (from, to) = (&axis_counts[iteration % 2], &axis_counts[1 - iteration % 2]);
        let term = |row: usize, column: usize| element(row, column, (1, 1)) * vector[column] * from[column] as f64;
        let product: Vec<f64> = (0..PERIOD).map(|row| (0..PERIOD).map(|column| term(row, column)).sum()).collect();
        value = length(&product, to) / length(&vector, from);
        vector = product;
    }
    value
}

fn mean_and_std(size: usize, column: usize) -> [f64; 2] {
    let mean = (0..size).map(|row| element(row, column, FIRST_STRIDES)).sum::<f64>() / size as f64;
    let squares = (0..size).map(|row| (element(row, column, FIRST_STRIDES) - mean).powi(2)).sum::<f64>();
    [mean, (squares / size as f64).sqrt()]
}

/// The element at a position after all sweeps. It depends on `SWEEPS` neighbours in each direction.
fn stencil_element(size: usize, row: usize, column: usize) -> f64 {
    let side = 2 * SWEEPS + 1;
    // The boundaries are periodic.
    let index = |center: usize, offset: usize| (center + offset + SWEEPS * size - SWEEPS) % size;
    let mut patch: Vec<Vec<f64>> = (0..side)
        .map(|i| (0..side).map(|j| element(index(row, i), index(column, j), FIRST_STRIDES)).collect())
        .collect();
    while patch.len() > 1 {
        let inner = 1..patch.len() - 1;
        let apply_stencil = |i: usize, j: usize| {
            let neighbors = patch[i - 1][j] + patch[i + 1][j] + patch[i][j - 1] + patch[i][j + 1];
            patch[i][j] / 2.0 + neighbors / 8.0
        };
        patch = inner.clone().map(|i| inner.clone().map(|j| apply_stencil(i, j)).collect()).collect();
    }
    patch[0][0]
}

/// An `.npy` file with a matrix of this size, created if missing.
pub(super) fn file(directory: &Path, size: usize) -> anyhow::Result<PathBuf> {
    let path = directory.join(format!("numbers-{size}.npy"));
    if !path.is_file() {
        eprint_line(format_args!("{BENCH}: generating {}", path.display()));
        let new_file = NewFile::create(&path)?;
        let mut file = BufWriter::with_capacity(1 << 20, new_file.file());
        write_matrix(&mut file, size)?;
        file.flush()?;
        drop(file);
        new_file.put_in_place()?;
    }
    // The elements are in the page cache before a measurement begins.
    io::copy(&mut fs::File::open(&path)?, &mut io::sink())?;
    Ok(path)
}

fn write_matrix(file: &mut impl Write, size: usize) -> io::Result<()> {
    // The header ends at a multiple of 64 bytes.
    let text = format!("{{'descr': '<f8', 'fortran_order': False, 'shape': ({size}, {size}), }}");
    file.write_all(b"\x93NUMPY\x01\x00\x76\x00")?;
    writeln!(file, "{text:<117}")?;
    let mut bytes = Vec::with_capacity(size * size_of::<f64>());
    for_each_row(size, |row| {
        bytes.clear();
        row.iter().for_each(|number| bytes.extend(number.to_le_bytes()));
        file.write_all(&bytes)
    })
}

/// Calls `visit` with each row of the first input. This is faster than computing every element.
pub(super) fn for_each_row<E>(size: usize, mut visit: impl FnMut(&[f64]) -> Result<(), E>) -> Result<(), E> {
    // Each row is a slice of one shared sequence, starting at the row's first element.
    let sequence: Vec<f64> = (0..size + PERIOD).map(|column| element(0, column, FIRST_STRIDES)).collect();
    let mut starts = vec![0; PERIOD];
    (0..PERIOD).for_each(|column| starts[column * FIRST_STRIDES.1 % PERIOD] = column);
    (0..size).try_for_each(|row| {
        let start = starts[row * FIRST_STRIDES.0 % PERIOD];
        visit(&sequence[start..start + size])
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_has_each_element_at_its_position() {
        let directory = tempfile::tempdir().unwrap();
        let bytes = fs::read(file(directory.path(), 1500).unwrap()).unwrap();
        assert_eq!(bytes.len(), 128 + 1500 * 1500 * 8);
        for (row, column) in [(0, 0), (0, 1499), (3, 5), (1200, 77), (1499, 1499)] {
            let start = 128 + (row * 1500 + column) * 8;
            let found = f64::from_le_bytes(*bytes[start..].first_chunk().unwrap());
            assert_eq!(found, element(row, column, FIRST_STRIDES), "{row} {column}");
        }
    }

    #[test]
    fn sums_from_counts_equal_direct_sums() {
        let direct_sum: f64 =
            (0..1200 * 1200).map(|index| element(index / 1200, index % 1200, FIRST_STRIDES).powi(2)).sum();
        assert!((sum(1200, |x| x * x) - direct_sum).abs() < 1e-6);
    }
}
