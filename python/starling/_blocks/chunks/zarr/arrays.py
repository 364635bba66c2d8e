"""What the reader and the writer know of a Zarr array."""

from __future__ import annotations

import sys
from typing import Any, Final

from starling._blocks.chunks.zarr.encodings import encoding_of_format_2, encoding_of_format_3
from starling._blocks.chunks.zarr.shards import Sharding
from starling._blocks.decline import Declined, require
from starling._dask_compat import block_functions
from starling._dask_compat.sources import class_name

_LOCAL_STORE: Final = "zarr.LocalStore"
_STORES: Final = (
    _LOCAL_STORE,
    "zarr.FsspecStore",
    "zarr.ObjectStore",
    "icechunk.IcechunkStore",
    "starling.ExampleStore",
)


class ZarrArray:
    def __init__(self, array: Any) -> None:
        require(class_name(array) == "zarr.Array", "the array is not one of zarr-python")
        reason = block_functions.why_unknown("zarr")
        require(not reason, str(reason))
        self._array = array
        self._store = array.store
        require(class_name(self._store) in _STORES, f"the store is a {type(self._store).__name__}")
        self.is_remote = class_name(self._store) != _LOCAL_STORE
        require(array.dtype.kind in "biufc" and sys.byteorder == "little", "the array is not of numbers")
        require("gpu" not in sys.modules["zarr"].config.get("ndbuffer"), "zarr-python reads to a GPU")
        self._fill_value = 0 if array.fill_value is None else array.fill_value
        try:
            chunks = array.chunks
            shards = array.shards
        except NotImplementedError:
            raise Declined("the chunks are not regular") from None
        self._sharding: Sharding | None = None
        if array.metadata.zarr_format == 2:
            self._encoding = encoding_of_format_2(array)
            return
        codecs = array.metadata.codecs
        if shards is not None:
            require(list(map(class_name, codecs)) == ["zarr.ShardingCodec"], "whole shards have a codec")
            self._sharding = Sharding(codecs[0], shards)
            codecs = codecs[0].codecs
        self._encoding = encoding_of_format_3(codecs, chunks, array.dtype)

    def _key(self, position: tuple[int, ...]) -> str:
        """Returns the store's key for a shard if the array has shards, and otherwise for a chunk."""
        return f"{self._array.path}/{self._array.metadata.encode_chunk_key(position)}".lstrip("/")
