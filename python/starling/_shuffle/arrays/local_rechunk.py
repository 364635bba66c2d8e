"""Removes the writes of a rechunk on a local cluster. Each read takes its sources whole, and cuts its own pieces.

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
from typing import Any, Final, NamedTuple, TypeAlias

from dask.array.chunk import getitem

from starling._dask_compat.exchange import bundle_of, writes_of
from starling._dask_compat.flat_tasks import OperandKind
from starling._dask_compat.fused_tasks import last_step, without_last_step
from starling._dask_compat.graphs import TASK_CLASSES, Alias, GraphNode, Task, TaskRef, dependents_of
from starling._dask_compat.lazy_tasks import ChainTask, expand_node, flatten_node
from starling._declines import note_decline
from starling._graph.culling import needed_nodes
from starling._graph.fusion import fusible_keys
from starling._graph.graph import Key, TaskGraph
from starling._graph.target import TargetCluster
from starling._protocol import wire
from starling._shuffle.arrays.rechunk import Box, DenseRechunk, cut_pieces, find_boxes, find_dense_rechunk, write_block

_Boxes: TypeAlias = Mapping[int, Box]
"""The pieces that a write cuts from its source, by their part numbers."""

_MEMORY_DIVISOR: Final = 8
"""The sources of a read may take a worker's memory divided by this. They cannot be spilled while the read runs."""
_SOURCE_BYTES_MIN: Final = wire.SHARED_MIN
"""A smaller block is not in shared memory, and would be copied for each read."""
_SOURCES_MAX: Final = 512
"""The most sources of one read, which needs a memory mapping for each."""
_PIECES_MAX: Final = 16 * 1024
"""The most pieces of a rechunk. Each becomes an edge of the graph, which an exchange avoids."""
_PIECE_BYTES_MIN: Final = 32 * 1024
"""The smallest mean size of a piece that is worth an edge and a memory mapping."""
_RUN_BYTES_MIN: Final = 16 * 1024
"""If the contiguous runs of bytes in a piece are shorter, each read maps nearly all pages of the source."""
_READS_PER_PAGE_MAX: Final = 16
"""Runs below `_RUN_BYTES_MIN` are accepted if the source has at most this many pieces."""


class _BlockView(NamedTuple):
    """A block that can be obtained from the result of another task by basic indexing."""

    base: Key
    indexes: tuple[Any, ...]
    """The indexes that are applied to the base in turn. Without any, the block is the base itself."""


@dataclasses.dataclass
class _RechunkExchange:
    writes: list[Key]
    bundles: dict[Key, int] = dataclasses.field(default_factory=dict)
    """The part number of each bundle that is needed."""


def read_sources_whole(graph: TaskGraph, target: TargetCluster) -> None:
    """Replaces the exchanges of those rechunks that are faster with whole sources."""
    rechunks = _find_rechunks(graph)
    if not rechunks:
        return
    memory_bytes = target.local_worker_memory()
    if not memory_bytes:
        note_decline("the cluster may have workers in other processes")
        return
    fusible = fusible_keys(graph, target)
    rewriter = _RechunkRewriter(graph, fusible, read_bytes_max=memory_bytes // _MEMORY_DIVISOR)
    for rechunk, exchanges in rechunks.items():
        rewriter.rewrite(rechunk, exchanges)
    if graph.whole_outputs:
        graph.nodes = rewriter.nodes
        # This culls the tasks of the replaced exchanges.
        graph.nodes = needed_nodes(graph)


def _find_rechunks(graph: TaskGraph) -> dict[DenseRechunk, list[_RechunkExchange]]:
    """Returns the exchanges of each dense rechunk whose pieces are large enough."""
    rechunks = defaultdict(list)
    exchanges = {}
    for key, node in graph.nodes.items():
        # The task that collects the writes of an exchange has a string as its key.
        rechunk = find_dense_rechunk(key) if type(key) is str else None
        if rechunk is None or rechunk.piece_bytes < _PIECE_BYTES_MIN:
            continue
        writes = writes_of(node)
        if writes:
            exchanges[key] = _RechunkExchange(writes=list(map(graph.resolve, writes)))
            rechunks[rechunk].append(exchanges[key])
    if not exchanges:
        return rechunks
    for key, node in graph.nodes.items():
        bundle = bundle_of(node)
        if bundle is not None:
            exchange_key, part = bundle
            if exchange_key in exchanges:
                exchanges[exchange_key].bundles[key] = part
    return rechunks


class _RechunkRewriter:
    """Rewrites rechunks one by one, in a copy of the graph's nodes."""

    def __init__(self, graph: TaskGraph, fusible: Collection[Key], read_bytes_max: int) -> None:
        self.nodes = dict(graph.nodes)
        self._graph = graph
        self._fusible = fusible
        self._read_bytes_max = read_bytes_max
        self._dependents = dependents_of(graph.nodes)

    def rewrite(self, rechunk: DenseRechunk, exchanges: Sequence[_RechunkExchange]) -> None:
        """Makes the reads of all these exchanges take whole sources, or else changes nothing and notes the reason."""
        piece_count = sum(len(exchange.writes) * len(exchange.bundles) for exchange in exchanges)
        if piece_count > _PIECES_MAX:
            note_decline("a rechunk has too many pieces")
            return
        boxes_by_write = self._find_boxes_by_write(exchanges)
        if boxes_by_write is None:
            note_decline("the writes of a rechunk must stay separate tasks, or have unneeded pieces")
            return
        if not all(_is_cheap_to_map(boxes, rechunk.item_bytes) for boxes in boxes_by_write.values()):
            note_decline("each read of a rechunk would map nearly all pages of a source")
            return

        # A write keeps its key. Without its last step, which cuts the pieces, it gives the whole source.
        sources = {}
        source_bytes = {}
        for write, boxes in boxes_by_write.items():
            sources[write] = without_last_step(self.nodes[write])
            source_bytes[write] = rechunk.item_bytes * math.prod(_source_shape(boxes))
        total_bytes = sum(source_bytes.values())
        views = self._choose_views(sources, total_bytes)
        bases = {view.base for view in views.values()}
        if total_bytes < _SOURCE_BYTES_MIN * len(bases):
            note_decline("the sources of a rechunk are too small to be mapped")
            return
        reads = self._find_reads(exchanges)
        for read, exchange_by_bundle in reads.items():
            if not self._can_read_whole(read, exchange_by_bundle.values(), views, source_bytes):
                note_decline("a read of a rechunk has too many sources for its worker, or must stay as it is")
                return

        self.nodes.update(sources)
        self._graph.whole_outputs.update(bases)
        for read, exchange_by_bundle in reads.items():
            cut_tasks = []
            for bundle, exchange in exchange_by_bundle.items():
                cut_tasks.append(_build_cut_task(bundle, exchange, views, boxes_by_write))
            self.nodes[read] = Task.fuse(*cut_tasks, expand_node(self.nodes[read]), key=read)

    def _find_boxes_by_write(self, exchanges: Sequence[_RechunkExchange]) -> dict[Key, _Boxes] | None:
        """Returns None if a write cannot be replaced, or has pieces that are not needed, which an exchange drops."""
        boxes_by_write = {}
        for exchange in exchanges:
            needed_parts = set(exchange.bundles.values())
            for write in exchange.writes:
                if write not in self._fusible or write in self._graph.outputs:
                    return None
                step = last_step(self.nodes[write])
                if not isinstance(step, Task) or step.func is not write_block:
                    return None
                axes, block = step.args
                if type(axes) is not tuple or type(block) not in (TaskRef, Alias):
                    return None
                boxes = find_boxes(axes)
                if boxes.keys() != needed_parts:
                    return None
                boxes_by_write[write] = boxes
        return boxes_by_write

    def _find_reads(self, exchanges: Sequence[_RechunkExchange]) -> dict[Key, dict[Key, _RechunkExchange]]:
        """Returns the tasks that take bundles. For each, it has those bundles with their exchanges."""
        reads: dict[Key, dict[Key, _RechunkExchange]] = defaultdict(dict)
        for exchange in exchanges:
            for bundle in exchange.bundles:
                for read in self._dependents.get(bundle, ()):
                    reads[read][bundle] = exchange
        return reads

    def _choose_views(self, sources: Mapping[Key, GraphNode], total_bytes: int) -> dict[Key, _BlockView]:
        """Decides from which task's result the reads take each source.

        A source that is a slice of another block needs no task, since a read can slice that block itself. But a read
        then holds the whole block, so this is done only if such blocks take no more memory than the sources.
        """
        views = {write: self._trace_to_base(write, source) for write, source in sources.items()}
        sliced_bases = {view.base for view in views.values() if view.indexes}
        # The size of a base is not known, so each counts as the graph's largest block.
        sliced_bytes = len(sliced_bases) * self._graph.block_bytes
        if 0 < sliced_bytes <= min(total_bytes, self._read_bytes_max):
            return views
        # Otherwise only those sources are skipped that pass their input on unchanged.
        for write, source in sources.items():
            view = _as_view(source)
            base = write
            if view is not None and not view.indexes:
                base = self._graph.resolve(view.base)
            views[write] = _BlockView(base, indexes=())
        return views

    def _trace_to_base(self, key: Key, node: GraphNode) -> _BlockView:
        """Follows the tasks that only slice their input, back to the first task that does more or has to stay."""
        view = _BlockView(key, indexes=())
        while (earlier := _as_view(node)) is not None:
            view = _BlockView(self._graph.resolve(earlier.base), earlier.indexes + view.indexes)
            if view.base not in self._fusible:
                break
            node = self.nodes[view.base]
        return view

    def _can_read_whole(
        self,
        read: Key,
        exchanges: Collection[_RechunkExchange],
        views: Mapping[Key, _BlockView],
        source_bytes: Mapping[Key, int],
    ) -> bool:
        """True if the read can be fused with the tasks that cut its pieces, and can hold all its sources at once."""
        if not isinstance(self.nodes[read], TASK_CLASSES) or read not in self._fusible:
            return False
        writes = []
        for exchange in exchanges:
            writes += exchange.writes
        bases = {views[write].base for write in writes}
        # A user's function that also takes one of the sources might change it before its piece is copied.
        other_inputs = map(self._graph.resolve, self._graph.nodes[read].dependencies)
        if not bases.isdisjoint(other_inputs):
            return False
        return len(bases) <= _SOURCES_MAX and sum(source_bytes[write] for write in writes) <= self._read_bytes_max


def _as_view(node: GraphNode) -> _BlockView | None:
    """Describes a task that only applies basic indexes to its input, or passes it on. Returns None for any other."""
    if len(node.dependencies) != 1:
        return None
    if type(node) is ChainTask:
        return _chain_as_view(node)
    task = flatten_node(node)
    if task is None:
        return None
    # This walks from the result back to the input, through calls of the form `getitem(block, literal)`.
    indexes: list[Any] = []
    kind, number = task.structure.resolve(task.structure.result)
    while kind == OperandKind.CALL:
        operands, keywords = task.structure.calls[number]
        if keywords or len(operands) != 3:
            return None
        function, block, index = map(task.structure.resolve, operands)
        _, function_number = function
        index_kind, index_number = index
        if task.literals[function_number] is not getitem or index_kind != OperandKind.LITERAL:
            return None
        indexes.insert(0, task.literals[index_number])
        kind, number = block
    if kind != OperandKind.INPUT or not all(map(_is_basic_index, indexes)):
        return None
    return _BlockView(task.inputs[0], tuple(indexes))


def _chain_as_view(chain: ChainTask) -> _BlockView | None:
    indexes: tuple[Any, ...] = ()
    for task in chain.tasks:
        view = _as_view(task)
        if view is None:
            return None
        indexes += view.indexes
    (base,) = chain.dependencies
    return _BlockView(base, indexes)


def _is_basic_index(index: object) -> bool:
    """True if NumPy returns a view for this index, and not a copy."""
    return type(index) is tuple and all(item is None or type(item) in (int, slice) for item in index)


def _source_shape(boxes: _Boxes) -> list[int]:
    """Returns the shape of a write's source, which ends where its last piece ends."""
    last_box = list(boxes.values())[-1]
    return [axis_slice.stop for axis_slice in last_box]


def _is_cheap_to_map(boxes: _Boxes, item_bytes: int) -> bool:
    """False if many reads would each map nearly all pages of this source. Its first piece stands for all."""
    first_box = next(iter(boxes.values()))
    # In row-major order, a piece is contiguous from the last axis back to the first one that it does not span.
    run_bytes = item_bytes
    for axis_slice, length in zip(reversed(first_box), reversed(_source_shape(boxes)), strict=True):
        run_bytes *= axis_slice.stop
        if axis_slice.stop < length:
            break
    return len(boxes) <= _READS_PER_PAGE_MAX or run_bytes >= _RUN_BYTES_MIN


def _build_cut_task(
    bundle: Key, exchange: _RechunkExchange, views: Mapping[Key, _BlockView], boxes_by_write: Mapping[Key, _Boxes]
) -> Task:
    """Returns a task that replaces a bundle: it cuts the same list of pieces out of whole blocks."""
    part = exchange.bundles[bundle]
    # Several sources may be slices of one base, which the task takes only once.
    base_numbers: dict[Key, int] = {}
    cuts = []
    for write in exchange.writes:
        view = views[write]
        base_number = base_numbers.setdefault(view.base, len(base_numbers))
        box = boxes_by_write[write][part]
        cuts.append((base_number, (*view.indexes, box)))
    return Task(bundle, cut_pieces, tuple(cuts), *map(TaskRef, base_numbers))
