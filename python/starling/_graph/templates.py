"""Templates: what the tasks of a wide layer have in common is sent once, and each call has only the rest.

A template is a pickled function, which is the output of a separate task and the last input of its calls. The scheduler
must see it as a common input, or it would run root tasks at once instead of queueing them. So only layers with several
tasks for each thread get templates, and those whose tasks have a literal in common that may be slow to load.
"""

from __future__ import annotations

import functools
import itertools
import operator
import pickle
from collections import Counter
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from starling._dask_compat.flat_tasks import Pattern, flatten_task
from starling._dask_compat.graphs import TASK_CLASSES, GraphNode, Task
from starling._dask_compat.lazy_tasks import ChainTask, LayerTask
from starling._graph.call_lists import compile_pattern, pickle_template
from starling._graph.graph import Key, TaskGraph
from starling._graph.target import Target
from starling._protocol import call_format, wire
from starling._protocol.call_format import PickledFunction
from starling._protocol.load_hooks import SHARED_CALLS_MIN, may_load_slowly

_WIDTH_MIN: Final = 256
_TASKS_PER_THREAD_MIN: Final = 4
_DELAYED_BYTES_MIN: Final = 512
"""For smaller delayed calls, one more input costs more than a template saves."""
_PLAIN_CALLS: Final = 16
"""So many tasks with the same patterns are sent without a template. They show which literals vary."""
_ENTRIES_MAX: Final = 65_536
"""The maximum number of patterns, and of their combinations. Tasks with further ones are sent without a template."""


def find_wide_layers(graph: TaskGraph, target: Target) -> None:
    """Sets `graph.wide_layers` and `graph.slow_layers`."""
    if len(graph.nodes) < min(_WIDTH_MIN, SHARED_CALLS_MIN):
        return
    layers = list(itertools.starmap(_layer_of, graph.nodes.items()))
    widths = Counter(layers)
    if max(widths.values(), default=0) >= _WIDTH_MIN:
        width_min = max(_WIDTH_MIN, _TASKS_PER_THREAD_MIN * target.expected_threads())
        graph.wide_layers = {layer for layer, width in widths.items() if width >= width_min}
        calls = {_layer_of(key, node): node for key, node in graph.nodes.items() if type(key) is not tuple}
        graph.wide_layers -= {layer for layer in graph.wide_layers & calls.keys() if _is_small_call(calls[layer])}
    nodes = list(graph.nodes.values())
    first, last = dict(zip(reversed(layers), reversed(nodes), strict=True)), dict(zip(layers, nodes, strict=True))
    candidates = (layer for layer, width in widths.items() if width >= SHARED_CALLS_MIN)
    graph.slow_layers = {layer for layer in candidates if _share_slow_literal(first[layer], last[layer])}
    graph.wide_layers = {*graph.wide_layers, *graph.slow_layers}


def _share_slow_literal(first: Any, second: Any) -> bool:
    others = set(map(id, _literals_of(second)))
    return may_load_slowly([literal for literal in _literals_of(first) if id(literal) in others])


def _literals_of(node: Any) -> list[Any]:
    if type(node) is ChainTask:
        return [literal for task in node.tasks for literal in _literals_of(task)]
    if type(node) is LayerTask:
        return node.layer.pattern.example.literals  # type: ignore[union-attr]
    task = flatten_task(node) if isinstance(node, Task) else None
    return [] if task is None else task.literals


def _is_small_call(node: GraphNode) -> bool:
    if not isinstance(node, TASK_CLASSES):
        return True
    try:
        return wire.nbytes(call_format.pickle_arguments(node, None)[0]) < _DELAYED_BYTES_MIN
    except TypeError:
        # The error is reported when the task is sent.
        return True


def _layer_of(key: Key, node: GraphNode) -> Any:
    """Delayed calls of one function count as a layer."""
    return key[0] if type(key) is tuple and key else id(getattr(node, "func", None))


class TemplateCall(NamedTuple):
    function: PickledFunction
    arguments: list[Any]
    """The values of the variables, as `fused_steps.run_template` takes them."""
    inputs: Sequence[Key]


class TemplateEncoder:
    """Finds the template of each task, and builds it when it is first needed."""

    def __init__(self, graph: TaskGraph) -> None:
        self._graph = graph
        self._patterns: dict[Any, Pattern] = {}
        # For the steps of each template: the number of their tasks so far, and then the function, if they have one.
        self._templates: dict[Any, int | PickledFunction | None] = {}

    def is_in_wide_layer(self, key: Key) -> bool:
        return _layer_of(key, self._graph.nodes[key]) in self._graph.wide_layers

    def has_slow_literal(self, keys: Sequence[Key]) -> bool:
        layers, nodes = self._graph.slow_layers, self._graph.nodes
        return bool(layers) and any(_layer_of(key, nodes[key]) in layers for key in keys)

    def encode(self, keys: Sequence[Key]) -> TemplateCall | None:
        """The call that runs a task, or the steps of a group. `None` if they are to be sent without a template."""
        graph, is_group = self._graph, len(keys) > 1
        steps, arguments, call_inputs = [], [], ()
        layer = _layer_of(keys[-1], graph.nodes[keys[-1]])
        for number, key in enumerate(keys):
            if (matched := self._match_step(graph.nodes[key], (layer, number))) is None:
                return None
            patterns, values, inputs = matched
            if number == 0:
                sources, call_inputs = None, inputs
            else:
                sources = tuple([keys.index(it if it in keys else graph.resolve(it)) for it in inputs])
            step_key = graph.task_key(key) if is_group else (None,)
            steps.append((step_key[0], sources, patterns))
            argument: Any = (step_key[1:], *values)
            if is_group and not all(pattern.are_variables_immutable for pattern in patterns):
                # Steps share no argument, so each has its own pickle.
                (pickled, *buffers), futures = call_format.pickle_arguments(argument, None)
                if futures:
                    return None
                argument = [pickled, *map(pickle.PickleBuffer, buffers)]
            arguments.append(argument)
        function = self._function_of(tuple(steps), 1 if self.has_slow_literal(keys) else _PLAIN_CALLS)
        return None if function is None else TemplateCall(function, arguments, call_inputs)

    def _match_step(self, node: Any, position: Any) -> tuple[tuple[Pattern, ...], list[Any], Any] | None:
        """The patterns of a task or of those in a chain, the values of their variables, and the inputs of the first."""
        if type(node) is LayerTask:
            return (node.layer.pattern,), [node.layer.variables(node.key)], node.dependencies  # type: ignore[return-value]
        tasks: Any = (
            (node,) if type(node) is not ChainTask else (node.expand(),) if node.merges_slices() else node.tasks
        )
        matches = [self._match(task, (position, number)) for number, task in enumerate(tasks)]
        if None in matches:
            return None
        patterns, values, inputs = zip(*matches, strict=True)
        return patterns, list(values), inputs[0]

    def _match(self, node: Any, position: Any) -> tuple[Any, tuple[Any, ...], Any] | None:
        """The task's pattern, in which a literal is a variable once it has differed between two tasks."""
        if type(node) is LayerTask:
            return node.layer.pattern, node.layer.variables(node.key), node.dependencies
        if (task := flatten_task(node)) is None:
            return None
        literals, entry = task.literals, (position, task.structure)
        if (pattern := self._patterns.get(entry)) is None:
            if len(self._patterns) >= _ENTRIES_MAX:
                return None
            pattern = self._patterns[entry] = Pattern(task)
        expected, variables = pattern.example.literals, pattern.variables
        others = set(itertools.compress(itertools.count(), map(operator.is_not, literals, expected)))
        if new := [at for at in others.difference(variables) if not _are_equal(literals[at], expected[at])]:
            pattern = self._patterns[entry] = Pattern(pattern.example, (*variables, *new), False)
        return pattern, tuple([literals[at] for at in pattern.variables]), task.inputs

    def _function_of(self, steps: tuple[Any, ...], plain_calls: int) -> PickledFunction | None:
        found = self._templates.get(steps, 0)
        if not isinstance(found, int):
            return found
        if found < plain_calls:
            if found or len(self._templates) < _ENTRIES_MAX:
                self._templates[steps] = found + 1
            return None
        compile_once = functools.cache(compile_pattern)
        compiled = [(name, sources, list(map(compile_once, patterns))) for name, sources, patterns in steps]
        has_futures = any(None in chain for _, _, chain in compiled)
        function = self._templates[steps] = None if has_futures else pickle_template(compiled)
        return function


def _are_equal(first: Any, second: Any) -> bool:
    return type(first) is type(second) and type(first) in (int, str) and first == second
