"""The dtype of a part of times, such as `dt.month`. pandas gives integers, but floats in the partitions with NaT.

A column of the engine has one dtype, so queries check that Dask's result has the same. See `unmatched_checks`.
"""

from __future__ import annotations

import contextlib
from typing import Final

from starling._dask_compat.expressions import Elemwise
from starling._frames.decline import Decline, require, unsupported_layout
from starling._frames.dtypes import FLOAT64
from starling._frames.expressions import Expr, ndim_of, operation_of, walk
from starling._frames.translate import accessors, operators
from starling._frames.translate.column import Column, cast_to, require_column
from starling._frames.translate.frame import Frame
from starling._frames.translate.rules.aggregates import GROUPINGS
from starling._frames.translate.translator import Translator

_TESTS: Final = {*map(str.upper, operators.COMPARISONS), "Between", "Isin", "IsNa", "NotNull"}
"""The tests that give the same result for integers and floats."""
_FILTERS: Final = ("Filter", "Query", "DropnaFrame", "DropnaSeries")


def date_part(translate: Translator, expr: Expr, frame: Frame, times: Column) -> Column:
    """Assumes that no time is NaT, and registers a query that checks it."""
    part = accessors.date_part(expr.attr, times)
    if part.has_fixed_dtype:
        return part
    # Its tasks find the dtype without another query.
    require(not translate.python_steps.producer(frame, times), f"dt.{expr.attr} of times that may be missing")
    check, times_id = translate.ctes.new_name("gaps"), f"times of {expr.frame._name}"
    if times_id in translate.findings.fully_matched:
        translate.unmatched_checks[check] = times_id, "SELECT 1 AS one"
        if frame.partition:
            translate.float_parts[check] = expr, frame, times
        return Column(cast_to(f"{part.sql} /* {check} */", FLOAT64), FLOAT64)
    select = f"SELECT count(*) AS n {frame.from_clause()} HAVING count(*) = count({times.sql})"
    translate.unmatched_checks[check] = times_id, select
    return Column(f"({part.sql} /* {check} */)", part.dtype, may_be_null=False)


def check_float_parts(translate: Translator, root: Expr, names: set[str], shows_partitions: bool) -> None:
    """Registers the checks that Dask's tasks give floats too, for the parts with NaT in the fragment of `root`.
    Declines if one has failed."""
    for check in sorted(names & translate.float_parts.keys()):
        expr, frame, times = translate.float_parts[check]
        if (filters := _later_filters(translate, expr, frame, root, shows_partitions)) is None:
            continue
        check_id = f"floats of {expr._name} in {root._name}"
        require(
            check_id not in translate.findings.fully_matched,
            unsupported_layout("parts of times that are floats only in the partitions with NaT"),
        )
        # Floats in one partition suffice if Dask concatenates some of its rows or groups with those of the others.
        kept = f"count(CASE WHEN {' AND '.join(['TRUE', *filters])} THEN {times.sql} END) AS kept"
        partition = require_column(translate.source_partition(frame)).sql
        counts = f"SELECT count(*) > count({times.sql}) AS has_nat, {kept} {frame.from_clause()} GROUP BY {partition}"
        select = f"SELECT count(*) FROM ({counts}) AS counts HAVING bool_and(has_nat) OR bool_or(has_nat AND kept > 0)"
        # Each fragment has a check of its own.
        translate.unmatched_checks[f"{check} {root._name}"] = check_id, select
        names.add(f"{check} {root._name}")


def _later_filters(
    translate: Translator, part: Expr, rows: Frame, root: Expr, shows_partitions: bool
) -> list[str] | None:
    """Conditions under which a row reaches the point where Dask concatenates the partitions. None if the part is only
    compared."""
    partitioned, filters, is_concatenated = {part._name}, list[str](), False
    for expr in walk([root], {part._name}):
        operation = operation_of(expr)
        if operation in _TESTS or partitioned.isdisjoint(item._name for item in expr.dependencies()):
            continue
        is_grouping, frame = operation in (*GROUPINGS, "ValueCounts"), None
        with contextlib.suppress(Decline):
            frame = translate(expr) if is_grouping or operation in _FILTERS else None
        if not ndim_of(expr) or (is_grouping and frame and frame.partition is None):
            is_concatenated = True
            continue
        if frame and rows.includes(frame) and not translate.python_steps.steps:
            filters += frame.filters[len(rows.filters) :]
        elif not (is_grouping or isinstance(expr, Elemwise)):
            return ["FALSE"]
        partitioned.add(expr._name)
    if root._name in partitioned and shows_partitions:
        return ["FALSE"]
    return list(dict.fromkeys(filters)) if is_concatenated or root._name in partitioned else None
