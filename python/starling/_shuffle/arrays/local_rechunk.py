"""A rechunk on one machine, whose reads take their sources whole and cut their own pieces.

A process maps a whole block without a copy, whereas a piece of an exchange is copied up to three times on its way. But
all sources of a read must be in memory at once, so a rechunk that may need the disk stays an exchange.

Whole outputs have no fingerprints. They need none here: the workers of a local cluster end only by handing their
outputs over, or together with the scheduler.
"""

from __future__ import annotations

import dataclasses
import math
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final, NamedTuple

from dask.array.chunk import getitem

from starling._dask_compat.exchange import bundle_of, writes_of
from starling._dask_compat.flat_tasks import Kind
from starling._dask_compat.fused_tasks import last_step, without_last_step
from starling._dask_compat.graphs import TASK_CLASSES, Alias, GraphNode, Task, TaskRef, dependents_of
from starling._dask_compat.lazy_tasks import ChainTask, expand_node, flatten_node
from starling._declines import note_decline
from starling._graph.culling import needed_nodes
from starling._graph.fusion import fusible_keys
from starling._graph.graph import Key, TaskGraph
from starling._graph.target import Target
from starling._protocol import wire
from starling._shuffle.arrays.rechunk import Box, DenseRechunk, boxes_of, cut_pieces, dense_rechunk_of, write_block

_MEMORY_DIVISOR: Final = 8
"""The sources of a read take at most the memory of a worker divided by this."""
_SOURCE_BYTES_MIN: Final = wire.SHARED_MIN
"""A smaller block would be copied for each read."""
_SOURCES_MAX: Final = 512
"""A read needs a mapping for each."""
_PIECES_MAX: Final = 16 * 1024
_PIECE_BYTES_MIN: Final = 32 * 1024
"""Each piece is an edge of the graph, which an exchange avoids, and costs a mapping."""
_READS_PER_PAGE_MAX: Final = 16
_RUN_BYTES_MIN: Final = 16 * 1024
"""If the contiguous runs of the pieces are shorter, each read maps nearly all pages of a source."""


class _View(NamedTuple):
    """A block as the result of a task, and the basic indexes that are applied to it in turn."""

    base: Key
    indexes: tuple[Any, ...]


@dataclasses.dataclass
class _Exchange:
    writes: list[Key]
    bundles: dict[Key, int] = dataclasses.field(default_factory=dict)
    """The part number of each bundle that is needed."""


def read_sources_whole(graph: TaskGraph, target: Target) -> None:
    """Replaces the exchanges of the rechunks that gain by it."""
    rechunks = _find_rechunks(graph)
    if not rechunks:
        return
    memory_bytes = target.local_worker_memory()
    if not memory_bytes:
        note_decline("the cluster may have workers in other processes")
        return
    fusible = fusible_keys(graph, target)
    rewriter = _Rewriter(graph, fusible, memory_bytes // _MEMORY_DIVISOR)
    for rechunk, exchanges in rechunks.items():
        rewriter.rewrite(rechunk, exchanges)
    if graph.whole_outputs:
        graph.nodes = rewriter.nodes
        graph.nodes = needed_nodes(graph)


def _find_rechunks(graph: TaskGraph) -> dict[DenseRechunk, list[_Exchange]]:
    rechunks = defaultdict(list)
    exchanges = {}
    for key, node in graph.nodes.items():
        rechunk = dense_rechunk_of(key) if type(key) is str else None
        if rechunk is not None and rechunk.piece_bytes >= _PIECE_BYTES_MIN and (writes := writes_of(node)):
            exchanges[key] = _Exchange(list(map(graph.resolve, writes)))
            rechunks[rechunk].append(exchanges[key])
    if exchanges:
        for key, node in graph.nodes.items():
            bundle = bundle_of(node)
            if bundle is not None and bundle[0] in exchanges:
                exchanges[bundle[0]].bundles[key] = bundle[1]
    return rechunks


class _Rewriter:
    def __init__(self, graph: TaskGraph, fusible: Collection[Key], read_bytes_max: int) -> None:
        self.nodes = dict(graph.nodes)
        self._graph = graph
        self._fusible = fusible
        self._read_bytes_max = read_bytes_max
        self._dependents = dependents_of(graph.nodes)

    def rewrite(self, rechunk: DenseRechunk, exchanges: Sequence[_Exchange]) -> None:
        if sum(len(exchange.writes) * len(exchange.bundles) for exchange in exchanges) > _PIECES_MAX:
            note_decline("a rechunk has too many pieces")
            return
        boxes = self._find_boxes(exchanges)
        if boxes is None:
            note_decline("the writes of a rechunk must stay separate tasks, or have unneeded pieces")
            return
        if not all(_is_cheap_to_map(own, rechunk.item_bytes) for own in boxes.values()):
            note_decline("each read of a rechunk would map nearly all pages of a source")
            return
        nbytes = {write: rechunk.item_bytes * math.prod(_shape_of(own)) for write, own in boxes.items()}
        sources = {write: without_last_step(self.nodes[write]) for write in boxes}
        views = self._choose_views(sources, sum(nbytes.values()))
        if sum(nbytes.values()) < _SOURCE_BYTES_MIN * len({view.base for view in views.values()}):
            note_decline("the sources of a rechunk are too small to be mapped")
            return
        reads = self._find_reads(exchanges)
        if not all(self._can_read_whole(read, bundles.values(), views, nbytes) for read, bundles in reads.items()):
            note_decline("a read of a rechunk has too many sources for its worker, or must stay as it is")
            return
        self.nodes.update(sources)
        self._graph.whole_outputs.update(view.base for view in views.values())
        for read, bundles in reads.items():
            cuts = [_cut_task(bundle, exchange, views, boxes) for bundle, exchange in bundles.items()]
            node = self.nodes[read]
            self.nodes[read] = Task.fuse(*cuts, expand_node(node), key=read)

    def _find_boxes(self, exchanges: Sequence[_Exchange]) -> dict[Key, Mapping[int, Box]] | None:
        """The pieces of each write, by their parts. `None` if some are not needed, which an exchange would drop."""
        boxes = {}
        for exchange in exchanges:
            for write in exchange.writes:
                if write not in self._fusible or write in self._graph.outputs:
                    return None
                step = last_step(self.nodes[write])
                if not isinstance(step, Task) or step.func is not write_block:
                    return None
                axes, block = step.args
                if type(axes) is not tuple or type(block) not in (TaskRef, Alias):
                    return None
                boxes[write] = boxes_of(axes)
                if boxes[write].keys() != set(exchange.bundles.values()):
                    return None
        return boxes

    def _find_reads(self, exchanges: Sequence[_Exchange]) -> dict[Key, dict[Key, _Exchange]]:
        """For each task that takes bundles, the exchange of each."""
        reads: dict[Key, dict[Key, _Exchange]] = defaultdict(dict)
        for exchange in exchanges:
            for bundle in exchange.bundles:
                for read in self._dependents.get(bundle, ()):
                    reads[read][bundle] = exchange
        return reads

    def _choose_views(self, sources: Mapping[Key, GraphNode], nbytes: int) -> dict[Key, _View]:
        """Sources that are slices of other blocks need no tasks, unless those blocks may take more memory."""
        views = {write: self._trace(write, source) for write, source in sources.items()}
        sliced_bases = {view.base for view in views.values() if view.indexes}
        if 0 < len(sliced_bases) * self._graph.block_bytes <= min(nbytes, self._read_bytes_max):
            return views
        for write, source in sources.items():
            own = _as_view(source)
            views[write] = _View(write if own is None or own.indexes else self._graph.resolve(own.base), ())
        return views

    def _trace(self, key: Key, node: GraphNode) -> _View:
        view = _View(key, ())
        while (earlier := _as_view(node)) is not None:
            view = _View(self._graph.resolve(earlier.base), earlier.indexes + view.indexes)
            if view.base not in self._fusible:
                break
            node = self.nodes[view.base]
        return view

    def _can_read_whole(
        self, read: Key, exchanges: Collection[_Exchange], views: Mapping[Key, _View], nbytes: Mapping[Key, int]
    ) -> bool:
        node = self.nodes[read]
        if not isinstance(node, TASK_CLASSES) or read not in self._fusible:
            return False
        writes = []
        for exchange in exchanges:
            writes += exchange.writes
        bases = {views[write].base for write in writes}
        # A function of the user that takes a source too might change it before its piece is copied.
        if not bases.isdisjoint(map(self._graph.resolve, self._graph.nodes[read].dependencies)):
            return False
        return len(bases) <= _SOURCES_MAX and sum(nbytes[write] for write in writes) <= self._read_bytes_max


def _as_view(node: GraphNode) -> _View | None:
    """If the task only slices its input, or passes it on."""
    if len(node.dependencies) != 1:
        return None
    if type(node) is ChainTask:
        return _chain_as_view(node)
    task = flatten_node(node)
    if task is None:
        return None
    indexes: list[Any] = []
    kind, number = task.structure.resolve(task.structure.result)
    while kind == Kind.CALL:
        operands, keywords = task.structure.calls[number]
        if keywords or len(operands) != 3:
            return None
        function, block, index = map(task.structure.resolve, operands)
        if task.literals[function[1]] is not getitem or index[0] != Kind.LITERAL:
            return None
        indexes.insert(0, task.literals[index[1]])
        kind, number = block
    return _View(task.inputs[0], tuple(indexes)) if kind == Kind.INPUT and all(map(_is_basic, indexes)) else None


def _chain_as_view(chain: ChainTask) -> _View | None:
    indexes: tuple[Any, ...] = ()
    for task in chain.tasks:
        view = _as_view(task)
        if view is None:
            return None
        indexes += view.indexes
    (base,) = chain.dependencies
    return _View(base, indexes)


def _is_basic(index: object) -> bool:
    return type(index) is tuple and all(item is None or type(item) in (int, slice) for item in index)


def _shape_of(boxes: Mapping[int, Box]) -> list[int]:
    """That of the source. Its last piece is in the far corner."""
    return [axis.stop for axis in list(boxes.values())[-1]]


def _is_cheap_to_map(boxes: Mapping[int, Box], item_bytes: int) -> bool:
    run_bytes = item_bytes
    for axis, length in zip(reversed(next(iter(boxes.values()))), reversed(_shape_of(boxes)), strict=True):
        run_bytes *= axis.stop
        if axis.stop < length:
            break
    return len(boxes) <= _READS_PER_PAGE_MAX or run_bytes >= _RUN_BYTES_MIN


def _cut_task(
    bundle: Key, exchange: _Exchange, views: Mapping[Key, _View], boxes: Mapping[Key, Mapping[int, Box]]
) -> Task:
    """Gives the same list of pieces as the bundle."""
    numbers: dict[Key, int] = {}
    cuts = []
    for write in exchange.writes:
        base, indexes = views[write]
        number = numbers.setdefault(base, len(numbers))
        cuts.append((number, (*indexes, boxes[write][exchange.bundles[bundle]])))
    return Task(bundle, cut_pieces, tuple(cuts), *map(TaskRef, numbers))
