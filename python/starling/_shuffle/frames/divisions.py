"""Makes the divisions of a large sort one shared value in the graph. Dask puts them into the task of every source."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from dask.delayed import delayed

from starling._dask_compat.expressions import DelayedExpr, SetPartitionsPreSetIndex, is_missing
from starling._dask_compat.releases import schedules_expressions
from starling._dask_compat.switches import Switch
from starling._frames.checks.self_checks import find_signature_change
from starling._frames.expressions import Expr, is_expr, walk

_DIVISIONS_MIN: Final = 2048
"""Fewer divisions take less space than the rest of a task."""


def share_divisions(original: Callable[[Expr], Expr], sort: Expr) -> Expr:
    """Wraps the lowering of `sort_values` and `set_index`."""
    lowered = original(sort)
    if Switch.USE_EXCHANGES.is_off():
        return lowered
    has_dask_changed = find_signature_change("_SetPartitionsPreSetIndex") or find_signature_change("_DelayedExpr")
    if has_dask_changed or is_missing(DelayedExpr) or not schedules_expressions():
        return lowered
    for expr in walk([lowered], stop_at={sort.frame._name}):
        # This is the step that looks up the target of each row in the divisions.
        if not isinstance(expr, SetPartitionsPreSetIndex):
            continue
        divisions = expr.operand("new_divisions")
        if not is_expr(divisions) and len(divisions) >= _DIVISIONS_MIN:
            shared = DelayedExpr(delayed(divisions, pure=True, traverse=False))
            replacement = expr.substitute_parameters({"new_divisions": shared})
            return lowered.substitute(expr, replacement)
    return lowered
