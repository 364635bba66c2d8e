"""Builds the tasks that process a partition in slices, because it is too large for a worker.

`regions.py` defines slices, and finds the operations that can take them. Here the task of each step is repeated for
every slice, and the sinks combine the results. Every slice is merged with the whole partition of the other side.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np
import pandas as pd

from starling._dask_compat.expressions import fused_operands
from starling._dask_compat.frames import concat_partitions, hidden_folder
from starling._dask_compat.graphs import Alias, GraphNode, Task, TaskRef
from starling._frames.checks.self_checks import operation_of_class
from starling._frames.expressions import Expr, as_list, operation_of
from starling._protocol.portable_functions import PortableFunction
from starling._shuffle.frames.parquet_slices import combine_slices, write_slice
from starling._shuffle.frames.regions import SLICEABLE_REDUCTIONS, Region, keeps_unmatched_rows, list_members
from starling._shuffle.frames.stale_files import manifest_folder

if TYPE_CHECKING:
    from starling._graph.graph import Key


class SlicedSource(NamedTuple):
    """A source of a later shuffle, and the slices that must take its place there."""

    shuffle_name: str
    source: Key
    slices: list[Key]


class SlicedPartition(NamedTuple):
    tasks: dict[Key, GraphNode]
    """New tasks, and replacements for tasks of the graph."""
    sources: list[SlicedSource]
    """One for each shuffle among the sinks."""


def slice_partition(region: Region, partition: int, slices: Sequence[Key]) -> SlicedPartition:
    """Returns the tasks that compute the region's sinks from these slices of a partition of its shuffle."""
    builder = _SliceTaskBuilder(region, partition, slices)
    builder.unfuse_tasks()
    for step in region.steps:
        builder.add_step(step)
    sources = []
    for sink in region.sinks:
        operation = operation_of(sink)
        if operation == "TaskShuffle":
            source = (sink.frame._name, partition)
            sources.append(SlicedSource(sink._name, source, builder.slices[source]))
        elif operation == "ToParquetData":
            builder.add_parquet_write(sink)
        else:
            builder.add_aggregation(sink)
    return SlicedPartition(builder.tasks, sources)


class _SliceTaskBuilder:
    def __init__(self, region: Region, partition: int, slices: Sequence[Key]) -> None:
        self._region = region
        self._partition = partition
        self.tasks: dict[Key, GraphNode] = {}
        self.slices: dict[Key, list[Key]] = {(region.shuffle_name, partition): list(slices)}
        """The keys of the slices, by the key of the whole partition. It has the shuffle and the steps added so far."""

    def unfuse_tasks(self) -> None:
        """Gives each member of the region's fused expressions a task of its own, which can be repeated or replaced."""
        for outermost in self._region.outermost_expressions():
            if not fused_operands(outermost):
                continue
            for member in list_members(outermost):
                # A member with a single partition is broadcast.
                partition = self._partition if member.npartitions > 1 else 0
                task = _build_task(member, partition)
                self.tasks[task.key] = task

    def add_step(self, step: Expr) -> None:
        slices = self._repeat_for_slices(step)
        if step._name in self._region.relabeled:
            slices = self._continue_labels(slices)
        self.slices[step._name, self._partition] = slices

    def add_parquet_write(self, write: Expr) -> None:
        """Adds a task that writes each slice, and replaces the partition's own with one that combines those files."""
        key = (write._name, self._partition)
        folder = hidden_folder(write.path, *key)
        files = []
        for number, rows in enumerate(self.slices[write.frame._name, self._partition]):
            file_key = (*key, number)
            self.tasks[file_key] = Task(file_key, write_slice, write.io_func, TaskRef(rows), folder, str(number))
            files.append(TaskRef(file_key))
        manifests = manifest_folder(write)
        self.tasks[key] = Task(key, combine_slices, write.io_func, self._partition, folder, manifests, *files)

    def add_aggregation(self, chunk: Expr) -> None:
        """Repeats the first step of an aggregation for each slice, and combines the results under its own key."""
        # Partial results by group only need to be concatenated, since the next step groups them again.
        combine = concat_partitions
        options: dict[str, Any] = {}
        if operation_of_class(chunk.kind) in SLICEABLE_REDUCTIONS:
            (reduction,) = self._region.operations.find_consumers(chunk)
            combine = reduction.combine
            options = reduction.combine_kwargs or {}
        partial_results = self._repeat_for_slices(chunk)
        key = (chunk._name, self._partition)
        self.tasks[key] = Task(key, _combine_chunks, combine, options, *map(TaskRef, partial_results))

    def _repeat_for_slices(self, expr: Expr) -> list[Key]:
        """Adds a copy of the operation's task for each slice, and returns the keys of the copies."""
        task = _build_task(expr, self._partition)
        if isinstance(task, Alias):
            return self.slices[task.target]
        slices_by_input = {key: self.slices[key] for key in task.dependencies if key in self.slices}
        if operation_of(expr) == "BlockwiseMerge":
            (sliced_side,) = slices_by_input
            is_left = sliced_side[0] == expr.left._name
            if keeps_unmatched_rows(expr, is_left):
                (other_side,) = task.dependencies - {sliced_side}
                slices = slices_by_input[sliced_side]
                slices_by_input[other_side] = self._divide_other_side(expr, is_left, other_side, slices)
        keys = []
        for number, inputs in enumerate(zip(*slices_by_input.values(), strict=True)):
            key = (*task.key, number)
            substitutions = dict(zip(slices_by_input, inputs, strict=True))
            self.tasks[key] = task.substitute(substitutions, key=key)
            keys.append(key)
        return keys

    def _divide_other_side(self, merge: Expr, is_left: bool, other_side: Key, slices: list[Key]) -> list[Key]:
        """Adds tasks that select the other side's rows for each slice, and returns their keys.

        This serves a merge that keeps the other side's unmatched rows, which must appear only once. So a slice gets the
        rows that match it, and the last slice also gets those that match no slice.
        """
        slice_columns = as_list(merge.left_on if is_left else merge.right_on)
        other_columns = as_list(merge.right_on if is_left else merge.left_on)
        masks = []
        selections = []
        for number, rows in enumerate(slices):
            mask = (f"match-{merge._name}", self._partition, number)
            self.tasks[mask] = Task(mask, _match_rows, TaskRef(other_side), TaskRef(rows), other_columns, slice_columns)
            masks.append(mask)

            is_last = number == len(slices) - 1
            all_masks = list(map(TaskRef, masks)) if is_last else []
            selection = (f"select-{merge._name}", self._partition, number)
            self.tasks[selection] = Task(selection, _select_rows, TaskRef(other_side), TaskRef(mask), *all_masks)
            selections.append(selection)
        return selections

    def _continue_labels(self, slices: list[Key]) -> list[Key]:
        """Adds tasks that number the rows of each slice after those of the earlier slices, and returns their keys."""
        length_keys: list[Key] = []
        relabeled_keys = []
        for rows in slices:
            name, *position = rows
            length_key = (f"len-{name}", *position)
            self.tasks[length_key] = Task(length_key, len, TaskRef(rows))
            key = (f"relabel-{name}", *position)
            self.tasks[key] = Task(key, _shift_labels, TaskRef(rows), *map(TaskRef, length_keys))
            length_keys.append(length_key)
            relabeled_keys.append(key)
        return relabeled_keys


def _build_task(expr: Expr, partition: int) -> GraphNode:
    """Returns the task of one operation. A fused expression becomes an alias of the member that gives its result."""
    key = (expr._name, partition)
    members = fused_operands(expr)
    if members:
        return Alias(key, (members[0]._name, partition))
    return expr._task(key, partition)


@PortableFunction
def _match_rows(frame: pd.DataFrame, other: pd.DataFrame, columns: list[Any], other_columns: list[Any]) -> np.ndarray:
    # Returns a mask of the rows of `frame` whose keys occur in `other`. A merge finds them, so that keys are compared
    # as in the user's merge. The key columns of both sides are renamed to the same numbers for that.
    numbers = list(range(len(columns)))
    keys = frame[columns].set_axis(numbers, axis=1).reset_index(drop=True)
    keys = keys.assign(row=np.arange(len(frame)))
    other_keys = other[other_columns].set_axis(numbers, axis=1).reset_index(drop=True)
    other_keys = other_keys.drop_duplicates()
    matched_rows = keys.merge(other_keys, on=numbers)["row"].to_numpy()
    is_matched = np.zeros(len(frame), bool)
    is_matched[matched_rows] = True
    return is_matched


@PortableFunction
def _select_rows(frame: pd.DataFrame, is_matched: np.ndarray, *all_masks: np.ndarray) -> pd.DataFrame:
    # Selects the matched rows. Given the masks of all slices, it also selects the rows that none of them has matched.
    if not all_masks:
        return frame[is_matched]
    is_never_matched = ~np.any(all_masks, axis=0)
    return frame[is_matched | is_never_matched]


@PortableFunction
def _shift_labels(rows: pd.DataFrame | pd.Series, *earlier_lengths: int) -> pd.DataFrame | pd.Series:
    return rows.set_axis(pd.RangeIndex(len(rows)) + sum(earlier_lengths))


@PortableFunction
def _combine_chunks(combine: Callable[..., Any], options: dict[str, Any], *chunks: Any) -> Any:
    return combine(list(chunks), **options)
