"""The values of a dry run. A large block is replaced by zeros with its shape, dtype and order of axes."""

from __future__ import annotations

import functools
from collections.abc import Hashable, Sequence
from typing import Any, Final

import numpy as np

from starling._blocks.engine.lazy import Block, Lazy, zeros_for
from starling._dask_compat.block_functions import is_toolz
from starling._graph.graph import Key

UNKNOWN: Final = object()
"""A value of which only the run knows the type and the shape."""

_KEPT_ELEMENTS_MAX: Final = 16 * 1024
"""A smaller array keeps its elements, which may be labels, indices or quantiles."""
_NUMPY_SOURCES: Final = ("h5py", "xarray", "zarr")
"""The packages whose arrays give blocks of NumPy, with the dtype that they declare."""
_LIBRARIES: Final = ("builtins", "dask", "datetime", "flox", "numpy", "pandas", "starling")
"""An operand of another package may run the user's code."""


def _package_of(value: object) -> str:
    return type(value).__module__.partition(".")[0]


def stand_in_for(value: object) -> object:
    """For a computed value. Its containers are new, since flox changes those of partial results."""
    if type(value) is Lazy:
        return zeros_for(value)
    if type(value) is np.ndarray and (value.size > _KEPT_ELEMENTS_MAX or value.dtype.hasobject):
        return zeros_for(value)
    if type(value) is dict:
        return {name: stand_in_for(item) for name, item in value.items()}
    if type(value) is list or type(value) is tuple:
        return type(value)(map(stand_in_for, value))
    return value


def stand_in_for_read(source: Any, index: Any) -> object:
    if type(source) is not np.ndarray and _package_of(source) not in _NUMPY_SOURCES:
        return UNKNOWN
    return np.zeros(shape_of_read(source, index), source.dtype)


def shape_of_read(source: Any, index: Any) -> tuple[int, ...]:
    return tuple(np.broadcast_to(False, source.shape)[index].shape)


def is_foreign(value: object) -> bool:
    """True for an operand with which a dry run must not compute. Functions have been judged by their records."""
    if isinstance(value, (list, tuple)):
        return any(map(is_foreign, value))
    return not callable(value) and _package_of(value) not in _LIBRARIES


def signature_of(value: Any) -> Hashable:
    """Equal for values that a dry run does not tell apart. It is valid while the value is alive."""
    kind: Any = type(value)
    if value is None or kind in (bool, int, float, str, bytes) or isinstance(value, (np.number, np.dtype)):
        return kind, value
    if kind is Lazy:
        return kind, value.operation, value.shape, value.dtype, value.sample.strides
    if isinstance(value, np.ndarray):
        elements = hash(value.tobytes()) if value.size <= _KEPT_ELEMENTS_MAX else None
        return kind, value.shape, value.dtype, value.strides, elements
    if isinstance(value, (list, tuple)):
        return kind, *map(signature_of, value)
    if isinstance(value, dict):
        return kind, *map(signature_of, value.items())
    if kind is slice:
        return kind, signature_of((value.start, value.stop, value.step))
    if kind is functools.partial:
        return kind, signature_of((value.func, value.args, value.keywords))
    if is_toolz(value, "Compose"):
        return kind, signature_of((value.first, value.funcs))
    return id(value)


def blocks_in(value: object) -> list[Block]:
    if isinstance(value, (np.ndarray, Lazy)):
        return [value]
    blocks = []
    if isinstance(value, (list, tuple, dict)):
        for item in value.values() if isinstance(value, dict) else value:
            blocks += blocks_in(item)
    return blocks


class PersistedBlocks:
    """Blocks on a cluster are taken to be what their array declares."""

    def __init__(self, collections: Sequence[Any]) -> None:
        self._arrays: dict[str, dict[str, Any]] = {}
        for collection in collections:
            for name, layer in getattr(collection.__dask_graph__(), "layers", {}).items():
                self._arrays[name] = layer.collection_annotations or {}
        self._zeros = functools.cache(np.zeros)

    def stand_in(self, key: Key) -> object:
        array = self._arrays.get(key[0], {}) if type(key) is tuple and key else {}
        if array.get("chunk_type") != "numpy.ndarray":
            return UNKNOWN
        # A layer has only the largest chunk, which tells the others if the grid is regular.
        axes = zip(key[1:], array["chunksize"], array["shape"], strict=False)
        shape = tuple(min(size, length - position * size) for position, size, length in axes)
        is_regular = all(length > 0 for length in shape)
        return self._zeros(shape, array["dtype"]) if is_regular else UNKNOWN
