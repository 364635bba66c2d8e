//! The forward pass over a stage's sources: computes the areas that the backward pass requested.

use std::iter::repeat_n;
use std::sync::Arc;

use smallvec::SmallVec;
use starling_kernels::chunk::dense_strides;
use starling_kernels::copy::{AxisTarget, Piece, assemble};
use starling_kernels::{Chunk, DType, Dims, Kernel, KernelError, Operand, Program, Scalar, Src, random};
use starling_runtime::value::CodecError;

use super::demand::Demand;
use super::selection::{
    Area, AxisSelection, BlockPart, Parts, area_of, for_each_combination, lens, pick, positions_in, volume,
};
use super::{Fused, Read, Source, SourceKind, StageInput, flat, with_selection};
use crate::block::AnyBlock;
use crate::error::ArrayError;
use crate::formats::FileSource;
use crate::grid::{Grid, Span, Spans};
use crate::view::ViewAxis;

/// The reason why a source cannot be computed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SourceError {
    #[error(transparent)]
    Kernel(#[from] KernelError),
    #[error(transparent)]
    Array(#[from] ArrayError),
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// An input or a file has an unexpected dtype or shape.
    #[error("{what} has elements of {found} in the shape {shape:?}, not of {expected} in {expected_shape:?}")]
    Mismatch { what: String, found: DType, shape: Dims, expected: DType, expected_shape: Dims },
    /// The task was not given a block that it needs.
    #[error("block {0} of an input is missing")]
    Missing(usize),
}

impl SourceError {
    /// Checks the dtype and shape of a chunk from an input, a file or a closure.
    pub(crate) fn check_chunk(
        chunk: &Chunk,
        expected: DType,
        expected_shape: &[usize],
        what: impl FnOnce() -> String,
    ) -> Result<(), SourceError> {
        if chunk.dtype() == expected && chunk.shape() == expected_shape {
            return Ok(());
        }
        let (found, shape) = (chunk.dtype(), chunk.shape().into());
        Err(SourceError::Mismatch { what: what(), found, shape, expected, expected_shape: expected_shape.into() })
    }
}

/// Identifies an input block: the number of the input, and of the block.
pub(crate) type BlockKey = (u32, usize);

/// The blocks that a task was given, in the order of their keys.
#[derive(Default)]
pub(crate) struct InputBlocks {
    pub(crate) unsplit: Vec<(BlockKey, Arc<AnyBlock>)>,
    /// The pieces of split blocks, in the order of [`Demand::pieces`], and how many were consumed.
    pub(crate) split: Vec<(BlockKey, Arc<Vec<AnyBlock>>, usize)>,
}

impl InputBlocks {
    /// The next required piece of a block.
    fn piece(&mut self, input: &StageInput, key: BlockKey, parts: &[&BlockPart]) -> Result<Chunk, SourceError> {
        let missing = || SourceError::Missing(key.1);
        if input.is_split {
            let position = self.split.binary_search_by_key(&key, |input| input.0).map_err(|_| missing())?;
            let (_, pieces, consumed) = &mut self.split[position];
            let AnyBlock(piece) = pieces.get(*consumed).ok_or_else(missing)?;
            *consumed += 1;
            let shape: Dims = parts.iter().map(|part| part.from.len()).collect();
            SourceError::check_chunk(piece, input.dtype, &shape, || format!("a piece of block {} of an input", key.1))?;
            return Ok(piece.clone());
        }
        let position = self.unsplit.binary_search_by_key(&key, |input| input.0).map_err(|_| missing())?;
        piece_of(&self.unsplit[position].1.0, input, key.1, parts)
    }
}

/// The required piece of a block.
///
/// # Errors
/// If the block does not have its input's dtype and shape.
pub(crate) fn piece_of(
    chunk: &Chunk,
    input: &StageInput,
    block: usize,
    parts: &[&BlockPart],
) -> Result<Chunk, SourceError> {
    let shape: Dims = input.grid.spans(block).iter().map(|span| span.len).collect();
    SourceError::check_chunk(chunk, input.dtype, &shape, || format!("block {block} of an input"))?;
    Ok(pick(chunk, parts.iter().map(|part| &part.from))?)
}

/// The computed areas of all sources.
pub(crate) struct Supply<'a> {
    sources: &'a [Source],
    inputs: &'a [StageInput],
    demand: &'a Demand,
    /// The computed areas of each source, freed after its last reader.
    chunks: Vec<SmallVec<Chunk, 1>>,
}

impl<'a> Supply<'a> {
    /// Computes the demanded areas. The sources must have passed [`check`](super::check).
    ///
    /// # Errors
    /// If an input or a file has the wrong dtype or shape, or an operation fails.
    pub(crate) fn of(
        sources: &'a [Source],
        inputs: &'a [StageInput],
        demand: &'a Demand,
        blocks: &mut InputBlocks,
    ) -> Result<Supply<'a>, SourceError> {
        Supply::empty(sources, inputs, demand)
            .compute_all(|supply, index, area| supply.compute_area(&sources[index], area, blocks))
    }

    /// Loads only the demanded areas of the materialized inputs. [`Supply::part`] computes the rest.
    ///
    /// # Errors
    /// If an input has the wrong dtype or shape.
    pub(crate) fn load_inputs(
        sources: &'a [Source],
        inputs: &'a [StageInput],
        demand: &'a Demand,
        blocks: &mut InputBlocks,
    ) -> Result<Supply<'a>, SourceError> {
        let mut supply = Supply::empty(sources, inputs, demand);
        for (index, source) in sources.iter().enumerate() {
            let SourceKind::Blocks { input } = source.kind else { continue };
            for area in demand.areas(index) {
                let chunk = supply.assemble_input(input, area, blocks)?;
                supply.chunks[index].push(chunk);
            }
        }
        Ok(supply)
    }

    /// Computes the demand of a part of the block, which this supply's demand must [cover](Demand::covers).
    ///
    /// # Errors
    /// If it does not, or an operation fails.
    pub(crate) fn part<'b>(&'b self, demand: &'b Demand) -> Result<Supply<'b>, SourceError> {
        let mut no_inputs = InputBlocks::default();
        Supply::empty(self.sources, self.inputs, demand).compute_all(|part, index, area| match &self.sources[index] {
            Source { kind: SourceKind::Blocks { .. }, .. } => self.fetch(&Read::identity(index as u32), area),
            source => part.compute_area(source, area, &mut no_inputs),
        })
    }

    fn empty(sources: &'a [Source], inputs: &'a [StageInput], demand: &'a Demand) -> Supply<'a> {
        Supply { sources, inputs, demand, chunks: vec![SmallVec::new(); sources.len()] }
    }

    /// Computes the demanded areas of all sources in order, using `compute`.
    fn compute_all(
        mut self,
        mut compute: impl FnMut(&Supply<'a>, usize, &Area) -> Result<Chunk, SourceError>,
    ) -> Result<Supply<'a>, SourceError> {
        let (sources, demand) = (self.sources, self.demand);
        for (index, source) in sources.iter().enumerate() {
            for area in demand.areas(index) {
                let chunk = compute(&self, index, area)?;
                self.chunks[index].push(chunk);
            }
            for read in source.reads().iter().filter(|read| demand.is_last_reader(read, index)) {
                self.chunks[read.source as usize].clear();
            }
        }
        Ok(self)
    }

    /// The elements of an area of a source or view. The demand must have been built for this area.
    ///
    /// # Errors
    /// If the area was not computed.
    pub(crate) fn fetch(&self, read: &Read, area: &Area) -> Result<Chunk, SourceError> {
        let index = read.source as usize;
        let source = self.sources.get(index).ok_or(KernelError::Program("a source does not exist"))?;
        if volume(area) == 0 {
            return Ok(Chunk::full(&lens(area), Scalar::new(false).cast(source.dtype)));
        }
        let base = read.to_base(area);
        let chunk = if source.is_generated() {
            generate_area(source, &base)?
        } else {
            let mut computed = self.demand.areas(index).iter().zip(&self.chunks[index]);
            let found = computed.find_map(|(computed, chunk)| Some((chunk, positions_in(&base, computed)?)));
            let (chunk, indices) = found.ok_or(KernelError::Program("a source was not computed where it is read"))?;
            pick(chunk, &indices)?
        };
        let Some(view) = &read.view else { return Ok(chunk) };
        let spans: Spans = area.iter().map(|indices| Span { start: 0, len: indices.len() }).collect();
        Ok(view.apply(&chunk, &spans)?)
    }

    /// The inputs of a program, for an area of its result.
    ///
    /// # Errors
    /// If the demand was built for another area.
    pub(crate) fn operands(&self, fused: &Fused, area: &Area) -> Result<Vec<Operand>, SourceError> {
        let operand = |read: &Read| {
            let source = self.sources.get(read.source as usize);
            match source.and_then(|source| generated_operand(source, read, area)) {
                Some(operand) => Ok(operand),
                None => self.fetch(read, area).map(Operand::Chunk),
            }
        };
        fused.operands.iter().map(operand).collect()
    }

    fn compute_area(&self, source: &Source, area: &Area, blocks: &mut InputBlocks) -> Result<Chunk, SourceError> {
        match &source.kind {
            SourceKind::Blocks { input } => self.assemble_input(*input, area, blocks),
            SourceKind::File { file, grid } => read_file_area(file, grid, source.dtype, area),
            SourceKind::Place { .. } | SourceKind::Random { .. } => generate_area(source, area),
            SourceKind::Fused(fused) => self.fused(fused, area),
            SourceKind::Arranged { input, axes, fill } => {
                let found = area.iter().zip(axes).map(|(indices, origin)| indices.map_through(origin));
                let (base, positions): (Area, Vec<Option<AxisTarget>>) = found.unzip();
                let shape = lens(area);
                if volume(&base) == 0 {
                    return Ok(Chunk::full(&shape, fill.cast(source.dtype)));
                }
                let chunk = self.fetch(input, &base)?;
                let to = positions.into_iter().map(|to| to.unwrap_or(AxisTarget::From(0))).collect();
                Ok(assemble(source.dtype, &shape, *fill, &[Piece { chunk, to }])?)
            }
            SourceKind::Concat { inputs, axis, cuts: chunks } => {
                let axis = usize::from(*axis);
                let piece = |part: BlockPart| {
                    let input = inputs.get(part.block).ok_or(SourceError::Missing(part.block))?;
                    let mut to = vec![AxisTarget::From(0); area.len()];
                    to[axis] = part.to;
                    Ok(Piece { chunk: self.fetch(input, &with_selection(area, axis, part.from))?, to })
                };
                let pieces: Vec<Piece> =
                    area[axis].parts(chunks).into_iter().map(piece).collect::<Result<_, SourceError>>()?;
                Ok(assemble(source.dtype, &lens(area), Scalar::new(false), &pieces)?)
            }
            SourceKind::Reshaped { input, from } => {
                let run = flat::flat_range(&source.shape, area);
                let mut end = 0;
                let piece = |area: Area| {
                    let len = volume(&area);
                    let to = vec![AxisTarget::From(end)];
                    end += len;
                    Ok(Piece { chunk: self.fetch(input, &area)?.reshaped(&[len])?, to })
                };
                let pieces: Vec<Piece> =
                    flat::boxes(from, run).into_iter().map(piece).collect::<Result<_, SourceError>>()?;
                Ok(assemble(source.dtype, &[run.len], Scalar::new(false), &pieces)?.reshaped(&lens(area))?)
            }
        }
    }

    /// The result of a program in an area.
    ///
    /// # Errors
    /// If an operation fails, or the demand was built for another area.
    pub(crate) fn fused(&self, fused: &Fused, area: &Area) -> Result<Chunk, SourceError> {
        let shape = lens(area);
        let missing = KernelError::Program("the program has no output");
        let program = &fused.program;
        match program.outputs.first() {
            // An identity program needs no new buffer.
            Some(Src::Input(index)) => self.fetch(fused.operands.get(usize::from(*index)).ok_or(missing)?, area),
            Some(Src::Constant(index)) => {
                Ok(Chunk::full(&shape, *program.constants.get(usize::from(*index)).ok_or(missing)?))
            }
            _ => Ok(fused.kernel()?.map(&shape, &self.operands(fused, area)?)?.pop().ok_or(missing)?),
        }
    }

    /// Assembles an area of a materialized input. It is copied only if it spans several blocks.
    fn assemble_input(&self, index: u32, area: &Area, blocks: &mut InputBlocks) -> Result<Chunk, SourceError> {
        let input = self.inputs.get(index as usize).ok_or(KernelError::Program("an input does not exist"))?;
        assemble_area(input.dtype, &input.grid, area, |block, parts| blocks.piece(input, (index, block), parts))
    }
}

/// Assembles an area from its pieces in each block. `piece` returns the elements of one block for the given parts.
fn assemble_area(
    dtype: DType,
    grid: &Grid,
    area: &Area,
    mut piece: impl FnMut(usize, &[&BlockPart]) -> Result<Chunk, SourceError>,
) -> Result<Chunk, SourceError> {
    let axes: SmallVec<Parts, 4> = area.iter().zip(&grid.axes).map(|(indices, chunks)| indices.parts(chunks)).collect();
    let mut pieces = Vec::new();
    for_each_combination(&axes, |parts| {
        let position: Dims = parts.iter().map(|part| part.block).collect();
        let chunk = piece(grid.number(&position), parts)?;
        pieces.push(Piece { chunk, to: parts.iter().map(|part| part.to.clone()).collect() });
        Ok::<(), SourceError>(())
    })?;
    Ok(assemble(dtype, &lens(area), Scalar::new(false), &pieces)?)
}

/// Reads an area of a file: a rectangular region at once, and scattered indices with one read per block of `grid`.
fn read_file_area(file: &FileSource, grid: &Grid, dtype: DType, area: &Area) -> Result<Chunk, SourceError> {
    let read_box = |spans: &Spans| {
        let chunk = file.read(spans)?;
        let shape: Dims = spans.iter().map(|span| span.len).collect();
        SourceError::check_chunk(&chunk, dtype, &shape, || file.path().to_owned())?;
        Ok(chunk)
    };
    let span = |indices: &AxisSelection| {
        let run = indices.single().filter(|run| run.step == 1)?;
        Some(Span { start: run.start, len: run.len })
    };
    if let Some(spans) = area.iter().map(span).collect::<Option<Spans>>() {
        return read_box(&spans);
    }
    assemble_area(dtype, grid, area, |_, parts| {
        let inner: Spans = parts.iter().map(|part| part.from.span()).collect();
        let spans = parts.iter().zip(&grid.axes).zip(&inner).map(|((part, chunks), inner)| {
            let start = chunks.span(part.block).start + inner.start;
            Span { start, len: inner.len }
        });
        let chunk = read_box(&spans.collect())?;
        let selection: Area = parts.iter().map(|part| part.from.clone()).collect();
        let indices = positions_in(&selection, &area_of(&inner));
        Ok(pick(&chunk, &indices.ok_or(KernelError::Program("indices are outside their span"))?)?)
    })
}

/// A generated source as a kernel operand; `None` if the source is not generated, or the area is not strided.
fn generated_operand(source: &Source, read: &Read, area: &Area) -> Option<Operand> {
    match source.kind {
        SourceKind::Place { axis } => {
            let mut weights = SmallVec::<i64, 4>::from_iter(repeat_n(0, source.shape.len()));
            *weights.get_mut(usize::from(axis))? = 1;
            let (start, steps) = affine_index(&weights, read, area)?;
            Some(match steps.iter().position(|step| *step != 0) {
                Some(axis) => Operand::Place { axis, start, step: steps[axis] },
                None => Operand::Chunk(Chunk::full(&lens(area), Scalar::new(start))),
            })
        }
        SourceKind::Random { seed, distribution } => {
            let (start, steps) = affine_index(&flat_strides(&source.shape), read, area)?;
            Some(Operand::Random(random::Source { seed, distribution, start: start as u64, steps }))
        }
        _ => None,
    }
}

/// The C-order strides of a shape.
fn flat_strides(shape: &[usize]) -> SmallVec<i64, 4> {
    dense_strides(shape).iter().map(|stride| *stride as i64).collect()
}

/// Expresses `sum(weights * source_index)` as an affine function of the index within the area: its start, and its step
/// along each axis. `None` if the area is not strided.
fn affine_index(weights: &[i64], read: &Read, area: &Area) -> Option<(i64, SmallVec<i64, 4>)> {
    let mut start = 0_i64;
    let mut steps = SmallVec::<i64, 4>::from_iter(repeat_n(0, area.len()));
    for (source_axis, weight) in weights.iter().enumerate().filter(|(_, weight)| **weight != 0) {
        let identity = ViewAxis { axis: Some(source_axis as u8), start: 0, step: 1 };
        let axis = read.view.as_ref().map_or(Some(identity), |view| view.axes.get(source_axis).copied())?;
        start = start.wrapping_add(weight.wrapping_mul(axis.start as i64));
        if let Some(area_axis) = axis.axis {
            let run = area.get(usize::from(area_axis))?.single()?;
            let weight = weight.wrapping_mul(axis.step as i64);
            start = start.wrapping_add(weight.wrapping_mul(run.start as i64));
            let step = steps.get_mut(usize::from(area_axis))?;
            *step = step.wrapping_add(weight.wrapping_mul(run.step as i64));
        }
    }
    Some((start, steps))
}

/// Materializes an area of a generated source.
fn generate_area(source: &Source, area: &Area) -> Result<Chunk, SourceError> {
    let shape = lens(area);
    if let SourceKind::Place { axis } = source.kind {
        let axis = usize::from(axis);
        let indices = area.get(axis).ok_or(KernelError::Axis { axis, axes: area.len() })?;
        let mut chunk = Chunk::new::<i64>(&[indices.len()], indices.iter().map(|index| index as i64).collect())?;
        // Add the trailing axes here; broadcasting adds the leading ones.
        for base in axis + 1..area.len() {
            chunk = chunk.with_axis(base - axis)?;
        }
        return Ok(chunk.broadcast(&shape)?);
    }
    let identity = Program { inputs: vec![source.dtype], outputs: vec![Src::Input(0)], ..Program::default() };
    let kernel = Kernel::new(&identity)?;
    let read = Read::identity(0);
    // Each combination of runs is a strided area.
    let axes: SmallVec<Parts, 4> = area.iter().map(AxisSelection::by_run).collect();
    let mut pieces = Vec::new();
    for_each_combination(&axes, |parts| {
        let runs: Area = parts.iter().map(|part| part.from.clone()).collect();
        let operand =
            generated_operand(source, &read, &runs).ok_or(KernelError::Program("a source has no elements"))?;
        let chunk = kernel.map(&lens(&runs), &[operand])?.pop();
        let chunk = chunk.ok_or(KernelError::Program("the program has no output"))?;
        pieces.push(Piece { chunk, to: parts.iter().map(|part| part.to.clone()).collect() });
        Ok::<(), SourceError>(())
    })?;
    Ok(assemble(source.dtype, &shape, Scalar::new(false), &pieces)?)
}
