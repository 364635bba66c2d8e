"""An all-to-all exchange as Dask tasks, whose number grows with sources plus targets.

Each source has a *shuffle write*: a task that returns a list with one piece for each *bundle* of targets. One task
collects all writes, and one for each bundle selects its pieces. That is correct on any scheduler. On a cluster neither
task runs: `_shuffle/exchanges.py` gives the writes' outputs parts, and a *shuffle read* fetches only its own bundle.
"""

from __future__ import annotations

import operator
from collections.abc import Sequence
from typing import Any

from starling._dask_compat.graphs import Alias, GraphNode, Task, TaskRef


class _UnfusedTask(Task):  # type: ignore[misc]
    """A task that Dask's optimizers leave as it is, so that it can be recognized later."""

    __slots__ = ()

    @property
    def block_fusion(self) -> bool:
        return True


class _ItemTask(_UnfusedTask):
    """An unfused task that runs on a worker. The others only describe an exchange, and a pass replaces them."""

    __slots__ = ()

    def __reduce__(self) -> tuple[Any, ...]:
        # The worker may lack this class.
        return Task, (self.key, self.func, *self.args)


def exchange_tasks(name: str, sources: Sequence[Any], bundle_count: int) -> tuple[dict[Any, Task], list[Any]]:
    """The tasks of an exchange between the writes `sources`, and the key of each bundle. The value of a bundle is the
    list of its pieces, in the order of the sources. `name` must have a token."""
    keys = [(f"bundle-{name}", number) for number in range(bundle_count)]
    tasks: list[Task] = [_UnfusedTask(name, collect_cuts, *map(TaskRef, sources))]
    tasks += [_UnfusedTask(key, select_bundle, TaskRef(name), key[1]) for key in keys]
    return {task.key: task for task in tasks}, keys


def item_task(key: Any, read: Any, number: int) -> Task:
    """The task of a target that shares its bundle. Dask does not fuse it with its dependent, which therefore fetches
    only this item of the read's list."""
    return _ItemTask(key, operator.getitem, TaskRef(read), number)


def unfused_task(key: Any, function: Any, *args: Any) -> Task:
    """A task that Dask does not fuse, so that the client can still replace it."""
    return _ItemTask(key, function, *args)


def restore_exchanges(graph: dict[Any, Any]) -> dict[Any, Any]:
    """Marks the tasks of exchanges as unfused again, after Dask has rebuilt them as ordinary ones."""
    rebuilt = {key: node for key, node in graph.items() if bundle_of(node) or writes_of(node)}
    return graph | {key: _UnfusedTask(node.key, node.func, *node.args) for key, node in rebuilt.items()}


def collect_cuts(*writes: Sequence[Any]) -> tuple[Sequence[Any], ...]:
    """Collects the shuffle writes of an exchange. Pickled graphs refer to this name, so it cannot change."""
    return writes


def select_bundle(writes: Sequence[Sequence[Any]], number: int) -> list[Any]:
    return [write[number] for write in writes]


def writes_of(node: GraphNode | None) -> list[Any] | None:
    """The keys of the writes, if the task collects those of an exchange."""
    if not isinstance(node, Task) or node.func is not collect_cuts:
        return None
    keys = list(map(_referenced_key, node.args))
    return None if None in keys else keys


def bundle_of(node: GraphNode | None) -> tuple[Any, int] | None:
    """The key of the exchange and the number of the bundle, if the task selects one."""
    if not isinstance(node, Task) or node.func is not select_bundle or (key := _referenced_key(node.args[0])) is None:
        return None
    return key, node.args[1]


def _referenced_key(argument: Any) -> Any:
    # Dask 2025.1 turns references into aliases.
    return argument.key if type(argument) is TaskRef else argument.target if type(argument) is Alias else None
