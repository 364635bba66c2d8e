"""Makes the row order of Python tasks deterministic where Dask leaves it unspecified, so the engine can match it.

Groups are sorted by their keys within each partition, and sorts of several partitions are stable. A sort of
one partition stays as it is, since it equals that of pandas.
"""

from __future__ import annotations

from operator import methodcaller
from typing import Any, ClassVar, Final

import numpy as np
import pandas as pd
from pandas.api.types import is_object_dtype
from toolz import compose_left  # type: ignore[import-untyped]

from starling._core.journal_hooks import PlanVersion, has_plan
from starling._dask_compat.expressions import (
    Blockwise,
    Chunk,
    GroupByBase,
    NFirst,
    SetPartitionsPreSetIndex,
    SortIndexBlockwise,
    TreeReduce,
)
from starling._dask_compat.expressions_known import SIGNATURES
from starling._dask_compat.frames import concat_partitions
from starling._frames.checks.self_checks import find_change, find_signature_change
from starling._frames.dtypes import INT64, Dtype, has_unknown_categories, index_dtypes, is_narrow_integer, kind_of
from starling._frames.expressions import Expr, operation_of, options_of, walk
from starling._protocol.portable_functions import PortableFunction

_STABLE: Final = {"kind": "stable"}
TOP_K_ENDS: Final = {"NFirst": "head", "NLast": "tail"}


class SortIndex(SortIndexBlockwise):  # type: ignore[misc]
    _kwargs: ClassVar = _STABLE


class SortGroups(Blockwise):  # type: ignore[misc]
    _parameters: ClassVar = ["frame", "example"]
    _preserves_partitioning_information = _is_length_preserving = True

    @property
    def _meta(self) -> Any:
        return self.example

    @staticmethod
    @PortableFunction
    def operation(groups: Any, example: Any) -> Any:
        if example.ndim == 1 and example.name is None:
            # Dask's shuffle gives an unnamed series the name NaN.
            groups = groups.rename(None)
        try:
            return _sort_groups(groups, index_dtypes(example.index))
        except TypeError:
            # The keys have mixed types, whatever `meta` says.
            return groups


class SortTypedGroups(SortGroups):
    """For keys that are objects in `meta`. The groups are sorted if pandas has given the keys other dtypes."""

    @staticmethod
    @PortableFunction
    def operation(groups: Any, example: Any) -> Any:
        if example.ndim == 1 and example.name is None:
            groups = groups.rename(None)
        if groups.index.nlevels != example.index.nlevels or any(map(is_object_dtype, index_dtypes(groups.index))):
            return groups
        return _sort_groups(groups, index_dtypes(example.index))


class UnnamedGroups(SortGroups):
    """Only removes the name that the shuffle has given to groups that stay unsorted."""

    @staticmethod
    @PortableFunction
    def operation(groups: Any, example: Any) -> Any:
        return groups.rename(None)


@PortableFunction
def _sort_groups(groups: Any, dtypes: list[Dtype]) -> Any:
    index = groups.index
    if isinstance(index, pd.CategoricalIndex):
        # `sort_index` leaves a missing key first if the others are in order.
        return groups.take(np.lexsort((index.codes, index.codes < 0)))
    if index.nlevels == 1:
        return groups.set_axis(_restore_width(index, dtypes[0])).sort_index()
    # `sort_index` would put NaT first.
    levels, codes, ranks = [], [], []
    for level, old_codes, dtype in zip(index.levels, index.codes, dtypes, strict=True):
        values, order = _restore_width(level, dtype).sort_values(return_indexer=True)
        levels.append(values)
        ranks.append(np.append(np.argsort(order), len(order))[old_codes])
        codes.append(np.where(old_codes < 0, -1, ranks[-1]))
    index = pd.MultiIndex(levels, codes, names=index.names, verify_integrity=False)
    return groups.set_axis(index).take(np.lexsort(ranks[::-1]))


@PortableFunction
def _restore_width(keys: pd.Index, dtype: Dtype) -> pd.Index:
    """Restores the dtype of narrow integer keys, which pandas turns into an `int64` RangeIndex if they are evenly
    spaced."""
    if keys.dtype != INT64 or not is_narrow_integer(dtype):
        return keys
    # Dask's `meta`, which gives the dtype, may be wrong.
    narrow = keys.astype(dtype)
    return narrow if narrow.equals(keys) else keys


class TopK(NFirst):  # type: ignore[misc]
    """The `head` or `tail` of a sort. Unlike Dask's `NFirst` and `NLast`, it respects `na_position`."""

    _parameters: ClassVar = [*SIGNATURES["NFirst"].parameters, "na_position", "end"]

    def _lower(self) -> Expr:
        options = {"by": self.operand("_columns"), "ascending": self.ascending, "na_position": self.na_position}
        options |= _STABLE if self.frame.npartitions > 1 else {}
        select = compose_left(methodcaller("sort_values", **options), methodcaller(self.end, self.n))
        combine, kind = compose_left(concat_partitions, select), type(self)
        chunks = Chunk(self.frame, kind, select, {})
        return TreeReduce(chunks, kind, self._meta, combine, combine, {}, {}, self.split_every)


def lower_reduction(lower: Any, expr: Expr) -> Expr:
    if operation_of(expr) in TOP_K_ENDS and is_pandas(expr) and may_adjust(expr, "top-k"):
        return TopK(*expr.operands, "last", TOP_K_ENDS[operation_of(expr)])._lower()
    if _has_sortable_groups(expr) and may_adjust(expr, "sorted groups"):
        has_objects = any(map(is_object_dtype, index_dtypes(expr._meta.index)))
        return (SortTypedGroups if has_objects else SortGroups)(lower(expr), expr._meta)
    lowered = lower(expr)
    is_shuffled = isinstance(expr, GroupByBase) and operation_of(lowered) == "ShuffleReduce"
    if is_shuffled and type(expr._meta) is pd.Series and expr._meta.name is None and may_adjust(expr, "sorted groups"):
        return UnnamedGroups(lowered, expr._meta)
    return lowered


def _has_sortable_groups(expr: Expr) -> bool:
    """True if there is one row for each group, and the program has not asked for the order of appearance."""
    if not isinstance(expr, GroupByBase) or operation_of(expr) in ("groupby.Head", "groupby.Tail"):
        return False
    return options_of(expr).get("sort", False) is not False and is_pandas(expr) and has_sortable_keys(expr)


def has_sortable_keys(expr: Expr) -> bool:
    """True if tasks sort the groups, provided that the engine supports the real dtypes of the keys."""
    index = expr._meta.index
    levels = len(expr.by) + (operation_of(expr) == "groupby.ValueCounts")
    return index.nlevels == levels and all(map(_may_be_supported, index_dtypes(index)))


def _may_be_supported(dtype: Dtype) -> bool:
    if is_object_dtype(dtype):
        return has_plan(PlanVersion.V1)
    return bool(kind_of(dtype)) or has_unknown_categories(dtype)


def lower_sort(lower: Any, sort: Expr) -> Expr:
    if not is_pandas(sort) or sort.frame.npartitions == 1 or not may_adjust(sort, "stable sort"):
        return lower(sort)
    if sort.operand("sort_function") or sort.operand("sort_function_kwargs"):
        return lower(sort)
    lowered = lower(sort.substitute_parameters({"sort_function_kwargs": _STABLE}))
    if sort.na_position == "first":
        # Dask sends missing values to the last partition, wherever they belong.
        for expr in walk([lowered], {sort.frame._name}):
            if isinstance(expr, SetPartitionsPreSetIndex):
                return lowered.substitute(expr, expr.substitute_parameters({"na_position": "first"}))
    return lowered


def lower_set_index(lower: Any, expr: Expr) -> Expr:
    lowered = lower(expr)
    is_sort = type(lowered) is SortIndexBlockwise and expr.frame.npartitions > 1 and is_pandas(expr)
    if is_sort and may_adjust(expr, "stable index") and expr.operand("npartitions") != 1:
        return SortIndex(lowered.frame)
    return lowered


def may_adjust(expr: Expr, probe: str) -> bool:
    """True if a patch is safe to apply: the expression's class is unchanged, and the patch's probe passes."""
    return not (find_signature_change(operation_of(expr)) or find_change(probe))


def is_pandas(expr: Expr) -> bool:
    return type(expr._meta) in (pd.DataFrame, pd.Series)
