"""The dtypes of pandas that the engine can hold, and their Arrow types."""

from __future__ import annotations

import enum
from typing import Any, Final, TypeAlias

import numpy as np
import pandas as pd
import pyarrow as pa

from starling._protocol.portable_functions import PortableFunction

Dtype: TypeAlias = Any

BOOL: Final = np.dtype(bool)
INT64: Final = np.dtype("int64")
FLOAT64: Final = np.dtype("float64")

_MASKED: Final = (pd.arrays.IntegerArray, pd.arrays.BooleanArray)


class Kind(enum.Enum):
    """A family of dtypes that support the same operations."""

    BOOLEAN = enum.auto()
    INTEGER = enum.auto()
    UNSIGNED = enum.auto()
    FLOAT = enum.auto()
    STRING = enum.auto()
    TIMESTAMP = enum.auto()
    DATE = enum.auto()
    CATEGORY = enum.auto()
    """The engine holds the codes."""


NUMBERS: Final = frozenset({Kind.INTEGER, Kind.FLOAT})

_KINDS: Final = {"b": Kind.BOOLEAN, "i": Kind.INTEGER, "u": Kind.UNSIGNED, "M": Kind.TIMESTAMP}
_ARROW_KINDS: Final = {
    **dict.fromkeys((pa.int8(), pa.int16(), pa.int32(), pa.int64()), Kind.INTEGER),
    **dict.fromkeys((pa.uint8(), pa.uint16(), pa.uint32(), pa.uint64()), Kind.UNSIGNED),
    **dict.fromkeys((pa.string(), pa.large_string()), Kind.STRING),
    pa.float64(): Kind.FLOAT,
    pa.bool_(): Kind.BOOLEAN,
    pa.date32(): Kind.DATE,
}
_UNKNOWN_CATEGORIES: Final = "__UNKNOWN_CATEGORIES__"
"""Dask's marker for unknown categories."""
PROVISIONAL_CATEGORY: Final = "__STARLING_PROVISIONAL__"
"""See :func:`provisional_dtype`."""


def kind_of(dtype: Dtype) -> Kind | None:
    """The dtype's family, or None if the engine does not support it."""
    if isinstance(dtype, np.dtype):
        return Kind.FLOAT if dtype.char in "fd" else _KINDS.get(dtype.kind)
    if type(dtype) is pd.StringDtype:
        return Kind.STRING
    if type(dtype) is pd.DatetimeTZDtype:
        return Kind.TIMESTAMP
    if type(dtype) is pd.CategoricalDtype:
        return None if has_unknown_categories(dtype) or not len(dtype.categories) else Kind.CATEGORY
    if type(dtype) is pd.ArrowDtype:
        return _ARROW_KINDS.get(dtype.pyarrow_dtype)
    if type(dtype) is pd.Float64Dtype:
        return Kind.FLOAT
    return _KINDS[dtype.kind] if dtype.construct_array_type() in _MASKED else None


def arrow_type(dtype: Dtype) -> pa.DataType:
    """The Arrow type in which values reach the engine. Time-zone-aware timestamps become naive UTC."""
    kind = kind_of(dtype)
    if kind is Kind.STRING:
        return pa.large_string()
    if kind is Kind.CATEGORY:
        return pa.int64()
    if isinstance(dtype, pd.DatetimeTZDtype):
        return pa.timestamp(dtype.unit)
    if isinstance(dtype, pd.ArrowDtype):
        return dtype.pyarrow_dtype
    return pa.from_numpy_dtype(getattr(dtype, "numpy_dtype", dtype))


def normalize_type(arrow: pa.DataType | None) -> pa.DataType | None:
    """The type of a file's column, normalized to the types that :func:`arrow_type` returns."""
    if arrow is not None and pa.types.is_timestamp(arrow):
        return pa.timestamp(arrow.unit)
    return pa.large_string() if arrow in (pa.string(), pa.string_view()) else arrow


def is_numpy(dtype: Dtype) -> bool:
    return isinstance(dtype, np.dtype)


def is_arrow(dtype: Dtype) -> bool:
    """True for dtypes such as `int64[pyarrow]`, whose arithmetic and casts raise where NumPy's wrap around."""
    return isinstance(dtype, pd.ArrowDtype)


def is_nullable_float(dtype: Dtype) -> bool:
    return not is_numpy(dtype) and dtype.kind == "f"


def has_unknown_categories(dtype: Dtype) -> bool:
    """True for a categorical whose categories are in the partitions, and may differ between them."""
    is_categorical = type(dtype) is pd.CategoricalDtype
    return is_categorical and (dtype.categories is None or _UNKNOWN_CATEGORIES in dtype.categories)


def provisional_dtype(source: str, is_ordered: bool) -> Dtype:
    """Stands for unknown categories in a plan that will find them, and then be replaced. Each source has its own."""
    return pd.CategoricalDtype([PROVISIONAL_CATEGORY + source], is_ordered)


@PortableFunction
def is_provisional(dtype: Dtype) -> bool:
    categories = dtype.categories if type(dtype) is pd.CategoricalDtype else None
    return categories is not None and len(categories) == 1 and str(categories[0]).startswith(PROVISIONAL_CATEGORY)


@PortableFunction
def is_narrow_integer(dtype: Dtype) -> bool:
    return is_numpy(dtype) and dtype.kind == "i" and dtype.itemsize < 8


def can_hold_missing(dtype: Dtype) -> bool:
    """False for NumPy integers and booleans, which pandas upcasts when a value is missing."""
    return not (is_numpy(dtype) and dtype.kind in "iub")


def same_dtype(left: Dtype, right: Dtype) -> bool:
    """Dtype equality. Unlike in pandas, categoricals must also have their categories in the same order."""
    if not pd.api.types.is_dtype_equal(left, right):
        return False
    return not isinstance(left, pd.CategoricalDtype) or bool(left.categories.equals(right.categories))


def labels_of(data: Any) -> list[Any]:
    """The names of a frame's columns, or the name of a series."""
    return data.columns.tolist() if data.ndim == 2 else [data.name]


def dtypes_of(data: Any) -> list[Dtype]:
    return data.dtypes.tolist() if data.ndim == 2 else [data.dtype]


def index_dtypes(index: pd.Index) -> list[Dtype]:
    return list(index.dtypes) if isinstance(index, pd.MultiIndex) else [index.dtype]
