"""Makes delayed calls keep the futures of the persisted collections among their arguments.

Dask optimizes such an argument at once, which leaves only the keys of its futures. Their results would be released with
the collection, so these wrappers put the futures back into the new graph.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from starling._dask_compat import patching
from starling.future import Future


def _copy_graph(original: Callable[..., Any], expression: Any) -> Any:
    """For an argument that is a collection."""
    tasks = original(expression)
    _restore(tasks, _find_futures([expression]))
    return tasks


def _finalize_arguments(original: Callable[..., Any], args: Any, collections: Any) -> Any:
    """For the collections within a list, a dict or another container."""
    finalized = original(args, collections)
    futures = _find_futures(collections)
    if futures:
        for value in finalized[1]:
            _restore_layers(value.dask, futures)
    return finalized


def _to_delayed(original: Callable[..., Any], collection: Any, /, *args: Any, **kwargs: Any) -> Any:
    """For the blocks of an array, or the partitions of a bag, which all have the same graph."""
    values = original(collection, *args, **kwargs)
    futures = _find_futures([collection.dask])
    blocks = list(getattr(values, "flat", values)) if futures else []
    if blocks and blocks[0].dask is not collection.dask:
        _restore_layers(blocks[0].dask, futures, [block.key for block in blocks])
    return values


def _find_futures(roots: Iterable[Any]) -> dict[Any, Future]:
    """The futures that stand for tasks in these graphs or expressions, by their own keys."""
    futures = {}
    seen: set[int] = set()
    stack = list(roots)
    while stack:
        value = stack.pop()
        if id(value) in seen:
            continue
        seen.add(id(value))
        if type(value) is dict:
            if Future in map(type, value.values()):
                futures.update({task.key: task for task in value.values() if type(task) is Future})
        elif type(value).__name__ == "HighLevelGraph":
            stack += [getattr(layer, "mapping", None) for layer in value.layers.values()]
        elif hasattr(type(value), "operand"):
            stack += value.operands
    return futures


def _restore_layers(graph: Any, futures: Mapping[Any, Future], wanted: Iterable[Any] = ()) -> None:
    for layer in graph.layers.values():
        # Without low-level fusion, the optimizer keeps the collection's layers, and so its futures.
        if len(graph.layers) == 1 and type(getattr(layer, "mapping", None)) is dict:
            _restore(layer.mapping, futures, wanted)


def _restore(tasks: dict[Any, Any], futures: Mapping[Any, Future], wanted: Iterable[Any] = ()) -> None:
    """Adds only the futures that are needed, so that a call on a slice does not keep the whole array."""
    if not futures:
        return
    needed = set(wanted)
    for task in tasks.values():
        needed.update(getattr(task, "dependencies", ()))
    for key in needed & futures.keys():
        tasks.setdefault(key, futures[key])


WRAPPERS: Final[dict[str, patching.Wrapper]] = {
    "delayed_collection": _copy_graph,
    "delayed_containers": _finalize_arguments,
    "array_to_delayed": _to_delayed,
    "bag_to_delayed": _to_delayed,
}
