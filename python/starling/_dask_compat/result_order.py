"""Keeps the results of `dask.compute` in the order of its arguments.

Dask merges the collections that have the same optimizer, so that their shared work runs once. It then lists the results
group by group, but returns them as if they were in their original order. The groups stay, and only the keys are sorted.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Any


def optimize_in_order(optimize: Callable[..., Any], finalize: Any, /, *args: Any, **kwargs: Any) -> Any:
    """Wraps `FinalizeCompute.optimize`."""
    from dask.core import flatten

    if not _may_be_reordered(finalize.operands[0]):
        return optimize(finalize, *args, **kwargs)
    # This first step of the optimizer gives each result its key. A later step makes the groups.
    simplified = finalize.simplify()
    ordered_keys = simplified.__dask_keys__()
    optimized = simplified.optimize(*args, **kwargs)
    if Counter(flatten(ordered_keys)) != Counter(flatten(optimized.__dask_keys__())):
        return optimized
    # Dask may share one instance among equal expressions, so the new keys go on a copy.
    ordered = object.__new__(type(optimized))
    vars(ordered).update(vars(optimized), __dask_keys__=lambda: ordered_keys)
    return ordered


def _may_be_reordered(sequence: Any) -> bool:
    """False for fewer than three collections, for those of one kind, and for data frames, which Dask does not group."""
    from dask._expr import HLGExpr, _ExprSequence

    if not isinstance(sequence, _ExprSequence) or len(sequence.operands) < 3:
        return False
    graphs = [operand for operand in sequence.operands if isinstance(operand, HLGExpr)]
    if len(graphs) < len(sequence.operands):
        return bool(graphs)
    # Dask 2025.4 also groups by the function that assembles a result.
    kinds = {(id(graph.low_level_optimizer), id(graph.postcompute and graph.postcompute[0])) for graph in graphs}
    return len(kinds) > 1
