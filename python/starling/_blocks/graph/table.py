"""Numbers the tasks of a graph, and stores each of their properties in a list.

The planner works on this table, since an object for each task would take several times the time and the memory.

Building the table is the largest part of planning, as profiles of the client show. So the loops over all tasks look up
numbers with `map`, which runs in C.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple, TypeAlias

import numpy as np
from numpy.typing import NDArray

from starling._blocks.graph.forms import Compiler, Form
from starling._dask_compat.graphs import TASK_CLASSES, Alias, DataNode, GraphNode
from starling._dask_compat.lazy_tasks import ChainTask, LayerTask
from starling._dask_compat.lowered import unwrap_copy
from starling._graph.graph import Key, TaskGraph
from starling._graph.splitting import selection_of

Numbers: TypeAlias = NDArray[np.intp]
Mask: TypeAlias = NDArray[np.bool_]
"""A boolean for each task."""

_UNSEEN: Final = -2
_ON_PATH: Final = -1
_VALUE_CLASSES: Final = (Alias, DataNode)
_LAZY_CLASSES: Final = (LayerTask, ChainTask)


class Edges(NamedTuple):
    """The two ends of each dependency between tasks."""

    sources: Numbers
    readers: Numbers

    @classmethod
    def of(cls, sources: Sequence[Sequence[int]]) -> Edges:
        counts = np.fromiter(map(len, sources), np.intp, len(sources))
        flat = np.fromiter(itertools.chain.from_iterable(sources), np.intp, int(counts.sum()))
        return cls(flat, np.repeat(np.arange(len(sources)), counts))


class Traversal(NamedTuple):
    order: list[int]
    """The tasks in depth-first topological order, in which neighboring blocks are close to each other."""
    depths: list[int]
    """The length of each task's longest path from a root."""


class _Numbering(dict[Key, int]):
    """Maps keys to numbers. Resolves aliases, and gives a negative number to each key that is not a task."""

    def __init__(self, graph: TaskGraph, keys: Iterable[Key], value_keys: list[Key]) -> None:
        super().__init__(zip(keys, itertools.count()))
        self._graph = graph
        self._value_keys = value_keys

    def __missing__(self, key: Key) -> int:
        target = self._graph.resolve(key)
        if target not in self:
            # The complement, since -0 would be the first task.
            self[target] = ~len(self._value_keys)
            self._value_keys.append(target)
        self[key] = self[target]
        return self[key]


class TaskTable:
    """The tasks of a graph, numbered from 0. Constant values and futures have negative numbers.

    Lazy tasks keep the table alive, so the table must not refer to the graph.
    """

    def __init__(self, graph: TaskGraph, compiler: Compiler) -> None:
        self._compiler = compiler
        self._nodes = graph.nodes
        self._value_keys: list[Key] = []
        self._replaced_literals: dict[int, Sequence[object]] = {}
        self._traversal: Traversal | None = None
        self.keys = [key for key, node in graph.nodes.items() if not isinstance(node, _VALUE_CLASSES)]
        self.layers = [key[0] if type(key) is tuple and key else key for key in self.keys]
        self.forms: list[Form | None] = []
        """The form of each task, or `None` for a task that must not be rewritten."""
        self.inputs: list[tuple[int, ...]] = []
        """The inputs of each task, in the order in which its code takes them."""
        self.sources: list[tuple[int, ...]] = []
        """The distinct inputs of each task that are tasks themselves."""
        numbers = _Numbering(graph, self.keys, self._value_keys)
        self._add_rows(graph, numbers)
        self.wanted = _tasks_among(tuple([numbers[key] for key in graph.wanted]))

    def _add_rows(self, graph: TaskGraph, numbers: _Numbering) -> None:
        has_actors = bool(graph.actors)
        number_of = numbers.__getitem__
        for key, node in graph.nodes.items():
            if type(node) in _LAZY_CLASSES and not has_actors:
                form, names = self._compiler.compile(node)
            elif isinstance(node, _VALUE_CLASSES):
                continue
            elif _may_rewrite(graph, key, node):
                form, names = self._compiler.compile(node)
            else:
                form, names = None, tuple(node.dependencies)
            inputs = tuple(map(number_of, names)) if names else ()
            self.forms.append(form)
            self.inputs.append(inputs)
            is_one_task = len(inputs) == 1 and inputs[0] >= 0
            self.sources.append(inputs if is_one_task or not inputs else _tasks_among(inputs))
        self._compiler.finish()

    def __len__(self) -> int:
        return len(self.keys)

    def key_of(self, number: int) -> Key:
        return self.keys[number] if number >= 0 else self._value_keys[~number]

    def node_of(self, task: int) -> GraphNode:
        return self._nodes[self.keys[task]]

    def is_added(self, task: int) -> bool:
        """True for a task that hoisting has added, which has no node in the graph."""
        return self.keys[task] not in self._nodes

    def form_of(self, task: int) -> Form:
        form = self.forms[task]
        assert form is not None
        return form

    def literals_of(self, task: int) -> Sequence[object]:
        if task in self._replaced_literals:
            return self._replaced_literals[task]
        return self._compiler.literals_of(self.node_of(task))

    def read_sources(self, task: int) -> list[object]:
        """Returns the source of each read of a task, or `None` for a source that is computed."""
        form = self.form_of(task)
        found = []
        for register in form.code.source_registers:
            at = register - form.code.input_count
            if at < 0:
                node = self._nodes.get(self.key_of(self.inputs[task][register]))
                found.append(getattr(unwrap_copy(node), "value", None))
            elif at in form.variables:
                found.append(self.literals_of(task)[at])
            else:
                found.append(form.example[at] if at < len(form.example) else None)
        return found

    def select_keys(self, keys: Iterable[Key]) -> Mask:
        chosen = keys if isinstance(keys, set) else set(keys)
        return np.fromiter(map(chosen.__contains__, self.keys), np.bool_, len(self))

    def select_forms(self, forms: Iterable[Form]) -> Mask:
        return np.fromiter(map(set(forms).__contains__, self.forms), np.bool_, len(self))

    def distinct_forms(self) -> list[Form]:
        return [form for form in dict.fromkeys(self.forms) if form is not None]

    def add(self, key: Key, form: Form, inputs: tuple[int, ...], literals: Sequence[object]) -> int:
        """Appends a task, and returns its number."""
        task = len(self)
        self.keys.append(key)
        self.layers.append(key[0])
        self.forms.append(None)
        self.inputs.append(())
        self.sources.append(())
        self.replace(task, form, inputs, literals)
        return task

    def replace(self, task: int, form: Form, inputs: tuple[int, ...], literals: Sequence[object]) -> None:
        form.observe(literals)
        self.forms[task] = form
        self.inputs[task] = inputs
        self.sources[task] = _tasks_among(inputs)
        self._replaced_literals[task] = literals
        self._traversal = None

    def traverse(self) -> Traversal:
        """Returns the order and the depths of the tasks, which are cached. Raises `RuntimeError` for a cycle."""
        if self._traversal is not None:
            return self._traversal
        sources = self.sources
        order = []
        depths = [_UNSEEN] * len(self)
        # The complement of a task's number means that its inputs are done.
        stack = list(reversed(self.wanted))
        while stack:
            task = stack.pop()
            if task < 0:
                task = ~task
                depths[task] = 1 + max(map(depths.__getitem__, sources[task]))
                order.append(task)
            elif depths[task] != _UNSEEN:
                if depths[task] == _ON_PATH:
                    raise RuntimeError(f"the graph has a cycle through {self.keys[task]!r}: remove one of its inputs")
            elif sources[task]:
                depths[task] = _ON_PATH
                stack.append(~task)
                stack += reversed(sources[task])
            else:
                depths[task] = 0
                order.append(task)
        self._traversal = Traversal(order, depths)
        return self._traversal


def _tasks_among(inputs: tuple[int, ...]) -> tuple[int, ...]:
    """Returns the distinct inputs that are tasks. Usually all or none of them are, and no new tuple is needed."""
    if not inputs or max(inputs) < 0:
        return ()
    if min(inputs) >= 0 and len(set(inputs)) == len(inputs):
        return inputs
    return tuple([number for number in dict.fromkeys(inputs) if number >= 0])


def _may_rewrite(graph: TaskGraph, key: Key, node: GraphNode) -> bool:
    if not isinstance(node, TASK_CLASSES) or node.block_fusion or key in graph.actors:
        return False
    selection = selection_of(node) if graph.splits else None
    # Selecting a part of a task's output is not a real task, so there is nothing to rewrite.
    return selection is None or graph.resolve(selection[0]) not in graph.splits
