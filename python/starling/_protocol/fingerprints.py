"""Fingerprints of split results, by which the scheduler notices that a task gives other parts when it runs again.

A fingerprint covers the length of every part, and the values of the first one that is not empty. It is computed from
values, since equal values may have different pickles. It ignores rounding errors, the order of a frame's rows and of a
list's items, and the contents of objects of other types. Workers compare fingerprints across releases, so the
computation must not change within a protocol version.
"""

from __future__ import annotations

import itertools
import struct
import sys
import zlib
from collections.abc import Iterable, Sequence
from typing import Any, Final

SUPPLIED_KEY: Final = "starling.fingerprint"

_MASK: Final = 2**64 - 1
_MULTIPLIER: Final = 0x9E3779B97F4A7C15
_BUDGET: Final = 4096
"""The number of scalars in nested containers that are examined. Longer containers contribute only their lengths."""
_ARRAY_COST: Final = 32
"""The part of the budget that an array or a frame takes."""
_DEPTH_MAX: Final = 8
_ARRAY_SAMPLES: Final = 128
_COLUMNS_MAX: Final = 16
_TEXT_VALUES_MAX: Final = 4096
"""The number of strings in a frame that are examined."""
# These move round numbers, and zero, away from the points at which the leading bits of a float change.
_FLOAT_FACTOR: Final = 0.739085133
_FLOAT_OFFSET: Final = 0.027182818
_DROPPED_BITS: Final = 40
_DROPPED_BITS_FLOAT32: Final = 48


def of_parts(parts: Sequence[Any]) -> int:
    """The fingerprint of a split result. A producer whose parts have a private encoding supplies its own, under
    `SUPPLIED_KEY` in a dict that is the last part."""
    if parts and type(parts[-1]) is dict and type(supplied := parts[-1].get(SUPPLIED_KEY)) is int:
        return supplied & _MASK
    lengths = list(map(_length, parts))
    return of_sample(lengths, next((part for part, length in zip(parts, lengths, strict=True) if length), None))


def of_sample(lengths: Sequence[int], first: Any) -> int:
    """The fingerprint of parts with these lengths, of which `first` is the first that is not empty."""
    try:
        values = _of_value(first, _BUDGET, 0)
    except (TypeError, ValueError, NotImplementedError):
        # An extension array of another library need not convert to NumPy.
        values = 0
    return _combine([zlib.crc32(struct.pack(f"<{len(lengths)}Q", *lengths)), values])


def _combine(fingerprints: Iterable[int]) -> int:
    result = 1
    for fingerprint in fingerprints:
        result = (result ^ result >> 32 ^ fingerprint) * _MULTIPLIER & _MASK
    return result ^ result >> 32


def _is_array(value: Any) -> bool:
    return type(value) is getattr(sys.modules.get("numpy"), "ndarray", None)


def _is_frame(value: Any) -> bool:
    pandas = sys.modules.get("pandas")
    return any(isinstance(value, getattr(pandas, name, ())) for name in ("DataFrame", "Series", "Index"))


def _length(part: Any) -> int:
    if part is None or _is_array(part):
        return getattr(part, "size", 0)
    return len(part) if type(part) in (list, tuple, dict, set) or _is_frame(part) else 1


def _of_value(value: Any, budget: int, depth: int) -> int:
    kind = type(value)
    if kind is int or kind is bool:
        return _combine([value & _MASK])
    if kind is str or kind is bytes:
        return zlib.crc32(value.encode("utf-8", "surrogatepass") if kind is str else value)
    if kind is float:
        bits: int = struct.unpack("<Q", struct.pack("<d", abs(value * _FLOAT_FACTOR + _FLOAT_OFFSET)))[0]
        return _combine([bits >> _DROPPED_BITS])
    if kind in (list, tuple, dict, set, frozenset):
        if not 0 < len(value) <= budget or depth == _DEPTH_MAX:
            return len(value)
        items = [_of_value(it, budget // len(value), depth + 1) for it in (value.items() if kind is dict else value)]
        return _combine(items if kind is tuple else [sum(items) & _MASK, len(items)])
    if _is_array(value) and budget >= _ARRAY_COST:
        sample = value.flat[:: value.size // _ARRAY_SAMPLES | 1]
        numbers = _as_integers(sample)
        return _combine([*value.shape, 0 if numbers is None else zlib.crc32(numbers.astype("<u8").tobytes())])
    return _of_frame(value) if _is_frame(value) and budget >= _ARRAY_COST else 0


def _as_integers(array: Any) -> Any:
    """The elements of a one-dimensional array as `uint64`, or None if they are not numbers."""
    numpy = sys.modules["numpy"]
    if array.dtype.kind in "biumM":
        return array.astype(numpy.int64).view(numpy.uint64)
    if array.dtype.kind not in "fc":
        return None
    dropped_bits = _DROPPED_BITS if array.real.dtype.itemsize >= 8 else _DROPPED_BITS_FLOAT32
    with numpy.errstate(all="ignore"):
        scaled = abs(array.real.astype(numpy.float64) * _FLOAT_FACTOR + _FLOAT_OFFSET)
    return scaled.view(numpy.uint64) >> numpy.uint64(dropped_bits)


def _of_frame(frame: Any) -> int:
    pandas = sys.modules["pandas"]
    is_table = isinstance(frame, pandas.DataFrame)
    columns = [column for _, column in itertools.islice(frame.items(), _COLUMNS_MAX)] if is_table else [frame]
    # Integer labels without a name are usually positions, which depend on the order of the rows.
    index = getattr(frame, "index", None)
    if index is not None and index.nlevels == 1 and (index.name is not None or index.dtype.kind != "i"):
        columns.insert(0, index)
    sums, text_values = [len(frame)], 0
    for column in columns:
        if (numbers := _numbers_of(column)) is None and (text_values := text_values + len(frame)) <= _TEXT_VALUES_MAX:
            strings = (it.encode("utf-8", "surrogatepass") for it in column.tolist() if type(it) is str)
            sums.append(sum(map(zlib.crc32, strings)))
        elif numbers is not None:
            numbers = numbers * sys.modules["numpy"].uint64(_MULTIPLIER)
            sums.append(int((numbers ^ numbers >> sys.modules["numpy"].uint64(32)).sum()))
    return _combine(sums)


def _numbers_of(column: Any) -> Any:
    """The values of a column as `uint64`, or None if they are not numbers."""
    dtype = column.dtype
    if dtype.kind in "fc" and getattr(dtype, "itemsize", 0) < 8:
        # Among many values of low precision, some would round differently.
        return sys.modules["numpy"].empty(0, "u8")
    if isinstance(dtype, sys.modules["numpy"].dtype):
        return _as_integers(column.to_numpy())
    return _as_integers(column.to_numpy("f8", na_value=0.5)) if dtype.kind in "biuf" else None
