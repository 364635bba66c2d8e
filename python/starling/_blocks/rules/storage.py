"""Rules for Dask's reads and writes of blocks. xarray's masking and scaling become pending steps of the block."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import Any, NamedTuple

import numpy as np

from starling import _fallbacks
from starling._blocks.chunks import xarray_sources
from starling._blocks.chunks.fetching import task_fetcher
from starling._blocks.chunks.netcdf.variables import WRAPPERS, NetcdfChunks
from starling._blocks.chunks.xarray_sources import Decoder
from starling._blocks.chunks.zarr.reading import ZarrReader
from starling._blocks.chunks.zarr.writing import ZarrWriter
from starling._blocks.decline import Declined, StoreFailed, is_dry_run, require, require_values
from starling._blocks.engine import passes, steps
from starling._blocks.engine.lazy import Array, Block, DType, as_block
from starling._blocks.positions import Part, is_integer
from starling._blocks.rules.declaring import Original, example, pure
from starling._blocks.rules.parts import READ_PART, BlockPart
from starling._dask_compat import block_functions, stored_arrays
from starling._dask_compat.known_functions import CallRole, Check, Example, Rule, add_rule, file_functions
from starling._dask_compat.sources import Repeat, class_name, repeat_for
from starling._worker.store_waits.borrowed_results import final_write
from starling.errors import FutureCancelledError


class StoreRead(NamedTuple):
    chunks: ZarrReader | NetcdfChunks
    selection: object
    part: Part | None
    """Set if only a part of the selected block is needed."""
    decoders: list[Decoder]
    """xarray's functions of the stored values, in the order of their calls."""
    dtype: DType
    """The dtype of the stored values."""


class Encoded(NamedTuple):
    """The result of a read. Its decoders are calls like any other, with their own rules and counts."""

    block: Array
    decoders: list[Decoder]


def plan_read(source: Any, index: Any, asarray: bool = True, lock: Any = None) -> StoreRead:
    require(asarray and not lock, "the read has a lock of the program")
    part = None
    if type(index) is BlockPart:
        index, part = index
    require(_is_basic(index), "the selection is not basic")
    if class_name(source) == "zarr.Array":
        is_reversed = any(type(item) is slice and (item.step or 1) < 0 for item in index)
        require(not is_reversed, "zarr-python refuses a negative step")
        return StoreRead(ZarrReader(source), index, part, [], source.dtype)
    unwrapped = xarray_sources.unwrap(source)
    backend = unwrapped.backend
    chunks: ZarrReader | NetcdfChunks
    if class_name(backend) == "xarray.ZarrArrayWrapper":
        chunks = ZarrReader(stored_arrays.zarr_array_of(backend))
    else:
        require(class_name(backend) in WRAPPERS, f"xarray reads through a {type(backend).__name__}")
        chunks = NetcdfChunks(backend)
    return StoreRead(chunks, unwrapped.index_in_backend(index), part, unwrapped.decoders, backend.dtype)


def _is_basic(index: object) -> bool:
    return type(index) is tuple and all(type(item) is slice or is_integer(item) for item in index)


def split_decoders(args: Sequence[object]) -> tuple[Sequence[object], list[Decoder]]:
    """For a read that is left to its library: the arguments for the stored values, and what decodes those."""
    with _fallbacks.optional("native decoding of xarray's variables"), contextlib.suppress(Declined):
        require(len(args) == 2, "the read has options")
        source, index = args
        unwrapped = xarray_sources.unwrap(source)
        if unwrapped.decoders and all(map(xarray_sources.is_elementwise, unwrapped.decoders)):
            return [unwrapped.stored, index], unwrapped.decoders
    return args, []


def announce(args: Sequence[Any], attempt: _fallbacks.Attempt) -> bool:
    """Announces a read to the task's fetcher. False if its source is not fetched ahead.

    An unexpected error of the announcement stays in `attempt`.
    """
    try:
        plan = plan_read(*args)
    except FutureCancelledError:
        raise
    except Exception:
        # The rule of the read makes the same plan, and then declines or reports its failure.
        return False
    if not plan.chunks.is_remote:
        return False
    # If the store has failed, the read asks it again.
    with attempt, contextlib.suppress(Declined, OSError, StoreFailed):
        plan.chunks.announce(plan.selection, plan.part)
        return True
    return False


def read(_: Original, source: Any, index: Any, asarray: bool = True, lock: object = None) -> Encoded:
    try:
        return _read_directly(source, index, asarray, lock)
    except Declined:
        if repeat_for(source) is Repeat.REQUEST:
            with task_fetcher() as fetcher:
                fetcher.wait_for_requests()
        raise


def _read_directly(source: Any, index: Any, asarray: bool, lock: object) -> Encoded:
    plan = plan_read(source, index, asarray, lock)
    if not is_dry_run():
        return Encoded(plan.chunks.read(plan.selection, plan.part), plan.decoders)
    box = plan.chunks.check_read(plan.selection, plan.part)
    return Encoded(np.zeros(box.result_shape, plan.dtype), plan.decoders)


def _mask(_: Original, block: Block, encoded_fill_values: Any, decoded_fill_value: Any, dtype: Any) -> Block:
    masked = block = steps.cast(block, block.dtype if dtype is None else dtype)
    for value in encoded_fill_values:
        require(block.dtype.kind == "f", "the values are masked by an integer")
        masked = steps.where(steps.apply(np.equal, block, value), block.dtype.type(decoded_fill_value), masked)
    return masked


def _scale(_: Original, block: Block, scale_factor: Any, add_offset: Any, dtype: Any) -> Block:
    require(np.dtype(dtype).kind == "f", "the values are scaled to integers")
    block = steps.cast(block, dtype)
    for ufunc, operand in (np.multiply, scale_factor), (np.add, add_offset):
        if operand is not None:
            require(np.ndim(operand) == 0, "the scale is not a number")
            block = steps.cast(steps.apply(ufunc, block, operand), dtype)
    return block


def write(
    original: Original,
    block: object,
    target: Any,
    index: Any,
    *,
    region: Any,
    lock: Any,
    return_stored: bool,
    load_stored: bool,
) -> object:
    require(not (return_stored and load_stored), "the write returns what it has stored")
    require(index, "the block is a scalar")
    selection = block_functions.helper_of(original, "fuse_slice")(region, index) if region else index
    writer = ZarrWriter(target)
    # Icechunk collects the changes from each task's copy of the array.
    result = target if return_stored else None
    if is_dry_run():
        writer.check_write(selection, as_block(block))
        require_values(False, "a chunk has only the fill value")
        return result
    try:
        values = passes.force(as_block(block))
        with final_write(values) if writer.is_remote else contextlib.nullcontext(values) as owned:
            writer.write(selection, owned, lock)
    except (Declined, StoreFailed):
        raise
    except Exception as error:
        raise StoreFailed(error) from error
    return result


def _write_example(_: Original, block: Array) -> Example:
    """Writes one of two chunks of an array in memory."""
    reason = block_functions.why_unknown("zarr")
    require(not reason, str(reason))
    import zarr

    # The rule declines a user's stores in memory, which it tells from this one by their class.
    class ExampleStore(zarr.storage.MemoryStore):  # type: ignore[misc, unused-ignore]
        pass

    length = len(block)
    shape = (2 * length, *block.shape[1:])
    target = zarr.create_array(
        ExampleStore(), shape=shape, chunks=block.shape, dtype=block.dtype, config={"order": "C"}
    )
    index = tuple(slice(0, size) for size in block.shape)
    region = (slice(length, 2 * length), *index[1:])
    options = {"region": region, "lock": False, "return_stored": False, "load_stored": False}
    return Example([block, target, index], options, read_back=lambda: target[:])


for _reader in *file_functions.READERS, READ_PART:
    if _reader.role is CallRole.READS_BLOCK:
        add_rule(_reader, Rule(read, Check.FIRST_BLOCK, is_for_any_size=True))
add_rule(file_functions.STORE_BLOCK, Rule(write, _write_example, helpers=("fuse_slice",)))

pure("xarray.coding.variables", "_apply_mask", Rule(_mask, lambda _, block: example(block, [0.0], np.nan, "f8")))
pure("xarray.coding.variables", "_scale_offset_decoding", Rule(_scale, lambda _, block: example(block, 0.1, 7.3, "f4")))
