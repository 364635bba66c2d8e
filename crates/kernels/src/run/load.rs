//! Loads a program's inputs tile by tile: borrowed from the operand if contiguous, else gathered or generated.

use bytemuck::{Pod, cast_slice, cast_slice_mut};

use super::Operand;
use super::tiles::{PlaneLayout, StoredOperand, StridedLayout, Tile};
use crate::ops::{BLOCK, Prefetcher, Register, SimdLevel, transpose, with_bits};
use crate::{Chunk, DType, KernelError, random, with_element};

/// The inputs of a run.
pub(super) struct Inputs<'a>(Vec<LoadedInput<'a>>);

impl<'a> Inputs<'a> {
    /// Returns the inputs and their strided layouts. `dtypes` has each input's dtype, and whether it is used.
    ///
    /// # Errors
    /// If an operand is missing, or has another shape or type.
    pub(super) fn new(
        shape: &[usize],
        dtypes: &[(DType, bool)],
        operands: &'a [Operand],
    ) -> Result<(Inputs<'a>, Vec<StridedLayout>), KernelError> {
        if dtypes.len() != operands.len() {
            return Err(KernelError::Program("the numbers of inputs and operands differ"));
        }
        if shape.iter().try_fold(1_usize, |len, axis| len.checked_mul(*axis)).is_none() {
            return Err(KernelError::Argument(format!("a block of shape {shape:?} does not fit into memory")));
        }
        let inputs = dtypes.iter().zip(operands).map(|((dtype, is_used), operand)| {
            let (mut input, layout) = LoadedInput::new(shape, *dtype, operand)?;
            if *is_used {
                return Ok((input, layout));
            }
            input.source = InputSource::Unused;
            Ok((input, StridedLayout::flat(shape.len())))
        });
        let (inputs, layouts) = inputs.collect::<Result<Vec<_>, KernelError>>()?.into_iter().unzip();
        Ok((Inputs(inputs), layouts))
    }

    /// The inputs that are backed by a buffer.
    pub(super) fn stored(&self) -> Vec<StoredOperand> {
        let stored = self.0.iter().enumerate().filter(|(_, input)| matches!(input.source, InputSource::Memory(_)));
        stored.map(|(layout, input)| StoredOperand { layout, nbytes: input.nbytes }).collect()
    }

    /// A prefetcher that spreads the next tile over `passes` loops.
    pub(super) fn prefetcher(&self, passes: usize) -> Prefetcher<'a> {
        let block = self.stored().iter().map(|stored| stored.nbytes * BLOCK).sum::<usize>();
        Prefetcher::new(block / passes.max(1))
    }

    /// Loads the current tile, and queues the next one for prefetching.
    pub(super) fn prepare(&mut self, prefetcher: &mut Prefetcher<'a>, tile: &Tile<'_>) {
        prefetcher.clear();
        self.0.iter_mut().enumerate().for_each(|(layout, input)| input.prepare(prefetcher, tile, layout));
    }

    /// The current tile of an input.
    #[inline(always)]
    pub(super) fn get(&self, index: usize) -> &[u8] {
        let input = &self.0[index];
        let memory = match input.current.storage {
            Storage::Memory => input.memory(),
            Storage::Copied => input.copied.bytes(),
            Storage::Panel => input.panel.bytes(),
        };
        &memory[input.current.start..][..input.current.len]
    }
}

/// An input during a run.
#[derive(Debug)]
struct LoadedInput<'a> {
    source: InputSource<'a>,
    dtype: DType,
    /// The size of an element.
    nbytes: usize,
    /// The gathered tile, if it is not contiguous in the operand.
    copied: Register,
    /// The cache key of `copied`: start, rows and columns.
    cached_tile: Option<(i64, usize, usize)>,
    /// The transposed panel, if the operand is column-major.
    panel: Register,
    /// The location of the current tile.
    current: LoadedTile,
}

/// The byte range that holds a loaded tile.
#[derive(Clone, Copy, Debug)]
struct LoadedTile {
    storage: Storage,
    start: usize,
    len: usize,
}

#[derive(Clone, Copy, Debug)]
enum Storage {
    Memory,
    Copied,
    Panel,
}

#[derive(Debug)]
enum InputSource<'a> {
    Memory(&'a [u8]),
    Index,
    Random(&'a random::Source),
    Unused,
}

impl<'a> LoadedInput<'a> {
    /// Returns the input and its strided layout.
    ///
    /// # Errors
    /// If the operand has the wrong shape or dtype, or an invalid distribution.
    fn new(
        shape: &[usize],
        dtype: DType,
        operand: &'a Operand,
    ) -> Result<(LoadedInput<'a>, StridedLayout), KernelError> {
        let found = match operand {
            Operand::Chunk(chunk) => chunk.dtype(),
            Operand::Place { .. } => DType::Int64,
            Operand::Random(source) => source.distribution.dtype(),
        };
        if found != dtype {
            return Err(KernelError::DType { expected: dtype, found });
        }
        let (source, layout) = match operand {
            Operand::Chunk(chunk) => in_memory(shape, chunk)?,
            Operand::Place { axis, start, step } => {
                let mut layout = StridedLayout { start: *start, ..StridedLayout::flat(shape.len()) };
                let axes = shape.len();
                *layout.steps.get_mut(*axis).ok_or(KernelError::Axis { axis: *axis, axes })? = *step;
                (InputSource::Index, layout)
            }
            Operand::Random(source) if source.steps.len() == shape.len() => {
                source.distribution.check()?;
                let layout =
                    StridedLayout { start: source.start as i64, steps: source.steps.iter().copied().collect() };
                (InputSource::Random(source), layout)
            }
            Operand::Random(_) => return Err(KernelError::Program("a random operand has the wrong number of axes")),
        };
        let input = LoadedInput {
            source,
            dtype,
            nbytes: dtype.nbytes(),
            copied: Register::default(),
            cached_tile: None,
            panel: Register::default(),
            current: LoadedTile { storage: Storage::Copied, start: 0, len: 0 },
        };
        Ok((input, layout))
    }

    fn memory(&self) -> &'a [u8] {
        if let InputSource::Memory(memory) = self.source { memory } else { &[] }
    }

    /// Loads a tile.
    fn prepare(&mut self, prefetcher: &mut Prefetcher<'a>, tile: &Tile<'_>, layout: usize) {
        if let InputSource::Unused = self.source {
            return;
        }
        let plane = tile.plane(layout);
        let len = tile.len() * self.nbytes;
        let is_stored = matches!(self.source, InputSource::Memory(_));
        self.current = if is_stored && plane.col_step == 1 && (tile.rows == 1 || plane.row_step == tile.cols as i64) {
            let next = (tile.layouts[layout].at(tile.next.0, tile.next.1) as usize).saturating_mul(self.nbytes);
            let memory = self.memory().get(next..).unwrap_or_default();
            prefetcher.push(&memory[..len.min(memory.len())]);
            LoadedTile { storage: Storage::Memory, start: plane.start as usize * self.nbytes, len }
        } else if is_stored && plane.row_step != 0 && plane.row_step.unsigned_abs() < plane.col_step.unsigned_abs() {
            // The operand is column-major, so transpose the entire panel at once.
            if tile.begins_panel() {
                let len = tile.panel.1 * tile.cols * self.nbytes;
                self.source.load(prefetcher.simd, self.dtype, &plane, tile.cols, self.panel.reserve(len));
            }
            LoadedTile { storage: Storage::Panel, start: (tile.row - tile.panel.0) * tile.cols * self.nbytes, len }
        } else {
            // Consecutive tiles often need the same elements of a broadcast operand.
            let copy = (plane.start, tile.rows, tile.cols);
            if self.cached_tile != Some(copy) {
                if is_stored && plane.col_step == 1 {
                    self.copy_rows(prefetcher.simd, tile, layout, len);
                } else {
                    self.source.load(prefetcher.simd, self.dtype, &plane, tile.cols, self.copied.reserve(len));
                }
                self.cached_tile = Some(copy);
            }
            LoadedTile { storage: Storage::Copied, start: 0, len }
        };
    }
}

impl LoadedInput<'_> {
    /// Copies the rows of a tile (`len` bytes), and prefetches those of the next. They may be in other pages, which the
    /// hardware prefetcher does not reach.
    fn copy_rows(&mut self, simd: SimdLevel, tile: &Tile<'_>, layout: usize, len: usize) {
        let (memory, nbytes, plane) = (self.memory(), self.nbytes, tile.plane(layout));
        let next = PlaneLayout { start: tile.layouts[layout].at(tile.next.0, tile.next.1), ..plane };
        let width = tile.cols * nbytes;
        for (row, out) in self.copied.reserve(len).chunks_exact_mut(width).enumerate() {
            let next_row = memory.get((next.at(row, 0) as usize).saturating_mul(nbytes)..).unwrap_or_default();
            simd.prefetch(&next_row[..width.min(next_row.len())]);
            out.copy_from_slice(&memory[plane.at(row, 0) as usize * nbytes..][..width]);
        }
    }
}

fn in_memory<'a>(shape: &[usize], chunk: &'a Chunk) -> Result<(InputSource<'a>, StridedLayout), KernelError> {
    if chunk.shape() != shape {
        return Err(KernelError::Broadcast { from: chunk.shape().into(), to: shape.into() });
    }
    let memory = with_element!(chunk.dtype(), T => cast_slice(chunk.buffer::<T>()?));
    let layout = StridedLayout {
        start: chunk.offset() as i64,
        steps: chunk.strides().iter().map(|stride| *stride as i64).collect(),
    };
    // Check the bounds once, so that the loops need not.
    let extent = shape.iter().zip(&layout.steps).map(|(len, step)| i128::from(*step) * (*len as i128 - 1));
    let (min_offset, max_offset) = extent
        .fold((0, 0), |(min_offset, max_offset), extent| (min_offset + extent.min(0), max_offset + extent.max(0)));
    let start = i128::from(layout.start);
    let is_in_bounds = start + min_offset >= 0 && start + max_offset < (memory.len() / chunk.dtype().nbytes()) as i128;
    if chunk.is_empty() || is_in_bounds {
        Ok((InputSource::Memory(memory), layout))
    } else {
        Err(KernelError::Misaligned)
    }
}

impl InputSource<'_> {
    /// Fills `out` with rows of `cols` elements.
    fn load(&self, simd: SimdLevel, dtype: DType, plane: &PlaneLayout, cols: usize, out: &mut [u8]) {
        match self {
            InputSource::Memory(memory) if plane.row_step == 1 && plane.col_step > 1 => {
                let start = plane.start as usize * dtype.nbytes();
                transpose(simd, dtype, &memory[start..], plane.col_step as usize, cols, out);
            }
            InputSource::Memory(memory) => {
                with_bits!(dtype, Bits => gather::<Bits>(cast_slice(memory), plane, cols, cast_slice_mut(out)));
            }
            InputSource::Index => {
                for (row, out) in cast_slice_mut::<u8, i64>(out).chunks_mut(cols).enumerate() {
                    let mut value = plane.at(row, 0);
                    for out in out {
                        *out = value;
                        value = value.wrapping_add(plane.col_step);
                    }
                }
            }
            InputSource::Unused => {}
            InputSource::Random(source) => {
                for (row, out) in out.chunks_mut(cols * dtype.nbytes()).enumerate() {
                    let counter = plane.at(row, 0) as u64;
                    match dtype {
                        DType::Int64 => random::fill_i64(source, counter, plane.col_step, cast_slice_mut(out)),
                        _ => random::fill_f64(source, counter, plane.col_step, cast_slice_mut(out)),
                    }
                }
            }
        }
    }
}

/// Gathers strided elements.
fn gather<T: Pod>(memory: &[T], plane: &PlaneLayout, cols: usize, out: &mut [T]) {
    for (row, out) in out.chunks_mut(cols).enumerate() {
        let from = plane.at(row, 0);
        match plane.col_step {
            0 => out.fill(memory[from as usize]),
            1 => out.copy_from_slice(&memory[from as usize..][..cols]),
            step => {
                for (col, out) in out.iter_mut().enumerate() {
                    *out = memory[(from + col as i64 * step) as usize];
                }
            }
        }
    }
}
