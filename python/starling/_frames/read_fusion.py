"""Keeps the order of a result's rows independent of which of its columns a computation selects.

Dask's optimizer concatenates Parquet files if it reads few of their columns. After a shuffle, the number of partitions
decides the order of the rows. So `frame[features]` and `frame.label` would pair each row with another row's label.
Files are therefore not fused in a computation whose results have an order from such a step.
"""

from __future__ import annotations

import enum
import functools
from collections.abc import Callable, Iterable, Iterator
from contextvars import ContextVar
from typing import Any, Final

from pandas.api.types import is_object_dtype

from starling._core.context_values import setting
from starling._core.journal_hooks import PlanVersion, has_plan
from starling._dask_compat.expressions import FusedIO as DasksFusedIO
from starling._dask_compat.expressions import GroupByBase, fused_members, selected_partitions, would_fuse
from starling._dask_compat.expressions_known import operation_name
from starling._frames.dtypes import index_dtypes
from starling._frames.expressions import REDUCTIONS, Expr, ndim_of, options_of, walk
from starling._frames.task_order import has_sortable_keys

_DEPEND_ON_PARTITIONS: Final = frozenset(
    (
        *("Merge", "JoinRecursive", "DropDuplicates", "ShuffleBase", "Sample", "Split"),
        *("groupby.GroupByApply", "groupby.GroupByChunk", "groupby.Head"),
    )
)
"""The base classes of the steps whose rows, or their order, depend on how their input is partitioned. They include the
lowered steps, since `persist` optimizes its expression twice."""
_SORTS: Final = ("SortValues", "SetIndex")
_AGGREGATES: Final = ("Sum", "Prod", "Mean", "Min", "Max", "Count", "Size", "Var", "Std", "NUnique")
_IGNORE_ORDER: Final = frozenset((*REDUCTIONS, "Len", "Size", "Prod", *(f"groupby.{name}" for name in _AGGREGATES)))
"""The steps whose results do not depend on the order of their input."""
_AGG_FUNCTIONS: Final = (*(name.lower() for name in _AGGREGATES), "median")


class _Fusion(enum.Enum):
    """The reads whose files a computation may fuse."""

    ALL = enum.auto()
    EXCEPT_PAIRS = enum.auto()
    """A sort of several partitions is stable, and that of one is not. Only two files are ever fused into one."""
    NONE = enum.auto()


_fusion: Final[ContextVar[_Fusion]] = ContextVar("fusion", default=_Fusion.ALL)


class FusedIO(DasksFusedIO):  # type: ignore[misc]
    """A read whose files stay apart in any later optimization. With this name, it has the rules of Dask's class."""

    @functools.cached_property
    def _name(self) -> str:
        return f"{self.operand('_expr')._funcname}-apart-{self.deterministic_token}"

    @property
    def _fusion_buckets(self) -> list[list[int]]:
        return [[number] for number in selected_partitions(self.operand("_expr"))]


def optimize(optimize_until: Callable[[Expr, str], Expr], expr: Expr, stage: str) -> Expr:
    """Wraps Dask's optimizer. The decision precedes it, since it moves the selections of columns."""
    with setting(_fusion, _choose_fusion(expr) if has_plan(PlanVersion.V1) else _Fusion.ALL):
        return optimize_until(expr, stage)


def fuse_files(tune_up: Callable[[Expr, Expr], Expr | None], read: Expr, parent: Expr) -> Expr | None:
    """Wraps the method with which a read fuses its files. By now, filters and `partitions` have reduced them."""
    fusion = _fusion.get()
    if fusion is _Fusion.NONE or (fusion is _Fusion.EXCEPT_PAIRS and read.npartitions == 2):
        return None
    return tune_up(read, parent)


def keep_apart(optimized: Iterable[Expr]) -> dict[str, Expr]:
    """Replacements for the reads that the optimizer has left unfused, for a part of the plan that Dask optimizes again.
    That part may lack the step that kept the files apart."""
    reads = (expr for expr in optimized if _is_parquet_read(expr))
    return {read._name: FusedIO(read) for read in reads if read.npartitions > 1 and would_fuse(read)}


def _choose_fusion(root: Expr) -> _Fusion:
    """As much fusion as leaves the order of the results unchanged."""
    fusion = _Fusion.ALL
    for step in _ordering_steps(root):
        if _operation_of(step) in _SORTS:
            if any(map(_is_parquet_read, _ordering_steps(step))):
                fusion = _Fusion.EXCEPT_PAIRS
        elif _depends_on_partitions(step):
            return _Fusion.NONE
    return fusion


def _ordering_steps(root: Expr) -> Iterator[Expr]:
    """The root, and the steps whose order of rows reaches it."""
    # The expressions of arrays and bags pass here too, and their names are costly.
    seen = set()
    pending = [root]
    while pending:
        expr = pending.pop()
        if id(expr) not in seen:
            seen.add(id(expr))
            yield expr
            if not _ignores_order(expr):
                pending += expr.dependencies()


def _depends_on_partitions(expr: Expr) -> bool:
    is_dependent = any(_has_dependent_base(step.__class__) for step in fused_members(expr)) or _may_move_groups(expr)
    return is_dependent and any(map(_is_parquet_read, walk([expr])))


@functools.lru_cache(maxsize=1024)
def _has_dependent_base(cls: type) -> bool:
    return any(operation_name(base.__module__, base.__name__) in _DEPEND_ON_PARTITIONS for base in cls.__mro__)


def _may_move_groups(expr: Expr) -> bool:
    """True for an aggregate of several columns, of which Dask reads only the selected ones, if its groups stay
    unsorted, or if Dask chooses the number of the result's partitions from that of the input."""
    if not isinstance(expr, GroupByBase) or _operation_of(expr) == "groupby.GroupbyAggregation":
        return False
    options = options_of(expr)
    if options.get("sort") or ndim_of(expr) != 2 or len(expr._meta.columns) < 2:
        return False
    has_objects = any(map(is_object_dtype, index_dtypes(expr._meta.index)))
    if options.get("sort") is False or has_objects or not has_sortable_keys(expr):
        # Dask sorts the groups of each partition, and then keeps the order in which they first appear.
        return True
    split_out = options.get("split_out", 1)
    return split_out is True or (len(expr.by) > 1 if split_out is None else split_out != 1)


def _ignores_order(expr: Expr) -> bool:
    if isinstance(expr, GroupByBase) and options_of(expr).get("sort") is False:
        # The groups are in the order of their first rows.
        return False
    if _operation_of(expr) == "groupby.GroupbyAggregation":
        return _are_aggregates(expr.operand("arg"))
    return _operation_of(expr) in _IGNORE_ORDER


def _are_aggregates(functions: Any) -> bool:
    """Takes the argument of `agg`. Functions such as `first` and `list` see the order of the rows."""
    if isinstance(functions, dict):
        return all(map(_are_aggregates, functions.values()))
    if isinstance(functions, (list, tuple)):
        return all(map(_are_aggregates, functions))
    return isinstance(functions, str) and functions in _AGG_FUNCTIONS


def _is_parquet_read(expr: Expr) -> bool:
    return _operation_of(expr).startswith("ReadParquet")


def _operation_of(expr: Expr) -> str:
    """Unlike `operation_of`, this also has short names for the classes that the engine does not know."""
    return operation_name(type(expr).__module__, type(expr).__name__)
