"""Rules for Dask's reads and writes of blocks. xarray's masking and scaling become pending steps of the block."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NamedTuple

import numpy as np

from starling._blocks.chunks.fetching import task_fetcher
from starling._blocks.chunks.netcdf_variables import NetcdfChunks
from starling._blocks.chunks.zarr_arrays import ZarrChunks, class_name
from starling._blocks.decline import Declined, StoreFailed, is_dry_run, require, require_values
from starling._blocks.engine import steps
from starling._blocks.engine.lazy import Array, Block, DType, as_block
from starling._blocks.rules.declaring import Original, example, pure
from starling._dask_compat import block_functions
from starling._dask_compat.known_functions import Check, Example, Role, Rule, add_rule, file_functions
from starling._dask_compat.sources import Repeat, repeat_for
from starling.errors import FutureCancelledError

_NETCDF_WRAPPERS: Final = ("xarray.NetCDF4ArrayWrapper", "xarray.H5NetCDFArrayWrapper")
_TRANSPARENT_WRAPPERS: Final = ("xarray.ImplicitToExplicitIndexingAdapter", "xarray.CopyOnWriteArray")


class Read(NamedTuple):
    chunks: ZarrChunks | NetcdfChunks
    selection: Any
    decoders: list[Callable[[Any], Any]]
    """xarray's functions of the stored values, in the order of their calls."""
    dtype: DType
    """That of the stored values."""


class Encoded(NamedTuple):
    """The result of a read. Its decoders are calls like any other, with their own rules and counts."""

    block: Array
    decoders: list[Callable[[Any], Any]]


def plan_read(source: Any, index: Any, asarray: bool = True, lock: Any = None) -> Read:
    require(asarray and not lock, "the read has a lock of the program")
    require(type(index) is tuple and all(type(item) in (int, slice) for item in index), "the selection is not basic")
    if class_name(source) == "zarr.Array":
        return Read(ZarrChunks(source), index, [], source.dtype)
    require(class_name(source) == _TRANSPARENT_WRAPPERS[0], f"the source is a {type(source).__name__}")
    reason = block_functions.why_unknown("xarray")
    require(not reason, str(reason))
    wrapper = source
    while class_name(wrapper) != "xarray.LazilyIndexedArray":
        require(
            class_name(wrapper) in (*_TRANSPARENT_WRAPPERS, "xarray.ElementwiseFunctionArray"),
            f"xarray reads through a {type(wrapper).__name__}",
        )
        wrapper = wrapper.array
    # Only now is it known that indexing reads nothing.
    wrapper = source[index]
    decoders: list[Callable[[Any], Any]] = []
    while class_name(wrapper) != "xarray.LazilyIndexedArray":
        if class_name(wrapper) not in _TRANSPARENT_WRAPPERS:
            decoders.insert(0, wrapper.func)
        wrapper = wrapper.array
    backend = wrapper.array
    if class_name(backend) == "xarray.ZarrArrayWrapper":
        return Read(ZarrChunks(block_functions.zarr_array_of(backend)), wrapper.key.tuple, decoders, backend.dtype)
    require(class_name(backend) in _NETCDF_WRAPPERS, f"xarray reads through a {type(backend).__name__}")
    return Read(NetcdfChunks(backend), wrapper.key.tuple, decoders, backend.dtype)


def announce(*args: Any) -> bool:
    """Announces a read to the task's fetcher. False if its source is not fetched ahead."""
    try:
        plan = plan_read(*args)
        return isinstance(plan.chunks, ZarrChunks) and plan.chunks.announce(plan.selection)
    except FutureCancelledError:
        raise
    except Exception:
        # The read itself fails again, and then leaves it to the original.
        return False


def is_remote(*args: Any) -> bool:
    """True for a read whose chunks are fetched ahead."""
    try:
        chunks = plan_read(*args).chunks
    except Exception:
        return False
    return isinstance(chunks, ZarrChunks) and chunks.is_remote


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
        return Encoded(plan.chunks.read(plan.selection), plan.decoders)
    plan.chunks.check_read(plan.selection)
    if isinstance(plan.chunks, NetcdfChunks):
        require_values(False, "a chunk is missing or uncompressed, or that xarray has the file open in that process")
    shape = np.broadcast_to(False, source.shape)[index].shape
    return Encoded(np.zeros(shape, plan.dtype), plan.decoders)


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
) -> None:
    require(not lock, "the write has a lock")
    require(not return_stored, "the write returns what it has stored")
    require(index, "the block is a scalar")
    selection = block_functions.helper_of(original, "fuse_slice")(region, index) if region else index
    chunks = ZarrChunks(target)
    if is_dry_run():
        chunks.check_write(selection, as_block(block))
        return require_values(False, "a chunk has only the fill value")
    try:
        chunks.write(selection, block)
    except Declined:
        raise
    except Exception as error:
        raise StoreFailed(error) from error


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


for _reader in file_functions.READERS:
    if _reader.role is Role.READS_BLOCK:
        add_rule(_reader, Rule(read, Check.FIRST_BLOCK, is_for_any_size=True))
add_rule(file_functions.STORE_BLOCK, Rule(write, _write_example, helpers=("fuse_slice",)))

pure("xarray.coding.variables", "_apply_mask", Rule(_mask, lambda _, block: example(block, [0.0], np.nan, "f8")))
pure("xarray.coding.variables", "_scale_offset_decoding", Rule(_scale, lambda _, block: example(block, 0.1, 7.3, "f4")))
