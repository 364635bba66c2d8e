"""Analyzes what Dask's expression does with a shuffle's partitions, to find out whether they can be sliced.

A *slice* has the rows of a partition that come from one range of sources. Slices can be processed one by one if only
merges and row-wise operations lie between the shuffle and its *sinks*: aggregations, `to_parquet` and other shuffles.
These operations are the shuffle's *region*. `skew.py` builds its tasks for slices.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from starling._dask_compat.expressions import Chunk, TreeReduce, fused_operands
from starling._frames.checks.self_checks import find_signature_change, operation_of_class
from starling._frames.expressions import Expr, as_list, is_frame_expr, ndim_of, operation_of, walk

if TYPE_CHECKING:
    from starling._graph.graph import Key
    from starling._shuffle.frames.tasks import FrameShuffle

_ROW_WISE: Final = frozenset(
    """Abs Add AddPrefix AddSuffix And ArrowStringConversion AsType Assign AssignPartitioningIndex Between
    ClearDivisions Clip ColumnsSetter Div Drop DropnaFrame DropnaSeries EQ Fillna Filter FloorDiv FunctionMap Fused GE
    GT Index Invert IsNa Isin LE LT Mask Mod Mul NE Neg NotNull Or Pow Projection PropertyMap RenameAxis RenameFrame
    ResetIndex Round Sub ToFrame Where XOr _DeepCopy""".split()  # noqa: SIM905
)
"""The operations whose result for a row depends on no other row. `_is_row_wise` has the exceptions."""
SLICEABLE_REDUCTIONS: Final = frozenset(("Len", "Size", "Sum", "Count"))
"""The reductions without groups that can be sinks."""
_COMMUTATIVE: Final = frozenset(("sum", "sum2", "prod", "min", "max", "count", "size", "mean", "var", "std", "nunique"))
"""The grouped aggregations that do not depend on the order of the rows."""
_ORDER_DEPENDENT: Final = frozenset(("first", "last"))
"""The grouped aggregations that can be sinks only if the slices keep the order of the rows."""
_GROUPBY_AGG: Final = "groupby.DecomposableGroupbyAggregation"
"""The operation of `groupby(...).agg(...)`, which may have several functions."""


class OperationGraph:
    """The operations of an optimized expression, including the members of fused ones. The keys are their names."""

    def __init__(self, root: Expr) -> None:
        self.by_name: dict[str, Expr] = {}
        """All operations, in topological order."""
        self.dependents: dict[str, list[Expr]] = {}
        """The dependents of each operation that has any."""
        self.fused_into: dict[str, Expr] = {}
        """The outermost expression that contains each operation. Only those have tasks in the graph."""
        for outermost in walk([root]):
            for expr in list_members(outermost):
                self.by_name[expr._name] = expr
                self.fused_into[expr._name] = outermost
                for source in _list_inputs(expr):
                    self.dependents.setdefault(source._name, []).append(expr)

    def feeds_merge(self, shuffle_name: str) -> bool:
        """True if a merge takes the shuffle's partitions, or some of their columns."""
        return any(operation_of(user) == "BlockwiseMerge" for user in self._find_users(shuffle_name))

    def ignores_labels(self, shuffle: FrameShuffle, key_dependents: Mapping[Key, list[Key]]) -> bool:
        """True if only merges on columns use the shuffle. They discard its index, so that need not be sent."""
        users = self._find_users(shuffle.name)
        if not users or not all(map(_is_merge_on_columns, users)):
            return False
        # The graphs of delayed values and arrays may use the shuffle too, which the expression does not show. So this
        # follows the tasks from the shuffle to the merges, and checks that each belongs to the expression.
        merge_names = {self.fused_into[merge._name]._name for merge in users}
        unvisited = list(shuffle.outputs)
        while unvisited:
            for key in key_dependents.get(unvisited.pop(), ()):
                layer = key[0]
                outermost = self.fused_into.get(layer)
                if outermost is None or outermost._name != layer:
                    return False
                if layer not in merge_names:
                    unvisited.append(key)
        return True

    def find_consumers(self, expr: Expr) -> list[Expr]:
        """Returns the operations that take the result of `expr`, also if a fused expression passes it on."""
        consumers = []
        for dependent in self.dependents.get(expr._name, ()):
            if fused_operands(dependent):
                consumers += self.find_consumers(dependent)
            else:
                consumers.append(dependent)
        return consumers

    def _find_users(self, name: str) -> list[Expr]:
        """Like :meth:`find_consumers`, but also skips projections. An operation without dependents is never skipped."""
        users = []
        for dependent in self.dependents.get(name, ()):
            later_users = []
            if operation_of(dependent) in ("Projection", "Fused"):
                later_users = self._find_users(dependent._name)
            users += later_users or [dependent]
        return users


def list_members(expr: Expr) -> list[Expr]:
    """Returns the expressions that are fused into `expr` at any depth, in topological order, and then `expr` itself."""
    operands = fused_operands(expr)
    inner = {member._name: member for member in operands}
    outside = {source._name for source in expr.dependencies()} - inner.keys()
    members = []
    # The first operand is the result, from which all others are reached.
    for reached in walk(operands[:1], stop_at=outside):
        if reached._name in inner:
            members += list_members(inner[reached._name])
    members.append(expr)
    return members


def _list_inputs(expr: Expr) -> list[Expr]:
    """Returns the inputs of an operation. A fused expression counts as passing on the result of its last member."""
    return fused_operands(expr)[:1] or list(expr.dependencies())


@dataclasses.dataclass
class Region:
    """The operations from a shuffle to its sinks."""

    operations: OperationGraph
    shuffle_name: str
    steps: list[Expr] = dataclasses.field(default_factory=list)
    """The merges and the row-wise operations, in topological order."""
    sinks: list[Expr] = dataclasses.field(default_factory=list)
    relabeled: set[str] = dataclasses.field(default_factory=set)
    """The steps that number their rows, if those labels are used later. The numbers must continue across slices."""

    def outermost_expressions(self) -> list[Expr]:
        """Returns the expressions whose tasks in the graph contain the region's operations."""
        by_name = {}
        for expr in (*self.steps, *self.sinks):
            outermost = self.operations.fused_into[expr._name]
            by_name[outermost._name] = outermost
        return list(by_name.values())


def find_region(operations: OperationGraph, shuffle_name: str, all_shuffles: Collection[str]) -> Region | None:
    """Returns the region of a shuffle, or None unless slices give the same result as whole partitions.

    `all_shuffles` names the shuffles that can take slices as their sources, and so can be sinks.
    """
    builder = _RegionBuilder(Region(operations, shuffle_name), all_shuffles)
    for expr in operations.by_name.values():
        if not builder.add_if_sliced(expr):
            return None
    region = builder.region
    # The labels of the shuffle itself are the same in slices as in the whole partition.
    region.relabeled.discard(shuffle_name)
    return region if region.sinks else None


class _SlicedRows(NamedTuple):
    """Describes the result of the shuffle or of a step, if it is computed slice by slice."""

    label_origin: str
    """The name of the operation that has given the rows their labels."""
    is_ordered: bool
    """True if the concatenated slices have the rows in the same order as the whole partition."""


class _RegionBuilder:
    """Collects a region from the operations of an expression, which it gets in topological order."""

    def __init__(self, region: Region, all_shuffles: Collection[str]) -> None:
        self.region = region
        self._all_shuffles = all_shuffles
        self._sliced = {region.shuffle_name: _SlicedRows(region.shuffle_name, is_ordered=True)}
        """The shuffle and the steps so far, by their names."""
        self._uses_labels = False
        """True once any operation of the region has used the labels of its rows."""

    def add_if_sliced(self, expr: Expr) -> bool:
        """Adds an operation that has a sliced input as a step or a sink. Returns False if it cannot be either."""
        inputs = _list_inputs(expr)
        sliced_inputs = [self._sliced[source._name] for source in inputs if source._name in self._sliced]
        if not sliced_inputs:
            return True
        operation = operation_of(expr)
        if not is_frame_expr(expr) or find_signature_change(operation):
            return False
        # pandas aligns several inputs by their labels, so these must have the same origin.
        rows = sliced_inputs[0]
        if any(other.label_origin != rows.label_origin for other in sliced_inputs):
            return False
        if operation == "BlockwiseMerge":
            return len(sliced_inputs) == 1 and self._add_merge(expr, rows)
        if not all(source._name in self._sliced or _is_broadcast(expr, source) for source in inputs):
            return False

        if _exposes_labels(expr):
            self.region.relabeled.add(rows.label_origin)
            self._uses_labels = True
        if not _is_row_wise(self.region.operations, expr):
            return self._add_sink(expr, rows)
        if operation == "ResetIndex":
            rows = _SlicedRows(expr._name, rows.is_ordered)
        return self._add_step(expr, rows)

    def _add_merge(self, merge: Expr, rows: _SlicedRows) -> bool:
        is_left = merge.left._name in self._sliced
        if not _can_slice_merge(merge, is_left):
            return False
        # Only these types of merge return their rows in the order of the sliced side.
        ordered_types = ("inner", "left", "leftsemi") if is_left else ("right",)
        is_ordered = rows.is_ordered and merge.how in ordered_types
        # A merge on columns numbers its rows. One with the other side's index keeps the labels of the sliced side.
        label_origin = rows.label_origin if merge.left_index or merge.right_index else merge._name
        return self._add_step(merge, _SlicedRows(label_origin, is_ordered))

    def _add_step(self, expr: Expr, rows: _SlicedRows) -> bool:
        if expr._name not in self.region.operations.dependents:
            # This is the result of the whole expression, so its partitions are needed whole.
            return False
        self.region.steps.append(expr)
        self._sliced[expr._name] = rows
        return True

    def _add_sink(self, expr: Expr, rows: _SlicedRows) -> bool:
        if isinstance(expr, Chunk):
            # Rows in another order would be numbered differently.
            has_wrong_labels = self._uses_labels and not rows.is_ordered
            is_sink = _can_slice_chunk(self.region.operations, expr, rows.is_ordered) and not has_wrong_labels
        else:
            is_sink = operation_of(expr) == "ToParquetData" or (expr._name in self._all_shuffles and rows.is_ordered)
        if is_sink:
            self.region.sinks.append(expr)
        return is_sink


def _exposes_labels(expr: Expr) -> bool:
    """True if the labels of the input's rows may become visible in the result."""
    operation = operation_of(expr)
    if operation == "ResetIndex":
        return not expr.operand("drop")
    return operation in ("TaskShuffle", "RenameAxis")


def _is_broadcast(expr: Expr, source: Expr) -> bool:
    """True if every partition of `expr` gets the whole of this input, as it does with a scalar."""
    return not is_frame_expr(source) or (source.npartitions == 1 and ndim_of(source) < ndim_of(expr))


def _is_row_wise(operations: OperationGraph, expr: Expr) -> bool:
    operation = operation_of(expr)
    if operation == "Index":
        # The labels of slices may differ from those of the whole partition, but their number does not.
        return all(map(_counts_rows, operations.find_consumers(expr)))
    if operation == "AssignPartitioningIndex":
        return not expr.index_shuffle
    # Categories depend on all rows of the partition.
    if operation == "FunctionMap":
        return bool(expr.operand("accessor") != "cat")
    if operation == "AsType":
        return not _has_categories(expr.operand("dtypes"))
    return operation in _ROW_WISE


def _counts_rows(expr: Expr) -> bool:
    return isinstance(expr, Chunk) and operation_of_class(expr.kind) == "Len"


def _has_categories(dtypes: Any) -> bool:
    """True if the argument of `astype`, which is one dtype or a mapping from columns to dtypes, has a categorical."""
    values = dict(dtypes).values() if hasattr(dtypes, "keys") else [dtypes]
    return any(str(dtype) == "category" for dtype in values)


class _MergeSide(NamedTuple):
    frame: Expr
    on: Any
    is_by_index: bool


def _is_merge_on_columns(expr: Expr) -> bool:
    if operation_of(expr) != "BlockwiseMerge" or find_signature_change("BlockwiseMerge"):
        return False
    has_columns = _are_columns(expr.left_on, expr.left) and _are_columns(expr.right_on, expr.right)
    return has_columns and not (expr.left_index or expr.right_index)


def _are_columns(names: Any, frame: Expr) -> bool:
    """True if the keys of a merge are names of columns. They could also be names of index levels, or arrays."""
    return frame.ndim == 2 and all(isinstance(name, (str, int)) and name in frame.columns for name in as_list(names))


def _can_slice_merge(merge: Expr, is_left: bool) -> bool:
    """True if each slice of the left or the right side can be merged with the other side by itself."""
    left = _MergeSide(merge.left, merge.left_on, merge.left_index)
    right = _MergeSide(merge.right, merge.right_on, merge.right_index)
    sliced = left if is_left else right
    other = right if is_left else left
    if sliced.is_by_index or not _are_columns(sliced.on, sliced.frame):
        return False
    if merge.how == "leftsemi" and not is_left:
        # A left row that matches several slices would appear once for each.
        return False
    if other.is_by_index:
        # `skew.py` finds the other side's unmatched rows only by columns.
        return not keeps_unmatched_rows(merge, is_left)
    return _are_columns(other.on, other.frame)


def keeps_unmatched_rows(merge: Expr, is_left_sliced: bool) -> bool:
    """True if the result of the merge has those rows of the unsliced side that match nothing."""
    other_side = "right" if is_left_sliced else "left"
    return merge.how in ("outer", other_side)


def _can_slice_chunk(operations: OperationGraph, chunk: Expr, is_ordered: bool) -> bool:
    """True if the first step of an aggregation can be applied to each slice, and its results can be combined."""
    kind = operation_of_class(chunk.kind)
    if operation_of(chunk) == "Chunk":
        # The slices' results are combined by the function of the `TreeReduce`.
        consumers = operations.find_consumers(chunk)
        return kind in SLICEABLE_REDUCTIONS and len(consumers) == 1 and isinstance(consumers[0], TreeReduce)
    if operation_of(chunk) != "groupby.GroupByChunk":
        return False
    if kind == _GROUPBY_AGG:
        if is_ordered:
            return True
        # The name of each intermediate column begins with that of its function.
        functions = {column.partition("-")[0] for column, *_ in chunk.chunk_kwargs["funcs"]}
        return functions <= _COMMUTATIVE
    function = kind.removeprefix("groupby.").lower()
    return function in _COMMUTATIVE or (is_ordered and function in _ORDER_DEPENDENT)
