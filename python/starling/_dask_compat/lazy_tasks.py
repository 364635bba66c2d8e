"""Lazy tasks, which stand for those of large layers. A `Task` of Dask takes kilobytes, and one of these 64 bytes.

A lazy task knows its key and its dependencies, which is all that most graph passes need. It is pickled as the task
that it stands for.
"""

from __future__ import annotations

import copy
import functools
import operator
import sys
from collections.abc import Callable, Mapping, Sequence
from numbers import Integral
from typing import Any, Final, NamedTuple, Protocol

from dask._task_spec import GraphNode, Task, convert_legacy_graph
from dask.optimization import default_fused_keys_renamer

from starling import _fallbacks
from starling._dask_compat.flat_tasks import FlatTask, Pattern, flatten_task

_IMMUTABLE_ARGUMENTS: Final = frozenset(("ArrayBlockIdDep", "ArrayChunkShapeDep", "ArraySliceDep", "BlockIndex"))
"""The subclasses of Dask's `BlockwiseDep` that give each block a tuple of integers or slices."""
_LITERAL_ARGUMENTS: Final = _IMMUTABLE_ARGUMENTS | {"ArrayValuesDep"}
"""The subclasses of `BlockwiseDep` that give a block neither a task nor a key."""


class LazyTask(GraphNode):  # type: ignore[misc]
    """Stands for a task. Unlike those of Dask's nodes, its dependencies may be a tuple."""

    __slots__ = ()
    # The passes read these for each task, and attributes take a fraction of the time of Dask's properties.
    dependencies: Any = GraphNode._dependencies
    block_fusion = False

    def expand(self) -> GraphNode:
        """Builds Dask's task."""
        raise NotImplementedError

    def __reduce__(self) -> tuple[Any, ...]:
        return operator.getitem, ((self.expand(),), 0)


TASK_CLASSES: Final = (Task, LazyTask)
"""The nodes that compute something, unlike aliases and data."""


class TaskLayer(Protocol):
    """What the tasks with one pattern share."""

    @property
    def function(self) -> Any:
        """The function of the expanded tasks."""

    @property
    def pattern(self) -> Pattern | None: ...

    def variables(self, key: Any) -> tuple[Any, ...]:
        """The values of the pattern's variables for a block."""

    def expand(self, key: Any, dependencies: Any) -> GraphNode: ...


class LayerTask(LazyTask):
    """A task that follows the pattern of its layer. Its dependencies are the pattern's inputs, in their order."""

    __slots__ = ("layer",)

    def __init__(self, key: Any, dependencies: Any, layer: TaskLayer) -> None:
        self.key, self._dependencies, self.layer = key, dependencies, layer  # type: ignore[misc]

    def expand(self) -> GraphNode:
        return self.layer.expand(self.key, self._dependencies)

    def literals(self) -> list[Any]:
        """Returns the literals of the pattern, with this task's variables filled in."""
        pattern = self.layer.pattern
        assert pattern is not None
        literals = pattern.example.literals.copy()
        if pattern.variables:
            for at, value in zip(pattern.variables, self.layer.variables(self.key), strict=True):
                literals[at] = value
        return literals


class ChainTask(LazyTask):
    """A linear chain, as Dask's optimizer of arrays would fuse it. It has the key of its last task."""

    __slots__ = ("tasks",)

    def __init__(self, key: Any, tasks: tuple[GraphNode, ...]) -> None:
        self.key, self._dependencies, self.tasks = key, tasks[0].dependencies, tasks  # type: ignore[misc]

    def fused_key(self) -> Any:
        """The key that Dask gives to the fused task."""
        return fused_key_of(self.key, [task.key for task in self.tasks])

    def merges_slices(self) -> bool:
        """True if Dask may merge its tasks, so that it reads only the needed part of a file."""
        getters = sys.modules["dask.array.optimization"].GETTERS
        functions = (it.layer.function if type(it) is LayerTask else getattr(it, "func", None) for it in self.tasks)
        return sum([function is getter for function in functions for getter in getters]) > 1

    def merge_basic_slices(self) -> GraphNode | None:
        """What `expand` gives, many times faster, if the chain begins with a plain read and a basic index."""
        arrays = sys.modules["dask.array.optimization"]
        read, selection, *later = self.tasks
        if type(read) is not LayerTask or read.layer.function is not arrays.getter or read.dependencies:
            return None
        if type(selection) is not Task or selection.func not in arrays.GETTERS or len(selection.args) != 2:
            return None
        if any(getattr(task, "func", None) in arrays.GETTERS for task in later):
            return None
        literals = read.literals()
        index = getattr(selection.args[1], "value", selection.args[1])
        if len(literals) != 3 or not _is_basic_index(literals[2]) or not _is_basic_index(index):
            return None
        try:
            merged = Task(selection.key, *literals[:2], arrays.fuse_slice(literals[2], index))
        except NotImplementedError:
            return None
        return ChainTask(self.key, (merged, *later)) if later else merged

    def expand(self) -> GraphNode:
        tasks = map(expand_node, self.tasks)
        graph = {self.key: Task.fuse(*tasks, key=self.fused_key())}
        fused: GraphNode = sys.modules["dask.array.optimization"]._optimize_slices(graph)[self.key]
        return fused


def expand_node(node: GraphNode) -> GraphNode:
    """Dask's form of a node that may be lazy. A lazy task within another would hide its calls from all passes."""
    return node.expand() if isinstance(node, LazyTask) else node


def expand_with_key(node: GraphNode) -> GraphNode:
    """For a node that others refer to within a fused task. An expanded chain has the key that Dask would give it."""
    expanded = expand_node(node)
    return expanded if expanded.key == node.key else expanded.substitute({}, key=node.key)


def fused_key_of(key: Any, steps: Sequence[Any]) -> Any:
    """The key that Dask gives to a chain of tasks with these keys, which ends with `key`."""
    if type(key) is not tuple:
        return default_fused_keys_renamer(list(steps)) or key
    name = _fused_name(tuple([step[:1] if type(step) is tuple else step for step in steps]))
    return name + key[1:] if name else key


def flatten_node(node: GraphNode) -> FlatTask | None:
    """`flatten_task` for a node that may be lazy. The task of a layer is not built."""
    if type(node) is LayerTask and (pattern := node.layer.pattern) is not None:
        return FlatTask(pattern.example.structure, node.literals(), node.dependencies)
    return flatten_task(node.expand() if isinstance(node, LazyTask) else node)


def _is_basic_index(index: object) -> bool:
    return type(index) is tuple and all(type(item) is slice or isinstance(item, Integral) for item in index)


class BatchTask(LazyTask):
    """Small tasks that run as one. No other task joins it."""

    __slots__ = ("_build", "tasks")
    block_fusion = True

    def __init__(
        self, key: Any, dependencies: Any, tasks: tuple[GraphNode, ...], build: Callable[[], GraphNode]
    ) -> None:
        self.key, self._dependencies = key, dependencies  # type: ignore[misc]
        self.tasks = tasks
        self._build = build

    def expand(self) -> GraphNode:
        return self._build()


_fused_name: Final[Callable[[tuple[Any, ...]], Any]] = functools.lru_cache(default_fused_keys_renamer)


class _Axis:
    """Stands for the index of any block on one axis."""

    def __init__(self, number: int) -> None:
        self.number = number


class _Variable:
    """Stands for the literal that a `BlockwiseDep` has for any block."""

    def __init__(self, source: Any, index: tuple[Any, ...], default: object = None) -> None:
        self.source, self.index = source, index


def _is_slices(literal: object) -> bool:
    return type(literal) is _Variable and type(literal.source).__name__ == "ArraySliceDep"


class _VariableSource(NamedTuple):
    """Replaces a `BlockwiseDep` while Dask expands the task of any block."""

    get: Callable[..., _Variable]


class BlockwiseLayer:
    """A `Blockwise` layer. Dask expands one task with symbolic indices, from which all others are derived."""

    def __init__(self, layer: Any, inline: Callable[[Any], Any]) -> None:
        """`inline` may replace an argument that all blocks share by an equivalent one."""
        self.shape = tuple(layer.dims[axis] for axis in layer.output_indices)
        """The number of blocks along each axis."""
        self._layer = copy.copy(layer)
        vars(self._layer).pop("_cached_dict", None)
        self._layer.indices = tuple((inline(it) if axes is None else it, axes) for it, axes in layer.indices)
        self.function = layer.task.func
        self.pattern: Pattern | None = None
        self._constants: tuple[Any, ...] = ()
        self._inputs: list[Callable[[Any], Any]] = []
        self._variables: list[tuple[Any, Callable[[Any], Any]]] = []
        if {type(source).__name__ for source in layer.io_deps.values()} <= _LITERAL_ARGUMENTS:
            self._find_pattern()

    def _find_pattern(self) -> None:
        layer, axes = copy.copy(self._layer), tuple(map(_Axis, range(len(self.shape))))
        layer.io_deps = {name: _VariableSource(functools.partial(_Variable, it)) for name, it in layer.io_deps.items()}
        layer.output_blocks, key = {axes}, (layer.output, *axes)
        example = None
        # A later Dask may calculate with the indices, which are only symbols here.
        with _fallbacks.optional("the patterns of blockwise layers"):
            example = flatten_task(layer[key])
        if example is None:
            return
        variables = {at: it for at, it in enumerate(example.literals) if type(it) is _Variable}
        constants: dict[Any, int] = {}
        self._inputs = [self._getter(name, constants) for name in example.inputs]
        self._variables = [(it.source, self._getter(it.index, constants)) for it in variables.values()]
        self._constants = tuple(constants)
        are_immutable = {type(it.source).__name__ for it in variables.values()} <= _IMMUTABLE_ARGUMENTS
        self.pattern = Pattern(example, tuple(variables), are_immutable)

    def _getter(self, symbolic: Any, constants: dict[Any, int]) -> Callable[[Any], Any]:
        """A function that fills in the axes of a symbolic tuple. It takes a block's key followed by `constants`."""

        def position(item: Any) -> int:
            if type(item) is _Axis:
                return 1 + item.number
            return 1 + len(self.shape) + constants.setdefault(item, len(constants))

        if type(symbolic) is not tuple or _Axis not in map(type, symbolic):
            return operator.itemgetter(position(symbolic))
        first, *others = map(position, symbolic)
        return operator.itemgetter(first, *others) if others else operator.itemgetter(slice(first, first + 1))

    def task(self, key: tuple[Any, ...]) -> GraphNode:
        if self.pattern is None:
            return self.expand(key)
        if not self._inputs:
            return LayerTask(key, (), self)
        items = key + self._constants
        if len(self._inputs) == 1:
            return LayerTask(key, (self._inputs[0](items),), self)
        inputs = tuple([get(items) for get in self._inputs])
        # A block on the diagonal of `x + x.T` has fewer inputs than the pattern.
        return LayerTask(key, inputs, self) if len(set(inputs)) == len(inputs) else self.expand(key)

    def variables(self, key: tuple[Any, ...]) -> tuple[Any, ...]:
        """The values of the pattern's variables for a block."""
        items = key + self._constants
        return tuple([source.get(index := get(items), index) for source, get in self._variables])

    def unique_variables(self) -> set[int]:
        """The indices of the pattern's literals that are other slices for each block."""
        assert self.pattern is not None
        long_axes = {axis for axis, length in enumerate(self.shape) if length > 1}
        unique = set()
        for at, literal in enumerate(self.pattern.example.literals):
            if _is_slices(literal) and long_axes <= {item.number for item in literal.index if type(item) is _Axis}:
                unique.add(at)
        return unique

    def widest_literals(self) -> list[Any]:
        """The pattern's literals, with slices as long as those of any block."""
        assert self.pattern is not None
        literals = self.pattern.example.literals.copy()
        for at, literal in enumerate(literals):
            if _is_slices(literal):
                literals[at] = tuple(slice(0, max(lengths)) for lengths in literal.source.chunks)
        return literals

    def expand(self, key: tuple[Any, ...], dependencies: object = None) -> GraphNode:
        layer = copy.copy(self._layer)
        layer.output_blocks = {key[1:]}
        task: GraphNode = layer[key]
        return task


class ReductionLayer:
    """Tasks of the form `(function, nested lists of keys)` with the same function and nesting, as in a tree
    reduction. The lists may also be a single key."""

    def __init__(
        self, tasks: Mapping[Any, Any], key: Any, dependencies: tuple[Any, ...], similar: Pattern | None
    ) -> None:
        """`similar` is the pattern of another layer with this nesting. flox has several layers for each cohort."""
        self._tasks = tasks
        self.function = tasks[key][0]
        self.takes_lists = type(tasks[key][1]) is list
        if similar is None:
            example = flatten_task(self.expand(key, dependencies))
        else:
            example = FlatTask(similar.example.structure, [self.function, *similar.example.literals[1:]], dependencies)
        self.pattern = Pattern(example) if example is not None and example.inputs == dependencies else None

    def variables(self, key: Any) -> tuple[Any, ...]:
        return ()

    def expand(self, key: Any, dependencies: tuple[Any, ...]) -> GraphNode:
        task: GraphNode = convert_legacy_graph({key: self._tasks[key]}, set(dependencies))[key]
        return task
