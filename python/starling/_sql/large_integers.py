"""Converts results to pandas without rounding. Beside a NULL, PyArrow makes floats of integers, which changes ids."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    import pandas
    import pyarrow

_EXACT_MAX: Final = 2**53
"""Floats represent all integers up to this magnitude."""


def to_exact_pandas(table: pyarrow.Table, options: Mapping[str, Any]) -> pandas.DataFrame:
    """Like `table.to_pandas(**options)`, but a column that would be rounded gets a nullable integer dtype. In lists and
    structs, such integers stay Python integers."""
    exact = {}
    for position, column in enumerate(table.columns):
        if any(map(_has_null_in_wide_integers, column.chunks)) and any(map(_has_large_integer, column.chunks)):
            exact[position] = _convert_exactly(column, options)
    if not exact:
        return table.to_pandas(**options)
    # The metadata of pandas could move a column into the index.
    frame = table.replace_schema_metadata().to_pandas(**options)
    for position, values in exact.items():
        # Any other dtype was chosen by the options, and is exact.
        if frame.dtypes.iloc[position] in ("float64", "object"):
            frame.isetitem(position, values)
    return frame


def is_wide_integer(kind: pyarrow.DataType) -> bool:
    """True for the integer types that have values which no float represents."""
    from pyarrow import types

    return bool(types.is_int64(kind) or types.is_uint64(kind))


def is_large(value: int | None) -> bool:
    return value is not None and abs(value) > _EXACT_MAX


def nullable_dtype(kind: pyarrow.DataType) -> Any:
    """The dtype of pandas for a 64-bit integer type with NULLs."""
    import pandas
    from pyarrow import types

    return pandas.UInt64Dtype() if types.is_uint64(kind) else pandas.Int64Dtype()


def _convert_exactly(column: pyarrow.ChunkedArray, options: Mapping[str, Any]) -> Any:
    if is_wide_integer(column.type) and not options.get("integer_object_nulls"):
        return column.to_pandas(types_mapper=nullable_dtype).array
    import pyarrow

    exact_options = {**options, "integer_object_nulls": True, "self_destruct": False, "categories": None}
    return pyarrow.table({"values": column}).to_pandas(**exact_options)["values"]


def _wide_integers(array: pyarrow.Array) -> list[pyarrow.Array]:
    """The arrays of 64-bit integers in an array, at any depth."""
    from pyarrow import types

    kind = array.type
    if types.is_struct(kind):
        children = array.flatten()
    elif types.is_map(kind):
        children = [array.keys, array.items]
    elif types.is_list(kind) or types.is_large_list(kind) or types.is_fixed_size_list(kind):
        children = [array.flatten()]
    else:
        return [array] if is_wide_integer(kind) else []
    found = []
    for child in children:
        found += _wide_integers(child)
    return found


def _has_null_in_wide_integers(array: pyarrow.Array) -> bool:
    return any(integers.null_count for integers in _wide_integers(array))


def _has_large_integer(array: pyarrow.Array) -> bool:
    import pyarrow.compute

    for integers in _wide_integers(array):
        if any(map(is_large, pyarrow.compute.min_max(integers).as_py().values())):
            return True
    return False
