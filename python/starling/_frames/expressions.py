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
    optimize_until,
    would_fuse,
)
from starling._frames.self_checks import operation_of_class

Expr: TypeAlias = Any

_SAMPLING: Final = {"SortValues", "SetIndex", "SetPartition", "RepartitionSize"}
"""These compute their input to find their divisions."""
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


def as_list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]


def walk(roots: Iterable[Expr], stop_at: Collection[str] = ()) -> Iterator[Expr]:
    """Each expression once, after its inputs. The inputs of those named in `stop_at` are left out."""
    seen: set[str] = set()
    stack = [(root, False) for root in roots]
    while stack:
        expr, is_expanded = stack.pop()
        if is_expanded:
            yield expr
        elif expr._name not in seen:
            seen.add(expr._name)
            stack.append((expr, True))
            stack += [] if expr._name in stop_at else [(each, False) for each in expr.dependencies()]


def substitute(roots: list[Expr], replacements: Mapping[str, Expr]) -> list[Expr]:
    """The roots, with other expressions in place of those of these names."""
    new = dict(replacements)
    for expr in walk(roots, replacements):
        if expr._name not in new and any(each._name in new for each in expr.dependencies()):
            new[expr._name] = type(expr)(*(new.get(it._name, it) if is_expr(it) else it for it in expr.operands))
    return [new.get(root._name, root) for root in roots]


def tune(roots: list[Expr], is_result: bool) -> list[Expr]:
    """Runs Dask's logical optimizer on all roots. It fuses files, chooses `split_out`, and moves filters."""
    together = ExprSequence(*roots)
    tuned = optimize_until(FinalizeCompute(together) if is_result else together, "tuned-logical").operands
    return [root.frame if is_result and _is_repartition_to_one(root) else root for root in tuned]


def _is_repartition_to_one(expr: Expr) -> bool:
    return operation_of(expr) == "Repartition" and expr.operand("new_partitions") == 1


def pin_reads(exprs: Iterable[Expr]) -> dict[str, Expr]:
    """Replacements for the Parquet reads among these. Dask would fuse their files once a part needs fewer columns."""
    reads = (expr for expr in exprs if operation_of(expr).startswith("ReadParquet"))
    return {read._name: FusedIO(read) for read in reads if read.npartitions > 1 and not would_fuse(read)}


def is_sampled(expr: Expr) -> bool:
    """True for a sort whose partitions Dask chooses by a sample."""
    return operation_of(expr) in ("SortValues", "SetIndex") and partition_bound(expr) > 1


def divisions_of(expr: Expr) -> tuple[Any, ...] | None:
    """The divisions, or None if finding them requires a computation."""
    for each in walk([expr]):
        operation = operation_of(each)
        if operation in _SAMPLING or (operation == "Repartition" and each.operand("partition_size") is not None):
            return None
    return tuple(expr.divisions)


def partition_bound(expr: Expr) -> int:
    """The number of partitions, or an upper bound if the exact number requires a computation."""
    if divisions_of(expr) is not None:
        return int(expr.npartitions)
    bounds: dict[str, int] = {}
    for each in walk([expr]):
        inputs, options = [bounds[it._name] for it in each.dependencies()], options_of(each)
        if not inputs:
            bounds[each._name] = getattr(each, "npartitions", 1)
        elif _is_repartition_to_one(each):
            bounds[each._name] = 1
        elif isinstance(each, Blockwise):
            bounds[each._name] = max(inputs)
        elif operation_of(each) in ("SortValues", "SetIndex") and options.get("user_divisions") is None:
            bounds[each._name] = options["npartitions"] or max(inputs)
        else:
            bounds[each._name] = _UNBOUNDED
    return bounds[expr._name]
