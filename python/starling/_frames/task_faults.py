"""Works around bugs in Dask's tasks that the engine does not have, so that both executors give pandas' result."""

from __future__ import annotations

from functools import partial
from numbers import Number
from typing import Any

import pandas as pd

from starling._dask_compat.expressions import GroupByBase, NLargest, NUnique, chunk_meta, plain_column_projection
from starling._dask_compat.frames import concat_partitions
from starling._frames.expressions import Expr, as_list, is_expr, operation_of, options_of
from starling._frames.task_order import TOP_K_ENDS, TopK, is_pandas, may_adjust
from starling._protocol.portable_functions import PortableFunction


@PortableFunction
def _distinct_pairs(chunks: list[Any], **_: Any) -> Any:
    pairs = concat_partitions(chunks)
    return pairs[~pairs.reset_index(allow_duplicates=True).duplicated().to_numpy()]


class NUniqueWithMissingKeys(NUnique):  # type: ignore[misc]
    @staticmethod
    @PortableFunction
    def chunk(rows: Any, *by: Any, name: Any, **_: Any) -> Any:
        keys = [key if isinstance(key, pd.Series) else rows[key] for key in by]
        pairs = (rows if rows.ndim == 1 else rows[name]).to_frame(name).set_index(keys)
        return pairs[~pairs.reset_index(allow_duplicates=True).duplicated().to_numpy()]

    # A function defined here under the name `combine` would be mistaken by Dask for a bound method.
    combine = staticmethod(_distinct_pairs)

    @staticmethod
    @PortableFunction
    def aggregate(chunks: list[Any], levels: Any, name: Any) -> Any:
        return concat_partitions(chunks).groupby(level=levels, observed=True, dropna=False)[name].nunique()


@PortableFunction
def _with_level_aliases(numbers: list[Any], combine: Any, chunks: list[Any], *args: Any, **kwargs: Any) -> Any:
    aliases = {number: f"__level {number}__" for number in numbers}
    groups = combine([chunk.rename_axis(index=aliases) for chunk in chunks], *args, **kwargs)
    return groups.rename_axis(index={alias: number for number, alias in aliases.items()})


def _numbered_levels(expr: Expr) -> list[Any]:
    """Dask combines partial groups by the positions of their levels, which pandas takes for the names of these."""
    if not isinstance(expr, GroupByBase) or operation_of(expr) in ("groupby.Cov", "groupby.Corr"):
        return []
    names = [key.name if is_expr(key) and key.ndim == 1 else key for key in expr.by]
    if operation_of(expr) == "groupby.ValueCounts":
        names += expr.frame.columns if expr.frame.ndim == 1 else [expr.operand("_slice")]
    numbers = [name for name in names if isinstance(name, Number)]
    return numbers if numbers and names[1:] and is_pandas(expr.frame) and may_adjust(expr, "numbered keys") else []


def grouping_meta(by_dask: Any, expr: Expr) -> Any:
    if not (numbers := _numbered_levels(expr)):
        return by_dask(expr)
    return _with_level_aliases(numbers, expr.aggregate, [chunk_meta(expr)], **expr.aggregate_kwargs).iloc[:0]


def lower_numbered_keys(lower: Any, expr: Expr) -> Expr:
    step = lowered = lower(expr)
    if not (numbers := _numbered_levels(expr)):
        return lowered
    while "aggregate" not in options_of(step):
        step = step.frame
    names = options_of(step).keys() & {"combine", "aggregate"}
    functions = {name: partial(_with_level_aliases, numbers, step.operand(name)) for name in names}
    return lowered.substitute(step, step.substitute_parameters(functions))


def lower_grouping(lower: Any, expr: Expr) -> Expr:
    """By default Dask's `mean` and `var` keep missing keys, and its `nunique` drops them despite `dropna=False`."""
    operation = operation_of(expr)
    if (
        operation in ("groupby.Mean", "groupby.Var")
        and may_adjust(expr, "missing group keys")
        and expr.operand("dropna") is None
    ):
        return lower(expr.substitute_parameters({"dropna": True}))
    keeps_missing = operation == "groupby.NUnique" and options_of(expr).get("dropna") is False
    if keeps_missing and is_pandas(expr) and may_adjust(expr, "missing nunique keys"):
        columns = set(expr.frame.columns) - {expr.operand("_slice")}
        if all(key.ndim == 1 if is_expr(key) else key in columns for key in expr.by):
            return lower(NUniqueWithMissingKeys(*expr.operands))
    return lower(expr)


def median_partitions(by_dask: Any, median: Expr) -> int:
    """Dask divides the number by `split_every`, even to 0, and even if no shuffle by columns then gives that many. It
    computes only the first partitions."""
    count, inputs = by_dask(median), median.frame.npartitions
    is_right = count == inputs or (count and median.need_to_shuffle and not any(map(is_expr, median.by)))
    return int(count if is_right or not may_adjust(median, "partitions of a median") else inputs)


def simplify_sort(simplify_up: Any, sort: Expr, parent: Expr, dependents: Any) -> Expr:
    simpler = simplify_up(sort, parent, dependents)
    is_top_k = simpler is not None and operation_of(simpler) in TOP_K_ENDS
    if is_top_k and is_pandas(sort) and may_adjust(sort, "top-k") and sort.na_position == "first":
        return TopK(*simpler.operands, "first", TOP_K_ENDS[operation_of(simpler)])
    return simpler


def simplify_set_index(simplify_up: Any, expr: Expr, parent: Expr, dependents: Any) -> Expr:
    """Dask forgets `drop` when it moves a `head` or `tail` before the sort."""
    simpler = simplify_up(expr, parent, dependents)
    is_moved = (
        simpler is not None and operation_of(parent) in ("Head", "Tail") and may_adjust(expr, "top-k of set_index")
    )
    return simpler.substitute_parameters({"drop": expr.operand("drop")}) if is_moved else simpler


def simplify_reduction(simplify_up: Any, expr: Expr, parent: Expr, dependents: Any) -> Expr:
    """Dask drops the keys of a top-k if the program selects other columns of it."""
    is_projected = isinstance(expr, NLargest) and operation_of(parent) == "Projection"
    if is_projected and may_adjust(expr, "top-k projection") and expr.operand("_columns") is not None:
        return plain_column_projection(expr, parent, dependents, as_list(expr.operand("_columns")))
    return simplify_up(expr, parent, dependents)


def resample_divisions(find_divisions: Any, expr: Expr) -> tuple[tuple[Any, ...], tuple[Any, ...]]:
    """The divisions of the input and of the result. If the times end on the last day of a week, month, quarter or year,
    Dask's result lacks its last division, or has an earlier one. Its tasks then lose that bin, or raise."""
    inputs, outputs = find_divisions(expr)
    options = options_of(expr)
    has_arguments = any(value is not None for value in (options.get("kwargs") or {}).values())
    offset = pd.tseries.frequencies.to_offset(options["rule"])
    may_lose_bin = len(inputs) == 1 or pd.Grouper(freq=offset).closed == "right"
    if has_arguments or not is_pandas(expr) or offset.n != 1 or not may_lose_bin:
        return inputs, outputs
    last = pd.Series(0, [expr.frame.divisions[-1]]).resample(offset).count().index[0]
    if (len(inputs) == len(outputs) > 1 and outputs[-1] == last) or not may_adjust(expr, "last bin of resample"):
        return inputs, outputs
    inputs = inputs if len(inputs) > 1 else inputs * 2
    return inputs, (*outputs[: len(inputs) - 1], last)
