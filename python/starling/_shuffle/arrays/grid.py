"""The exchanges between two grids of blocks. Rechunks and shuffles of arrays plan them axis by axis.

These terms apply to one axis:

- The *reach* of a source is the range of bundles for which it has pieces.
- A *region* is a set of sources and bundles that shares no piece with the others.
- A *group* has the sources of a region whose reaches are similar.

Each combination of one group from every axis is an exchange. A shuffle read takes its bundle from the exchanges that
reach it, and so waits for no other sources. It needs the same part number in all of them. So along each axis, the part
number is the number of the bundle modulo the *width*: the most bundles that any group of the region reaches.
"""

from __future__ import annotations

import itertools
import math
import pickle
import zlib
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeAlias

import numpy as np
from dask.array.core import Array
from dask.array.utils import meta_from_array

from starling._dask_compat.exchange import exchange_tasks, item_task
from starling._dask_compat.graphs import Task, TaskRef

if TYPE_CHECKING:
    from starling._graph.graph import Key

_PIECE_BYTES_MIN: Final = 64 * 1024
"""Targets are bundled until pieces have this size."""
_BUNDLE_BYTES_MAX: Final = 32 * 1024 * 1024
"""The largest bundle. A read holds it up to three times: as pieces, as one array, and as targets."""
_PIECES_PER_BLOCK_MIN: Final = 16
"""Bundling stops at this many pieces for each block, which cost about as much as the block's task. Fewer bundles would
only leave workers idle."""

BUNDLE_TASKS_PER_PIECE_MAX: Final = 8
"""An exchange is built with a task for each part, even an unused one. With more than this many for each piece, Dask's
own graph is faster to build."""

BlockIndex: TypeAlias = tuple[int, ...]
"""The position of a source, a bundle or a target along each axis."""
Chunks: TypeAlias = Sequence[Sequence[Any]]
"""As in Dask: the length of each block along each axis. An unknown length is NaN."""
FunctionAndArguments: TypeAlias = tuple[Any, ...]


class AxisRegion(NamedTuple):
    sources: list[int]
    bundles: range


class SourceGroup(NamedTuple):
    sources: list[int]
    bundles: range
    """The bundles that any of the sources reaches."""
    width: int
    """The number of parts along this axis, which is the same in the whole region."""


class AxisLayout(NamedTuple):
    """How the targets along one axis are bundled, and how its sources are grouped."""

    bundles: Sequence[Sequence[int]]
    """The targets of each bundle."""
    groups: list[SourceGroup]

    @classmethod
    def unchanged(cls, block_count: int) -> AxisLayout:
        """Returns the layout of an axis along which each source goes to the target at the same position."""
        bundles = [[block] for block in range(block_count)]
        groups = [SourceGroup([block], range(block, block + 1), width=1) for block in range(block_count)]
        return cls(bundles, groups)

    def groups_by_bundle(self) -> list[list[SourceGroup]]:
        """Returns the groups from which each bundle takes pieces, in the order of the read's arguments."""
        groups: list[list[SourceGroup]] = [[] for _ in self.bundles]
        for group in self.groups:
            for bundle in group.bundles:
                groups[bundle].append(group)
        return groups

    def count_parts(self) -> int:
        """Returns the sum of all groups' parts. An exchange is built with a task for each."""
        return sum(group.width for group in self.groups)


def find_regions(reaches: Mapping[int, range]) -> list[AxisRegion]:
    """Merges overlapping reaches into regions. The sources of each region are sorted by their first bundle."""
    regions: list[AxisRegion] = []
    for source in sorted(reaches, key=lambda source: reaches[source].start):
        reach = reaches[source]
        if not regions or reach.start >= regions[-1].bundles.stop:
            regions.append(AxisRegion([source], reach))
            continue
        region = regions[-1]
        region.sources.append(source)
        if reach.stop > region.bundles.stop:
            regions[-1] = AxisRegion(region.sources, range(region.bundles.start, reach.stop))
    return regions


def group_sources(reaches: Mapping[int, range], classify: Callable[[range], Hashable]) -> list[SourceGroup]:
    """Groups those sources of each region for whose reaches `classify` gives the same value."""
    groups = []
    for region in find_regions(reaches):
        sources_by_class = defaultdict(list)
        for source in region.sources:
            sources_by_class[classify(reaches[source])].append(source)
        group_reaches = []
        for sources in sources_by_class.values():
            start = reaches[sources[0]].start
            stop = max(reaches[source].stop for source in sources)
            group_reaches.append(range(start, stop))
        width = max(map(len, group_reaches))
        for sources, bundles in zip(sources_by_class.values(), group_reaches, strict=True):
            groups.append(SourceGroup(sources, bundles, width))
    return groups


class Bundler:
    """Bundles small targets, one axis after the other. Each axis gets what the earlier ones have left of the limits."""

    def __init__(self, array: Array, target_chunks: Chunks, piece_count: int, block_count: int) -> None:
        """`piece_count` is the number of pieces without bundles, and `block_count` that of sources plus targets."""
        self._target_chunks = target_chunks
        self._item_bytes = array.dtype.itemsize
        self._largest_shape = list(map(max, target_chunks))
        """The length of the longest bundle along each axis. Before an axis is bundled, that is its longest target."""
        self._targets_max = 1.0
        """The most targets that a bundle may have along the remaining axes together."""
        total_bytes = math.prod(map(sum, target_chunks)) * self._item_bytes
        # The size of objects, or of other types of arrays, does not follow from the shape.
        is_dense = type(meta_from_array(array)) in (np.ndarray, np.ma.MaskedArray) and not array.dtype.hasobject
        # With unknown chunks the size is NaN, and this condition is false.
        if is_dense and total_bytes > 0:
            # Bundles of n targets divide the number of pieces by about n. Each limit gives a share of the pieces.
            share_by_count = 1 / (_PIECES_PER_BLOCK_MIN * block_count)
            share_by_size = _PIECE_BYTES_MIN / total_bytes
            self._targets_max = piece_count * min(share_by_count, share_by_size)

    def bundle_axis(self, axis: int, runs: Iterable[range]) -> list[range]:
        """Returns the targets of each bundle along an axis. A bundle lies within one of these runs of targets."""
        target_sizes = self._target_chunks[axis]
        if self._targets_max < 2:
            return [range(target, target + 1) for target in range(len(target_sizes))]
        bytes_per_position = self._item_bytes * math.prod(self._largest_shape) // self._largest_shape[axis]
        bundles = []
        for run in runs:
            start = run.start
            length = 0
            for target in run:
                is_too_large = (length + target_sizes[target]) * bytes_per_position > _BUNDLE_BYTES_MAX
                has_too_many_targets = target - start + 1 > self._targets_max
                if target > start and (is_too_large or has_too_many_targets):
                    bundles.append(range(start, target))
                    start = target
                    length = 0
                length += target_sizes[target]
                self._largest_shape[axis] = max(self._largest_shape[axis], length)
            bundles.append(range(start, run.stop))
        self._targets_max *= len(bundles) / len(target_sizes)
        return bundles


def pack_sizes(sizes: Sequence[int | None]) -> bytes:
    """Compresses the sizes of a source's pieces, which mostly repeat. Otherwise a write would grow with the targets."""
    return zlib.compress(pickle.dumps(sizes, protocol=5))


def build_grid_tasks(
    source_name: str,
    name: str,
    axes: Sequence[AxisLayout],
    write_call: Callable[[BlockIndex], FunctionAndArguments],
    read_call: Callable[[BlockIndex], FunctionAndArguments],
) -> dict[Key, Task]:
    """Returns the tasks that compute the array `name` from the array `source_name`.

    `write_call` gives the function and the first arguments of a source's write, which also gets its block. `read_call`
    gives those of a bundle's read, which also gets a list of pieces from each of its exchanges. A read returns its
    target, or a list of targets if it has several.
    """
    prefix, _, token = name.rpartition("-")
    operation = prefix.partition("-")[0]
    write_name = f"{operation}-write-{token}"
    tasks: dict[Key, Task] = {}
    inputs_by_bundle: dict[BlockIndex, list[TaskRef]] = defaultdict(list)
    groups_by_axis = [axis.groups for axis in axes]
    for number, groups in enumerate(itertools.product(*groups_by_axis)):
        write_keys = []
        for source in itertools.product(*[group.sources for group in groups]):
            key = (write_name, *source)
            tasks[key] = Task(key, *write_call(source), TaskRef((source_name, *source)))
            write_keys.append(key)
        tasks |= _build_exchange(f"{operation}-exchange-{number}-{token}", write_keys, groups, inputs_by_bundle)

    read_name = f"{operation}-read-{token}"
    for bundle, inputs in inputs_by_bundle.items():
        targets_by_axis = [axis.bundles[position] for axis, position in zip(axes, bundle, strict=True)]
        target_keys = [(name, *target) for target in itertools.product(*targets_by_axis)]
        read_key = target_keys[0] if len(target_keys) == 1 else (read_name, *bundle)
        tasks[read_key] = Task(read_key, *read_call(bundle), *inputs)
        if len(target_keys) > 1:
            for position, key in enumerate(target_keys):
                tasks[key] = item_task(key, read_key, position)
    return tasks


def _build_exchange(
    name: str, write_keys: list[Key], groups: Sequence[SourceGroup], inputs_by_bundle: dict[BlockIndex, list[TaskRef]]
) -> dict[Key, Task]:
    """Returns the tasks of the exchange for one group of each axis, and adds its parts to the inputs of the bundles."""
    part_count = math.prod(group.width for group in groups)
    tasks, part_keys = exchange_tasks(name, write_keys, part_count)
    unused_keys = set(part_keys)
    for bundle in itertools.product(*[group.bundles for group in groups]):
        # The parts form a grid too, and are numbered in row-major order.
        part = 0
        for position, group in zip(bundle, groups, strict=True):
            part = part * group.width + position % group.width
        inputs_by_bundle[bundle].append(TaskRef(part_keys[part]))
        unused_keys.remove(part_keys[part])
    return {key: task for key, task in tasks.items() if key not in unused_keys}
