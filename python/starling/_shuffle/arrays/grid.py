"""The exchanges between two grids of blocks, which rechunks and shuffles plan axis by axis.

Along an axis, each source has pieces for a range of bundles: its *reach*. Sources with a similar reach form a *group*,
and one group of each axis forms an exchange. A shuffle read takes its bundle from the exchanges that reach it, and so
waits for no other sources. It needs the same part number in all of them: that of the bundle, modulo the width of the
widest group in the region. A *region* is a set of sources and bundles that shares no piece with the others.
"""

from __future__ import annotations

import itertools
import math
import pickle
import zlib
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

import numpy as np
from dask.array.utils import meta_from_array

from starling._dask_compat.exchange import exchange_tasks, item_task
from starling._dask_compat.graphs import Task, TaskRef

_PIECE_BYTES_MIN: Final = 64 * 1024
"""Targets are bundled until pieces have this size."""
_BUNDLE_BYTES_MAX: Final = 32 * 1024 * 1024
"""A read holds a bundle up to three times: as pieces, as a whole, and as targets."""
_PIECES_PER_BLOCK_MIN: Final = 16
"""So many pieces cost about as much as a task. Fewer bundles would only leave workers idle."""

BUNDLE_TASKS_PER_PIECE_MAX: Final = 8
"""An exchange is built with a task for each part, even an unused one. Beyond this, Dask's graph is faster to build."""

Index = tuple[int, ...]


class Group(NamedTuple):
    sources: list[int]
    bundles: range
    width: int
    """The number of parts along this axis, which is the same in the whole region."""


class Axis(NamedTuple):
    bundles: Sequence[Sequence[int]]
    """The targets of each bundle."""
    groups: list[Group]

    @classmethod
    def unchanged(cls, block_count: int) -> Axis:
        blocks = range(block_count)
        return cls([[block] for block in blocks], [Group([block], range(block, block + 1), 1) for block in blocks])

    def groups_by_bundle(self) -> list[list[Group]]:
        """The groups from which each bundle takes pieces, in the order of the read's arguments."""
        groups: list[list[Group]] = [[] for _ in self.bundles]
        for group in self.groups:
            for bundle in group.bundles:
                groups[bundle].append(group)
        return groups


def find_regions(reaches: Mapping[int, range]) -> list[tuple[list[int], range]]:
    """The sources and the bundles of each region."""
    regions: list[tuple[list[int], range]] = []
    for source, reach in sorted(reaches.items(), key=lambda item: item[1].start):
        sources, bundles = regions.pop() if regions and reach.start < regions[-1][1].stop else ([], reach)
        sources.append(source)
        regions.append((sources, range(bundles.start, max(bundles.stop, reach.stop))))
    return regions


def group_sources(reaches: Mapping[int, range], classify: Callable[[range], Hashable]) -> list[Group]:
    """Groups the sources of each region whose reaches are in the same class."""
    groups = []
    for sources, _ in find_regions(reaches):
        classes = defaultdict(list)
        for source in sources:
            classes[classify(reaches[source])].append(source)
        ranges = [range(reaches[it[0]].start, max(reaches[source].stop for source in it)) for it in classes.values()]
        width = max(map(len, ranges))
        groups += [Group(members, bundles, width) for members, bundles in zip(classes.values(), ranges, strict=True)]
    return groups


class Bundler:
    """Bundles small targets, one axis after the other."""

    def __init__(self, array: Any, chunks: Sequence[Sequence[Any]], piece_count: int, block_count: int) -> None:
        """`chunks` are those of the result, and `block_count` is the number of sources plus targets."""
        self._chunks, self._lengths, self._item_bytes = chunks, list(map(max, chunks)), array.dtype.itemsize
        nbytes = math.prod(map(sum, chunks)) * self._item_bytes
        # The size of objects, or of other types of arrays, does not follow from the shape.
        is_dense = type(meta_from_array(array)) in (np.ndarray, np.ma.MaskedArray) and not array.dtype.hasobject
        self._targets_max = 1.0
        if is_dense and nbytes > 0:
            self._targets_max = piece_count * min(1 / (_PIECES_PER_BLOCK_MIN * block_count), _PIECE_BYTES_MIN / nbytes)

    def bundle(self, axis: int, runs: Iterable[range]) -> list[range]:
        """The bundles along an axis, each of which lies within one of these runs of targets."""
        sizes = self._chunks[axis]
        if self._targets_max < 2:
            return [range(target, target + 1) for target in range(len(sizes))]
        row_bytes = self._item_bytes * math.prod(self._lengths) // self._lengths[axis]
        bundles = []
        for run in runs:
            start, length = run.start, 0
            for target in run:
                is_full = (length + sizes[target]) * row_bytes > _BUNDLE_BYTES_MAX
                if target > start and (is_full or target - start + 1 > self._targets_max):
                    bundles.append(range(start, target))
                    start, length = target, 0
                length += sizes[target]
                self._lengths[axis] = max(self._lengths[axis], length)
            bundles.append(range(start, run.stop))
        self._targets_max *= len(bundles) / len(sizes)
        return bundles


def pack(sizes: Sequence[int | None]) -> bytes:
    """Compresses the sizes of a source's pieces, which mostly repeat. Otherwise a write would grow with the targets."""
    return zlib.compress(pickle.dumps(sizes, 5))


def grid_tasks(
    source_name: str,
    name: str,
    axes: Sequence[Axis],
    write_call: Callable[[Index], tuple[Any, ...]],
    read_call: Callable[[Index], tuple[Any, ...]],
) -> dict[Any, Task]:
    """The tasks of the array `name`. The callbacks give a function and its first arguments for a source or a bundle.

    A write also gets its block. A read also gets a list of pieces from each of its exchanges, and returns its target,
    or the list of them if it has several.
    """
    operation, _, token = name.rpartition("-")
    operation = operation.partition("-")[0]
    write_name, read_name = f"{operation}-write-{token}", f"{operation}-read-{token}"
    tasks: dict[Any, Task] = {}
    inputs: dict[Index, list[TaskRef]] = defaultdict(list)
    for number, groups in enumerate(itertools.product(*(axis.groups for axis in axes))):
        writes = {(write_name, *index): index for index in itertools.product(*(group.sources for group in groups))}
        tasks |= {key: Task(key, *write_call(index), TaskRef((source_name, *index))) for key, index in writes.items()}
        part_count = math.prod(group.width for group in groups)
        exchange, keys = exchange_tasks(f"{operation}-exchange-{number}-{token}", list(writes), part_count)
        unused = set(keys)
        for bundle in itertools.product(*(group.bundles for group in groups)):
            part = 0
            for position, group in zip(bundle, groups, strict=True):
                part = part * group.width + position % group.width
            inputs[bundle].append(TaskRef(keys[part]))
            unused.remove(keys[part])
        tasks |= {key: task for key, task in exchange.items() if key not in unused}
    for bundle, references in inputs.items():
        positions = (axis.bundles[position] for axis, position in zip(axes, bundle, strict=True))
        targets = [(name, *index) for index in itertools.product(*positions)]
        key = targets[0] if len(targets) == 1 else (read_name, *bundle)
        tasks[key] = Task(key, *read_call(bundle), *references)
        if len(targets) > 1:
            tasks |= {target: item_task(target, key, number) for number, target in enumerate(targets)}
    return tasks
