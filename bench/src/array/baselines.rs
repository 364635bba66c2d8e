//! Single-process baselines: the same computations as in-memory loops, with as many threads as the cluster.

use std::ops::Range;

use anyhow::{Context, anyhow};
use starling_kernels::random::{Distribution, Source};
use starling_kernels::reduce::{Fold, Partial};
use starling_kernels::{
    Chunk, DType, Kernel, KernelError, Op, Operand, ProgramBuilder, Reduction, Region, Scalar, Src,
};

use super::numbers::{self, ExpectedAnswer, ROUNDING_TOLERANCE, for_each_row};
use super::{ArrayCase, BENCH};
use crate::measure::{BenchPlan, Repeat};
use crate::report::{BenchReport, ResultLine, SIZE, eprint_line};

/// The number of rows that a kernel gets at once.
const ROWS: usize = 256;
/// The number of independent accumulators, which allows SIMD and hides instruction latency.
const LANES: usize = 32;

/// A baseline implementation of a case, without a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Baseline {
    /// Only reads and sums the elements, which measures memory bandwidth.
    ReadOnly,
    /// A loop specialized for this case.
    Handwritten,
    /// The array kernels, applied to full rows.
    Kernels,
}

/// The baselines of a case.
pub(super) fn baselines(case: ArrayCase) -> &'static [Baseline] {
    match case {
        ArrayCase::ChainSum => &[Baseline::ReadOnly, Baseline::Handwritten, Baseline::Kernels],
        ArrayCase::SinCos | ArrayCase::TransposeMean | ArrayCase::MeanStd | ArrayCase::NormalMean => {
            &[Baseline::Kernels]
        }
        _ => &[],
    }
}

impl Baseline {
    /// The name in the output.
    fn name(self) -> &'static str {
        match self {
            Baseline::ReadOnly => "read-only",
            Baseline::Handwritten => "handwritten",
            Baseline::Kernels => "kernels",
        }
    }

    /// The expected answer.
    pub(super) fn expected(self, case: ArrayCase, size: usize) -> ExpectedAnswer {
        match self {
            Baseline::ReadOnly => {
                ExpectedAnswer { values: vec![numbers::sum(size, |x| x)], tolerance: ROUNDING_TOLERANCE }
            }
            _ => numbers::expected(case, size),
        }
    }
}

/// Measures the baselines of a case.
pub(super) fn measure(plan: &BenchPlan, case: ArrayCase, report: &mut BenchReport) -> anyhow::Result<()> {
    if baselines(case).is_empty() {
        return Ok(());
    }
    let (size, threads) = (case.size(plan.quick), plan.parallelism() as usize);
    let input = BaselineInput::new(case, size, threads)?;
    for baseline in baselines(case) {
        eprint_line(format_args!("{BENCH}: {} by {}", case.name(), baseline.name()));
        let expected = baseline.expected(case, size);
        // The first run is a warm-up, as for the cluster.
        let mut is_correct = expected.accepts(&input.run(*baseline)?);
        let mut repeat = Repeat::start(plan.runs, plan.budget());
        while repeat.should_continue() {
            let started = std::time::Instant::now();
            let answer = input.run(*baseline)?;
            repeat.add(started.elapsed().as_secs_f64());
            is_correct &= expected.accepts(&answer);
        }
        report.push(
            ResultLine::new(BENCH, case.name(), baseline.name(), case.unit(), &repeat.finish())
                .with(SIZE, size)
                .wrong(!is_correct)
                .note(if is_correct { "" } else { "the answer is wrong" })
                .note(format!("{threads} threads of this process, without a cluster")),
        );
    }
    Ok(())
}

/// The input of a case in this process.
pub(super) struct BaselineInput {
    case: ArrayCase,
    size: usize,
    threads: usize,
    matrix: Chunk,
}

impl BaselineInput {
    pub(super) fn new(case: ArrayCase, size: usize, threads: usize) -> anyhow::Result<BaselineInput> {
        let mut elements = Vec::new();
        if case != ArrayCase::NormalMean {
            elements.reserve_exact(size * size);
            for_each_row(size, |row| {
                elements.extend_from_slice(row);
                Ok::<(), KernelError>(())
            })?;
        }
        // Random numbers are generated while they are summed.
        let rows = if elements.is_empty() { 0 } else { size };
        Ok(BaselineInput { case, size, threads, matrix: Chunk::new::<f64>(&[rows, size], elements)? })
    }

    /// Runs the case once.
    pub(super) fn run(&self, baseline: Baseline) -> anyhow::Result<Vec<f64>> {
        match baseline {
            Baseline::ReadOnly => self.sum(|x| x),
            Baseline::Handwritten => self.sum(|x| (x * 2.0 + 1.0) * x - 0.5),
            Baseline::Kernels => self.run_kernels(),
        }
    }

    /// The results of `work` for the rows of each thread.
    fn map_row_ranges<R: Send>(&self, work: impl Fn(Range<usize>) -> R + Sync) -> anyhow::Result<Vec<R>> {
        let rows = self.size.div_ceil(self.threads);
        let end = |thread: usize| (thread * rows).min(self.size);
        let ranges = (0..self.threads).map(|thread| end(thread)..end(thread + 1));
        std::thread::scope(|scope| {
            let work = &work;
            let threads: Vec<_> = ranges.map(|range| scope.spawn(move || work(range))).collect();
            threads.into_iter().map(|thread| thread.join().map_err(|_| anyhow!("a thread panicked"))).collect()
        })
    }

    fn sum(&self, function: impl Fn(f64) -> f64 + Copy + Sync) -> anyhow::Result<Vec<f64>> {
        let elements = self.matrix.elements::<f64>().context("the elements are not contiguous")?;
        let sums = self.map_row_ranges(|rows| {
            let elements = &elements[rows.start * self.size..rows.end * self.size];
            pulp::Arch::new().dispatch(|| sum(elements, function))
        })?;
        Ok(vec![sums.into_iter().sum()])
    }

    fn run_kernels(&self) -> anyhow::Result<Vec<f64>> {
        let reductions: Vec<Reduction> = match self.case {
            ArrayCase::MeanStd => vec![Fold::Mean, Fold::Std { correction: 0.0 }],
            ArrayCase::ChainSum | ArrayCase::SinCos => vec![Fold::Sum],
            _ => vec![Fold::Mean],
        }
        .into_iter()
        .map(Reduction::new)
        .collect();
        let axes = [true, self.case != ArrayCase::MeanStd];
        let kernel = self.kernel(reductions.len())?;
        let blocks = self.map_row_ranges(|rows| -> Result<Vec<Vec<Partial>>, KernelError> {
            let (end, starts) = (rows.end, rows.step_by(ROWS));
            let reduced = starts.map(|start| {
                let shape = [ROWS.min(end - start), self.size];
                let region =
                    Region { starts: [start, 0].into_iter().collect(), shape: [self.size; 2].into_iter().collect() };
                kernel.reduce(&shape, &self.operands(start, shape[0])?, &reductions, &axes, &region)
            });
            reduced.collect()
        })?;
        let blocks = blocks.into_iter().collect::<Result<Vec<_>, _>>()?.concat();
        let mut results = Vec::new();
        for (index, reduction) in reductions.iter().enumerate() {
            let partials: Vec<&Partial> = blocks.iter().filter_map(|block| block.get(index)).collect();
            results.push(reduction.finish(DType::Float64, &reduction.merge(&partials)?)?);
        }
        let columns = if self.case == ArrayCase::MeanStd { vec![1, self.size - 1] } else { vec![0] };
        let values = columns.iter().flat_map(|column| results.iter().map(move |result| result.get(&[0, *column])));
        Ok(values.map(|value| value.map(|value| value.get::<f64>())).collect::<Result<_, _>>()?)
    }

    /// The case's elementwise kernel, with its output repeated `outputs` times.
    fn kernel(&self, outputs: usize) -> Result<Kernel, KernelError> {
        let mut program = ProgramBuilder::new();
        let x = program.input(DType::Float64)?;
        let value = match self.case {
            ArrayCase::ChainSum => {
                let [two, one, half] = [2.0, 1.0, 0.5].map(|number| program.constant(Scalar::new(number)));
                let doubled = program.push(Op::Mul, &[x, two?])?;
                let shifted = program.push(Op::Add, &[doubled, one?])?;
                let product = program.push(Op::Mul, &[shifted, x])?;
                program.push(Op::Sub, &[product, half?])?
            }
            ArrayCase::SinCos => {
                let mut squared = |op: Op| -> Result<Src, KernelError> {
                    let value = program.push(op, &[x])?;
                    program.push(Op::Square, &[value])
                };
                let (sin, cos) = (squared(Op::Sin)?, squared(Op::Cos)?);
                program.push(Op::Add, &[sin, cos])?
            }
            ArrayCase::TransposeMean => {
                let transposed = program.input(DType::Float64)?;
                program.push(Op::Add, &[x, transposed])?
            }
            _ => x,
        };
        Kernel::new(&program.finish(vec![value; outputs]))
    }

    /// The inputs of the program for some rows.
    fn operands(&self, start: usize, rows: usize) -> Result<Vec<Operand>, KernelError> {
        if self.case == ArrayCase::NormalMean {
            let strides = [self.size as i64, 1].into_iter().collect();
            let source = Source {
                seed: 1,
                distribution: Distribution::Normal,
                start: (start * self.size) as u64,
                steps: strides,
            };
            return Ok(vec![Operand::Random(source)]);
        }
        let mut operands = vec![Operand::Chunk(self.matrix.select(0, start, 1, rows)?)];
        if self.case == ArrayCase::TransposeMean {
            operands.push(Operand::Chunk(self.matrix.permuted(&[1, 0])?.select(0, start, 1, rows)?));
        }
        Ok(operands)
    }
}

/// The sum of a function of all elements.
#[inline(always)]
fn sum(elements: &[f64], function: impl Fn(f64) -> f64) -> f64 {
    let mut sums = [0.0; LANES];
    let (tiles, rest) = elements.as_chunks::<LANES>();
    for tile in tiles {
        for (sum, element) in sums.iter_mut().zip(tile) {
            *sum += function(*element);
        }
    }
    sums.iter().sum::<f64>() + rest.iter().map(|element| function(*element)).sum::<f64>()
}
