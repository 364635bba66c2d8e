"""Computes one triangle of the blocks of `a @ a.T` and `a.T @ a`, also by `dot`, `cov` and `corrcoef`.

Dask multiplies each pair of blocks, and adds the products in a tree. A partial sum below the diagonal is the transpose
of one above it, its *twin*. So its reader takes that twin, and transposes it. Only Dask's own sums read a partial sum,
and thus no function of the user gets a block that another task shares.

NumPy itself computes only one triangle within a block on the diagonal.
"""

from __future__ import annotations

import functools
from collections.abc import Hashable
from typing import Any, Final, NamedTuple

import numpy as np

from starling._dask_compat.block_functions import is_toolz
from starling._dask_compat.flat_tasks import FlatTask, Operand, OperandKind
from starling._dask_compat.graphs import TASK_CLASSES, Task, TaskRef
from starling._dask_compat.known_functions import known_name
from starling._dask_compat.lazy_tasks import expand_node, flatten_node
from starling._declines import note_decline
from starling._graph.culling import needed_nodes
from starling._graph.graph import Key, TaskGraph
from starling._protocol.portable_functions import PortableFunction

_SUMS: Final = ("dask:_chunk_sum", "numpy:sum")
_LISTS: Final = ("dask:NestedContainer.to_container", "dask:_identity_cast")
_SUM_OPTIONS: Final = {"axis": (1,), "keepdims": True}
"""The product of two blocks has the contracted axis in the middle, with the length 1."""
_PRODUCT_OPTIONS: Final[dict[str | None, dict[str, object]]] = {
    "dask:_matmul": {},
    "dask:_tensordot": {"axes": ((1,), (0,)), "is_sparse": False},
}


class _Factor(NamedTuple):
    """A block of a matrix of real numbers."""

    key: Key
    is_transposed: bool

    def transpose(self) -> _Factor:
        return _Factor(self.key, not self.is_transposed)


class _Term(NamedTuple):
    """A product of two blocks, or a sum of such. Terms with equal formulas have equal values."""

    formula: Hashable
    transposed_formula: Hashable


class _Call(NamedTuple):
    function: Any
    args: list[Operand]
    options: dict[str, object]


def mirror_partial_sums(graph: TaskGraph, fusible: set[Key]) -> None:
    """Replaces `graph.nodes`. Only the `fusible` tasks may be dropped, or run as a part of another."""
    fusible = {key for key in fusible if isinstance(node := graph.nodes[key], TASK_CLASSES) and not node.block_fusion}
    twins = _find_twins(graph, fusible - graph.outputs)
    if not twins:
        note_decline("no product has two triangles of blocks that mirror each other")
        return
    nodes = dict(graph.nodes)
    for reader, node in graph.nodes.items():
        if reader in twins or not isinstance(node, TASK_CLASSES):
            continue
        mirrors = []
        for name in node.dependencies:
            if (twin := twins.get(graph.resolve(name))) is not None:
                mirrors.append(Task(name, mirror_block, TaskRef(twin)))
        if reader not in fusible:
            nodes.update({mirror.key: mirror for mirror in mirrors})
        elif mirrors:
            nodes[reader] = Task.fuse(*mirrors, expand_node(node), key=reader)
    graph.nodes = nodes
    graph.nodes = needed_nodes(graph)


@PortableFunction
def mirror_block(block: Any) -> Any:
    # The copy is in C order, like the partial sum that it stands for.
    return block.transpose((2, 1, 0)).copy()


def _find_twins(graph: TaskGraph, candidates: set[Key]) -> dict[Key, Key]:
    """The twin of each partial sum below the diagonal that has one."""
    parser = _Parser(graph, candidates)
    terms = {}
    for key in graph.nodes:
        if (term := parser.partial_sum(key)) is not None:
            terms[key] = term
    keys = {term.formula: key for key, term in terms.items()}
    twins = {}
    for key, term in terms.items():
        twin = keys.get(term.transposed_formula)
        if twin is not None and twin[1:] < key[1:]:
            twins[key] = twin
    return twins


class _Parser:
    """Finds what tasks compute. Each method gives `None` for any other form than that of Dask's products."""

    def __init__(self, graph: TaskGraph, candidates: set[Key]) -> None:
        self._graph = graph
        self._candidates = candidates
        self._sums: dict[Key, _Term | None] = {}

    def partial_sum(self, key: Key) -> _Term | None:
        if key not in self._sums:
            # The name only spares flattening the other tasks. That of a fused task has those of its steps.
            task = self._flatten(key) if key in self._candidates and "sum" in str(key[0]) else None
            self._sums[key] = None if task is None else self._sum(task, task.structure.result)
        return self._sums[key]

    def _flatten(self, key: Key) -> FlatTask | None:
        return flatten_node(self._graph.nodes[key])

    def _sum(self, task: FlatTask, operand: Operand) -> _Term | None:
        kind, number = task.structure.resolve(operand)
        if kind == OperandKind.INPUT:
            return self.partial_sum(self._graph.resolve(task.inputs[number]))
        call = _call_of(task, operand)
        if call is None or not _is_partial_sum(call):
            return None
        inner = _call_of(task, call.args[0])
        if inner is None:
            return None
        if known_name(inner.function) in _LISTS:
            terms = [self._sum(task, item) for item in inner.args]
        else:
            terms = [self._product(task, inner)]
        known = [term for term in terms if term is not None]
        if len(known) < len(terms):
            return None
        # All tasks of a layer have the same function, which the graph keeps alive.
        formula = id(call.function), *[term.formula for term in known]
        transposed_formula = id(call.function), *[term.transposed_formula for term in known]
        return _Term(formula, transposed_formula)

    def _product(self, task: FlatTask, call: _Call) -> _Term | None:
        name = known_name(call.function)
        if name not in _PRODUCT_OPTIONS or call.options != _PRODUCT_OPTIONS[name] or len(call.args) != 2:
            return None
        left, right = (self._factor(task, operand) for operand in call.args)
        if left is None or right is None:
            return None
        return _Term((name, left, right), (name, right.transpose(), left.transpose()))

    def _factor(self, task: FlatTask, operand: Operand) -> _Factor | None:
        kind, number = task.structure.resolve(operand)
        if kind == OperandKind.INPUT:
            return self._stored_factor(task.inputs[number])
        call = _call_of(task, operand)
        if call is None or len(call.args) != 1:
            return None
        if call.function is np.conjugate and not call.options:
            return self._factor(task, call.args[0])
        if call.function is np.transpose and call.options == {"axes": (1, 0)}:
            factor = self._factor(task, call.args[0])
            return None if factor is None else factor.transpose()
        return None

    def _stored_factor(self, name: Key) -> _Factor | None:
        array = self._graph.arrays.get(name[0]) if type(name) is tuple and name else None
        if array is None or len(array.shape) != 2 or array.dtype.kind not in "iuf":
            return None
        key = self._graph.resolve(name)
        # Dask gives a transposition its own tasks if something else takes it too.
        if key in self._candidates and str(key[0]).startswith("transpose-"):
            task = self._flatten(key)
            if task is not None and (factor := self._factor(task, task.structure.result)) is not None:
                return factor
        return _Factor(key, is_transposed=False)


def _call_of(task: FlatTask, operand: Operand) -> _Call | None:
    """`None` unless the operand is a call whose function and keyword arguments are literals."""
    kind, number = task.structure.resolve(operand)
    if kind != OperandKind.CALL:
        return None
    operands, keywords = task.structure.calls[number]
    function, *args = map(task.structure.resolve, operands)
    positional_count = len(args) - len(keywords)
    literals = []
    for kind, number in function, *args[positional_count:]:
        if kind != OperandKind.LITERAL:
            return None
        literals.append(task.literals[number])
    return _Call(literals[0], args[:positional_count], dict(zip(keywords, literals[1:], strict=True)))


def _is_partial_sum(call: _Call) -> bool:
    function = call.function
    if is_toolz(function, "Compose"):
        first = function.first
        if type(first) is not functools.partial or known_name(first.func) != "dask:_concatenate2":
            return False
        if first.args or first.keywords != {"axes": [1]} or len(function.funcs) != 1:
            return False
        (function,) = function.funcs
    if type(function) is not functools.partial or function.args or known_name(function.func) not in _SUMS:
        return False
    options = function.keywords | call.options
    options.pop("dtype", None)
    return len(call.args) == 1 and options == _SUM_OPTIONS
