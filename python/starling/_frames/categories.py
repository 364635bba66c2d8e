"""Finds the unknown categories of a persisted frame in its partitions.

If all partitions agree, the column is translated as if Dask knew its categories. Otherwise a result's categories are
the union of those of the partitions that contribute to it, in their order. That is only predictable for groups that
all partitions contribute to, so every other use of such a column is declined.
"""

from __future__ import annotations

import weakref
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final, NamedTuple

import pandas as pd

from starling._frames.by_value import pickled_by_value
from starling._frames.column import Column, Value, require_column
from starling._frames.convert import MetaMismatch
from starling._frames.decline import UnsupportedColumn, require
from starling._frames.dtypes import Dtype, dtypes_of, has_unknown_categories, kind_of, labels_of, same_dtype
from starling._frames.expressions import Expr, operation_of
from starling._frames.frame import Frame
from starling._frames.translator import Translator
from starling.future import Future

_CATEGORIES_MAX: Final = 2_000_000
"""For a column, summed over the partitions. The client receives them all."""
_PRIORITY: Final = 2**20
"""Planning waits for these tasks, so they run ahead of queued ones."""
_MIXED: Final = "categories that differ between partitions"


class Categories(NamedTuple):
    dtype: Dtype
    """With the categories of all partitions that have rows."""
    is_uniform: bool
    has_missing: bool


@dataclass(frozen=True, kw_only=True)
class MixedCategories(UnsupportedColumn):
    """A column whose categories differ between partitions. Only :func:`merge_key_categories` may use its codes."""

    codes: Column
    relation: str | None


_cache: Final[weakref.WeakKeyDictionary[Future, dict[str, dict[Any, Categories]]]] = weakref.WeakKeyDictionary()
"""By a frame's first partition, whose lifetime bounds the entry, and by the frame's name."""


def find_categories(translate: Translator, expr: Expr, futures: Sequence[Future]) -> dict[Any, Categories]:
    """The categories of the frame's columns, by label. They take a round of tasks, so this is empty until a result has
    needed one of the columns, and if planning must not wait."""
    known = _cache.get(futures[0], {})
    if expr._name in known or not translate.has_fallen_back(_request(expr)):
        return known.get(expr._name, {})
    if not translate.inspector.may_run_tasks:
        return {}
    client = futures[0].client
    labels = [label for label, dtype in expr._meta.dtypes.items() if has_unknown_categories(dtype)]
    count_max = _CATEGORIES_MAX // len(futures)
    tasks = [client.submit(_describe, it, labels, count_max, pure=False, priority=_PRIORITY) for it in futures]
    if any(task.exception() for task in tasks):
        return {}
    by_column = zip(labels, zip(*client.gather(tasks), strict=True), strict=True)
    found = {label: categories for label, partitions in by_column if (categories := _combine(partitions))}
    _cache[futures[0]] = known | {expr._name: found}
    return found


def _request(expr: Expr) -> str:
    return f"categories of {expr._name}"


@pickled_by_value
def _describe(partition: Any, labels: list[Any], count_max: int) -> list[tuple[Dtype, int, int] | None]:
    """For each column with strings as its categories: its dtype, and the numbers of its rows and its values."""

    def describe(column: Any) -> tuple[Dtype, int, int] | None:
        categories = getattr(getattr(column, "dtype", None), "categories", None)
        if categories is None or len(categories) > count_max or categories.inferred_type not in ("string", "empty"):
            return None
        return column.dtype, len(column), int(column.count())

    return [describe(partition.get(label) if isinstance(partition, pd.DataFrame) else None) for label in labels]


def _combine(partitions: Sequence[Any]) -> Categories | None:
    if any(item is None for item in partitions):
        return None
    dtypes, has_missing = [dtype for dtype, _, _ in partitions], any(rows > values for _, rows, values in partitions)
    if len({(str(dtype.categories.dtype), dtype.ordered) for dtype in dtypes}) > 1:
        return None
    if all(same_dtype(dtype, dtypes[0]) for dtype in dtypes):
        return Categories(dtypes[0], True, has_missing) if kind_of(dtypes[0]) else None
    # A partition without values would not contribute to groups, and Dask cannot unite ordered categories.
    if dtypes[0].ordered or any(rows and not values for _, rows, values in partitions):
        return None
    indexes = [dtype.categories for dtype, rows, _ in partitions if rows]
    return (
        Categories(pd.CategoricalDtype(indexes[0].append(indexes[1:]).unique()), False, has_missing)
        if indexes
        else None
    )


@pickled_by_value
def unite_categories(partition: Any, dtypes: Mapping[Any, Dtype]) -> Any:
    """Gives these columns of a partition the categories of all partitions."""
    partition = partition.copy(deep=False)
    for label, dtype in dtypes.items():
        if len(partition) and not partition[label].cat.categories.isin(dtype.categories).all():
            raise MetaMismatch(f"the categories of {label!r} have changed")
        partition[label] = partition[label].cat.set_categories(dtype.categories)
    return partition


def mark_categories(expr: Expr, frame: Frame, found: Mapping[Any, Categories]) -> Frame:
    """Completes the scan of a persisted frame, whose fields have the dtypes from :func:`find_categories`."""

    def mark(label: Any, dtype: Dtype, value: Value) -> Value:
        if label in found:
            codes = replace(require_column(value), may_be_null=found[label].has_missing)
            mixed = MixedCategories(_MIXED, has_no_fallback=True, codes=codes, relation=frame.relation)
            return codes if found[label].is_uniform else mixed
        if expr.ndim == 2 and has_unknown_categories(dtype):
            return UnsupportedColumn("unknown categories", fallback_input=_request(expr), has_no_fallback=True)
        return value

    return replace(frame, columns=tuple(map(mark, labels_of(expr._meta), dtypes_of(expr._meta), frame.columns)))


def merge_key_categories(expr: Expr, rows: Frame, keys: Sequence[Value], is_shuffled: bool) -> list[Column]:
    """The keys of a grouping. If their categories differ between partitions, each partition must have a group, and Dask
    must concatenate them all."""
    mixed = [key for key in keys if isinstance(key, MixedCategories)]
    columns = [key.codes if isinstance(key, MixedCategories) else require_column(key) for key in keys]
    if mixed:
        keeps_rows = expr.operand("dropna") is False or len(keys) == 1 or not any(it.may_be_missing for it in columns)
        has_all_rows = not rows.filters and all(key.relation == rows.relation for key in mixed)
        # `nunique` also takes the categories of empty partitions.
        require(keeps_rows and has_all_rows and operation_of(expr) != "groupby.NUnique" and not is_shuffled, _MIXED)
    return columns
