"""Takes apart the wrappers in which xarray gives Dask a variable of a file."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any, Final, NamedTuple, TypeAlias

import numpy as np

from starling._blocks.decline import require
from starling._dask_compat import block_functions
from starling._dask_compat.known_functions import known_name
from starling._dask_compat.private_members import read_only_file_of
from starling._dask_compat.sources import class_name

Decoder: TypeAlias = Callable[[Any], Any]

ADAPTER: Final = "xarray.ImplicitToExplicitIndexingAdapter"
_TRANSPARENT: Final = ("xarray.CopyOnWriteArray", "xarray.MemoryCachedArray")
"""Once the program has loaded or changed the values, these have them in place of the further wrappers."""
_BACKENDS: Final = (
    "xarray.H5NetCDFArrayWrapper",
    "xarray.NetCDF4ArrayWrapper",
    "xarray.PydapArrayWrapper",
    "xarray.ScipyArrayWrapper",
    "xarray.ZarrArrayWrapper",
)


class Unwrapped(NamedTuple):
    stored: Any
    """A source like the given one, of the values as they are stored. Indexing it reads nothing."""
    decoders: list[Decoder]
    """In the order of their calls."""

    @property
    def backend(self) -> Any:
        """The engine's array."""
        return self.stored.array.array

    def index_in_backend(self, index: object) -> object:
        """The program may have selected before it chunked. A list in the result applies to its axis alone."""
        return self.stored[index].array.key.tuple

    def takes_any_slices(self) -> bool:
        """True if an element has the same value in each window. A user's engine may rely on those of its blocks."""
        backend = self.backend
        if not all(map(is_elementwise, self.decoders)):
            return False
        if class_name(backend) == "rioxarray.RasterioArrayWrapper":
            # GDAL approximates a reprojection within each window.
            is_warped = getattr(backend, "vrt_params", True) is not None
            return not is_warped and "vrt" not in str(read_only_file_of(backend.manager)).lower()
        return class_name(backend) in _BACKENDS


def unwrap(source: Any) -> Unwrapped:
    """Declines a source with any other wrapper."""
    require(class_name(source) == ADAPTER, f"the source is a {type(source).__name__}")
    reason = block_functions.why_unknown("xarray")
    require(not reason, str(reason))
    decoders: list[Decoder] = []
    wrapper = source.array
    while (name := class_name(wrapper)) != "xarray.LazilyIndexedArray":
        if name == "xarray.ElementwiseFunctionArray":
            decoders.insert(0, wrapper.func)
        elif name == "xarray.NativeEndiannessArray":
            from dask.array.chunk import astype

            decoders.insert(0, functools.partial(astype, astype_dtype=wrapper.dtype))
        else:
            require(name in _TRANSPARENT, f"xarray reads through a {type(wrapper).__name__}")
        wrapper = wrapper.array
    return Unwrapped(type(source)(wrapper, source.indexer_cls), decoders)


def is_elementwise(decoder: Any) -> bool:
    """True for the decoders that mask, scale and cast."""
    function = decoder.func if type(decoder) is functools.partial else decoder
    if known_name(function) == "xarray:_scale_offset_decoding":
        return not any(np.ndim(decoder.keywords.get(name)) for name in ("scale_factor", "add_offset"))
    return function is np.asarray or known_name(function) in ("dask:astype", "xarray:_apply_mask")
