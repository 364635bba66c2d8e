"""The tasks of a shuffle. They give the rows, order and labels of Dask's `TaskShuffle`, however many stages that has.

At first each target is a bundle of its own, which is safe for any size. `planning` may change that at submission.
"""

from __future__ import annotations

import dataclasses
import functools
import itertools
import logging
import math
import operator
from collections.abc import Callable, Mapping, Sequence
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import dask.core
import numpy as np
import pandas as pd

from starling import _fallbacks
from starling._dask_compat.exchange import exchange_tasks, unfused_task
from starling._dask_compat.expressions import (
    InternalsChanged,
    SetPartitionsPreSetIndex,
    fused_members,
    repartition_boundaries,
    selected_partitions,
)
from starling._dask_compat.frames import TARGETS, concat_partitions
from starling._dask_compat.graphs import Task, TaskRef
from starling._frames.checks import self_checks
from starling._frames.checks.probes import shuffle_example
from starling._frames.expressions import Expr, is_expr, operation_of
from starling._shuffle.frames import pieces
from starling._shuffle.frames.summaries import plan_reads

if TYPE_CHECKING:
    from starling._graph.graph import Key

logger: Final = logging.getLogger("starling.native")

_DASK_MAX_BRANCH: Final = 32
"""Dask's default for `max_branch`: the most partitions into which one stage of its shuffle splits a partition."""
_EXHAUSTION_ERRORS: Final = (MemoryError, RecursionError)


class _ExchangeTasks(NamedTuple):
    tasks: dict[Key, Task]
    part_keys: list[Key]
    """The key of each bundle's pieces, and then that of the summaries."""


class RangeReads(NamedTuple):
    """The reads of one bundle, each for one range of sources."""

    tasks: dict[Key, Task]
    keys_by_target: dict[int, list[Key]]
    """For each target of the bundle, the key of its rows from each range."""


@dataclasses.dataclass(frozen=True, eq=False)
class FrameShuffle:
    """Describes one shuffle of a data frame, and builds its tasks."""

    name: str
    """The name of Dask's expression."""
    sources: Sequence[Key]
    """The keys of the input partitions."""
    count: int
    """The number of targets, including those that are not needed."""
    outputs: Mapping[Key, int]
    """The target of each output key."""
    label_groups: Sequence[int] | None
    """None if the rows keep their labels. Otherwise, as with `ignore_index`, the rows of a target are numbered. This
    has a group for each source, and the numbers restart at 0 with each group, as they do in Dask's last stage."""
    unites_categories: bool
    """True if Dask would concatenate sources before their rows reach a target, so that all get the same categories."""
    known_categories: Mapping[str, pd.CategoricalDtype]
    """The categorical dtypes of `meta` by their tokens. Writes need not send these."""
    key_columns: Sequence[Any]
    """The columns by which the rows are shuffled, as far as they are known. They serve only error messages."""
    width: int = 1
    """The number of targets in a bundle."""

    @functools.cached_property
    def targets(self) -> Sequence[int]:
        """The targets that are needed, in ascending order. The position of a target in this list is its *slot*."""
        needed = set(self.outputs.values())
        return range(self.count) if len(needed) == self.count else sorted(needed)

    @functools.cached_property
    def bundles(self) -> list[Sequence[int]]:
        """The targets of each bundle."""
        return [self.targets[slot : slot + self.width] for slot in range(0, len(self.targets), self.width)]

    @functools.cached_property
    def write_keys(self) -> list[Key]:
        write_name = f"write-{self.name}"
        return [(write_name, source) for source in range(len(self.sources))]

    @property
    def exchange_key(self) -> str:
        return f"exchange-{self.name}"

    @property
    def plan_key(self) -> str:
        return f"plan-{self.name}"

    @functools.cached_property
    def _exchange(self) -> _ExchangeTasks:
        # Each write has one more part after its pieces: its summary.
        return _ExchangeTasks(*exchange_tasks(self.exchange_key, self.write_keys, len(self.bundles) + 1))

    def pieces_ref(self, bundle: int) -> TaskRef:
        """Returns a reference to the list of a bundle's pieces."""
        return TaskRef(self._exchange.part_keys[bundle])

    def summaries_ref(self) -> TaskRef:
        """Returns a reference to the list of all writes' summaries."""
        return TaskRef(self._exchange.part_keys[-1])

    def exchange_layer(self) -> dict[Key, Task]:
        """Returns all tasks before the reads: the writes, the exchange and the plan."""
        needed_bits = None
        if len(self.targets) < self.count:
            is_needed = np.isin(np.arange(self.count), self.targets)
            needed_bits = np.packbits(is_needed).tobytes()
        settings = SimpleNamespace(
            count=self.count,
            # A bit for each target, or None if all are needed.
            needed=needed_bits,
            width=self.width,
            source_count=len(self.sources),
            drops_labels=self.label_groups is not None,
            # Only the tokens.
            known_categories=list(self.known_categories),
            key_columns=self.key_columns,
        )
        tasks = {}
        for key, source in zip(self.write_keys, self.sources, strict=True):
            tasks[key] = unfused_task(key, pieces.shuffle_write, TaskRef(source), settings)
        tasks |= self._exchange.tasks
        tasks[self.plan_key] = self.plan_task(limit=None)
        return tasks

    def plan_task(self, limit: SimpleNamespace | None) -> Task:
        """Returns the task that makes the plan. Given a `limit`, it also calls `sizes.check_sizes`."""
        settings = SimpleNamespace(
            limit=limit,
            targets=self.targets,
            label_groups=self.label_groups,
            unites_categories=self.unites_categories,
            known_categories=self.known_categories,
        )
        return unfused_task(self.plan_key, PlanFunction(self), self.summaries_ref(), settings)

    def range_tasks(self, bundle: int, boundaries: Sequence[int]) -> RangeReads:
        """Returns tasks that read a bundle separately for each range of sources between these boundaries."""
        targets = self.bundles[bundle]
        plan = TaskRef(self.plan_key)
        tasks: dict[Key, Task] = {}
        keys_by_target: dict[int, list[Key]] = {target: [] for target in targets}
        for begin, end in itertools.pairwise(boundaries):
            # Each range is an exchange over some of the writes, of which only this one bundle is kept.
            exchange_key = f"{self.exchange_key}-{bundle}-{begin}"
            exchange, part_keys = exchange_tasks(exchange_key, self.write_keys[begin:end], bundle + 1)
            pieces_key = part_keys[bundle]
            tasks[exchange_key] = exchange[exchange_key]
            tasks[pieces_key] = exchange[pieces_key]

            read_key = (f"range-{self.name}", bundle, begin)
            if len(targets) == 1:
                tasks[read_key] = Task(read_key, pieces.shuffle_read, TaskRef(pieces_key), plan, targets[0], begin)
                keys_by_target[targets[0]].append(read_key)
                continue
            tasks[read_key] = Task(read_key, pieces.read_targets, TaskRef(pieces_key), plan, targets, begin)
            for position, target in enumerate(targets):
                key = (*read_key, position)
                tasks[key] = Task(key, operator.getitem, TaskRef(read_key), position)
                keys_by_target[target].append(key)
        return RangeReads(tasks, keys_by_target)

    def with_slices(self, source: Key, slices: Sequence[Key]) -> FrameShuffle:
        """Returns the same shuffle, with several slices in place of one source."""
        position = self.sources.index(source)
        sources = [*self.sources[:position], *slices, *self.sources[position + 1 :]]
        groups = self.label_groups
        if groups:
            slice_groups = [groups[position]] * len(slices)
            groups = [*groups[:position], *slice_groups, *groups[position + 1 :]]
        return dataclasses.replace(self, sources=sources, label_groups=groups)


class PlanFunction:
    """The function of a shuffle's plan task. It behaves and pickles as `plan_reads`.

    In the client it also holds the shuffle, so that the planner can find the shuffles of a graph.
    """

    __name__ = "plan_reads"

    def __init__(self, shuffle: FrameShuffle) -> None:
        self.shuffle = shuffle

    def __call__(self, *args: Any) -> SimpleNamespace:
        return plan_reads(*args)

    def __reduce__(self) -> tuple[Any, ...]:
        return plan_reads.__reduce__()

    def __dask_tokenize__(self) -> str:
        return self.shuffle.plan_key


def read_layer(shuffles: Sequence[FrameShuffle]) -> dict[Key, Task]:
    """Returns the tasks for the outputs of shuffles that have the same bundles, such as the sides of a merge."""
    slot_by_target = {target: slot for slot, target in enumerate(shuffles[0].targets)}
    if shuffles[0].width > 1:
        return _read_by_bundles(shuffles, slot_by_target)
    tasks = {}
    for shuffle in shuffles:
        for key, target in shuffle.outputs.items():
            bundle = shuffle.pieces_ref(slot_by_target[target])
            tasks[key] = unfused_task(key, pieces.shuffle_read, bundle, TaskRef(shuffle.plan_key), target, 0)
    return tasks


def _read_by_bundles(shuffles: Sequence[FrameShuffle], slot_by_target: Mapping[int, int]) -> dict[Key, Task]:
    """Returns a task that reads a bundle of all the shuffles, for each bundle, and tasks that select the outputs."""
    first = shuffles[0]
    read_name = f"read-{first.name}"
    tasks: dict[Key, Task] = {}
    for bundle, targets in enumerate(first.bundles):
        inputs = []
        for shuffle in shuffles:
            inputs += [shuffle.pieces_ref(bundle), TaskRef(shuffle.plan_key)]
        read_key = (read_name, bundle)
        tasks[read_key] = Task(read_key, pieces.read_bundle, targets, *inputs)

    for side, shuffle in enumerate(shuffles):
        for key, target in shuffle.outputs.items():
            bundle, position = divmod(slot_by_target[target], first.width)
            read = TaskRef((read_name, bundle))
            if len(shuffles) == 1:
                tasks[key] = Task(key, operator.getitem, read, position)
                continue
            # The tuple of all sides becomes one part of the read's output. A side is selected by an `itemgetter`, since
            # a `getitem` would count as a part of that part. `inlining.py` fuses these tasks into their consumer.
            sides_key = (read_name, bundle, position)
            tasks[sides_key] = Task(sides_key, operator.getitem, read, position)
            tasks[key] = Task(key, operator.itemgetter(side), TaskRef(sides_key))
    return tasks


def shuffle_layer(original: Callable[..., Any], expr: Expr, *unknown_args: Any) -> Any:
    """Wraps `TaskShuffle._layer`. Dask's own tasks remain if that method has changed, or a self-check is running."""
    if not unknown_args and not self_checks.is_probing() and _passes_self_check():
        tasks = _build_tasks(expr)
        if tasks:
            return tasks
    return original(expr, *unknown_args)


def _passes_self_check() -> bool:
    try:
        return _agrees_with_dask()
    except _EXHAUSTION_ERRORS:
        # These say nothing about Dask, so the next shuffle checks again.
        return False


@functools.cache
def _agrees_with_dask() -> bool:
    """A self-check: shuffles a few rows with both implementations, and compares the results."""
    attempt = _fallbacks.Attempt("the exchanges of DataFrames", raises=_EXHAUSTION_ERRORS)
    with attempt:
        try:
            change = self_checks.find_signature_change("TaskShuffle")
            if change:
                raise InternalsChanged(change)
            with self_checks.probing("TaskShuffle"):
                _compare_example_shuffle()
            return True
        except InternalsChanged as error:
            logger.info("shuffles use Dask's own tasks: %s", error)
    attempt.report_failure()
    return False


def _compare_example_shuffle() -> None:
    """Raises `InternalsChanged` unless our tasks give the same partitions as Dask's."""
    expr = shuffle_example()
    graph = expr.__dask_graph__()
    keys = expr.__dask_keys__()
    tasks = _build_tasks(expr)
    if tasks is None or concat_partitions([pd.Series([1]), pd.Series([2])], True).tolist() != [1, 2]:
        raise InternalsChanged("Dask lowers or concatenates a shuffle differently")
    our_partitions = dask.core.get(graph | tasks, keys)
    dask_partitions = dask.core.get(graph, keys)
    for actual, expected in zip(our_partitions, dask_partitions, strict=True):
        if not (actual.equals(expected) and actual.columns.identical(expected.columns)):
            raise InternalsChanged("Dask's shuffle gives other partitions")


def _build_tasks(expr: Expr) -> dict[Key, Task] | None:
    """Returns the tasks for a `TaskShuffle`, or None unless it shuffles a data frame by the usual column of targets."""
    if expr.partitioning_index not in (TARGETS, [TARGETS]):
        return None
    if not isinstance(expr.frame._meta, pd.DataFrame) or not selected_partitions(expr):
        return None
    shuffle = describe_shuffle(expr)
    return shuffle.exchange_layer() | read_layer([shuffle])


def describe_shuffle(expr: Expr) -> FrameShuffle:
    """Returns the shuffle that gives the same partitions as a `TaskShuffle`."""
    frame = expr.frame
    target_count = expr.npartitions_out
    group_size = _count_sources_per_group(expr)
    label_groups = [source // group_size for source in range(frame.npartitions)]
    skips_repartition = operation_of(frame) == "RepartitionToFewer" and hasattr(frame, "_partitions_boundaries")
    if skips_repartition:
        # Dask first concatenates neighboring partitions, which would move their rows twice. Here they are the sources.
        sources_per_partition = np.diff(repartition_boundaries(frame))
        label_groups = np.repeat(label_groups, sources_per_partition).tolist()
        frame = frame.frame
    outputs = {}
    for position, target in enumerate(selected_partitions(expr)):
        outputs[expr._name, position] = int(target) % target_count
    return FrameShuffle(
        name=expr._name,
        sources=[(frame._name, source) for source in range(frame.npartitions)],
        count=target_count,
        outputs=outputs,
        label_groups=label_groups if expr.ignore_index else None,
        unites_categories=skips_repartition or group_size > 1,
        known_categories=_find_known_categories(frame._meta),
        key_columns=_find_key_columns(expr, frame),
    )


def _count_sources_per_group(expr: Expr) -> int:
    """Returns how many consecutive sources have their rows concatenated before the last stage of Dask's shuffle.

    This repeats the choice of stages in `TaskShuffle._layer`.
    """
    options = expr.options or {}
    max_branch = options.get("max_branch") or _DASK_MAX_BRANCH
    source_count = int(expr.frame.npartitions)
    if min(len(selected_partitions(expr)), source_count) <= max_branch:
        # There is only one stage.
        return 1
    if source_count != expr.npartitions_out:
        # A final step changes the number of partitions, when the rows of all sources are together already.
        return source_count
    stage_count = math.ceil(math.log(source_count) / math.log(max_branch))
    branch_count = math.ceil(source_count ** (1 / stage_count))
    return int(branch_count ** (stage_count - 1))


def _find_known_categories(meta: pd.DataFrame) -> dict[str, pd.CategoricalDtype]:
    """Returns the categorical dtypes of the columns and of the index levels, by their tokens."""
    index_dtypes = meta.index.dtypes if meta.index.nlevels > 1 else [meta.index.dtype]
    dtypes = [*meta.dtypes, *index_dtypes]
    return {pieces.categories_token(dtype): dtype for dtype in dtypes if isinstance(dtype, pd.CategoricalDtype)}


def _find_key_columns(expr: Expr, frame: Expr) -> list[Any]:
    """Returns the names of the columns by which the shuffle's input `frame` is hashed or sorted."""
    hashed_keys = expr.original_partitioning_index
    if isinstance(hashed_keys, list):
        return [key for key in hashed_keys if not is_expr(key)]
    # In a sort, an earlier step looks up the target of each row, and its input is the key.
    steps = [*fused_members(frame), *frame.dependencies()]
    sort_keys = [step.frame._meta.name for step in steps if isinstance(step, SetPartitionsPreSetIndex)]
    if sort_keys and sort_keys[0] in list(frame.columns):
        return [sort_keys[0]]
    return []
