"""Templates: what the tasks of a wide layer have in common is sent once, and each call has only the rest.

A template is a pickled function. It is the output of a separate task, and the last input of the calls that use it. The
scheduler must see it as a common input, or it would run root tasks at once instead of queueing them. So a layer gets
templates only if it has several tasks for each thread, or if its tasks share a literal that may be slow to load.

A *pattern* describes the function calls of similar tasks. The literals that differ between them are its *variables*.

`TemplateEncoder` runs for each task of a large graph, so its intermediate values are plain tuples and not records.
"""

from __future__ import annotations

import functools
import itertools
import operator
import pickle
from collections import Counter
from collections.abc import Hashable, Sequence
from typing import Any, Final, NamedTuple, TypeAlias

from starling._dask_compat.flat_tasks import Pattern, flatten_task
from starling._dask_compat.graphs import TASK_CLASSES, GraphNode, Task
from starling._dask_compat.lazy_tasks import ChainTask, LayerTask
from starling._graph.call_lists import compile_pattern, pickle_template
from starling._graph.graph import Key, TaskGraph
from starling._graph.target import TargetCluster
from starling._protocol import call_format, wire
from starling._protocol.call_format import PickledFunction
from starling._protocol.load_hooks import SHARED_CALLS_MIN, may_load_slowly

_WIDTH_MIN: Final = 256
_TASKS_PER_THREAD_MIN: Final = 4
"""A layer is *wide* if it has at least `_WIDTH_MIN` tasks, and this many for each thread."""
_DELAYED_BYTES_MIN: Final = 512
"""For smaller delayed calls, one more input costs more than a template saves."""
_PLAIN_CALLS: Final = 16
"""This many tasks with the same patterns are first sent without a template. They show which literals vary."""
_ENTRIES_MAX: Final = 65_536
"""The maximum number of patterns, and of their combinations. Tasks with further ones are sent without a template."""

_Variables: TypeAlias = tuple[Any, ...]
"""The values that the variables of a pattern have in one task."""
_TaskMatch: TypeAlias = tuple[Pattern, _Variables, Sequence[Key]]
"""A task's pattern, the values of the variables, and the task's inputs."""
_StepMatch: TypeAlias = tuple[tuple[Pattern, ...], Sequence[_Variables], Sequence[Key]]
"""The same for a chain of tasks: the pattern and the values of each, and the inputs of the first."""
_TemplateStep: TypeAlias = tuple[Any, tuple[int, ...] | None, tuple[Pattern, ...]]
"""A step of `fused_steps.run_template` before it is compiled: the name in its key, the numbers of the steps whose
outputs it takes, and its patterns."""


def find_wide_layers(graph: TaskGraph, target: TargetCluster) -> None:
    """Sets `graph.wide_layers` and `graph.slow_layers`."""
    if len(graph.nodes) < min(_WIDTH_MIN, SHARED_CALLS_MIN):
        return
    layer_of_each_node = list(itertools.starmap(_layer_of, graph.nodes.items()))
    widths = Counter(layer_of_each_node)
    if max(widths.values(), default=0) >= _WIDTH_MIN:
        width_min = max(_WIDTH_MIN, _TASKS_PER_THREAD_MIN * target.expected_threads())
        graph.wide_layers = {layer for layer, width in widths.items() if width >= width_min}
        graph.wide_layers -= _find_layers_of_small_calls(graph)
    graph.slow_layers = _find_slow_layers(graph, layer_of_each_node, widths)
    graph.wide_layers = graph.wide_layers | graph.slow_layers


def _find_layers_of_small_calls(graph: TaskGraph) -> set[Hashable]:
    """The wide layers of delayed calls that are too small for a template. The last call stands for its layer."""
    last_calls = {_layer_of(key, node): node for key, node in graph.nodes.items() if type(key) is not tuple}
    candidates = graph.wide_layers & last_calls.keys()
    return {layer for layer in candidates if _is_small_call(last_calls[layer])}


def _find_slow_layers(graph: TaskGraph, layer_of_each_node: list[Hashable], widths: Counter[Hashable]) -> set[Hashable]:
    """The layers whose first and last tasks share a literal that may be slow to load."""
    nodes = list(graph.nodes.values())
    # A dict keeps the last value of each key.
    first_nodes = dict(zip(reversed(layer_of_each_node), reversed(nodes), strict=True))
    last_nodes = dict(zip(layer_of_each_node, nodes, strict=True))
    slow_layers = set()
    for layer, width in widths.items():
        if width >= SHARED_CALLS_MIN and _share_slow_literal(first_nodes[layer], last_nodes[layer]):
            slow_layers.add(layer)
    return slow_layers


def _share_slow_literal(first: GraphNode, second: GraphNode) -> bool:
    ids_in_second = set(map(id, _literals_of(second)))
    shared = [literal for literal in _literals_of(first) if id(literal) in ids_in_second]
    return may_load_slowly(shared)


def _literals_of(node: GraphNode) -> list[Any]:
    if type(node) is ChainTask:
        literals = []
        for chained in node.tasks:
            literals += _literals_of(chained)
        return literals
    if type(node) is LayerTask:
        return node.layer.pattern.example.literals  # type: ignore[union-attr]
    task = flatten_task(node) if isinstance(node, Task) else None
    return [] if task is None else task.literals


def _is_small_call(node: GraphNode) -> bool:
    if not isinstance(node, TASK_CLASSES):
        return True
    try:
        pieces, _ = call_format.pickle_arguments(node, None)
        return wire.nbytes(pieces) < _DELAYED_BYTES_MIN
    except TypeError:
        # The error is reported when the task is sent.
        return True


def _layer_of(key: Key, node: GraphNode) -> Hashable:
    """Identifies a task's layer by the name in its key. The delayed calls of one function count as a layer too."""
    if type(key) is tuple and key:
        name: Hashable = key[0]
        return name
    return id(getattr(node, "func", None))


class TemplateCall(NamedTuple):
    function: PickledFunction
    arguments: list[Any]
    """The values of the variables, as `fused_steps.run_template` takes them."""
    inputs: Sequence[Key]


class TemplateEncoder:
    """Finds the template of each task, and builds it when it is first needed."""

    def __init__(self, graph: TaskGraph) -> None:
        self._graph = graph
        self._patterns: dict[Hashable, Pattern] = {}
        """The key is a task's position, which is its layer and its place in a group and chain, with its structure."""
        self._templates: dict[tuple[_TemplateStep, ...], int | PickledFunction | None] = {}
        """At first, the number of tasks with these steps that were sent without a template. Then the template, or None
        if they cannot have one."""

    def is_in_wide_layer(self, key: Key) -> bool:
        return _layer_of(key, self._graph.nodes[key]) in self._graph.wide_layers

    def has_slow_literal(self, keys: Sequence[Key]) -> bool:
        slow_layers = self._graph.slow_layers
        if not slow_layers:
            return False
        nodes = self._graph.nodes
        return any(_layer_of(key, nodes[key]) in slow_layers for key in keys)

    def encode(self, keys: Sequence[Key]) -> TemplateCall | None:
        """Returns the call that runs one task, or a group of tasks as its steps. Returns None if they are to be sent
        without a template."""
        graph = self._graph
        is_group = len(keys) > 1
        layer = _layer_of(keys[-1], graph.nodes[keys[-1]])
        steps: list[_TemplateStep] = []
        arguments = []
        call_inputs: Sequence[Key] = ()
        for number, key in enumerate(keys):
            match = self._match_step(graph.nodes[key], (layer, number))
            if match is None:
                return None
            patterns, values, inputs = match
            # Only the first step takes inputs from outside the group.
            if number == 0:
                call_inputs = inputs
                sources = None
            else:
                sources = self._find_source_steps(keys, inputs)
            # The name in a step's key belongs to the template, and the indices to the call.
            step_key = graph.task_key(key) if is_group else (None,)
            steps.append((step_key[0], sources, patterns))
            argument: Any = (step_key[1:], *values)
            if is_group and not all(pattern.are_variables_immutable for pattern in patterns):
                # Steps must not share a mutable argument, so each has its own pickle.
                (pickled, *buffers), futures = call_format.pickle_arguments(argument, None)
                if futures:
                    return None
                argument = [pickled, *map(pickle.PickleBuffer, buffers)]
            arguments.append(argument)
        # Each call without a template loads the slow literal again.
        plain_calls = 1 if self.has_slow_literal(keys) else _PLAIN_CALLS
        function = self._find_template(tuple(steps), plain_calls)
        if function is None:
            return None
        return TemplateCall(function, arguments, call_inputs)

    def _find_source_steps(self, keys: Sequence[Key], inputs: Sequence[Key]) -> tuple[int, ...]:
        """For each input of a step, the number of the step in the group that computes it, possibly behind an alias."""
        numbers = []
        for key in inputs:
            source = key if key in keys else self._graph.resolve(key)
            numbers.append(keys.index(source))
        return tuple(numbers)

    def _match_step(self, node: Any, position: Hashable) -> _StepMatch | None:
        """Matches a task, or each task of a chain. Returns None if one has no pattern."""
        if type(node) is LayerTask:
            return (node.layer.pattern,), [node.layer.variables(node.key)], node.dependencies  # type: ignore[return-value]
        tasks: tuple[GraphNode, ...]
        if type(node) is not ChainTask:
            tasks = (node,)
        elif node.merges_slices():
            # Dask merges the slices when it expands the chain, so that only the needed part of a file is read.
            tasks = (node.expand(),)
        else:
            tasks = node.tasks
        matches = [self._match_task(task, (position, number)) for number, task in enumerate(tasks)]
        if None in matches:
            return None
        patterns, values, inputs = zip(*matches, strict=True)
        return patterns, values, inputs[0]

    def _match_task(self, node: Any, position: Hashable) -> _TaskMatch | None:
        """Finds or creates a task's pattern. A literal becomes a variable once it has differed between two tasks."""
        if type(node) is LayerTask:
            return node.layer.pattern, node.layer.variables(node.key), node.dependencies  # type: ignore[return-value]
        task = flatten_task(node)
        if task is None:
            return None
        pattern_key = (position, task.structure)
        pattern = self._patterns.get(pattern_key)
        if pattern is None:
            if len(self._patterns) >= _ENTRIES_MAX:
                return None
            pattern = Pattern(task)
            self._patterns[pattern_key] = pattern

        literals = task.literals
        example_literals = pattern.example.literals
        # Most literals are the very objects that the example has. These iterators find the others without a loop in
        # Python.
        is_other_object = map(operator.is_not, literals, example_literals)
        other_indices = set(itertools.compress(itertools.count(), is_other_object))
        new_variables = []
        for index in other_indices.difference(pattern.variables):
            if not _are_interchangeable(literals[index], example_literals[index]):
                new_variables.append(index)
        if new_variables:
            pattern = Pattern(pattern.example, (*pattern.variables, *new_variables), are_variables_immutable=False)
            self._patterns[pattern_key] = pattern
        values = tuple([literals[index] for index in pattern.variables])
        return pattern, values, task.inputs

    def _find_template(self, steps: tuple[_TemplateStep, ...], plain_calls: int) -> PickledFunction | None:
        """Returns None for the first `plain_calls` tasks with these steps, and then their template, if possible."""
        entry = self._templates.get(steps, 0)
        if not isinstance(entry, int):
            return entry
        calls_so_far = entry
        if calls_so_far < plain_calls:
            if calls_so_far > 0 or len(self._templates) < _ENTRIES_MAX:
                self._templates[steps] = calls_so_far + 1
            return None
        template = _build_template(steps)
        self._templates[steps] = template
        return template


def _build_template(steps: Sequence[_TemplateStep]) -> PickledFunction | None:
    """Returns None if a constant literal contains a future, which must be an input of each call."""
    # Several steps may have the same pattern.
    compile_once = functools.cache(compile_pattern)
    compiled_steps = []
    has_futures = False
    for name, sources, patterns in steps:
        call_lists = [compile_once(pattern) for pattern in patterns]
        has_futures |= None in call_lists
        compiled_steps.append((name, sources, call_lists))
    return None if has_futures else pickle_template(compiled_steps)


def _are_interchangeable(first: object, second: object) -> bool:
    """True for two equal integers or strings. Other literals count as the same only if they are one object."""
    return type(first) is type(second) and type(first) in (int, str) and first == second
