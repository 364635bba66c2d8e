"""Translates the codecs of a Zarr array. Only exact classes count, since a user may register others by their names."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import numpy as np

from starling._blocks.chunks.assembly import Encoding
from starling._blocks.chunks.codecs import CHECKSUMS, Filter
from starling._blocks.decline import Declined, require
from starling._dask_compat import stored_arrays
from starling._dask_compat.sources import class_name

_OF_BYTES: Final = (*CHECKSUMS, "blosc", "bz2", "gzip", "lz4", "lzma", "shuffle", "zlib", "zstd")
_OF_VALUES: Final = ("astype", "bitround", "delta", "fixedscaleoffset", "packbits", "quantize")


def encoding_of_format_2(array: Any) -> Encoding:
    filters = [_filter_of(codec) for codec in (*array.filters, *array.compressors)]
    axes = tuple(reversed(range(array.ndim))) if array.metadata.order == "F" else None
    return Encoding(array.chunks, array.dtype, _without_rounding(filters), axes)


def encoding_of_format_3(codecs: Sequence[Any], chunks: tuple[int, ...], dtype: np.dtype[Any]) -> Encoding:
    names = list(map(class_name, codecs))
    require("zarr.BytesCodec" in names, "the array has another serializer, or nested shards")
    serializer = names.index("zarr.BytesCodec")
    is_big_endian = codecs[serializer].to_dict().get("configuration", {}).get("endian") == "big"
    dtype = dtype.newbyteorder(">" if is_big_endian else "<")
    is_transposed = names[0] == "zarr.TransposeCodec"
    of_values = [_filter_of(_numcodec_of(codec)) for codec in codecs[int(is_transposed) : serializer]]
    of_bytes = [_filter_of(_numcodec_of(codec)) for codec in codecs[serializer + 1 :]]
    # Here a filter gets plain bytes, whereas zarr-python gives it an array with its own byte order and order of axes.
    require(not of_values or not (is_big_endian or is_transposed), "the array has filters, and is stored reordered")
    _require_matching_dtypes(_without_rounding(of_values), dtype)
    axes = tuple(codecs[0].order) if is_transposed else None
    return Encoding(chunks, dtype, _without_rounding(of_values + of_bytes), axes)


def _numcodec_of(codec: Any) -> Any:
    import numcodecs

    name = class_name(codec)
    if name == "zarr.GzipCodec":
        return numcodecs.GZip(codec.level)
    if name == "zarr.Crc32cCodec":
        require(hasattr(numcodecs, "CRC32C"), "numcodecs lacks CRC32C")
        return numcodecs.CRC32C(location="end")
    inner = stored_arrays.numcodec_of(codec) if name.startswith(("zarr.", "numcodecs.")) else None
    if inner is None:
        raise Declined(f"the array has the codec {type(codec).__name__}")
    return inner


def _filter_of(codec: Any) -> Filter:
    is_known = class_name(codec).startswith("numcodecs.") and codec.codec_id in (*_OF_BYTES, *_OF_VALUES)
    require(is_known, f"the array has the codec {type(codec).__name__}")
    return Filter(codec.codec_id, codec, max(1, codec.elementsize) if codec.codec_id == "shuffle" else 1)


def _without_rounding(filters: Sequence[Filter]) -> tuple[Filter, ...]:
    """There is nothing to undo in rounded bits."""
    return tuple(step for step in filters if step.name != "bitround")


def _require_matching_dtypes(filters: Sequence[Filter], dtype: np.dtype[Any]) -> None:
    """zarr-python would cast between filters whose dtypes differ."""
    for step in filters:
        if step.name == "packbits":
            decoded, encoded = np.dtype(bool), np.dtype(np.uint8)
        elif step.name == "astype":
            decoded, encoded = step.codec.decode_dtype, step.codec.encode_dtype
        else:
            decoded, encoded = step.codec.dtype, step.codec.astype
        require(decoded == dtype and encoded.isnative, "a filter has another dtype than its array")
        dtype = encoded
