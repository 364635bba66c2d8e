"""SQL for the partition and the position that Python's tasks would give a row."""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from typing import Any, Final

import numpy as np
import pandas as pd

from starling._dask_compat.expressions import partition_boundaries
from starling._frames.checks import pandas_quirks
from starling._frames.decline import (
    Code,
    Decline,
    Reason,
    unsupported_layout,
)
from starling._frames.dtypes import FLOAT64, INT64, Kind, is_arrow
from starling._frames.translate.column import Column, Value, cast, require_column, try_translate
from starling._frames.translate.frame import Frame

HASH_FUNCTION: Final = "dask_partition"
FIRST_PARTITION: Final = Column("(0)", INT64, may_be_null=False)


def hash_partition(keys: Sequence[Value], count: int) -> Value:
    """The partition, of `count`, to which Dask's shuffle sends each row."""

    def partition(*columns: Column) -> Column:
        if pandas_quirks.HASHES_BITS_OF_FLOATS and any(column.kind is Kind.FLOAT for column in columns):
            raise Decline(unsupported_layout(Reason("the partitions of float keys before pandas 3.1", Code.OLD_PANDAS)))
        if any(column.kind is Kind.BOOLEAN and is_arrow(column.dtype) for column in columns):
            # Unlike other booleans, Dask does not hash them as floats.
            raise Decline(unsupported_layout("the partitions of Arrow's booleans"))
        return _integer(f"{HASH_FUNCTION}({count}, {', '.join(map(_hash_argument, columns))})")

    return try_translate(partition, *keys)


def _hash_argument(key: Column) -> str:
    if key.kind is Kind.STRING:
        return key.sql
    if key.kind is Kind.DATE and pandas_quirks.HASHES_DATES_AS_DAYS:
        return f"CAST(CAST({key.sql} AS INT) AS BIGINT)"
    if key.kind is Kind.DATE:
        return f"CAST({key.sql} AS VARCHAR)"
    if key.kind is Kind.TIMESTAMP:
        return f"arrow_cast({key.sql}, 'Int64')"
    if key.kind is not Kind.CATEGORY:
        return cast(key, FLOAT64).sql
    *present, missing = (f"CAST({item} AS BIGINT UNSIGNED)" for item in _category_hashes(key.dtype))
    cases = " ".join(f"WHEN {code} THEN {item}" for code, item in enumerate(present))
    return f"(CASE {key.sql} {cases} ELSE {missing} END)"


def _category_hashes(dtype: pd.CategoricalDtype) -> Any:
    """The hash of each category, and then that of a missing value."""
    values = pd.Series(pd.Categorical.from_codes([*range(len(dtype.categories)), -1], dtype=dtype))
    if pd.api.types.is_numeric_dtype(dtype.categories):
        values = values.astype(np.float64)
    return pd.util.hash_pandas_object(values, index=False)


def merge_partitions(partition: Value, count: int, new_count: int) -> Value:
    """Each row's new partition number after Dask has concatenated adjacent partitions."""

    def merged(column: Column) -> Column:
        return range_number(column, partition_boundaries(new_count, count))

    return partition if new_count == count else try_translate(merged, partition)


def range_number(number: Column, boundaries: Sequence[int]) -> Column:
    """The index of the range that has each number. The boundaries begin with 0, and end with the count of all numbers.

    Dask's ranges are equal up to rounding, so a formula with a few exceptions stays short for any number of them.
    """
    count, total = len(boundaries) - 1, boundaries[-1]
    if count == 1:
        return FIRST_PARTITION
    exceptions = " ".join(
        f"WHEN {item} THEN {index}"
        for index, bounds in enumerate(itertools.pairwise(boundaries))
        for item in range(*bounds)
        if (item * count + count - 1) // total != index
    )
    formula = number.sql if count == total else f"(({number.sql} * {count} + {count - 1}) / {total})"
    return _integer(f"(CASE {number.sql} {exceptions} ELSE {formula} END)" if exceptions else formula)


def row_number(frame: Frame, within: Sequence[Value | None]) -> Value:
    """A zero-based `row_number()`, partitioned by `within`. It must be materialized in a CTE before another filter is
    applied."""

    def number(*groups: Column) -> Column:
        window = f"PARTITION BY {', '.join(item.sql for item in groups)} " if groups else ""
        return _integer(f"(CAST(row_number() OVER ({window}{frame.order_clause()}) AS BIGINT) - 1)")

    return try_translate(number, *filter(None, within))


def position(frame: Frame) -> Value:
    """An integer that grows with the order of the rows. It may be a :func:`row_number`."""
    key, *others = frame.order
    is_enough = not others and key.is_ascending and isinstance(key.value, Column) and key.value.dtype is INT64
    return key.value if is_enough and not require_column(key.value).may_be_null else row_number(frame, ())


def _integer(text: str) -> Column:
    return Column(text, INT64, may_be_null=False)
