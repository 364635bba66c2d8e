"""Traverses, rewrites and inspects Dask's expressions without starting a computation."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any, Final, TypeAlias

from starling._dask_compat.expressions import (
    AnyExpr,
    Blockwise,
    ExprSequence,
    FinalizeCompute,
    FrameExpr,
    FusedIO,
    Repartition,
    optimize_until,
    would_fuse,
)
from starling._frames.checks.self_checks import operation_of_class
from starling._frames.decline import require

Expr: TypeAlias = Any

REDUCTIONS: Final = ("Sum", "Mean", "Min", "Max", "Count", "Var", "Any", "All")
_SAMPLING: Final = {"SortValues", "SetIndex", "SetPartition", "RepartitionSize"}
"""Operations that must compute their input to find their divisions."""
_UNBOUNDED: Final = 2**31


def is_expr(value: object) -> bool:
    return isinstance(value, AnyExpr)


def is_frame_expr(value: object) -> bool:
    return isinstance(value, FrameExpr)


def operation_of(expr: Expr) -> str:
    """The class name, like `Merge` or `groupby.Sum`. Other libraries' classes are qualified, and match no rule."""
    return operation_of_class(expr.__class__)


def options_of(expr: Expr) -> dict[str, Any]:
    """The named operands. An expression's attributes may be columns or methods of the same names."""
    return dict(zip(expr._parameters, expr.operands, strict=False))


def ndim_of(expr: Expr) -> int:
    return 0 if operation_of(expr) in ("_DelayedExpr", "DelayedsExpr") else int(getattr(expr, "ndim", 0))


def delayed_value(expr: Expr) -> Any:
    """The value of a `_DelayedExpr`. Declines if a task computes it."""
    nodes = list(expr.obj.dask.values())
    require(len(nodes) == 1 and hasattr(nodes[0], "value"), "an argument that tasks compute")
    return nodes[0].value


def as_list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]


def walk(roots: Iterable[Expr], stop_at: Collection[str] = ()) -> Iterator[Expr]:
    """Yields each expression once, in post-order. Does not descend into the expressions named in `stop_at`."""
    seen: set[str] = set()
    stack = [(root, False) for root in roots]
    while stack:
        expr, is_expanded = stack.pop()
        if is_expanded:
            yield expr
        elif expr._name not in seen:
            seen.add(expr._name)
            stack.append((expr, True))
            stack += [] if expr._name in stop_at else [(item, False) for item in expr.dependencies()]


def substitute(roots: list[Expr], replacements: Mapping[str, Expr]) -> list[Expr]:
    """Rewrites the roots, replacing subexpressions by name."""
    rewritten = dict(replacements)
    for expr in walk(roots, replacements):
        if expr._name not in rewritten and any(item._name in rewritten for item in expr.dependencies()):
            rewritten[expr._name] = type(expr)(
                *(rewritten.get(it._name, it) if is_expr(it) else it for it in expr.operands)
            )
    return [rewritten.get(root._name, root) for root in roots]


def optimize_logical(roots: list[Expr], is_result: bool) -> list[Expr]:
    """Runs Dask's optimizer up to its `tuned-logical` stage, which fuses file reads, chooses `split_out`, and pushes
    down filters."""
    sequence = ExprSequence(*roots)
    optimized = optimize_until(FinalizeCompute(sequence) if is_result else sequence, "tuned-logical").operands
    return without_gathering(optimized) if is_result else list(optimized)


def in_one_partition(expr: Expr) -> Expr:
    """The reduction of a frame has only one, and Dask raises if it must find its divisions among mixed labels."""
    is_whole = not ndim_of(expr) or (operation_of(expr) in REDUCTIONS and expr.frame.ndim == 2)
    return expr if is_whole else Repartition(expr, 1)


def without_gathering(results: list[Expr]) -> list[Expr]:
    """Removes a last `repartition` to one partition, which Dask adds to each result anyway. Two of them can make it
    fail, if the sample of a `set_index` gives fewer partitions than its input has."""
    return [root.frame if _is_repartition_to_one(root) else root for root in results]


def _is_repartition_to_one(expr: Expr) -> bool:
    return operation_of(expr) == "Repartition" and expr.operand("new_partitions") == 1


def pin_reads(exprs: Iterable[Expr]) -> dict[str, Expr]:
    """Replacements that freeze the partitioning of Parquet reads. Otherwise Dask would fuse files if a subplan reads
    fewer columns."""
    reads = (expr for expr in exprs if operation_of(expr).startswith("ReadParquet"))
    return {read._name: FusedIO(read) for read in reads if read.npartitions > 1 and not would_fuse(read)}


def is_sampled(expr: Expr) -> bool:
    """True for a sort whose divisions Dask chooses by sampling."""
    return operation_of(expr) in ("SortValues", "SetIndex") and partition_bound(expr) > 1


def divisions_of(expr: Expr) -> tuple[Any, ...] | None:
    """The divisions, or None if finding them requires a computation."""
    for item in walk([expr]):
        operation = operation_of(item)
        if operation in _SAMPLING or (operation == "Repartition" and item.operand("partition_size") is not None):
            return None
    return tuple(expr.divisions)


def partition_bound(expr: Expr) -> int:
    """The number of partitions, or an upper bound if the exact number requires a computation."""
    if divisions_of(expr) is not None:
        return int(expr.npartitions)
    bounds: dict[str, int] = {}
    for item in walk([expr]):
        inputs, options = [bounds[it._name] for it in item.dependencies()], options_of(item)
        if not inputs:
            bounds[item._name] = getattr(item, "npartitions", 1)
        elif _is_repartition_to_one(item):
            bounds[item._name] = 1
        elif isinstance(item, Blockwise):
            bounds[item._name] = max(inputs)
        elif operation_of(item) in ("SortValues", "SetIndex") and options.get("user_divisions") is None:
            bounds[item._name] = options["npartitions"] or max(inputs)
        else:
            bounds[item._name] = _UNBOUNDED
    return bounds[expr._name]
