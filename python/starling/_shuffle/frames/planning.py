"""Adapts the shuffles of a graph to the sizes of their data and the memory of the workers.

Parts of the graph run first, while the caller or a deferral waits. A sample of the sources then decides
how many targets share a bundle, and the summaries of all writes decide which bundles and partitions are split.
"""

from __future__ import annotations

import dataclasses
import itertools
import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import numpy as np

from starling._dask_compat.expressions import fused_members
from starling._dask_compat.graphs import GraphNode, Task, TaskRef, dependents_of, reachable
from starling._frames.expressions import Expr, is_expr
from starling._shuffle.frames import pieces, sizes, suspects
from starling._shuffle.frames.skew import Operations, Region, find_region
from starling._shuffle.frames.tasks import PlanFunction, Shuffle, read_layer

if TYPE_CHECKING:
    from starling._shuffle.stages import StagedGraph

_PIECES_PER_PARTITION_MAX: Final = 32
"""Up to this many pieces for each source and target cost less than the partitions' own tasks."""
_PIECE_BYTES: Final = 32 * 1024
"""Targets are bundled until pieces have this size."""
_WIDTH_MIN: Final = 4
"""Smaller bundles save less than their second write costs."""
_BUNDLE_BYTES_MAX: Final = 64 * 1024 * 1024
_SAMPLE_MIN: Final = 4
_SAMPLE_MAX: Final = 16
_THREAD_MEMORY_DIVISOR: Final = 8
"""A bundle or slice may have this fraction of a thread's memory, since a task holds several copies."""
_WORKER_MEMORY_DIVISOR: Final = 5
"""A partition with more than this fraction of a worker's memory is sliced, if possible."""
_SLICED_MAX: Final = 64
_READ_COPIES: Final = 2
"""A read holds its pieces and its result."""
_MERGE_COPIES: Final = 2.5
"""A merge also needs at least a hash table."""

Group = list[Shuffle]
"""Shuffles whose partitions have the same consumer, as the sides of a merge do."""


class Capacity(NamedTuple):
    threads: int
    task_bytes: Sequence[int]
    """The memory that a single task may use, for each worker. Empty if that is unlimited."""
    thread_bytes: int
    """The least memory per thread."""
    announced_bytes: float = math.inf
    """The largest limit that a worker announces."""


def has_shuffles(nodes: Mapping[Any, GraphNode]) -> bool:
    return bool(_plans_of(nodes))


def _plans_of(nodes: Mapping[Any, GraphNode]) -> list[Any]:
    return [nodes[key] for key in nodes if type(key) is str and type(getattr(nodes[key], "func", None)) is PlanFunction]


def choose_width(nbytes: float, source_count: int, target_count: int, capacity: Capacity) -> int:
    """The number of targets in a bundle."""
    target_bytes, bundle_bytes = max(1, nbytes / target_count), _BUNDLE_BYTES_MAX
    if capacity.task_bytes:
        # Half of the allowance is a margin for errors of the sample.
        bundle_bytes = min(bundle_bytes, capacity.thread_bytes // _THREAD_MEMORY_DIVISOR // 2)
    width = min(min(_PIECE_BYTES * source_count, bundle_bytes) / target_bytes, target_count / max(2, capacity.threads))
    return int(width) if width >= _WIDTH_MIN else 1


class Planner:
    """Rewrites the graph's shuffles. The constructor does what needs no results, and :meth:`run` the rest. The graph is
    complete whenever it waits. Without the graph's expression, no partition is sliced."""

    def __init__(self, graph: StagedGraph, expression: Expr | None, find_capacity: Callable[[], Capacity]) -> None:
        self._graph, self._find_capacity, self._capacity = graph, find_capacity, find_capacity()
        self._operations = None if expression is None else Operations(expression)
        nodes = graph.pending_nodes()
        self._dependents = dependents_of(nodes)
        self._shuffles: dict[str, Shuffle] = {}
        self._regions: dict[str, Region] = {}
        found = list(_find_shuffles(nodes, self._dependents))
        for shuffle, omits_targets in found:
            ignores_labels = self._operations is not None and self._operations.ignores_labels(shuffle, self._dependents)
            # Slices can be neither numbered as `ignore_index` does, nor be selected twice.
            is_sliceable = shuffle.label_groups is None and len(shuffle.outputs) == len(shuffle.targets)
            if self._operations and graph.can_wait and is_sliceable:
                region = find_region(self._operations, shuffle.name, [it.name for it, _ in found])
                self._regions |= {shuffle.name: region} if region else {}
            groups = [0] * len(shuffle.sources) if ignores_labels else shuffle.label_groups
            self._install([dataclasses.replace(shuffle, label_groups=groups)], rebuild=omits_targets or ignores_labels)
        self._sliced: set[tuple[str, int]] = set()
        """The keys of the tasks that are already replaced by those for slices."""

    def waiting_keys(self) -> set[Any]:
        """The keys of the tasks that :meth:`run` may replace, except for their dependents."""
        shuffles = (shuffle for name, shuffle in self._shuffles.items() if self._may_change(name))
        return {key for shuffle in shuffles for key in (*shuffle.write_keys, *shuffle.outputs)}

    def source_keys(self) -> list[Any]:
        return [key for shuffle in self._shuffles.values() for key in shuffle.sources]

    def may_slice(self) -> bool:
        return bool(self._regions and self._capacity.task_bytes)

    def drop_regions(self, is_excluded: Callable[[list[Any]], bool]) -> None:
        """Rules out the slices whose tasks would be built from these operands."""
        for name, region in list(self._regions.items()):
            members = (member for expr in region.outermost_expressions() for member in fused_members(expr))
            if is_excluded([operand for member in members for operand in member.operands if not is_expr(operand)]):
                del self._regions[name]

    def run(self) -> None:
        groups: dict[Any, list[str]] = {}
        for name, shuffle in self._shuffles.items():
            consumers = frozenset(self._dependents.get(next(iter(shuffle.outputs)), ()))
            groups.setdefault((consumers or name, shuffle.count, tuple(shuffle.targets)), []).append(name)
        pending = [names for names in groups.values() if self._graph.can_wait and any(map(self._may_change, names))]
        while pending:
            later = reachable((self._shuffles[it].plan_key for it in itertools.chain(*pending)), self._dependents)
            ready = [names for names in pending if all(later.isdisjoint(self._shuffles[it].write_keys) for it in names)]
            if ready:
                pending = [names for names in pending if names not in ready]
                self._measure(self._bundle([[self._shuffles[it] for it in names] for names in ready]), pending)
            else:
                # One shuffle of a group is computed from another.
                pending = [[name] for names in pending for name in names]

    def _may_change(self, name: str) -> bool:
        return _has_many_pieces(self._shuffles[name]) or (name in self._regions and bool(self._capacity.task_bytes))

    def _install(self, group: Group, rebuild: bool) -> None:
        """Puts the tasks of these shuffles into the graph: all, or only their plans."""
        for shuffle in group:
            self._shuffles[shuffle.name] = shuffle
            self._graph.update(shuffle.exchange_layer() if rebuild else {})
            self._limit_sizes(shuffle, ())
        self._graph.update(read_layer(group) if rebuild else {})

    def _limit_sizes(self, shuffle: Shuffle, split_slots: Sequence[int]) -> None:
        if self._capacity.task_bytes:
            is_merged = self._operations is not None and self._operations.feeds_merge(shuffle.name)
            copies = _MERGE_COPIES if is_merged else _READ_COPIES
            limit = SimpleNamespace(nbytes=max(self._capacity.task_bytes), copies=copies, split=split_slots)
            limit.announced_bytes = self._capacity.announced_bytes
            self._graph.update({shuffle.plan_key: shuffle.plan_task(limit)})

    def _bundle(self, groups: list[Group]) -> list[Group]:
        """Runs a few sources of the shuffles that have many pieces, and bundles the targets if they are small."""
        sampled = [group for group in groups if any(map(_has_many_pieces, group))]
        count = min(max(_SAMPLE_MIN, self._capacity.threads), _SAMPLE_MAX)
        samples = {shuffle.name: _sample_tasks(shuffle, count) for group in sampled for shuffle in group}
        if not samples:
            return groups
        results = iter(self._graph.compute(list(itertools.chain(*samples.values()))))
        # The first workers may have joined meanwhile.
        self._capacity = self._find_capacity()
        for group in sampled:
            # The largest of the sample errs on the side of small bundles.
            nbytes = sum(max(itertools.islice(results, len(samples[it.name]))) * len(it.sources) for it in group)
            width = choose_width(nbytes, sum(len(it.sources) for it in group), len(group[0].targets), self._capacity)
            group[:] = [dataclasses.replace(shuffle, width=width) for shuffle in group]
            self._install(group, rebuild=width > 1)
        return groups

    def _measure(self, groups: list[Group], pending: list[list[str]]) -> None:
        """Runs the writes of the shuffles that could be split, and splits what is too large."""
        sliceable = self._regions if self._capacity.task_bytes else {}
        groups = [group for group in groups if group[0].width > 1 or any(it.name in sliceable for it in group)]
        if not groups:
            return
        shuffles = list(itertools.chain(*groups))
        tasks = [Task(f"sizes-{shuffle.name}", sizes.collect_sizes, shuffle.bundle(-1)) for shuffle in shuffles]
        deferred = [shuffle.exchange_key for shuffle in shuffles]
        deferred += (key for name in itertools.chain(*pending) for key in self._shuffles[name].write_keys)
        results = iter(self._graph.compute(tasks, deferred))
        for group in groups:
            self._split(group, list(itertools.islice(results, len(group))))

    def _split(self, group: Group, summaries: list[list[dict[str, Any]]]) -> None:
        """Reads some bundles by ranges of sources: those that are too large, and those with a partition to slice."""
        width, targets = group[0].width, group[0].targets
        bytes_max = self._capacity.thread_bytes / _THREAD_MEMORY_DIVISOR or 2 * _BUNDLE_BYTES_MAX
        totals = np.array([sizes.total_sizes([it["slots"] for it in side], len(targets)) for side in summaries])
        shares = [[it["bundles"] for it in side] for side in summaries]
        bundle_totals = sum(sizes.total_sizes(side, len(group[0].bundles)) for side in shares)
        large_bundles = set(np.flatnonzero(bundle_totals > bytes_max).tolist() if width > 1 else ())
        sliced = [self._choose_slots(shuffle, totals, side) for side, shuffle in enumerate(group)]
        memory = max(self._capacity.task_bytes, default=math.inf)
        for shuffle, side_shares, side_totals, slots in zip(group, shares, totals, sliced, strict=True):
            self._limit_sizes(shuffle, slots)
            ranges: dict[int, list[Any]] = {}
            # The sides of a bundle with several targets have one read, so they are split together.
            for bundle in large_bundles | {
                slot // width for slot in (itertools.chain(*sliced) if width > 1 else slots)
            }:
                tasks, keys = shuffle.range_tasks(bundle, _divide_sources(side_shares, bundle, bytes_max / 2))
                self._graph.update(tasks)
                ranges |= keys
            sliced_targets = {targets[slot] for slot in slots}
            for key, target in shuffle.outputs.items():
                if target in ranges:
                    drops_labels = shuffle.label_groups is not None and len(ranges[target]) > 1
                    self._graph.update(
                        {key: Task(key, pieces.concat_ranges, drops_labels, *map(TaskRef, ranges[target]))}
                    )
                if target in sliced_targets:
                    self._slice(self._regions[shuffle.name], key[1], ranges[target])
                elif target in ranges and side_totals[targets.index(target)] * _MERGE_COPIES > memory:
                    self._check_attempts(shuffle, key, target)

    def _check_attempts(self, shuffle: Shuffle, output: Any, target: int) -> None:
        """Makes the tasks that hold a partition of several ranges fail early, as a read of all sources does."""
        nodes = self._graph.pending_nodes()
        check = Task(None, suspects.check_attempts, TaskRef(shuffle.plan_key), target)
        for key in (output, *self._dependents.get(output, ())):
            node: Any = nodes.get(key)
            if type(node) is Task and node.func is not pieces.shuffle_write:
                self._graph.update({key: Task(key, suspects.after_check, check, node)})

    def _choose_slots(self, shuffle: Shuffle, totals: np.ndarray, side: int) -> list[int]:
        """The slots of the partitions to slice. `totals` has the sizes by side and slot."""
        if (region := self._regions.get(shuffle.name)) is None or not self._capacity.task_bytes:
            return []
        nbytes, memory = totals[side], min(self._capacity.task_bytes)
        # Partitions that are all equally large are sliced only if they cannot be merged otherwise.
        typical = np.sort(nbytes)[len(nbytes) // 4]
        bytes_max = max(memory / _WORKER_MEMORY_DIVISOR, min(2 * typical, memory / _MERGE_COPIES))
        slots = np.flatnonzero((nbytes > bytes_max) & (totals.argmax(axis=0) == side))
        partitions = {target: key[1] for key, target in shuffle.outputs.items()}
        chosen = []
        for slot in slots[np.argsort(-nbytes[slots], kind="stable")[:_SLICED_MAX]].tolist():
            tasks = {(expr._name, partitions[shuffle.targets[slot]]) for expr in region.outermost_expressions()}
            if self._sliced.isdisjoint(tasks):
                self._sliced |= tasks
                chosen.append(slot)
        return chosen

    def _slice(self, region: Region, partition: int, slices: list[Any]) -> None:
        tasks, sources = region.slice_tasks(partition, slices)
        self._graph.update(tasks)
        for name, (source, source_slices) in sources.items():
            self._install([self._shuffles[name].with_slices(source, source_slices)], rebuild=True)


def _find_shuffles(
    nodes: Mapping[Any, GraphNode], dependents: Mapping[Any, list[Any]]
) -> Iterator[tuple[Shuffle, bool]]:
    """The shuffles whose tasks no optimizer has fused, with only the outputs that are needed, and whether that omits
    targets."""
    for plan in _plans_of(nodes):
        shuffle = plan.func.shuffle
        reads = {key: getattr(nodes[key], "func", None) for key in dependents.get(plan.key, ())}
        writes: list[Any] = [nodes.get(key) for key in shuffle.write_keys]
        if (
            plan.key == shuffle.plan_key
            and reads
            and all(key in shuffle.outputs and read is pieces.shuffle_read for key, read in reads.items())
            and all(getattr(write, "func", None) is pieces.shuffle_write for write in writes)
            and all(write.dependencies == {source} for write, source in zip(writes, shuffle.sources, strict=True))
        ):
            needed = dataclasses.replace(
                shuffle, outputs={key: it for key, it in shuffle.outputs.items() if key in reads}
            )
            yield needed, needed.targets != shuffle.targets


def _has_many_pieces(shuffle: Shuffle) -> bool:
    sources, targets = len(shuffle.sources), len(shuffle.targets)
    return sources * targets > _PIECES_PER_PARTITION_MAX * (sources + targets)


def _sample_tasks(shuffle: Shuffle, count: int) -> list[Task]:
    """Tasks that measure evenly spaced sources."""
    numbers = {(2 * number + 1) * len(shuffle.sources) // (2 * count) for number in range(count)}
    return [
        Task((f"sample-{shuffle.name}", it), sizes.frame_bytes, TaskRef(shuffle.sources[it])) for it in sorted(numbers)
    ]


def _divide_sources(shares: Sequence[sizes.Shares], bundle: int, bytes_max: float) -> list[int]:
    """The boundaries of ranges that have at most so many bytes for the bundle, or a single source."""
    boundaries, total = [0], 0.0
    for source, (listed, mean) in enumerate(shares):
        nbytes = listed.get(bundle, mean)
        if total and total + nbytes > bytes_max:
            boundaries.append(source)
            total = 0
        total += nbytes
    return [*boundaries, len(shares)]
