"""Sends the divisions of a large sort once. Dask puts them into the task of every source."""

from __future__ import annotations

from typing import Any, Final

from dask.delayed import delayed

from starling._dask_compat.expressions import DelayedExpr, SetPartitionsPreSetIndex, is_missing
from starling._dask_compat.releases import schedules_expressions
from starling._frames.checks.self_checks import find_signature_change
from starling._frames.expressions import Expr, is_expr, walk

_DIVISIONS_MIN: Final = 2048
"""Fewer divisions take less space than the rest of a task."""


def share_divisions(lower: Any, sort: Expr) -> Expr:
    lowered = lower(sort)
    has_changed = any(map(find_signature_change, ("_SetPartitionsPreSetIndex", "_DelayedExpr")))
    if has_changed or is_missing(DelayedExpr) or not schedules_expressions():
        return lowered
    for expr in walk([lowered], {sort.frame._name}):
        divisions = expr.operand("new_divisions") if isinstance(expr, SetPartitionsPreSetIndex) else ()
        if not is_expr(divisions) and len(divisions) >= _DIVISIONS_MIN:
            shared = DelayedExpr(delayed(divisions, pure=True, traverse=False))
            return lowered.substitute(expr, expr.substitute_parameters({"new_divisions": shared}))
    return lowered
