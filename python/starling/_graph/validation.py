"""Checks that a pass has left a graph that the later passes and the pickler can rely on. Tests run it after each pass.

A fault of the user's graph, such as a missing key or a cycle, is left to `bind_inputs` and `order_tasks`.
"""

from __future__ import annotations

import operator

from starling._dask_compat.exchange import writes_of
from starling._dask_compat.graphs import Alias, GraphNode
from starling._dask_compat.lowered import Graph
from starling._graph.culling import needed_nodes
from starling._graph.graph import Key, TaskGraph
from starling._graph.splitting import selection_of


class InvalidGraphError(AssertionError):
    """A pass has a bug."""


class Validator:
    """Follows one graph through the passes. Most change nothing, and then it only compares."""

    def __init__(self, graph: TaskGraph) -> None:
        self._graph = graph
        self._given_nodes = graph.nodes
        self._previous = graph.save()
        self._previous_nodes = list(graph.nodes.values())

    def check_after(self, name: str) -> None:
        graph, previous = self._graph, self._previous
        try:
            self._check_old_mapping_is_unchanged()
            if graph.nodes is previous.nodes and not graph.changed_results(previous):
                return
            validate(graph, self._given_nodes)
        except InvalidGraphError as error:
            raise InvalidGraphError(f"the pass {name} has left an invalid graph: {error}") from None
        self._previous = graph.save()
        self._previous_nodes = list(graph.nodes.values())

    def _check_old_mapping_is_unchanged(self) -> None:
        """Checks that the previous mapping is unchanged. It may be the caller's, and is used again if a pass fails."""
        expected, found = self._previous_nodes, self._previous.nodes.values()
        if len(found) != len(expected) or any(map(operator.is_not, found, expected)):
            raise InvalidGraphError("the mapping of nodes has changed in place")


def validate(graph: TaskGraph, given_nodes: Graph) -> None:
    """Raises `InvalidGraphError` unless the fields that are filled in so far agree with the nodes and with each other.

    `given_nodes` are the nodes before all passes.
    """
    needed = needed_nodes(graph)
    _check_references(graph, needed, given_nodes)
    if graph.outputs:
        _check_outputs(graph)
    if graph.splits:
        _check_splits(graph, needed)
    if graph.exchanges:
        _check_exchanges(graph)
    if graph.order:
        _check_order(graph)
    if graph.groups:
        _check_groups(graph)


def validate_lowering(name: str, before: Graph, after: Graph) -> None:
    """Raises `InvalidGraphError` unless a lowering pass has kept all keys and dependencies. It may add those on
    futures."""
    if after.keys() != before.keys():
        raise InvalidGraphError(f"the pass {name} has added or removed keys")
    for key, node in after.items():
        if node is before[key]:
            continue
        old, new = set(before[key].dependencies), set(node.dependencies)
        if old - new or not before.keys().isdisjoint(new - old):
            raise InvalidGraphError(f"the pass {name} has changed the dependencies of {key!r}")


def _check_references(graph: TaskGraph, needed: Graph, given_nodes: Graph) -> None:
    """Each needed key has a node or a task, unless it has had no node from the start."""
    undefined = _dependencies_of(needed).union(graph.wanted).difference(needed, graph.existing)
    if not undefined:
        return
    inputs = _dependencies_of(given_nodes).union(graph.wanted).difference(given_nodes)
    if lost := undefined - inputs:
        raise InvalidGraphError(f"{lost.pop()!r} is needed, but has no node")


def _dependencies_of(nodes: Graph) -> set[Key]:
    keys: set[Key] = set()
    for node in nodes.values():
        keys.update(node.dependencies)
    return keys


def _check_outputs(graph: TaskGraph) -> None:
    if graph.outputs != set(map(graph.resolve, graph.wanted)):
        raise InvalidGraphError("the outputs are not the tasks of the wanted keys")
    if repeated := graph.existing.keys() & graph.nodes.keys():
        raise InvalidGraphError(f"{repeated.pop()!r} is on the cluster, but would run again")


def _check_splits(graph: TaskGraph, needed: Graph) -> None:
    """The cluster has only the parts of a split output, so nothing may need it whole."""
    needed_whole = (graph.outputs | graph.whole_outputs).difference(graph.retained)
    if whole := needed_whole & graph.splits.keys():
        raise InvalidGraphError(f"{whole.pop()!r} is split, but needed whole")
    # All writes of an exchange share one numbering.
    numberings = {id(parts): key for key, parts in graph.splits.items()}
    for key in numberings.values():
        if list(graph.splits[key].values()) != list(range(len(graph.splits[key]))):
            raise InvalidGraphError(f"the parts of {key!r} are not numbered in order")
    for key, node in needed.items():
        if isinstance(node, Alias) or writes_of(node) is not None:
            continue
        for source in map(graph.resolve, node.dependencies):
            if source in graph.splits and not _selects_part(graph, node, source):
                raise InvalidGraphError(f"{source!r} is split, but {key!r} takes none of its parts")


def _selects_part(graph: TaskGraph, node: GraphNode, source: Key) -> bool:
    selection = selection_of(node)
    return selection is not None and selection[1] in graph.splits[source]


def _check_exchanges(graph: TaskGraph) -> None:
    for key, exchange in graph.exchanges.items():
        for write in exchange.writes:
            parts = graph.splits.get(write)
            if parts is not exchange.parts and parts != exchange.parts:
                raise InvalidGraphError(f"the write {write!r} has other parts than its exchange {key!r}")


def _check_order(graph: TaskGraph) -> None:
    earlier: set[Key] = set()
    for key in graph.order:
        if key in earlier:
            raise InvalidGraphError(f"the order has {key!r} twice")
        node = graph.nodes.get(key)
        if node is not None and not earlier.issuperset(node.dependencies):
            raise InvalidGraphError(f"the order has {key!r} before one of its dependencies")
        earlier.add(key)
    if not earlier.issuperset(graph.wanted):
        raise InvalidGraphError("the order lacks a wanted key")


def _check_groups(graph: TaskGraph) -> None:
    """A fused task takes only the inputs of its first step, and returns only the result of its last."""
    group_of: dict[Key, Key] = {}
    for last, steps in graph.groups.items():
        if steps[-1] != last:
            raise InvalidGraphError(f"the group of {last!r} ends with another step")
        for position, step in enumerate(steps):
            if step in group_of or step not in graph.nodes:
                raise InvalidGraphError(f"the step {step!r} is in two groups, or has no node")
            group_of[step] = last
            if position and not set(steps[:position]).issuperset(map(graph.resolve, graph.nodes[step].dependencies)):
                raise InvalidGraphError(f"the step {step!r} has an input that is not an earlier step of its group")
    inner_steps = group_of.keys() - graph.groups.keys()
    if kept := inner_steps & (graph.outputs | graph.checkpoints | graph.chain_ends | graph.actors):
        raise InvalidGraphError(f"{kept.pop()!r} must stay a task, but is a step of another")
    for key in graph.order:
        node = graph.nodes.get(key)
        if node is None or isinstance(node, Alias):
            continue
        for source in map(graph.resolve, node.dependencies):
            if source in inner_steps and group_of.get(key) != group_of[source]:
                raise InvalidGraphError(f"{key!r} needs {source!r}, which is a step of another task")
