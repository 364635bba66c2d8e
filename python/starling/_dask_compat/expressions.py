"""The private classes and functions of dask.dataframe's expression system that the engine uses.

Importing this module never fails for a missing name. The name is then a stub, which can be subclassed, has no
instances, and raises :class:`InternalsChanged` when it is used.
"""

from __future__ import annotations

import importlib
from typing import Any, Final, NoReturn

PACKAGE: Final = "dask.dataframe.dask_expr"


class InternalsChanged(Exception):
    """A private part of Dask or pandas is missing, or differs from what Starling knows."""


class _Stub(type):
    _missing_path: str

    def __call__(cls, *args: Any, **kwargs: Any) -> NoReturn:
        raise InternalsChanged(f"{cls._missing_path} is missing")

    def __getattr__(cls, name: str) -> Any:
        if name.startswith("__"):
            raise AttributeError(name)
        return cls()


def import_private(module: str, name: str) -> Any:
    """The member of a module, or a stub."""
    try:
        return getattr(importlib.import_module(module), name)
    except (ImportError, AttributeError):
        return _Stub(name, (), {"_missing_path": f"{module}.{name}"})


def is_missing(member: object) -> bool:
    return isinstance(member, _Stub)


AnyExpr: Final = import_private("dask._expr", "Expr")
ExprSequence: Final = import_private("dask._expr", "_ExprSequence")
FinalizeCompute: Final = import_private("dask._expr", "FinalizeCompute")
optimize_until: Final = import_private("dask._expr", "optimize_until")
Task: Final = import_private("dask._task_spec", "Task")
TaskRef: Final = import_private("dask._task_spec", "TaskRef")
FrameBase: Final = import_private(f"{PACKAGE}._collection", "FrameBase")
new_collection: Final = import_private(f"{PACKAGE}._collection", "new_collection")
FrameExpr: Final = import_private(f"{PACKAGE}._expr", "Expr")
Blockwise: Final = import_private(f"{PACKAGE}._expr", "Blockwise")
BlockwiseIO: Final = import_private(f"{PACKAGE}.io", "BlockwiseIO")

DelayedExpr: Final = import_private(f"{PACKAGE}._expr", "_DelayedExpr")
Elemwise: Final = import_private(f"{PACKAGE}._expr", "Elemwise")
_Fused: Final = import_private(f"{PACKAGE}._expr", "Fused")
plain_column_projection: Final = import_private(f"{PACKAGE}._expr", "plain_column_projection")
ToDatetime: Final = import_private(f"{PACKAGE}._expr", "ToDatetime")
DecomposableAggregation: Final = import_private(f"{PACKAGE}._groupby", "DecomposableGroupbyAggregation")
GroupByBase: Final = import_private(f"{PACKAGE}._groupby", "GroupByBase")
NUnique: Final = import_private(f"{PACKAGE}._groupby", "NUnique")
default_split_out: Final = import_private(f"{PACKAGE}._groupby", "_adjust_split_out_for_group_keys")
RepartitionQuantiles: Final = import_private(f"{PACKAGE}._quantiles", "RepartitionQuantiles")
Chunk: Final = import_private(f"{PACKAGE}._reductions", "Chunk")
NFirst: Final = import_private(f"{PACKAGE}._reductions", "NFirst")
NLargest: Final = import_private(f"{PACKAGE}._reductions", "NLargest")
TreeReduce: Final = import_private(f"{PACKAGE}._reductions", "TreeReduce")
Repartition: Final = import_private(f"{PACKAGE}._repartition", "Repartition")
_RepartitionToFewer: Final = import_private(f"{PACKAGE}._repartition", "RepartitionToFewer")
AssignPartitioningIndex: Final = import_private(f"{PACKAGE}._shuffle", "AssignPartitioningIndex")
SetPartitionsPreSetIndex: Final = import_private(f"{PACKAGE}._shuffle", "_SetPartitionsPreSetIndex")
SortIndexBlockwise: Final = import_private(f"{PACKAGE}._shuffle", "SortIndexBlockwise")
divisions_cache: Final = import_private(f"{PACKAGE}._shuffle", "divisions_lru")
FusedIO: Final = import_private(f"{PACKAGE}.io.io", "FusedIO")

_ESSENTIAL: Final = (
    *(AnyExpr, ExprSequence, FinalizeCompute, optimize_until, Task, TaskRef),
    *(FrameBase, new_collection, FrameExpr, Blockwise, BlockwiseIO),
)
_ESSENTIAL_MEMBERS: Final = (
    *("_name", "_meta", "_parameters", "_divisions", "_task", "_lower", "_funcname", "deterministic_token"),
    *("operand", "dependencies", "substitute_parameters", "unique_partition_mapping_columns_from_shuffle"),
)


def missing_essential() -> str | None:
    """A missing name without which no expression can be translated."""
    for member in filter(is_missing, _ESSENTIAL):
        return str(member._missing_path)
    return next((f"{PACKAGE}._expr.Expr.{name}" for name in _ESSENTIAL_MEMBERS if not hasattr(FrameExpr, name)), None)


def partition_boundaries(fewer: int, count: int) -> list[int]:
    """The first input partition of each output partition when Dask repartitions to fewer, and then `count`."""
    if not hasattr(_RepartitionToFewer, "_compute_partition_boundaries"):
        raise InternalsChanged("RepartitionToFewer no longer has _compute_partition_boundaries")
    return list(_RepartitionToFewer._compute_partition_boundaries(fewer, count))


def fusion_buckets(fused: Any) -> list[list[int]]:
    """For each partition of a `FusedIO`, the partitions of the read that it concatenates."""
    return list(fused._fusion_buckets)


def would_fuse(read: Any) -> bool:
    """True if Dask's optimizer concatenates the partitions of this read, because it selects few of the columns."""
    return bool(read._fusion_compression_factor < 1)


def is_decomposable(grouping: Any) -> bool:
    """False if an `agg` has a function that needs whole groups, such as the median."""
    return bool(getattr(grouping, "_is_decomposable", True))


def chunk_meta(grouping: Any) -> Any:
    """The partial groups of an empty partition."""
    return grouping._meta_chunk


def fused_operands(expr: Any) -> list[Any]:
    """The expressions directly inside a fused one, beginning with its result. Empty for any other."""
    return list(expr.operand("exprs")) if isinstance(expr, _Fused) else []


def fused_members(expr: Any) -> list[Any]:
    """The expressions that Dask's blockwise fusion has combined in this one, or else only this one."""
    return [member for each in fused_operands(expr) for member in fused_members(each)] or [expr]


def blockwise_call(expr: Any) -> tuple[Any, list[Any], dict[str, Any]]:
    """The function that a blockwise expression calls for each partition, with its arguments and keywords."""
    return expr.operation, expr._args, expr._kwargs


def selected_partitions(expr: Any) -> list[int]:
    """The numbers of the partitions that remain of an expression into which Dask has pushed a selection."""
    return list(expr._partitions)


def repartition_boundaries(repartition: Any) -> list[int]:
    """For a `RepartitionToFewer`, the first input partition of each output partition, and the number of all."""
    return list(repartition._partitions_boundaries)
