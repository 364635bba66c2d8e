"""Adapts the shuffles of a graph to the sizes of their data and the memory of the workers.

Parts of the graph run first, while the caller or a deferral waits (see `stages.py`). There are two decisions:

1. A sample of the sources decides how many targets share a bundle.
2. The summaries of all writes decide which bundles are read by ranges of sources, and which partitions are sliced.
"""

from __future__ import annotations

import dataclasses
import itertools
import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeAlias

import numpy as np

from starling._dask_compat.expressions import fused_members
from starling._dask_compat.graphs import GraphNode, Task, TaskRef, dependents_of, reachable
from starling._frames.expressions import Expr, is_expr
from starling._shuffle.frames import pieces, sizes, suspects
from starling._shuffle.frames.regions import OperationGraph, Region, find_region
from starling._shuffle.frames.skew import slice_partition
from starling._shuffle.frames.tasks import FrameShuffle, PlanFunction, read_layer

if TYPE_CHECKING:
    from starling._graph.graph import Key
    from starling._shuffle.stages import StagedGraph

_PIECES_PER_PARTITION_MAX: Final = 32
"""Up to this many pieces for each source and target cost less than the partitions' own tasks, and are not bundled."""
_PIECE_BYTES: Final = 32 * 1024
"""Targets are bundled until pieces have this size."""
_WIDTH_MIN: Final = 4
"""The fewest targets in a bundle. Smaller bundles save less than it costs to write their targets a second time."""
_BUNDLE_BYTES_MAX: Final = 64 * 1024 * 1024
"""The largest bundle that is planned, however much memory the workers have."""
_SAMPLE_MIN: Final = 4
_SAMPLE_MAX: Final = 16
"""A sample has one source for each thread of the cluster, within these bounds."""
_THREAD_MEMORY_DIVISOR: Final = 8
"""A bundle or a slice may have a thread's memory divided by this, since a task holds several copies of it."""
_WORKER_MEMORY_DIVISOR: Final = 5
"""A partition is sliced, if possible, when it exceeds a worker's memory divided by this."""
_SLICED_MAX: Final = 64
"""The most partitions of a shuffle that are sliced. The largest are chosen."""
_READ_COPIES: Final = 2
"""The memory that a read needs, relative to its partition. It holds its pieces and its result."""
_MERGE_COPIES: Final = 2.5
"""The same for a merge, which also needs at least a hash table."""

_Sides: TypeAlias = list[FrameShuffle]
"""Shuffles whose partitions have the same consumers, as the sides of a merge do. They get the same bundles."""
_SideNames: TypeAlias = list[str]
"""The names of such shuffles. A name stays valid when the planner replaces the shuffle."""


class Capacity(NamedTuple):
    """The threads and the memory of a cluster."""

    threads: int
    task_bytes: Sequence[int]
    """The memory that a single task may use, for each worker. Empty if that is unlimited."""
    thread_bytes: int
    """The least memory per thread of any worker. 0 if the memory is unlimited."""
    announced_bytes: float = math.inf
    """The largest memory limit that a worker announces."""


def has_shuffles(nodes: Mapping[Key, GraphNode]) -> bool:
    return bool(_find_plan_tasks(nodes))


def choose_width(nbytes: float, source_count: int, target_count: int, capacity: Capacity) -> int:
    """Returns the number of targets in a bundle, for a shuffle of `nbytes` in all."""
    bundle_bytes_max = _BUNDLE_BYTES_MAX
    if capacity.task_bytes:
        # Half of the allowance is a margin for errors of the sample.
        bundle_bytes_max = min(bundle_bytes_max, capacity.thread_bytes // _THREAD_MEMORY_DIVISOR // 2)
    # A bundle has one piece of each source.
    bundle_bytes = min(_PIECE_BYTES * source_count, bundle_bytes_max)
    target_bytes = max(1, nbytes / target_count)
    # Each thread should still get a bundle to read.
    width_max = target_count / max(2, capacity.threads)
    width = min(bundle_bytes / target_bytes, width_max)
    return int(width) if width >= _WIDTH_MIN else 1


class ShufflePlanner:
    """Rewrites the shuffles of a graph. The constructor does what needs no results, and :meth:`run` does the rest.

    Whenever the planner waits for results, the graph is complete, and could be submitted as it is.
    """

    def __init__(self, graph: StagedGraph, expression: Expr | None, find_capacity: Callable[[], Capacity]) -> None:
        """Without the `expression` from which the graph was built, no partition is sliced."""
        self._graph = graph
        self._find_capacity = find_capacity
        self._capacity = find_capacity()
        self._operations = None if expression is None else OperationGraph(expression)
        nodes = graph.pending_nodes()
        self._dependents = dependents_of(nodes)
        self._shuffles: dict[str, FrameShuffle] = {}
        """The current form of each shuffle, by its name."""
        self._regions: dict[str, Region] = {}
        """The region of each shuffle whose partitions can be sliced."""
        self._sliced_keys: set[Key] = set()
        """The keys of the tasks that are already replaced by those for slices."""
        found = _find_shuffles(nodes, self._dependents)
        all_names = [shuffle.name for shuffle, _ in found]
        for shuffle, omits_targets in found:
            self._adopt_shuffle(shuffle, omits_targets, all_names)

    def _adopt_shuffle(self, shuffle: FrameShuffle, omits_targets: bool, all_names: list[str]) -> None:
        """Finds the shuffle's region, and keeps its writes from sending targets or labels that nothing needs."""
        ignores_labels = False
        if self._operations is not None:
            ignores_labels = self._operations.ignores_labels(shuffle, self._dependents)
            # Slices cannot be numbered as `ignore_index` does, and cannot serve a partition that is selected twice.
            is_sliceable = shuffle.label_groups is None and len(shuffle.outputs) == len(shuffle.targets)
            if self._graph.can_wait and is_sliceable:
                region = find_region(self._operations, shuffle.name, all_names)
                if region is not None:
                    self._regions[shuffle.name] = region
        if ignores_labels:
            # With all sources in one group, each partition gets a `RangeIndex`.
            shuffle = dataclasses.replace(shuffle, label_groups=[0] * len(shuffle.sources))
        self._install([shuffle], rebuild=omits_targets or ignores_labels)

    def replaceable_keys(self) -> set[Key]:
        """Returns the keys of the writes and the outputs that :meth:`run` may replace, as it may their dependents."""
        keys: set[Key] = set()
        for name, shuffle in self._shuffles.items():
            if self._may_change(name):
                keys.update(shuffle.write_keys, shuffle.outputs)
        return keys

    def source_keys(self) -> list[Key]:
        """Returns the keys of all shuffles' sources."""
        keys: list[Key] = []
        for shuffle in self._shuffles.values():
            keys += shuffle.sources
        return keys

    def may_slice(self) -> bool:
        return bool(self._regions and self._capacity.task_bytes)

    def drop_regions(self, is_excluded: Callable[[list[Any]], bool]) -> None:
        """Rules out slices for each region for whose literal operands `is_excluded` returns True."""
        for name, region in list(self._regions.items()):
            literals = []
            for outermost in region.outermost_expressions():
                for member in fused_members(outermost):
                    literals += [operand for operand in member.operands if not is_expr(operand)]
            if is_excluded(literals):
                del self._regions[name]

    def run(self) -> None:
        """Computes samples and writes as needed, and rewrites each shuffle after those that it depends on."""
        if not self._graph.can_wait:
            return
        pending = [names for names in self._group_by_consumers() if any(map(self._may_change, names))]
        while pending:
            ready = self._find_independent(pending)
            if not ready:
                # One side is computed from another, so the shuffles have to be planned one by one.
                pending = [[name] for name in itertools.chain(*pending)]
                continue
            pending = [names for names in pending if names not in ready]
            groups = []
            for names in ready:
                groups.append([self._shuffles[name] for name in names])
            groups = self._bundle_targets(groups)
            self._measure_and_split(groups, pending)

    def _group_by_consumers(self) -> list[_SideNames]:
        """Groups the shuffles that have the same targets, and whose first outputs have the same dependents."""
        groups: dict[object, _SideNames] = {}
        for name, shuffle in self._shuffles.items():
            first_output = next(iter(shuffle.outputs))
            consumers = frozenset(self._dependents.get(first_output, ()))
            # A shuffle without consumers is a group of its own.
            signature = (consumers or name, shuffle.count, tuple(shuffle.targets))
            groups.setdefault(signature, []).append(name)
        return list(groups.values())

    def _find_independent(self, pending: list[_SideNames]) -> list[_SideNames]:
        """Returns the groups whose writes depend on no pending shuffle."""
        plan_keys = [self._shuffles[name].plan_key for name in itertools.chain(*pending)]
        downstream = reachable(plan_keys, self._dependents)
        independent = []
        for names in pending:
            if all(downstream.isdisjoint(self._shuffles[name].write_keys) for name in names):
                independent.append(names)
        return independent

    def _may_change(self, name: str) -> bool:
        return _has_many_pieces(self._shuffles[name]) or self._is_sliceable(name)

    def _is_sliceable(self, name: str) -> bool:
        """Without a memory limit, no partition is too large."""
        return name in self._regions and bool(self._capacity.task_bytes)

    def _install(self, sides: _Sides, rebuild: bool) -> None:
        """Stores new forms of shuffles. Replaces all their tasks if `rebuild` is true, and otherwise only the plans."""
        for shuffle in sides:
            self._shuffles[shuffle.name] = shuffle
            if rebuild:
                self._graph.update(shuffle.exchange_layer())
            self._limit_sizes(shuffle, sliced_slots=())
        if rebuild:
            self._graph.update(read_layer(sides))

    def _limit_sizes(self, shuffle: FrameShuffle, sliced_slots: Sequence[int]) -> None:
        """Makes the shuffle's plan task check that the partitions fit in memory. See `sizes.check_sizes`."""
        if not self._capacity.task_bytes:
            return
        is_merged = self._operations is not None and self._operations.feeds_merge(shuffle.name)
        limit = SimpleNamespace(
            # The most memory that a task can get.
            nbytes=max(self._capacity.task_bytes),
            # A partition is a suspect if this many copies of it do not fit.
            copies=_MERGE_COPIES if is_merged else _READ_COPIES,
            # These partitions are never held whole, and so are not checked.
            split=sliced_slots,
            # A worker that announces more than this has joined later.
            announced_bytes=self._capacity.announced_bytes,
        )
        self._graph.update({shuffle.plan_key: shuffle.plan_task(limit)})

    def _bundle_targets(self, groups: list[_Sides]) -> list[_Sides]:
        """Samples the shuffles that have many pieces, and bundles their targets if these are small.

        Returns the same groups, with the new forms of their shuffles.
        """
        sample_size = min(max(_SAMPLE_MIN, self._capacity.threads), _SAMPLE_MAX)
        samples: dict[str, list[Task]] = {}
        for sides in groups:
            if any(map(_has_many_pieces, sides)):
                samples |= {shuffle.name: _build_sample_tasks(shuffle, sample_size) for shuffle in sides}
        if not samples:
            return groups
        tasks = list(itertools.chain(*samples.values()))
        results = self._graph.compute(tasks)
        bytes_by_key = {task.key: nbytes for task, nbytes in zip(tasks, results, strict=True)}
        # The first workers may have joined meanwhile.
        self._capacity = self._find_capacity()

        new_groups = []
        for sides in groups:
            if sides[0].name in samples:
                total_bytes = 0
                for shuffle in sides:
                    # Taking the largest source of the sample errs on the side of small bundles.
                    source_bytes = max(bytes_by_key[task.key] for task in samples[shuffle.name])
                    total_bytes += source_bytes * len(shuffle.sources)
                source_count = sum(len(shuffle.sources) for shuffle in sides)
                width = choose_width(total_bytes, source_count, len(sides[0].targets), self._capacity)
                sides = [dataclasses.replace(shuffle, width=width) for shuffle in sides]
                self._install(sides, rebuild=width > 1)
            new_groups.append(sides)
        return new_groups

    def _measure_and_split(self, groups: list[_Sides], pending: list[_SideNames]) -> None:
        """Runs the writes of the shuffles that are bundled or can be sliced, and splits what is too large."""
        splittable = []
        for sides in groups:
            if sides[0].width > 1 or any(self._is_sliceable(shuffle.name) for shuffle in sides):
                splittable.append(sides)
        if not splittable:
            return
        shuffles = list(itertools.chain(*splittable))
        tasks = [Task(f"sizes-{shuffle.name}", sizes.collect_sizes, shuffle.summaries_ref()) for shuffle in shuffles]
        # The reads of these shuffles, and the writes of the pending ones, may still be replaced.
        held_back = [shuffle.exchange_key for shuffle in shuffles]
        for name in itertools.chain(*pending):
            held_back += self._shuffles[name].write_keys
        results = iter(self._graph.compute(tasks, held_back))
        for sides in splittable:
            sizes_by_side = list(itertools.islice(results, len(sides)))
            self._split_large(sides, sizes_by_side)

    def _split_large(self, sides: _Sides, sizes_by_side: list[list[sizes.SourceSizes]]) -> None:
        """Reads some bundles by ranges of sources: those that are too large, and those with a partition to slice."""
        first = sides[0]
        totals_by_side = []
        bundle_shares_by_side = []
        for sources in sizes_by_side:
            totals_by_side.append(sizes.total_sizes([source["slots"] for source in sources], len(first.targets)))
            bundle_shares_by_side.append([source["bundles"] for source in sources])
        slot_totals = np.array(totals_by_side)

        # This is at least twice the limit of `choose_width`, which leaves a margin.
        bytes_max = self._capacity.thread_bytes / _THREAD_MEMORY_DIVISOR or 2 * _BUNDLE_BYTES_MAX
        large_bundles: set[int] = set()
        if first.width > 1:
            bundle_totals = sum(sizes.total_sizes(shares, len(first.bundles)) for shares in bundle_shares_by_side)
            large_bundles = set(np.flatnonzero(bundle_totals > bytes_max).tolist())
        sliced_slots_by_side = [self._choose_slots(shuffle, slot_totals, side) for side, shuffle in enumerate(sides)]

        for side, shuffle in enumerate(sides):
            sliced_slots = sliced_slots_by_side[side]
            self._limit_sizes(shuffle, sliced_slots)
            # One task reads all sides of a bundle that has several targets, so these sides are split together.
            split_slots = itertools.chain(*sliced_slots_by_side) if first.width > 1 else sliced_slots
            split_bundles = large_bundles | {slot // first.width for slot in split_slots}
            ranges = self._read_by_ranges(shuffle, split_bundles, bundle_shares_by_side[side], bytes_max / 2)
            self._replace_outputs(shuffle, ranges, sliced_slots, slot_totals[side])

    def _read_by_ranges(
        self, shuffle: FrameShuffle, bundles: Iterable[int], shares: Sequence[sizes.Shares], range_bytes_max: float
    ) -> dict[int, list[Key]]:
        """Adds tasks that read these bundles by ranges of sources. Returns the key of each range, for each target."""
        ranges: dict[int, list[Key]] = {}
        for bundle in bundles:
            boundaries = _divide_sources(shares, bundle, range_bytes_max)
            reads = shuffle.range_tasks(bundle, boundaries)
            self._graph.update(reads.tasks)
            ranges |= reads.keys_by_target
        return ranges

    def _replace_outputs(
        self, shuffle: FrameShuffle, ranges: dict[int, list[Key]], sliced_slots: list[int], slot_totals: np.ndarray
    ) -> None:
        """Makes each target that is read by ranges their concatenation. The region of a sliced one takes the ranges."""
        sliced_targets = {shuffle.targets[slot] for slot in sliced_slots}
        memory_bytes = max(self._capacity.task_bytes, default=math.inf)
        for key, target in shuffle.outputs.items():
            if target not in ranges:
                continue
            # A single range has all sources, and so its read has numbered the rows already.
            numbers_rows = shuffle.label_groups is not None and len(ranges[target]) > 1
            self._graph.update({key: Task(key, pieces.concat_ranges, numbers_rows, *map(TaskRef, ranges[target]))})
            if target in sliced_targets:
                _, partition = key
                self._slice_partition(self._regions[shuffle.name], partition, ranges[target])
            elif slot_totals[shuffle.targets.index(target)] * _MERGE_COPIES > memory_bytes:
                self._guard_suspect(shuffle, key, target)

    def _guard_suspect(self, shuffle: FrameShuffle, output: Key, target: int) -> None:
        """Adds `suspects.check_attempts` to the tasks that hold a partition which is concatenated from ranges.

        A read of all sources makes that check itself.
        """
        nodes = self._graph.pending_nodes()
        check = Task(None, suspects.check_attempts, TaskRef(shuffle.plan_key), target)
        for key in (output, *self._dependents.get(output, ())):
            node: Any = nodes.get(key)
            if type(node) is Task and node.func is not pieces.shuffle_write:
                self._graph.update({key: Task(key, suspects.after_check, check, node)})

    def _choose_slots(self, shuffle: FrameShuffle, slot_totals: np.ndarray, side: int) -> list[int]:
        """Returns the slots of the partitions to slice, the largest first. `slot_totals` has bytes by side and slot."""
        if not self._is_sliceable(shuffle.name):
            return []
        slot_bytes = slot_totals[side]
        memory_bytes = min(self._capacity.task_bytes)
        # Slices are meant for skew: partitions with more than twice the lower quartile. Partitions that are all equally
        # large are sliced only if they could not be merged otherwise.
        lower_quartile = np.sort(slot_bytes)[len(slot_bytes) // 4]
        skewed_bytes = min(2 * lower_quartile, memory_bytes / _MERGE_COPIES)
        bytes_max = max(memory_bytes / _WORKER_MEMORY_DIVISOR, skewed_bytes)
        # Each slice is merged with the whole of the other side, so only the larger side is sliced.
        is_largest_side = slot_totals.argmax(axis=0) == side
        candidates = np.flatnonzero((slot_bytes > bytes_max) & is_largest_side)
        largest_first = np.argsort(-slot_bytes[candidates], kind="stable")

        partition_by_target = {target: partition for (_, partition), target in shuffle.outputs.items()}
        expressions = self._regions[shuffle.name].outermost_expressions()
        chosen = []
        for slot in candidates[largest_first[:_SLICED_MAX]].tolist():
            partition = partition_by_target[shuffle.targets[slot]]
            keys = {(expr._name, partition) for expr in expressions}
            # Regions may overlap, but a task can be replaced for the slices of only one shuffle.
            if self._sliced_keys.isdisjoint(keys):
                self._sliced_keys |= keys
                chosen.append(slot)
        return chosen

    def _slice_partition(self, region: Region, partition: int, slices: list[Key]) -> None:
        sliced = slice_partition(region, partition, slices)
        self._graph.update(sliced.tasks)
        for replaced in sliced.sources:
            later_shuffle = self._shuffles[replaced.shuffle_name].with_slices(replaced.source, replaced.slices)
            self._install([later_shuffle], rebuild=True)


class _FoundShuffle(NamedTuple):
    shuffle: FrameShuffle
    """With only those outputs that the graph needs."""
    omits_targets: bool
    """True if the writes in the graph have pieces for further targets."""


def _find_plan_tasks(nodes: Mapping[Key, GraphNode]) -> list[Task]:
    # Plan tasks have strings as keys. Testing the key first spares a look at nearly all nodes.
    candidates = [nodes[key] for key in nodes if type(key) is str]
    return [node for node in candidates if type(getattr(node, "func", None)) is PlanFunction]


def _find_shuffles(nodes: Mapping[Key, GraphNode], dependents: Mapping[Key, list[Key]]) -> list[_FoundShuffle]:
    """Returns the shuffles whose tasks are still as they were built. Only those can be built again in another form."""
    found = []
    for plan in _find_plan_tasks(nodes):
        shuffle = plan.func.shuffle
        read_keys = set(dependents.get(plan.key, ()))
        if plan.key == shuffle.plan_key and read_keys and _has_original_tasks(shuffle, read_keys, nodes):
            needed_outputs = {key: target for key, target in shuffle.outputs.items() if key in read_keys}
            needed = dataclasses.replace(shuffle, outputs=needed_outputs)
            found.append(_FoundShuffle(needed, omits_targets=needed.targets != shuffle.targets))
    return found


def _has_original_tasks(shuffle: FrameShuffle, read_keys: Iterable[Key], nodes: Mapping[Key, GraphNode]) -> bool:
    """True if no optimizer has fused or renamed a read or a write of the shuffle."""
    for key in read_keys:
        if key not in shuffle.outputs or getattr(nodes[key], "func", None) is not pieces.shuffle_read:
            return False
    for key, source in zip(shuffle.write_keys, shuffle.sources, strict=True):
        if getattr(nodes.get(key), "func", None) is not pieces.shuffle_write or nodes[key].dependencies != {source}:
            return False
    return True


def _has_many_pieces(shuffle: FrameShuffle) -> bool:
    source_count = len(shuffle.sources)
    target_count = len(shuffle.targets)
    return source_count * target_count > _PIECES_PER_PARTITION_MAX * (source_count + target_count)


def _build_sample_tasks(shuffle: FrameShuffle, count: int) -> list[Task]:
    """Returns tasks that measure up to `count` sources: the middle one of each of that many equal ranges."""
    sampled = {(2 * number + 1) * len(shuffle.sources) // (2 * count) for number in range(count)}
    name = f"sample-{shuffle.name}"
    return [Task((name, source), sizes.frame_bytes, TaskRef(shuffle.sources[source])) for source in sorted(sampled)]


def _divide_sources(shares: Sequence[sizes.Shares], bundle: int, bytes_max: float) -> list[int]:
    """Returns the boundaries of ranges of sources. Each has at most `bytes_max` for the bundle, or a single source."""
    boundaries = [0]
    range_bytes = 0.0
    for source, (listed, mean) in enumerate(shares):
        source_bytes = listed.get(bundle, mean)
        if range_bytes and range_bytes + source_bytes > bytes_max:
            boundaries.append(source)
            range_bytes = 0
        range_bytes += source_bytes
    return [*boundaries, len(shares)]
