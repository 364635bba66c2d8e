"""Finds the block and the file that a task of a Dask graph works on, for the note of its error."""

from __future__ import annotations

import functools
import sys
import types
from collections.abc import Hashable, Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from dask.blockwise import Blockwise
from dask.highlevelgraph import HighLevelGraph

from starling._dask_compat.flat_tasks import EXECUTE_SUBGRAPH, flatten_with_keys
from starling._dask_compat.graphs import Alias, DataNode, Graph, GraphNode, Task
from starling._dask_compat.known_functions import Access
from starling._dask_compat.lazy_tasks import ChainTask, LayerTask, LazyTask, fused_key_of
from starling._dask_compat.task_access import AccessFinder
from starling._dask_compat.task_files import find_files, find_files_of_readers

_ANCESTORS_MAX: Final = 1000
_NO_FILES: Final[frozenset[str]] = frozenset()


class Block(NamedTuple):
    position: tuple[int, ...]
    chunks: tuple[tuple[int, ...], ...] | None
    """The chunks of the block's array, if they are known."""


class _Source(NamedTuple):
    """A `Blockwise` layer that another reads, and that fusion may have merged into it."""

    name: Hashable
    axes: tuple[int | None, ...]
    """For each of its axes: the reader's axis with the same block number, or `None` if it has one block."""


class _Layer(NamedTuple):
    has_unknown_function: bool
    functions: frozenset[tuple[str, int]]
    """The file and the first line of each function that it calls, if one of them is unknown."""
    chunks: tuple[tuple[int, ...], ...] | None
    sources: tuple[_Source, ...]


class GraphOutline:
    """The keys, edges, chunks and paths of a graph. It refers to no task, function or future, and so keeps no data
    alive. One task stands for all of its layer, apart from those that read files."""

    def __init__(self, graph: Graph, source: Any, optimized: Any) -> None:
        """`source` is the `HighLevelGraph` or the expression that has the layers of arrays, and `optimized` the
        expression of frames."""
        self._inputs: dict[Any, Any] = {}
        """The dependencies of each task. Futures have no entry."""
        self._chains: dict[Any, tuple[Any, ...]] = {}
        """The keys of the steps of each `ChainTask`."""
        self._subgraphs: dict[Any, tuple[Any, ...]] = {}
        """The keys of the steps of each task that Dask has fused."""
        self._files: dict[Any, frozenset[str] | None] = {}
        """Only for tasks with files. `None` if there may be others."""
        self._layers: dict[Hashable, _Layer] = {}
        self._partitionwise = _partitionwise_names(optimized)
        finder = AccessFinder()
        examples = self._add_tasks(graph, finder)
        self._add_layers(_layers_of(source), examples, finder)

    def find_key(self, task_key: Any) -> Any:
        """The key of the node that has run under this key, or `None`."""
        return task_key if task_key in self._inputs else self._keys_by_fused_key.get(task_key)

    def find_partition(self, key: Any) -> int | None:
        """The number of the partition in a partitionwise step of a frame. Shuffles and reductions have other
        numbers."""
        return int(key[1]) if type(key) is tuple and len(key) == 2 and key[0] in self._partitionwise else None

    def find_block(self, key: Any, code: types.CodeType | None) -> Block | None:
        """The block that the user's function in a node computes. Fusion gives the node the key of a later array, whose
        blocks may have other numbers. `None` unless there is exactly one such block."""
        unknown = [block for block in self._blocks_of(key) if self._layers[block[0]].has_unknown_function]
        function = code and (code.co_filename, code.co_firstlineno)
        found = [block for block in unknown if function in self._layers[block[0]].functions] or unknown
        if len(found) != 1:
            return None
        name, *position = found[0]
        return Block(tuple(map(int, position)), self._layers[name].chunks)

    def find_file(self, key: Any) -> str | None:
        """The only file that the task and those before it read. `None` if there are several, or perhaps others."""
        files: set[str] = set()
        seen, stack = {key}, [key]
        while stack:
            name = stack.pop()
            own_files = self._files.get(name, _NO_FILES)
            # Persisted data may come from any file.
            if name not in self._inputs or own_files is None or len(seen) > _ANCESTORS_MAX:
                return None
            files |= own_files
            unseen = set(self._inputs[name]) - seen
            seen |= unseen
            stack += unseen
        return files.pop() if len(files) == 1 else None

    @functools.cached_property
    def _keys_by_fused_key(self) -> dict[Any, Any]:
        return {fused_key_of(key, steps): key for key, steps in self._chains.items()}

    def _blocks_of(self, key: Any) -> Iterator[tuple[Any, ...]]:
        """Yields the blocks of a node's steps, and the blocks that blockwise fusion may have merged into them."""
        steps = (key, *self._chains.get(key, ()), *self._subgraphs.get(key, ()))
        stack = [step for step in steps if type(step) is tuple and step and step[0] in self._layers]
        seen = set(self._inputs[key])
        while stack:
            if (block := stack.pop()) not in seen:
                seen.add(block)
                yield block
                for source in self._layers[block[0]].sources:
                    stack.append((source.name, *[0 if axis is None else block[1 + axis] for axis in source.axes]))

    def _add_tasks(self, graph: Graph, finder: AccessFinder) -> dict[Hashable, Any]:
        """Returns a task of each layer. Every `persist` pays for this loop."""
        examples: dict[Hashable, Any] = {}
        files = _FileFinder(finder)
        without_files = files.kinds_without_files
        for key, node in graph.items():
            if type(node) is ChainTask:
                steps = node.tasks
                step_keys = self._chains[key] = tuple([step.key for step in steps])
            elif type(node) in (LayerTask, Task) or not _is_future(graph, key):
                steps, step_keys = (node,), (key,)
            else:
                continue
            self._inputs[key] = node.dependencies
            for step_key, step in zip(step_keys, steps, strict=True):
                if type(step) is Task and step.func is EXECUTE_SUBGRAPH and type(step.args[0]) is dict:
                    self._add_subgraph(key, step.args[0], examples)
                kind = step_key[0] if type(step_key) is tuple and step_key else _kind_of_call(step_key, step)
                if kind not in without_files:
                    examples.setdefault(kind, step)
                    self._add_files(key, files.find(kind, step))
        return examples

    def _add_subgraph(self, key: Any, nodes: Mapping[Any, Any], examples: dict[Hashable, Any]) -> None:
        blocks = [name for name in nodes if type(name) is tuple and name]
        if blocks:
            self._subgraphs[key] = (*self._subgraphs.get(key, ()), *blocks)
        for block in blocks:
            examples.setdefault(block[0], nodes[block])

    def _add_files(self, key: Any, files: frozenset[str] | None) -> None:
        earlier = self._files.get(key, _NO_FILES)
        if files is None or earlier is None:
            self._files[key] = None
        elif files:
            self._files[key] = earlier | files if earlier else files

    def _add_layers(self, layers: Mapping[Any, Any], examples: Mapping[Hashable, Any], finder: AccessFinder) -> None:
        stack = [name for name in examples if name in layers]
        while stack:
            if (name := stack.pop()) not in self._layers:
                layer = self._layers[name] = _describe_layer(layers, name, examples.get(name), finder)
                stack += [source.name for source in layer.sources]


class _FileFinder:
    """Examines only one task of a kind that has no files."""

    def __init__(self, finder: AccessFinder) -> None:
        self.kinds_without_files: set[Hashable] = set()
        self._finder = finder
        self._writes: dict[Hashable, bool] = {}
        self._by_layer: dict[Any, frozenset[str] | None] = {}

    def find(self, kind: Hashable, node: Any) -> frozenset[str] | None:
        """Returns the files that the task reads, or `None` if it may read any file."""
        if type(node) is not LayerTask or not (node.layer.pattern and node.layer.pattern.are_variables_immutable):
            return self._examine(kind, node)
        if node.layer not in self._by_layer:
            self._by_layer[node.layer] = self._examine(kind, node)
        return self._by_layer[node.layer]

    def _examine(self, kind: Hashable, node: Any) -> frozenset[str] | None:
        # No search gets past a task with so many inputs.
        if len(node.dependencies) > _ANCESTORS_MAX:
            return None
        try:
            files = find_files(node)
        except Exception:
            # A task or a source of an unknown form must not cost the other tasks their notes.
            return None
        if kind not in self._writes:
            if not files:
                self.kinds_without_files.add(kind)
                return files
            # A writer's literals also have its target.
            self._writes[kind] = self._finder.of_task(node) is Access.WRITES
        return find_files_of_readers(node, self._finder) if self._writes[kind] else files


def find_key(graph: Graph, task_key: Any) -> Any:
    """The key of the node that has run under this key, or `None`."""
    if task_key in graph:
        return None if _is_future(graph, task_key) else task_key
    chains = ((key, node) for key, node in graph.items() if type(node) is ChainTask)
    return next((key for key, node in chains if node.fused_key() == task_key), None)


def ancestors(graph: Graph, key: Any, count_max: int) -> dict[Any, Any] | None:
    """The task and those before it, down to the futures. `None` if there are more than `count_max`."""
    nodes: dict[Any, Any] = {}
    stack = [key]
    while stack:
        name = stack.pop()
        if name not in nodes and not _is_future(graph, name):
            nodes[name] = _expanded(graph[name])
            stack += graph[name].dependencies
            if len(nodes) > count_max:
                return None
    return nodes


def _is_future(graph: Graph, key: Any) -> bool:
    node = graph.get(key)
    return not isinstance(node, GraphNode) or (isinstance(node, Alias) and node.target == key)


def _kind_of_call(key: Hashable, node: Any) -> Hashable:
    """For a task that belongs to no array or frame. Each delayed call has a name of its own."""
    if type(node) is Task:
        return id(node.func), *map(type, node.args)
    is_plain_value = type(node) is DataNode and type(node.value) in (int, float, str)
    return () if is_plain_value else key


def _layers_of(expression: Any) -> dict[Any, Any]:
    if isinstance(expression, HighLevelGraph):
        return dict(expression.layers)
    layers: dict[Any, Any] = {}
    for operand in expression.operands if "HLG" in type(expression).__name__ else ():
        layers |= _layers_of(operand)
    return layers


def _partitionwise_names(expression: Any) -> set[str]:
    frames = sys.modules.get("dask.dataframe.dask_expr._expr")
    if frames is None or not hasattr(expression, "walk"):
        return set()
    return {step._name for step in expression.walk() if isinstance(step, frames.Blockwise)}


def _expanded(node: Any) -> Any:
    return node.expand() if isinstance(node, LazyTask) else node


def _describe_layer(layers: Mapping[Any, Any], name: Any, example: Any, finder: AccessFinder) -> _Layer:
    layer = layers[name]
    sources: tuple[_Source, ...] = ()
    if isinstance(layer, Blockwise):
        # With `block_id` or `block_info`, the user's function is an argument of the layer.
        functions = [argument for argument, axes in layer.indices if axes is None and _is_function(argument)]
        example = Task(name, layer.task.func, *layer.task.args, *functions, **layer.task.kwargs)
        sources = tuple(_sources_of(layer, layers))
    if finder.of_task(example) is not Access.UNKNOWN:
        return _Layer(False, frozenset(), None, sources)
    literals = flatten_with_keys(_expanded(example))[0].literals
    return _Layer(True, frozenset(_locate(literals)), (layer.collection_annotations or {}).get("chunks"), sources)


def _sources_of(layer: Any, layers: Mapping[Any, Any]) -> Iterator[_Source]:
    numbers = {axis: number for number, axis in enumerate(layer.output_indices)}
    for name, axes in layer.indices:
        if axes is not None and isinstance(layers.get(name), Blockwise):
            counts = list(zip(axes, layer.numblocks[name], strict=True))
            if all(count == 1 or axis in numbers for axis, count in counts):
                yield _Source(name, tuple([None if count == 1 else numbers[axis] for axis, count in counts]))


def _is_function(value: object) -> bool:
    return type(value) in (types.FunctionType, functools.partial)


def _locate(literals: Iterable[Any]) -> Iterator[tuple[str, int]]:
    for literal in literals:
        while type(literal) is functools.partial:
            literal = literal.func
        if type(literal) is types.FunctionType:
            yield literal.__code__.co_filename, literal.__code__.co_firstlineno
