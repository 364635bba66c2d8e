//! Runs one pass.
//!
//! The tiles of a reduction lie either along kept axes or along reduced ones, whichever are closer in memory. In the
//! first case a tile of accumulators takes one tile for each reduced index. In the second, all tiles of a kept index go
//! into one accumulator, or into one for each group. Either way the accumulators stay in the cache, and are stored
//! once.

mod elements;
mod fold;
mod plan;
mod space;
mod steps;
#[cfg(test)]
mod tests;

use std::panic::{AssertUnwindSafe, catch_unwind};

use self::elements::{Buffer, Type};
use self::fold::Accumulators;
use self::plan::{Plan, Reduction, Sink};
use self::space::{Space, Strided, TILE};
use self::steps::Interpreter;
use crate::float_flags;

/// Why a pass has no result. The caller then runs the original functions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Failure {
    InvalidPlan = 1,
    LoopFailed = 2,
    /// The code of a group is below -1.
    InvalidCode = 3,
    Panic = 4,
}

/// Runs the pass in `words`, whose format [`Plan::decode`] describes. Returns 0, or a [`Failure`].
///
/// `flags` gets the [floating-point flags](float_flags) that each step has raised, and then those of the fold.
///
/// # Safety
/// `words` has `len` items, and `flags` has room for one more than the steps. The arrays and loops of the plan are
/// valid for its shape and types. No output overlaps another array.
#[unsafe(no_mangle)]
unsafe extern "C" fn starling_run_pass(words: *const i64, len: usize, flags: *mut u8) -> i32 {
    let run = || {
        // SAFETY: by this function's contract.
        let plan = Plan::decode(unsafe { std::slice::from_raw_parts(words, len) }).ok_or(Failure::InvalidPlan)?;
        // SAFETY: likewise.
        unsafe { run_plan(&plan, std::slice::from_raw_parts_mut(flags, plan.steps.len() + 1)) }
    };
    let outcome = catch_unwind(AssertUnwindSafe(run)).unwrap_or(Err(Failure::Panic));
    float_flags::take();
    outcome.map_or_else(|failure| failure as i32, |()| 0)
}

/// # Safety
/// As for [`starling_run_pass`]. The same holds for the other functions of this module.
unsafe fn run_plan(plan: &Plan, flags: &mut [u8]) -> Result<(), Failure> {
    let (kept, reduced) = Space::split(plan);
    let mut interpreter = Interpreter::new(plan, flags);
    float_flags::take();
    match &plan.sink {
        Sink::Store { output } => kept.for_each_tile(&plan.addresses(), &mut plan.addresses(), |tile| {
            // SAFETY: the tile lies within the arrays.
            unsafe { elements::store(interpreter.run(tile)?, plan.arrays[*output].itemsize, tile.of(*output)) };
            Ok(())
        }),
        Sink::Reduce(reduction) => {
            let accumulators = fold::accumulators(reduction).ok_or(Failure::InvalidPlan)?;
            let mut reducer =
                Reducer { plan, reduction, interpreter, accumulators, buffers: [Buffer::new(), Buffer::new()] };
            // SAFETY: by this function's contract.
            unsafe {
                if kept.is_better_tiled_than(&reduced) {
                    reducer.fold_tiles_of_kept_axes(&kept, &reduced)
                } else {
                    reducer.fold_tiles_of_reduced_axes(&kept, &reduced)
                }
            }
        }
    }
}

struct Reducer<'a> {
    plan: &'a Plan,
    reduction: &'a Reduction,
    interpreter: Interpreter<'a>,
    accumulators: Box<dyn Accumulators>,
    buffers: [Buffer; 2],
}

impl Reducer<'_> {
    unsafe fn fold_tiles_of_kept_axes(&mut self, kept: &Space, reduced: &Space) -> Result<(), Failure> {
        // SAFETY: by this function's contract.
        let members = unsafe { self.members_of_groups(reduced) }?;
        let mut starts = self.plan.addresses();
        kept.for_each_tile(&self.plan.addresses(), &mut self.plan.addresses(), |tile| {
            for group in 0..self.reduction.groups {
                self.accumulators.reset(tile.len());
                for member in 0..members.get(group).map_or(reduced.len(), Vec::len) {
                    reduced.offset(
                        members.get(group).map_or(member, |indices| indices[member]),
                        tile.starts,
                        &mut starts,
                    );
                    // SAFETY: the tile lies within the arrays, and the last step has the fold's type.
                    unsafe { self.accumulators.add_each(self.interpreter.run(&tile.at(&starts))?, tile.len()) };
                    self.interpreter.record_flags_of_fold();
                }
                // SAFETY: the outputs have this tile for each group.
                unsafe {
                    self.store(0, tile.len(), |output, group_stride| {
                        tile.of(output).moved(group_stride * group as isize)
                    })
                };
            }
            Ok(())
        })
    }

    /// The reduced indices of each group, in order. Empty for a reduction without groups.
    unsafe fn members_of_groups(&self, reduced: &Space) -> Result<Vec<Vec<usize>>, Failure> {
        let Some(codes) = self.reduction.codes else { return Ok(Vec::new()) };
        let mut members = vec![Vec::new(); self.reduction.groups];
        let (origins, mut starts) = (self.plan.addresses(), self.plan.addresses());
        for index in 0..reduced.len() {
            reduced.offset(index, &origins, &mut starts);
            // SAFETY: the codes have an aligned `i64` for each reduced index.
            let code = unsafe { starts[codes].cast::<i64>().read() };
            if code < -1 {
                return Err(Failure::InvalidCode);
            }
            members.get_mut(code as usize).into_iter().for_each(|group| group.push(index));
        }
        Ok(members)
    }

    unsafe fn fold_tiles_of_reduced_axes(&mut self, kept: &Space, reduced: &Space) -> Result<(), Failure> {
        let (origins, mut starts, mut tiles) = (self.plan.addresses(), self.plan.addresses(), self.plan.addresses());
        let (groups, codes) = (self.reduction.groups, self.reduction.codes);
        for index in 0..kept.len() {
            kept.offset(index, &origins, &mut starts);
            self.accumulators.reset(if codes.is_some() { groups } else { fold::LANES });
            reduced.for_each_tile(&starts, &mut tiles, |tile| {
                // SAFETY: the tile lies within the arrays, the last step has the fold's type, and codes are `i64`.
                unsafe {
                    let items = self.interpreter.run(tile)?;
                    match codes.map(|codes| elements::load(tile.of(codes), size_of::<i64>(), &mut self.buffers[0])) {
                        Some(codes) => self.accumulators.add_to_groups(items, codes.cast(), tile.len())?,
                        None => self.accumulators.add_to_lanes(items, tile.len()),
                    }
                }
                self.interpreter.record_flags_of_fold();
                Ok(())
            })?;
            if codes.is_none() {
                self.accumulators.merge_lanes();
            }
            for first in (0..groups).step_by(TILE) {
                let len = TILE.min(groups - first);
                let row =
                    |output: usize, stride| Strided::row(starts[output], len, stride).moved(stride * first as isize);
                // SAFETY: the outputs have an element for each group at this kept index.
                unsafe { self.store(first, len, row) };
            }
        }
        Ok(())
    }

    /// Stores `len` accumulators. `target` takes the number of an output array, and its stride between groups.
    unsafe fn store(&mut self, first: usize, len: usize, target: impl Fn(usize, isize) -> space::Strided) {
        let [values, converted] = self.buffers.each_mut().map(Buffer::as_mut_ptr);
        // SAFETY: the buffers hold a tile of any type, and the caller vouches for the targets.
        unsafe {
            if let Some(output) = self.reduction.values {
                let (target, kind) = (target(output.array, output.group_stride), self.reduction.kind);
                if output.kind == kind && target.is_dense(kind.size()) {
                    self.accumulators.finish(first, len, target.start);
                } else {
                    self.accumulators.finish(first, len, values);
                    elements::store_as(values, kind, output.kind, target, converted);
                }
            }
            if let Some(output) = self.reduction.counts {
                let (counts, target) =
                    (&self.accumulators.counts()[first..], target(output.array, output.group_stride));
                elements::store_as(counts.as_ptr().cast(), Type::U32, output.kind, target, converted);
            }
        }
        self.interpreter.record_flags_of_fold();
    }
}
