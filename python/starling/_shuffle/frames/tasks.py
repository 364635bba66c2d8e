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
from typing import Any, Final

import dask.core
import numpy as np
import pandas as pd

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

logger: Final = logging.getLogger("starling.native")

_DASK_MAX_BRANCH: Final = 32


@dataclasses.dataclass(frozen=True, eq=False)
class Shuffle:
    name: str
    sources: Sequence[Any]
    """The keys of the input partitions."""
    count: int
    """The number of targets, including those that are not needed."""
    outputs: Mapping[Any, int]
    """The target of each output key."""
    label_groups: Sequence[int] | None
    """With `ignore_index`, a number for each source. Labels restart at 0 where it changes."""
    unites_categories: bool
    """True if Dask would concatenate sources before their rows reach a target, so that all get the same categories."""
    known_categories: Mapping[str, pd.CategoricalDtype]
    """The categorical dtypes of `meta` by their tokens. Writes need not send these."""
    key_columns: Sequence[Any]
    width: int = 1
    """The number of targets in a bundle."""

    @functools.cached_property
    def targets(self) -> Sequence[int]:
        """The target of each slot."""
        needed = set(self.outputs.values())
        return range(self.count) if len(needed) == self.count else sorted(needed)

    @functools.cached_property
    def bundles(self) -> list[Sequence[int]]:
        return [self.targets[slot : slot + self.width] for slot in range(0, len(self.targets), self.width)]

    @functools.cached_property
    def write_keys(self) -> list[Any]:
        return list(zip(itertools.repeat(f"write-{self.name}"), range(len(self.sources))))

    @property
    def exchange_key(self) -> str:
        return f"exchange-{self.name}"

    @property
    def plan_key(self) -> str:
        return f"plan-{self.name}"

    @functools.cached_property
    def _exchange(self) -> tuple[dict[Any, Task], list[Any]]:
        return exchange_tasks(self.exchange_key, self.write_keys, len(self.bundles) + 1)

    def bundle(self, number: int) -> TaskRef:
        """The pieces of a bundle. After the last come the summaries."""
        return TaskRef(self._exchange[1][number])

    def exchange_layer(self) -> dict[Any, Task]:
        """All tasks before the reads."""
        needed = None
        if len(self.targets) < self.count:
            needed = np.packbits(np.isin(np.arange(self.count), self.targets)).tobytes()
        settings = SimpleNamespace(
            count=self.count,
            # A bit for each target, or None if all are needed.
            needed=needed,
            width=self.width,
            source_count=len(self.sources),
            drops_labels=self.label_groups is not None,
            known_categories=list(self.known_categories),
            key_columns=self.key_columns,
        )
        writes = {
            key: unfused_task(key, pieces.shuffle_write, TaskRef(source), settings)
            for key, source in zip(self.write_keys, self.sources, strict=True)
        }
        return {**writes, **self._exchange[0], self.plan_key: self.plan_task(None)}

    def plan_task(self, limit: SimpleNamespace | None) -> Task:
        """For the limit, see `sizes.check_sizes`."""
        settings = SimpleNamespace(
            limit=limit,
            targets=self.targets,
            label_groups=self.label_groups,
            unites_categories=self.unites_categories,
            known_categories=self.known_categories,
        )
        return unfused_task(self.plan_key, PlanFunction(self), self.bundle(-1), settings)

    def range_tasks(self, bundle: int, boundaries: Sequence[int]) -> tuple[dict[Any, Task], dict[int, list[Any]]]:
        """Reads a bundle separately for each range of sources. Returns the tasks, and each target's keys."""
        tasks: dict[Any, Task] = {}
        targets, plan = self.bundles[bundle], TaskRef(self.plan_key)
        keys: dict[int, list[Any]] = {target: [] for target in targets}
        for begin, end in itertools.pairwise(boundaries):
            name = f"{self.exchange_key}-{bundle}-{begin}"
            exchange, (*_, selection) = exchange_tasks(name, self.write_keys[begin:end], bundle + 1)
            tasks |= {name: exchange[name], selection: exchange[selection]}
            read = (f"range-{self.name}", bundle, begin)
            if len(targets) == 1:
                tasks[read] = Task(read, pieces.shuffle_read, TaskRef(selection), plan, targets[0], begin)
                keys[targets[0]].append(read)
                continue
            tasks[read] = Task(read, pieces.read_targets, TaskRef(selection), plan, targets, begin)
            for position, target in enumerate(targets):
                key = (*read, position)
                tasks[key] = Task(key, operator.getitem, TaskRef(read), position)
                keys[target].append(key)
        return tasks, keys

    def with_slices(self, source: Any, slices: Sequence[Any]) -> Shuffle:
        """The same shuffle, with several partitions in place of one source."""
        at, groups = self.sources.index(source), self.label_groups
        return dataclasses.replace(
            self,
            sources=[*self.sources[:at], *slices, *self.sources[at + 1 :]],
            label_groups=groups and [*groups[:at], *[groups[at]] * len(slices), *groups[at + 1 :]],
        )


class PlanFunction:
    """The function of a shuffle's plan task. In the client, it also leads from a graph back to the shuffle."""

    __name__ = "plan_reads"

    def __init__(self, shuffle: Shuffle) -> None:
        self.shuffle = shuffle

    def __call__(self, *args: Any) -> Any:
        return plan_reads(*args)

    def __reduce__(self) -> tuple[Any, ...]:
        return plan_reads.__reduce__()

    def __dask_tokenize__(self) -> str:
        return self.shuffle.plan_key


def read_layer(shuffles: Sequence[Shuffle]) -> dict[Any, Task]:
    """The tasks for the outputs of shuffles that have the same bundles. One task reads a bundle of them all."""
    first = shuffles[0]
    slots = {target: slot for slot, target in enumerate(first.targets)}
    if first.width == 1:
        return {
            key: unfused_task(
                key, pieces.shuffle_read, shuffle.bundle(slots[target]), TaskRef(shuffle.plan_key), target, 0
            )
            for shuffle in shuffles
            for key, target in shuffle.outputs.items()
        }
    name, tasks = f"read-{first.name}", dict[Any, Task]()
    for number, targets in enumerate(first.bundles):
        inputs = (it for shuffle in shuffles for it in (shuffle.bundle(number), TaskRef(shuffle.plan_key)))
        tasks[name, number] = Task((name, number), pieces.read_bundle, targets, *inputs)
    for side, shuffle in enumerate(shuffles):
        for key, target in shuffle.outputs.items():
            number, position = divmod(slots[target], first.width)
            item = key if len(shuffles) == 1 else (name, number, position)
            tasks[item] = Task(item, operator.getitem, TaskRef((name, number)), position)
            if len(shuffles) > 1:
                tasks[key] = Task(key, operator.itemgetter(side), TaskRef(item))
    return tasks


def shuffle_layer(by_dask: Callable[..., Any], expr: Expr, *unknown: Any) -> Any:
    """Wraps `TaskShuffle._layer`."""
    is_replaced = not unknown and not self_checks.is_probing() and _agrees_with_dask()
    return (is_replaced and _build_tasks(expr)) or by_dask(expr, *unknown)


@functools.cache
def _agrees_with_dask() -> bool:
    """A self-check: shuffles a few rows with both implementations, and compares the results."""
    try:
        if change := self_checks.find_signature_change("TaskShuffle"):
            raise InternalsChanged(change)
        with self_checks.probing("TaskShuffle"):
            expr = shuffle_example()
            graph, keys = expr.__dask_graph__(), expr.__dask_keys__()
            tasks = _build_tasks(expr)
            if tasks is None or concat_partitions([pd.Series([1]), pd.Series([2])], True).tolist() != [1, 2]:
                raise InternalsChanged("Dask lowers or concatenates a shuffle differently")
            for actual, expected in zip(dask.core.get(graph | tasks, keys), dask.core.get(graph, keys), strict=True):
                if not (actual.equals(expected) and actual.columns.identical(expected.columns)):
                    raise InternalsChanged("Dask's shuffle gives other partitions")
    except Exception as error:
        logger.info("shuffles use Dask's own tasks: %s", error)
        return False
    return True


def _build_tasks(expr: Expr) -> dict[Any, Task] | None:
    if expr.partitioning_index not in (TARGETS, [TARGETS]):
        return None
    if not isinstance(expr.frame._meta, pd.DataFrame) or not selected_partitions(expr):
        return None
    shuffle = describe_shuffle(expr)
    return shuffle.exchange_layer() | read_layer([shuffle])


def describe_shuffle(expr: Expr) -> Shuffle:
    frame, count = expr.frame, expr.npartitions_out
    group_size = _sources_per_shard(expr)
    groups = [source // group_size for source in range(frame.npartitions)]
    is_regrouped = operation_of(frame) == "RepartitionToFewer" and hasattr(frame, "_partitions_boundaries")
    if is_regrouped:
        # Concatenating neighbors first would move their rows twice.
        groups = np.repeat(groups, np.diff(repartition_boundaries(frame))).tolist()
        frame = frame.frame
    meta = frame._meta
    dtypes = (*meta.dtypes, *(meta.index.dtypes if meta.index.nlevels > 1 else [meta.index.dtype]))
    return Shuffle(
        name=expr._name,
        sources=[(frame._name, source) for source in range(frame.npartitions)],
        count=count,
        outputs={
            (expr._name, position): int(target) % count for position, target in enumerate(selected_partitions(expr))
        },
        label_groups=groups if expr.ignore_index else None,
        unites_categories=is_regrouped or group_size > 1,
        known_categories={pieces.categories_token(it): it for it in dtypes if isinstance(it, pd.CategoricalDtype)},
        key_columns=_key_columns(expr, frame),
    )


def _sources_per_shard(expr: Expr) -> int:
    """The number of consecutive sources whose rows reach a target together in the last stage of Dask's shuffle."""
    branches, sources = (expr.options or {}).get("max_branch") or _DASK_MAX_BRANCH, int(expr.frame.npartitions)
    if min(len(selected_partitions(expr)), sources) <= branches:
        return 1
    if sources != expr.npartitions_out:
        return sources
    stages = math.ceil(math.log(sources) / math.log(branches))
    return int(math.ceil(sources ** (1 / stages)) ** (stages - 1))


def _key_columns(expr: Expr, frame: Expr) -> list[Any]:
    """The names for an error message."""
    if isinstance(names := expr.original_partitioning_index, list):
        return [name for name in names if not is_expr(name)]
    steps = [*fused_members(frame), *frame.dependencies()]
    names = [step.frame._meta.name for step in steps if isinstance(step, SetPartitionsPreSetIndex)]
    return [name for name in names[:1] if name in list(frame.columns)]
