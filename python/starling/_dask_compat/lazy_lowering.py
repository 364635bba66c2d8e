"""Lowers a large `HighLevelGraph` without expanding its layers, with Dask 2025.4 and later.

This takes the place of Dask's optimizers of arrays and of delayed calls, which build every task. It takes the same
steps: it fuses `Blockwise` layers, culls, and fuses linear chains.
"""

from __future__ import annotations

import functools
import itertools
import math
import sys
from collections.abc import Collection
from numbers import Integral
from typing import Any, Final

from dask import config, get_annotations
from dask._expr import HLGExpr
from dask._task_spec import Alias, DataNode, GraphNode, Task, TaskRef, convert_legacy_graph
from dask.blockwise import Blockwise, optimize_blockwise
from dask.core import flatten
from dask.highlevelgraph import HighLevelGraph, MaterializedLayer
from dask.sizeof import sizeof

from starling._dask_compat.flat_tasks import Pattern
from starling._dask_compat.joins import UNEXAMINED, Join, may_join
from starling._dask_compat.lazy_tasks import BlockwiseLayer, ChainTask, LayerTask, ReductionLayer
from starling._dask_compat.lowered import INLINE_BYTES_MAX, Laziness, largest_block_bytes
from starling._dask_compat.overlap_layers import OverlapLayer, as_overlap_layer
from starling._declines import note_decline
from starling._protocol import call_format, wire

_BLOCKS_MIN: Final = 1000
"""A graph is lowered here if a layer has so many tasks, or if it has so many layers: the time for which Dask culls
grows with the square of their number."""
_FAST_TASKS_MIN: Final = 256
_FAST_BLOCK_BYTES_MIN: Final = 128 * 1024
"""So is one of arrays with so many tasks in all, if its blocks are large enough for the rules of fast blocks."""
_KEY_ITEMS: Final = frozenset((str, int, float))
_REQUESTS: Final = frozenset(("cores", "resources", "resume", "speculative", "task_cores"))
"""The annotations that `_dask_hooks/allocations.py` may keep, of those that Dask's optimizer of arrays drops."""


def lower_lazily(expression: Any, laziness: Laziness) -> dict[Any, GraphNode] | None:
    """The tasks of an `HLGExpr`. `None` if it is small, or has another optimizer, or annotations that take effect."""
    layers = _layers_of(expression)
    if not layers:
        return None
    optimizer, arrays = expression.low_level_optimizer, sys.modules.get("dask.array.optimization")
    is_array = arrays is not None and optimizer is arrays.optimize
    is_large = len(layers) >= _BLOCKS_MIN or any(map(_is_large, layers))
    may_be_smaller = is_array and laziness is Laziness.LARGE_OR_FAST_BLOCKS
    if not is_large and not (may_be_smaller and (_has_large_overlap(layers) or _has_fast_blocks(expression, layers))):
        return None
    if is_array and not (hasattr(arrays, "GETTERS") and hasattr(arrays, "_optimize_slices")):
        note_decline("Dask's optimizer of arrays has changed")
        return None
    only_culls = optimizer is sys.modules["dask.delayed"].optimize and not config.get("optimization.fuse.delayed", None)
    if not (is_array or only_culls or optimizer is None):
        note_decline("the collection has another optimizer")
        return None
    fuses_chains = is_array and config.get("optimization.fuse.active", None) is not False
    annotations = {name for layer in layers for name in layer.annotations or ()}
    if annotations & _REQUESTS if fuses_chains else annotations:
        note_decline("a layer has annotations")
        return None
    # An `annotate` around `compute` applies to the layers that Dask's optimizer builds.
    if get_annotations():
        note_decline("the call has annotations")
        return None
    graph, keys = expression.hlg, list(flatten(expression.__dask_keys__()))
    nodes, shared = _cull(_Layers(optimize_blockwise(graph, keys=keys) if is_array else graph), keys)
    if fuses_chains and may_join(UNEXAMINED, UNEXAMINED, Join.AS_DASK, has_retries=True):
        _fuse_chains(nodes, shared)
    return nodes


def _layers_of(expression: Any) -> Collection[Any]:
    """Unlike `hlg`, this does not build the task that finalizes the result."""
    while isinstance(expression, HLGExpr):
        expression = expression.operand("dsk")
    return expression.layers.values() if isinstance(expression, HighLevelGraph) else ()


def _has_large_overlap(layers: Collection[Any]) -> bool:
    """Dask builds a task for each halo of each block, whichever are needed."""
    overlaps = filter(None, map(as_overlap_layer, layers))
    return any(overlap.count_pieces() >= _BLOCKS_MIN for overlap in overlaps)


def _has_fast_blocks(expression: Any, layers: Collection[Any]) -> bool:
    task_count = 0
    for layer in layers:
        # A layer of another class builds its tasks to count them.
        if type(layer) in (Blockwise, MaterializedLayer):
            task_count += len(layer)
        if task_count >= _FAST_TASKS_MIN:
            return largest_block_bytes(expression) >= _FAST_BLOCK_BYTES_MIN
    return False


def _is_large(layer: Any) -> bool:
    if type(layer) is not Blockwise:
        return type(layer) is MaterializedLayer and len(layer) >= _BLOCKS_MIN
    # The length of a layer is slow to compute, and at most this.
    return math.prod(map(math.prod, layer.numblocks.values())) >= _BLOCKS_MIN and len(layer) >= _BLOCKS_MIN


class _Layers:
    """The keys of a graph, whose nodes are built on demand."""

    def __init__(self, graph: HighLevelGraph) -> None:
        self._materialized: dict[Any, Any] = {}
        self._blockwise: dict[Any, Any] = {}
        self._overlaps: dict[Any, OverlapLayer] = {}
        self._reductions: dict[Any, ReductionLayer] = {}
        self._patterns_by_nesting: dict[tuple[int, ...], Pattern | None] = {}
        self._literals: dict[Any, DataNode | None] = {}
        for layer in graph.layers.values():
            if type(layer) is Blockwise and not layer.output_blocks:
                self._blockwise[layer.output] = layer
            elif type(layer) is MaterializedLayer:
                self._materialized.update(layer.mapping)
            elif (overlap := as_overlap_layer(layer)) is not None:
                self._overlaps[overlap.name] = overlap
            else:
                self._materialized.update(layer)

    def __contains__(self, key: Any) -> bool:
        return key in self._materialized or self._blockwise_of(key) is not None or self._add_overlap(key)

    def node(self, key: Any) -> GraphNode | None:
        """`None` for a key that the graph does not define, such as that of a future."""
        if key not in self._materialized:
            if (layer := self._blockwise_of(key)) is not None:
                return layer.task(key)
            if not self._add_overlap(key):
                return None
        value = self._materialized[key]
        if type(value) is tuple:
            if (task := self._reduction_task(key, value) or self._selection_task(key, value)) is not None:
                return task
        elif isinstance(value, GraphNode) and not (isinstance(value, Alias) and value.target == key):
            return value
        if type(value).__name__ == "ndarray":
            return DataNode(key, value)
        node: GraphNode | None = convert_legacy_graph({key: value}, self).get(key)
        return node

    def _blockwise_of(self, key: Any) -> BlockwiseLayer | None:
        if type(key) is not tuple or not key or (layer := self._blockwise.get(key[0])) is None:
            return None
        if type(layer) is Blockwise:
            layer = self._blockwise[key[0]] = BlockwiseLayer(layer, self._inline)
        return layer if _is_block(key, layer.shape) else None

    def _add_overlap(self, key: Any) -> bool:
        """Materializes a block of an overlap with its halos, which nothing else reads. False for any other key."""
        if type(key) is not tuple or not key or (layer := self._overlaps.get(key[0])) is None:
            return False
        if is_block := _is_block(key, layer.shape):
            self._materialized.update(layer.build_tasks(key))
        return is_block

    def _inline(self, argument: Any) -> Any:
        """Replaces a reference to a small value, such as the source of `from_zarr`, by the value. It is then sent with
        the layer's function, and the blocks have no input."""
        if type(argument) not in (Alias, TaskRef):
            return argument
        key = argument.target if type(argument) is Alias else argument.key
        if key not in self._literals:
            value = self._materialized.get(key, ())
            # Converting a task might lead back to the layer that is being built.
            node = None if isinstance(value, (tuple, list, set, frozenset)) else self.node(key)
            self._literals[key] = (
                node if node is not None and type(node) is DataNode and _is_small(node.value) else None
            )
        literal = self._literals[key]
        return argument if literal is None else literal

    def _selection_task(self, key: Any, task: tuple[Any, ...]) -> Task | None:
        """What Dask makes of `(function, key, slices)`, without its search for keys among the slices."""
        if len(task) != 3 or not callable(task[0]) or type(task[1]) is not tuple or type(task[2]) is not tuple:
            return None
        function, source, index = task
        if set(map(type, index)) != {slice} or not _KEY_ITEMS.issuperset(map(type, source)) or source not in self:
            return None
        return Task(key, function, Alias(source), index)

    def _reduction_task(self, key: Any, task: tuple[Any, ...]) -> LayerTask | None:
        if len(task) != 2 or type(task[1]) not in (list, tuple) or not callable(task[0]) or type(key) is not tuple:
            return None
        # Such as flox's selection of a cohort. Other passes look for plain functions.
        if type(task[1]) is tuple and type(task[0]) is not functools.partial:
            return None
        items, shape = (task[1], [len(task[1])]) if type(task[1]) is list else ([task[1]], [])
        # Most axes are not reduced, and have lists of one item.
        while len(items) == 1 and type(items[0]) is list:
            items = items[0]
            shape.append(len(items))
        while (kinds := set(map(type, items))) == {list}:
            if len(lengths := set(map(len, items))) > 1:
                return None
            shape += lengths
            items = list(itertools.chain.from_iterable(items))
        try:
            if kinds != {tuple} or len(set(items)) < len(items) or not all(map(self.__contains__, items)):
                return None
        except TypeError:
            # A tuple with a list or an array is no key.
            return None
        inputs, form = tuple(items), (key[:1], *shape)
        if (layer := self._reductions.get(form)) is None:
            nesting = tuple(shape)
            similar = self._patterns_by_nesting.get(nesting)
            layer = self._reductions[form] = ReductionLayer(self._materialized, key, inputs, similar)
            self._patterns_by_nesting[nesting] = layer.pattern
        return LayerTask(key, inputs, layer) if layer.function is task[0] and layer.pattern is not None else None


def _is_block(key: tuple[Any, ...], shape: tuple[int, ...]) -> bool:
    """True if a key with the name of a layer has the index of one of its blocks."""
    if len(key) != len(shape) + 1:
        return False
    for axis, length in enumerate(shape, 1):
        index = key[axis]
        if (type(index) is not int and not isinstance(key[axis], Integral)) or not 0 <= index < length:
            return False
    return True


def _is_small(value: Any) -> bool:
    try:
        if sizeof(value) > INLINE_BYTES_MAX:
            return False
        pieces, futures = call_format.pickle_arguments(value, None)
    except Exception:
        # The error is reported when the value is sent.
        return False
    return not futures and wire.nbytes(pieces) <= INLINE_BYTES_MAX


def _cull(layers: _Layers, keys: list[Any]) -> tuple[dict[Any, GraphNode], set[Any]]:
    """The nodes that the keys need, each after one of its dependents. Also returns the keys that are wanted, or have
    several dependents."""
    nodes: dict[Any, GraphNode] = {}
    shared, stack = set(keys), keys.copy()
    while stack:
        key = stack.pop()
        if key in nodes:
            shared.add(key)
        elif (node := layers.node(key)) is not None:
            nodes[key] = node
            stack += node.dependencies
    return nodes, shared


def _fuse_chains(nodes: dict[Any, GraphNode], shared: set[Any]) -> None:
    """Fuses each node that is the only input of its only dependent into that dependent."""
    for key, node in list(nodes.items()):
        inputs = node.dependencies
        if len(inputs) != 1 or not shared.isdisjoint(inputs) or key not in nodes or not _can_fuse(key, node):
            continue
        chain = [node]
        while len(inputs) == 1:
            (source,) = inputs
            if source in shared or (earlier := nodes.get(source)) is None or not _can_fuse(source, earlier):
                break
            del nodes[source]
            chain.append(earlier)
            inputs = earlier.dependencies
        if len(chain) > 1:
            nodes[key] = ChainTask(key, tuple(reversed(chain)))


def _can_fuse(key: Any, node: GraphNode) -> bool:
    """The tasks of a chain find each other by their `key` attributes, which a custom graph need not set."""
    return not node.block_fusion and node.key == key
