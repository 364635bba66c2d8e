//! Single-threaded benchmark of fused kernels, compared with a hand-written sum over the same data. Run it with
//! `cargo run --release -p starling-kernels --example speed`. Each time is the best of several runs.

#![allow(clippy::print_stdout, reason = "it is what the example is for")]

use std::hint::black_box;
use std::time::Instant;

use starling_kernels::reduce::Fold;
use starling_kernels::{
    Chunk, DType, Kernel, KernelError, Op, Operand, ProgramBuilder, Reduction, Region, Scalar, Src,
};

const RUNS: usize = 15;
const SIDE: usize = 4096;

fn main() -> Result<(), KernelError> {
    let numbers = (0..(SIDE * SIDE) as u64).map(|at| at.wrapping_mul(0x9E37_79B9_7F4A_7C15) as f64 / u64::MAX as f64);
    let numbers = numbers.collect::<Vec<_>>();
    let arch = pulp::Arch::new();
    let baseline = best_time(|| {
        arch.dispatch(
            #[inline(always)]
            || sum(&numbers, |x| x),
        )
    });
    let hand_written = best_time(|| {
        arch.dispatch(
            #[inline(always)]
            || sum(&numbers, |x| (x * 2.0 + 1.0) * x - 0.5),
        )
    });
    println!("{SIDE} x {SIDE} float64 numbers: milliseconds, and the speed relative to the first line");
    let report = |name: &str, time: f64| println!("{name:<36}{:>8.2}{:>6.0}%", time * 1e3, baseline / time * 100.0);
    report("sum, by hand", baseline);
    report("(x * 2 + 1) * x - 0.5, sum, by hand", hand_written);

    let x = Chunk::new::<f64>(&[SIDE, SIDE], numbers)?;
    let [sum, mean, std] = [Fold::Sum, Fold::Mean, Fold::Std { correction: 0.0 }].map(Reduction::new);
    report("sum", time_reduction(&x, |_, [x, _]| Ok(x), &[sum], [true, true])?);
    report("(x * 2 + 1) * x - 0.5, sum", time_reduction(&x, polynomial, &[sum], [true, true])?);
    report("sin(x)^2 + cos(x)^2, sum", time_reduction(&x, sin_cos_identity, &[sum], [true, true])?);
    report("x + x.T, mean", time_reduction(&x, |program, args| program.push(Op::Add, &args), &[mean], [true, true])?);
    report("mean and std along axis 0", time_reduction(&x, |_, [x, _]| Ok(x), &[mean, std], [true, false])?);
    report("mean and std along axis 1", time_reduction(&x, |_, [x, _]| Ok(x), &[mean, std], [false, true])?);
    Ok(())
}

/// The shortest time of several runs, in seconds.
fn best_time<R>(mut run: impl FnMut() -> R) -> f64 {
    let times = (0..RUNS).map(|_| {
        let start = Instant::now();
        black_box(run());
        start.elapsed().as_secs_f64()
    });
    times.fold(f64::INFINITY, f64::min)
}

#[inline(always)]
fn sum(numbers: &[f64], function: impl Fn(f64) -> f64) -> f64 {
    let mut sums = [0.0; 32];
    for numbers in numbers.as_chunks::<32>().0 {
        for (sum, number) in sums.iter_mut().zip(numbers) {
            *sum += function(*number);
        }
    }
    sums.iter().sum()
}

fn polynomial(program: &mut ProgramBuilder, [x, _]: [Src; 2]) -> Result<Src, KernelError> {
    let [two, one, half] = [2.0, 1.0, 0.5].map(|value| program.constant(Scalar::new(value)));
    let double = program.push(Op::Mul, &[x, two?])?;
    let shifted = program.push(Op::Add, &[double, one?])?;
    let product = program.push(Op::Mul, &[shifted, x])?;
    program.push(Op::Sub, &[product, half?])
}

fn sin_cos_identity(program: &mut ProgramBuilder, [x, _]: [Src; 2]) -> Result<Src, KernelError> {
    let (sin, cos) = (program.push(Op::Sin, &[x])?, program.push(Op::Cos, &[x])?);
    let (sin, cos) = (program.push(Op::Square, &[sin])?, program.push(Op::Square, &[cos])?);
    program.push(Op::Add, &[sin, cos])
}

/// Times a reduction of an expression over `x` and its transpose.
fn time_reduction(
    x: &Chunk,
    build: fn(&mut ProgramBuilder, [Src; 2]) -> Result<Src, KernelError>,
    reductions: &[Reduction],
    axes: [bool; 2],
) -> Result<f64, KernelError> {
    let mut program = ProgramBuilder::new();
    let args = [program.input(DType::Float64)?, program.input(DType::Float64)?];
    let value = build(&mut program, args)?;
    let kernel = Kernel::new(&program.finish(vec![value; reductions.len()]))?;
    let operands = [x.clone(), x.permuted(&[1, 0])?].map(Operand::Chunk);
    let region = Region { starts: [0, 0].into_iter().collect(), shape: x.shape().into() };
    let run = || kernel.reduce(x.shape(), &operands, reductions, &axes, &region);
    run()?;
    Ok(best_time(run))
}
