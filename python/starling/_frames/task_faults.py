"""Corrects faults of Dask that the engine does not have, so that both executors give pandas' result."""

from __future__ import annotations

from typing import Any

import pandas as pd
from dask.dataframe.core import _concat
from dask.dataframe.dask_expr._expr import plain_column_projection
from dask.dataframe.dask_expr._groupby import NUnique
from dask.dataframe.dask_expr._reductions import NLargest

from starling._frames.expressions import Expr, as_list, is_expr, operation_of
from starling._frames.task_order import TOP_K_ENDS, TopK, is_pandas


class NUniqueWithMissingKeys(NUnique):  # type: ignore[misc]
    @staticmethod
    def chunk(rows: Any, *by: Any, name: Any, **_: Any) -> Any:
        keys = [key if isinstance(key, pd.Series) else rows[key] for key in by]
        pairs = (rows if rows.ndim == 1 else rows[name]).to_frame(name).set_index(keys)
        return pairs[~pairs.reset_index(allow_duplicates=True).duplicated().to_numpy()]

    @classmethod
    def combine(cls, chunks: list[Any], **_: Any) -> Any:
        pairs = _concat(chunks)
        return pairs[~pairs.reset_index(allow_duplicates=True).duplicated().to_numpy()]

    @staticmethod
    def aggregate(chunks: list[Any], levels: Any, name: Any) -> Any:
        return _concat(chunks).groupby(level=levels, observed=True, dropna=False)[name].nunique()


def lower_grouping(lower: Any, expr: Expr) -> Expr:
    """By default Dask's `mean` and `var` keep missing keys, and its `nunique` drops them despite `dropna=False`."""
    operation = operation_of(expr)
    if operation in ("groupby.Mean", "groupby.Var") and expr.operand("dropna") is None:
        return lower(expr.substitute_parameters({"dropna": True}))
    if operation == "groupby.NUnique" and expr.operand("dropna") is False and is_pandas(expr):
        columns = set(expr.frame.columns) - {expr._slice}
        if all(key.ndim == 1 if is_expr(key) else key in columns for key in expr.by):
            return lower(NUniqueWithMissingKeys(*expr.operands))
    return lower(expr)


def simplify_sort(simplify_up: Any, sort: Expr, parent: Expr, dependents: Any) -> Expr:
    simpler = simplify_up(sort, parent, dependents)
    if simpler is not None and operation_of(simpler) in TOP_K_ENDS and sort.na_position == "first" and is_pandas(sort):
        return TopK(*simpler.operands, "first", TOP_K_ENDS[operation_of(simpler)])
    return simpler


def simplify_set_index(simplify_up: Any, expr: Expr, parent: Expr, dependents: Any) -> Expr:
    """Dask forgets `drop` when it moves a `head` or `tail` before the sort."""
    simpler = simplify_up(expr, parent, dependents)
    is_moved = simpler is not None and operation_of(parent) in ("Head", "Tail")
    return simpler.substitute_parameters({"drop": expr.operand("drop")}) if is_moved else simpler


def simplify_reduction(simplify_up: Any, expr: Expr, parent: Expr, dependents: Any) -> Expr:
    """Dask drops the keys of a top-k if the program selects other columns of it."""
    if isinstance(expr, NLargest) and expr._columns is not None and operation_of(parent) == "Projection":
        return plain_column_projection(expr, parent, dependents, as_list(expr._columns))
    return simplify_up(expr, parent, dependents)
