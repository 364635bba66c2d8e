"""Finds the *form* of each task: the code and the literals that it shares with other tasks of its layer.

The tasks of a layer usually differ in only a few literals, which are called *variables*::

    tasks                                   form

    getter(array, (slice(0, 10),))          getter(array, <variable>)
    getter(array, (slice(10, 20),))

The planner decides from forms alone, so it analyzes a large layer once, and not once for each block. The literals of a
lazy task (a placeholder for a task of a large layer) are built only when the task is sent.
"""

from __future__ import annotations

import dataclasses
import functools
import math
from collections.abc import Hashable, Sequence
from typing import Any, Final, NamedTuple

import numpy as np

from starling._blocks.graph.code import TaskCode, Wired, compile_calls, join_codes
from starling._dask_compat.flat_tasks import FlatTask, flatten_task
from starling._dask_compat.graphs import Alias, GraphNode, Task
from starling._dask_compat.lazy_tasks import BlockwiseLayer, ChainTask, LayerTask
from starling._dask_compat.lowered import unwrap_copy
from starling._graph.graph import Key, layer_of

_INDEX_TYPES: Final = frozenset((type(None), int, slice, str, bytes, np.int64))


@dataclasses.dataclass(eq=False, slots=True)
class Form:
    """What some tasks of one layer have in common: their code, and all literals except the variables."""

    code: TaskCode
    example: Sequence[object]
    """The literals of one task of this form."""
    variables: set[int] = dataclasses.field(default_factory=set)
    """The indices of the literals that differ between the tasks."""
    unique_variables: set[int] = dataclasses.field(default_factory=set)
    """The variables that are known to have a different value in every task."""
    are_variables_immutable: bool = True
    """True if all variables are array indices, and so hold no function or source that the planner must examine."""
    read_elements: int = 0
    """The largest number of elements that one task reads from its sources."""

    def observe(self, literals: Sequence[object]) -> None:
        """Widens the form, so that it fits a task with these literals."""
        for at, literal in enumerate(literals):
            # Only identity counts: a comparison could run the user's code, or take as long as the array is large.
            if literal is self.example[at]:
                continue
            if at not in self.variables:
                self.variables.add(at)
                self.are_variables_immutable &= _is_index(self.example[at])
            if self.are_variables_immutable:
                self.are_variables_immutable = _is_index(literal)
        if self.code.reads:
            self.read_elements = max(self.read_elements, _count_read_elements(self.code, literals))

    def adopt(self, parts: Sequence[Form]) -> None:
        """Makes this the form of a fused task, whose literals are the concatenated literals of `parts`."""
        example: list[object] = []
        for part in parts:
            offset = len(example)
            for at in part.variables:
                self.variables.add(offset + at)
            for at in part.unique_variables:
                self.unique_variables.add(offset + at)
            self.are_variables_immutable &= part.are_variables_immutable
            example += part.example
        self.example = example
        self.read_elements = sum(part.read_elements for part in parts)


class CompiledLayer:
    """A layer of lazy tasks that the planner has created, and whose form is therefore already known."""

    @property
    def form(self) -> Form:
        raise NotImplementedError

    def literals_of(self, key: Key) -> list[object]:
        """Returns the literals of a task, in the order in which the form's code takes them."""
        raise NotImplementedError


class _Flattened(NamedTuple):
    """A task that was flattened individually, because no layer's pattern describes it."""

    node: GraphNode
    """Keeps the node alive, so that its id is not reused."""
    form: Form
    inputs: Sequence[Key]
    literals: Sequence[object]


class Compiler:
    """Builds each distinct code and form once. The forms are complete only after `finish`."""

    def __init__(self) -> None:
        self._layer_forms: dict[object, Form] = {}
        self._task_forms: dict[Hashable, Form] = {}
        # The form is `None` for a chain whose slices Dask merges.
        self._chain_forms: dict[tuple[Form, ...], Form | None] = {}
        self._flattened: dict[int, _Flattened] = {}
        self._codes_by_functions: dict[Hashable, TaskCode] = {}
        self._codes_by_value: dict[Hashable, TaskCode] = {}
        self._join_chain = functools.cache(_join_chain)

    def compile(self, node: Any) -> tuple[Form | None, Sequence[Key]]:
        """Returns the form of a task and the keys of its inputs. A task that takes a future has no form."""
        if type(node) is LayerTask:
            return self._layer_forms.get(node.layer) or self._compile_layer(node), node.dependencies
        known = self._flattened.get(id(node))
        if known is not None:
            return known.form, known.inputs
        if type(node) is ChainTask:
            return self._compile_chain(node)
        inner = unwrap_copy(node)
        return self._compile_flat(node, flatten_task(inner if type(inner) is Task else node))

    def finish(self) -> None:
        """Completes the form of each chain from the forms of its steps, now that all tasks have been observed."""
        for parts, form in self._chain_forms.items():
            if form is not None:
                form.adopt(parts)

    def literals_of(self, node: Any) -> Sequence[object]:
        """Returns the literals of a node, which must have a form."""
        if type(node) is LayerTask:
            return node.layer.literals_of(node.key) if isinstance(node.layer, CompiledLayer) else node.literals()
        known = self._flattened.get(id(node))
        if known is not None:
            return known.literals
        literals: list[object] = []
        for task in node.tasks:
            if type(task) is not Alias:
                literals += self.literals_of(task)
        return literals

    def _compile_layer(self, node: LayerTask) -> Form:
        layer = node.layer
        if isinstance(layer, CompiledLayer):
            return layer.form
        pattern = layer.pattern
        assert pattern is not None
        literals = node.literals()
        example = FlatTask(pattern.example.structure, literals, pattern.example.inputs)
        code = self._code_of(example, _signature(example))
        form = Form(code, literals, set(pattern.variables), are_variables_immutable=pattern.are_variables_immutable)
        if type(layer) is BlockwiseLayer:
            form.unique_variables = layer.unique_variables()
            if code.reads:
                form.read_elements = _count_read_elements(code, layer.widest_literals())
        self._layer_forms[layer] = form
        return form

    def _compile_chain(self, chain: ChainTask) -> tuple[Form | None, Sequence[Key]]:
        first, inputs = self.compile(chain.tasks[0])
        parts: Any = (first,)
        for task in chain.tasks[1:]:
            if type(task) is LayerTask:
                parts += (self._layer_forms.get(task.layer) or self._compile_layer(task),)
            elif type(task) is not Alias:
                parts += (self.compile(task)[0],)
        if parts not in self._chain_forms:
            if None in parts:
                return None, inputs
            code = self._join_chain(tuple(part.code for part in parts))
            self._chain_forms[parts] = None if chain.merges_slices() else Form(code, ())
        form = self._chain_forms[parts]
        return self._compile_merged(chain) if form is None else (form, inputs)

    def _compile_merged(self, chain: ChainTask) -> tuple[Form | None, Sequence[Key]]:
        """Compiles a chain that slices a read. Dask merges the two calls, so that only the selection is read."""
        merged = chain.merge_basic_slices() or chain.expand()
        if type(merged) is not ChainTask:
            return self._compile_flat(chain, flatten_task(merged))
        form, inputs = self._compile_chain(merged)
        if form is not None:
            self._flattened[id(chain)] = _Flattened(chain, form, inputs, self.literals_of(merged))
        return form, inputs

    def _compile_flat(self, node: GraphNode, task: FlatTask | None) -> tuple[Form | None, Sequence[Key]]:
        if task is None:
            return None, tuple(node.dependencies)
        signature = _signature(task)
        entry = layer_of(node.key), signature
        form = self._task_forms.get(entry)
        if form is None:
            form = self._task_forms[entry] = Form(self._code_of(task, signature), task.literals)
        form.observe(task.literals)
        self._flattened[id(node)] = _Flattened(node, form, task.inputs, task.literals)
        return form, task.inputs

    def _code_of(self, task: FlatTask, signature: Hashable) -> TaskCode:
        # The example of a form keeps the functions alive, so their ids are not reused.
        code = self._codes_by_functions.get(signature)
        if code is None:
            code = compile_calls(task.structure, len(task.inputs), task.literals)
            # flox creates new functions for each cohort. Sharing equal code lets those regions share a program.
            value = code.input_count, code.literal_count, code.instructions, code.results
            code = self._codes_by_functions[signature] = self._codes_by_value.setdefault(value, code)
        return code


def _signature(task: FlatTask) -> Hashable:
    """Returns a value that is equal for tasks that make the same calls of the same functions.

    The types of the other literals are included, since they decide whether a call preserves its inputs.
    """
    functions = filter(callable, task.literals)
    return task.structure, *map(id, functions), *map(type, task.literals)


def _join_chain(codes: tuple[TaskCode, ...]) -> TaskCode:
    """Joins the codes of a chain. The first takes the chain's inputs, and each later one takes the previous result."""
    first, *later = codes
    count = len(codes)
    wiring = [Wired(first, tuple(range(count, count + first.input_count)))]
    for previous, code in enumerate(later):
        wiring.append(Wired(code, (previous,)))
    return join_codes(wiring, range(count), [count - 1], first.input_count)


def _is_index(value: object) -> bool:
    """True for the immutable values by which the tasks of a layer usually differ."""
    if type(value) is tuple:
        return _INDEX_TYPES.issuperset(map(type, value)) or all(map(_is_index, value))
    return type(value) in _INDEX_TYPES


def _count_read_elements(code: TaskCode, literals: Sequence[object]) -> int:
    """Estimates how many elements the code reads, from its slices. An index that is computed counts as zero."""
    total = 0
    for read in code.reads:
        index_register = read.operands[2]
        if code.input_count <= index_register < code.value_count:
            index = literals[index_register - code.input_count]
            slices = [item for item in index if type(item) is slice] if type(index) is tuple else []
            total += math.prod(max(1, (axis.stop or 0) - (axis.start or 0)) for axis in slices)
    return total
