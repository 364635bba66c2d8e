"""Rules for Dask's reads and writes of blocks. xarray's masking and scaling become pending steps of the block."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NamedTuple

import numpy as np

from starling._blocks.chunks.netcdf_variables import NetcdfChunks
from starling._blocks.chunks.zarr_arrays import ZarrChunks, class_name
from starling._blocks.decline import Declined, require
from starling._blocks.engine import passes, steps
from starling._blocks.engine.lazy import Lazy
from starling._dask_compat import block_functions
from starling.errors import FutureCancelledError

_NETCDF_WRAPPERS: Final = ("xarray.NetCDF4ArrayWrapper", "xarray.H5NetCDFArrayWrapper")
_TRANSPARENT_WRAPPERS: Final = ("xarray.ImplicitToExplicitIndexingAdapter", "xarray.CopyOnWriteArray")


class Read(NamedTuple):
    chunks: ZarrChunks | NetcdfChunks
    selection: Any
    decoders: list[Callable[[Any], Any]]
    """xarray's functions of the stored values, the last one first."""


def plan_read(source: Any, index: Any, asarray: bool = True, lock: Any = None) -> Read:
    require(asarray and not lock, "the read has a lock of the program")
    require(type(index) is tuple and all(type(it) in (int, slice) for it in index), "the selection is not basic")
    if class_name(source) == "zarr.Array":
        return Read(ZarrChunks(source), index, [])
    require(class_name(source) == _TRANSPARENT_WRAPPERS[0], f"the source is a {type(source).__name__}")
    require(not (reason := block_functions.why_unknown("xarray")), str(reason))
    wrapper, decoders = source, []
    while class_name(wrapper) != "xarray.LazilyIndexedArray":
        require(
            class_name(wrapper) in (*_TRANSPARENT_WRAPPERS, "xarray.ElementwiseFunctionArray"),
            f"xarray reads through a {type(wrapper).__name__}",
        )
        wrapper = wrapper.array
    # Only now is it known that indexing reads nothing.
    wrapper = source[index]
    while class_name(wrapper) != "xarray.LazilyIndexedArray":
        decoders += [] if class_name(wrapper) in _TRANSPARENT_WRAPPERS else [wrapper.func]
        wrapper = wrapper.array
    if class_name(backend := wrapper.array) == "xarray.ZarrArrayWrapper":
        return Read(ZarrChunks(block_functions.zarr_array_of(backend)), wrapper.key.tuple, decoders)
    require(class_name(backend) in _NETCDF_WRAPPERS, f"xarray reads through a {type(backend).__name__}")
    return Read(NetcdfChunks(backend), wrapper.key.tuple, decoders)


def announce(*args: Any) -> bool:
    """Announces a read to the task's fetcher. False if its source is not fetched ahead."""
    try:
        chunks, selection, _ = plan_read(*args)
        return isinstance(chunks, ZarrChunks) and chunks.announce(selection)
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


def read(_: Any, *args: Any, **options: Any) -> Any:
    chunks, selection, decoders = plan_read(*args, **options)
    block = chunks.read(selection)
    for decoder in reversed(decoders):
        try:
            rule = _DECODERS.get(block_functions.name_of(getattr(decoder, "func", None)))
            if rule is None or decoder.args:
                raise Declined("the decoder is not known")
            block = rule(block, **decoder.keywords)
        except Declined:
            block = decoder(passes.force(block))
    return block if type(block) is Lazy else np.asarray(block)


def _mask(block: Any, encoded_fill_values: Any, decoded_fill_value: Any, dtype: Any) -> Any:
    masked = block = steps.cast(block, block.dtype if dtype is None else dtype)
    for value in encoded_fill_values:
        require(block.dtype.kind == "f", "the values are masked by an integer")
        masked = steps.where(steps.apply(np.equal, block, value), block.dtype.type(decoded_fill_value), masked)
    return masked


def _scale(block: Any, scale_factor: Any, add_offset: Any, dtype: Any) -> Any:
    require(np.dtype(dtype).kind == "f", "the values are scaled to integers")
    block = steps.cast(block, dtype)
    for ufunc, operand in (np.multiply, scale_factor), (np.add, add_offset):
        if operand is not None:
            require(np.ndim(operand) == 0, "the scale is not a number")
            block = steps.cast(steps.apply(ufunc, block, operand), dtype)
    return block


_DECODERS: Final[dict[str | None, Callable[..., Any]]] = {
    "xarray.apply_mask": _mask,
    "xarray.scale_offset_decoding": _scale,
}


def write(
    original: Any,
    block: Any,
    target: Any,
    index: Any,
    *,
    region: Any,
    lock: Any,
    return_stored: bool,
    load_stored: bool,
) -> None:
    require(index and not lock and not return_stored, "the write has a lock, or returns the stored block")
    fuse_slice = block_functions.helper_of(original, "fuse_slice")
    ZarrChunks(target).write(fuse_slice(region, index) if region else index, block)
