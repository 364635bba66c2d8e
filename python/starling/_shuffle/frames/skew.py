"""Processes a partition that is too large in *slices*, each with its rows from one range of sources.

That is possible if only merges and row-wise operations lie between the shuffle and its *sinks*: aggregations,
`to_parquet` and other shuffles. Every slice is merged with the whole partition of the other side.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, Final

import numpy as np
import pandas as pd

from starling._dask_compat.expressions import Chunk, TreeReduce, fused_operands
from starling._dask_compat.frames import concat_partitions, hidden_folder
from starling._dask_compat.graphs import Alias, GraphNode, Task, TaskRef
from starling._frames.checks.self_checks import find_signature_change, operation_of_class
from starling._frames.expressions import Expr, as_list, is_frame_expr, ndim_of, operation_of, walk
from starling._protocol.portable_functions import PortableFunction
from starling._shuffle.frames.parquet_slices import combine_slices, write_slice
from starling._shuffle.frames.stale_files import manifest_folder
from starling._shuffle.frames.tasks import Shuffle

_ROW_WISE: Final = frozenset(
    """Abs Add AddPrefix AddSuffix And ArrowStringConversion AsType Assign AssignPartitioningIndex Between
    ClearDivisions Clip ColumnsSetter Div Drop DropnaFrame DropnaSeries EQ Fillna Filter FloorDiv FunctionMap Fused GE
    GT Index Invert IsNa Isin LE LT Mask Mod Mul NE Neg NotNull Or Pow Projection PropertyMap RenameAxis RenameFrame
    ResetIndex Round Sub ToFrame Where XOr _DeepCopy""".split()  # noqa: SIM905
)
_REDUCTIONS: Final = frozenset(("Len", "Size", "Sum", "Count"))
_COMMUTATIVE: Final = frozenset(("sum", "sum2", "prod", "min", "max", "count", "size", "mean", "var", "std", "nunique"))
_ORDERED: Final = frozenset(("first", "last"))
_AGGREGATION: Final = "groupby.DecomposableGroupbyAggregation"


class Operations:
    """The operations of an optimized expression, including the members of fused ones."""

    def __init__(self, root: Expr) -> None:
        self.by_name: dict[str, Expr] = {}
        """In topological order."""
        self.dependents: dict[str, list[Expr]] = {}
        self.fused_into: dict[str, Expr] = {}
        """The outermost expression of each operation, whose tasks are in the graph."""
        for outermost in walk([root]):
            for expr in _members(outermost):
                self.by_name[expr._name], self.fused_into[expr._name] = expr, outermost
                for source in _inputs(expr):
                    self.dependents.setdefault(source._name, []).append(expr)

    def feeds_merge(self, shuffle: str) -> bool:
        return any(operation_of(expr) == "BlockwiseMerge" for expr in self._users(shuffle))

    def ignores_labels(self, shuffle: Shuffle, dependents: Mapping[Any, list[Any]]) -> bool:
        """True if only merges on columns use the shuffle. `dependents` are those of the graph's keys."""
        users = self._users(shuffle.name)
        if not users or not all(map(_is_merge_on_columns, users)):
            return False
        # The graphs of delayed values and arrays may use it too, which the expression does not show.
        merges, keys = {self.fused_into[expr._name]._name for expr in users}, list(shuffle.outputs)
        while keys:
            for key in dependents.get(keys.pop(), ()):
                if (expr := self.fused_into.get(key[0])) is None or expr._name != key[0]:
                    return False
                keys += () if key[0] in merges else (key,)
        return True

    def _users(self, name: str) -> list[Expr]:
        """The first operations after this one that do more than select columns, and those that have no dependent."""
        users = []
        for expr in self.dependents.get(name, ()):
            users += (operation_of(expr) in ("Projection", "Fused") and self._users(expr._name)) or [expr]
        return users


def _is_merge_on_columns(expr: Expr) -> bool:
    if operation_of(expr) != "BlockwiseMerge" or find_signature_change("BlockwiseMerge"):
        return False
    has_columns = _are_columns(expr.left_on, expr.left) and _are_columns(expr.right_on, expr.right)
    return has_columns and not (expr.left_index or expr.right_index)


def _are_columns(names: Any, frame: Expr) -> bool:
    return frame.ndim == 2 and all(isinstance(name, (str, int)) and name in frame.columns for name in as_list(names))


def _inputs(expr: Expr) -> list[Expr]:
    return fused_operands(expr)[:1] or list(expr.dependencies())


def _members(expr: Expr) -> list[Expr]:
    """The expression and those that are fused into it, in topological order."""
    inner = {member._name: member for member in fused_operands(expr)}
    outside = {source._name for source in expr.dependencies()} - inner.keys()
    ordered = (inner[it._name] for it in walk(fused_operands(expr)[:1], outside) if it._name in inner)
    return [*(each for member in ordered for each in _members(member)), expr]


@dataclasses.dataclass
class Region:
    """The operations from a shuffle to its sinks."""

    operations: Operations
    shuffle: str
    steps: list[Expr] = dataclasses.field(default_factory=list)
    sinks: list[Expr] = dataclasses.field(default_factory=list)
    relabeled: set[str] = dataclasses.field(default_factory=set)
    """The steps that number their rows, if those labels are used later. They must continue from slice to slice."""

    def outermost_expressions(self) -> list[Expr]:
        """The expressions whose tasks in the graph contain the region's operations."""
        outermost = (self.operations.fused_into[expr._name] for expr in (*self.steps, *self.sinks))
        return list({expr._name: expr for expr in outermost}.values())

    def slice_tasks(self, partition: int, slices: Sequence[Any]) -> tuple[dict[Any, GraphNode], dict[str, Any]]:
        """Tasks that compute the sinks from these slices of the shuffle's partition. For each shuffle among the sinks,
        also returns the key of its source and the slices that replace it."""
        tasks: dict[Any, GraphNode] = {}
        fused = filter(fused_operands, self.outermost_expressions())
        for member in (member for expr in fused for member in _members(expr)):
            task = _task_of(member, partition if member.npartitions > 1 else 0)
            tasks[task.key] = task
        keys, sources = {(self.shuffle, partition): list(slices)}, {}
        for expr in self.steps:
            key = (expr._name, partition)
            keys[key] = _repeat_task(expr, partition, keys, tasks)
            if expr._name in self.relabeled:
                keys[key] = _continue_labels(keys[key], tasks)
        for expr in self.sinks:
            key, source = (expr._name, partition), (expr.frame._name, partition)
            if operation_of(expr) == "TaskShuffle":
                sources[expr._name] = source, keys[source]
            elif operation_of(expr) == "ToParquetData":
                files = [(*key, number) for number in range(len(slices))]
                folder = hidden_folder(expr.path, *key)
                for file, rows in zip(files, keys[source], strict=True):
                    tasks[file] = Task(file, write_slice, expr.io_func, TaskRef(rows), folder, str(file[-1]))
                tasks[key] = Task(
                    key, combine_slices, expr.io_func, partition, folder, manifest_folder(expr), *map(TaskRef, files)
                )
            else:
                combine, options = concat_partitions, dict[str, Any]()
                if operation_of_class(expr.kind) in _REDUCTIONS:
                    (reduction,) = _consumers(self.operations, expr)
                    combine, options = reduction.combine, reduction.combine_kwargs or {}
                chunks = _repeat_task(expr, partition, keys, tasks)
                tasks[key] = Task(key, _combine_chunks, combine, options, *map(TaskRef, chunks))
        return tasks, sources


def find_region(operations: Operations, shuffle: str, shuffles: Collection[str]) -> Region | None:
    """None unless slices give the same result as whole partitions. Only the `shuffles` can take slices as sources."""
    region = Region(operations, shuffle)
    # For each step, the step that has given its rows their labels, and whether slices keep the order of its rows.
    origins, is_ordered, uses_labels = {shuffle: shuffle}, {shuffle: True}, False
    for name, expr in operations.by_name.items():
        sliced = [source._name for source in _inputs(expr) if source._name in origins]
        if not sliced:
            continue
        operation, origin, ordered = operation_of(expr), origins[sliced[0]], is_ordered[sliced[0]]
        if not is_frame_expr(expr) or find_signature_change(operation) or any(origins[it] != origin for it in sliced):
            return None
        if operation == "BlockwiseMerge":
            if len(sliced) > 1 or not _can_slice_merge(expr, expr.left._name in origins):
                return None
            ordered &= expr.how in (("inner", "left", "leftsemi") if expr.left._name in origins else ("right",))
            origin = origin if expr.left_index or expr.right_index else name
        elif not all(source._name in origins or _is_broadcast(expr, source) for source in _inputs(expr)):
            return None
        elif operation in ("TaskShuffle", "RenameAxis") or (operation == "ResetIndex" and not expr.operand("drop")):
            region.relabeled.add(origin)
            uses_labels = True
        if operation == "BlockwiseMerge" or _is_row_wise(operations, expr):
            if name not in operations.dependents:
                return None
            region.steps.append(expr)
            origins[name], is_ordered[name] = name if operation == "ResetIndex" else origin, ordered
        elif isinstance(expr, Chunk):
            if not _can_slice_chunk(operations, expr, ordered) or (uses_labels and not ordered):
                return None
            region.sinks.append(expr)
        elif operation == "ToParquetData" or (name in shuffles and ordered):
            region.sinks.append(expr)
        else:
            return None
    region.relabeled.discard(shuffle)
    return region if region.sinks else None


def _is_broadcast(expr: Expr, source: Expr) -> bool:
    return not is_frame_expr(source) or (source.npartitions == 1 and ndim_of(source) < ndim_of(expr))


def _is_row_wise(operations: Operations, expr: Expr) -> bool:
    operation = operation_of(expr)
    if operation == "Index":
        return all(
            isinstance(it, Chunk) and operation_of_class(it.kind) == "Len" for it in _consumers(operations, expr)
        )
    if operation == "AssignPartitioningIndex":
        return not expr.index_shuffle
    if operation == "FunctionMap" and expr.operand("accessor") == "cat":
        return False
    # New categories depend on all rows of the partition.
    return operation in _ROW_WISE and not (operation == "AsType" and _has_categories(expr.operand("dtypes")))


def _has_categories(dtypes: Any) -> bool:
    return any(str(dtype) == "category" for dtype in (dict(dtypes).values() if hasattr(dtypes, "keys") else [dtypes]))


def _consumers(operations: Operations, expr: Expr) -> list[Expr]:
    dependents = operations.dependents.get(expr._name, ())
    return [each for it in dependents for each in (_consumers(operations, it) if fused_operands(it) else [it])]


def _can_slice_merge(merge: Expr, is_left: bool) -> bool:
    sides = [(merge.left, merge.left_on, merge.left_index), (merge.right, merge.right_on, merge.right_index)]
    (rows, columns, by_index), (other, other_columns, other_by_index) = sides if is_left else sides[::-1]
    if by_index or not _are_columns(columns, rows) or (merge.how == "leftsemi" and not is_left):
        return False
    return not _keeps_other_rows(merge, is_left) if other_by_index else _are_columns(other_columns, other)


def _keeps_other_rows(merge: Expr, is_left: bool) -> bool:
    """True if the result has the rows of the unsliced side that match nothing."""
    return merge.how in ("outer", "right" if is_left else "left")


def _can_slice_chunk(operations: Operations, chunk: Expr, is_ordered: bool) -> bool:
    kind = operation_of_class(chunk.kind)
    if operation_of(chunk) == "Chunk":
        consumers = _consumers(operations, chunk)
        return kind in _REDUCTIONS and len(consumers) == 1 and isinstance(consumers[0], TreeReduce)
    if operation_of(chunk) != "groupby.GroupByChunk":
        return False
    if kind == _AGGREGATION:
        # The name of each intermediate column begins with that of its function.
        return is_ordered or {name.partition("-")[0] for name, *_ in chunk.chunk_kwargs["funcs"]} <= _COMMUTATIVE
    function = kind.removeprefix("groupby.").lower()
    return function in _COMMUTATIVE or (is_ordered and function in _ORDERED)


def _task_of(expr: Expr, partition: int) -> Any:
    key = (expr._name, partition)
    members = fused_operands(expr)
    return Alias(key, (members[0]._name, partition)) if members else expr._task(key, partition)


def _repeat_task(expr: Expr, partition: int, keys: dict[Any, list[Any]], tasks: dict[Any, GraphNode]) -> list[Any]:
    """Adds a copy of a task for each slice, and returns their keys. `keys` has the slices of its inputs."""
    task = _task_of(expr, partition)
    if isinstance(task, Alias):
        return keys[task.target]
    inputs = {name: keys[name] for name in task.dependencies if name in keys}
    if operation_of(expr) == "BlockwiseMerge":
        ((source, slices),) = inputs.items()
        if _keeps_other_rows(expr, is_left := source[0] == expr.left._name):
            (other,) = task.dependencies - {source}
            columns = (expr.right_on, expr.left_on) if is_left else (expr.left_on, expr.right_on)
            inputs[other] = _divide_other_side(task.key, other, slices, map(as_list, columns), tasks)
    copies = []
    for number, sources in enumerate(zip(*inputs.values(), strict=True)):
        copies.append(key := (*task.key, number))
        tasks[key] = task.substitute(dict(zip(inputs, sources, strict=True)), key=key)
    return copies


def _divide_other_side(
    merge: Any, other: Any, slices: list[Any], columns: Iterable[list[Any]], tasks: dict[Any, GraphNode]
) -> list[Any]:
    """The rows of the other side for each slice: those that match it, and for the last also those that match none."""
    masks, selections = (
        [(f"{step}-{merge[0]}", merge[1], it) for it in range(len(slices))] for step in ("match", "select")
    )
    other_columns, slice_columns = columns
    for rows, mask, selection in zip(slices, masks, selections, strict=True):
        tasks[mask] = Task(mask, _match_rows, TaskRef(other), TaskRef(rows), other_columns, slice_columns)
        all_masks = map(TaskRef, masks if mask is masks[-1] else ())
        tasks[selection] = Task(selection, _select_rows, TaskRef(other), TaskRef(mask), *all_masks)
    return selections


def _continue_labels(slices: list[Any], tasks: dict[Any, GraphNode]) -> list[Any]:
    lengths, relabeled = ([(f"{step}-{name}", *rest) for name, *rest in slices] for step in ("len", "relabel"))
    for number, (rows, length, key) in enumerate(zip(slices, lengths, relabeled, strict=True)):
        tasks[length] = Task(length, len, TaskRef(rows))
        tasks[key] = Task(key, _shift_labels, TaskRef(rows), *map(TaskRef, lengths[:number]))
    return relabeled


@PortableFunction
def _match_rows(frame: pd.DataFrame, other: pd.DataFrame, columns: list[Any], other_columns: list[Any]) -> np.ndarray:
    numbers = list(range(len(columns)))
    keys = frame[columns].set_axis(numbers, axis=1).reset_index(drop=True).assign(row=np.arange(len(frame)))
    other_keys = other[other_columns].set_axis(numbers, axis=1).reset_index(drop=True).drop_duplicates()
    is_matched = np.zeros(len(frame), bool)
    is_matched[keys.merge(other_keys, on=numbers)["row"].to_numpy()] = True
    return is_matched


@PortableFunction
def _select_rows(frame: pd.DataFrame, is_matched: np.ndarray, *all_masks: np.ndarray) -> pd.DataFrame:
    return frame[is_matched | ~np.any(all_masks, axis=0) if all_masks else is_matched]


@PortableFunction
def _shift_labels(rows: Any, *earlier_lengths: int) -> Any:
    return rows.set_axis(pd.RangeIndex(len(rows)) + sum(earlier_lengths))


@PortableFunction
def _combine_chunks(combine: Any, options: dict[str, Any], *chunks: Any) -> Any:
    return combine(list(chunks), **options)
