"""The log line of a pass: what it has changed, why it has declined, and its time.

join_halos: 81 -> 50 tasks (9 added, 40 removed, 9 replaced) [1.3 ms]
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Sized
from typing import Final, TypeVar

from starling._dask_compat.lazy_tasks import LazyTask
from starling._dask_compat.lowered import Graph, Lowered
from starling._declines import DeclineCount, collect_declines
from starling._graph.graph import TaskGraph

_T = TypeVar("_T")
_NO_CHANGE: Final = "no change"


def run_logged(logger: logging.Logger, name: str, run: Callable[[], _T], describe: Callable[[_T], str]) -> _T:
    """`describe` gets the result of `run`, and says what has changed. Its own time does not count."""
    started = time.perf_counter()
    try:
        with collect_declines() as declines:
            result = run()
    except Exception as error:
        logger.debug("%s: failed with %s [%.1f ms]", name, type(error).__name__, _milliseconds_since(started))
        raise
    milliseconds = _milliseconds_since(started)
    clauses = [describe(result)]
    for reason, decline in declines.items():
        clauses.append(_describe_decline(reason, decline))
    logger.debug("%s: %s [%.1f ms]", name, "; ".join(clauses), milliseconds)
    return result


def _milliseconds_since(started: float) -> float:
    return 1000 * (time.perf_counter() - started)


def _describe_decline(reason: str, decline: DeclineCount) -> str:
    details = []
    if decline.count > 1:
        details.append(f"{decline.count} times")
    if decline.first_key is not None:
        details.append(f"as for {decline.first_key!r}")
    return f"declined: {reason} ({', '.join(details)})" if details else f"declined: {reason}"


def describe_graph(before: TaskGraph, after: TaskGraph) -> str:
    """The changes of the nodes, and the size of each field that has changed."""
    changes = []
    if (nodes := describe_nodes(before.nodes, after.nodes)) != _NO_CHANGE:
        changes.append(nodes)
    for field in after.changed_results(before):
        changes.append(f"{field} {_size_of(getattr(before, field))} -> {_size_of(getattr(after, field))}")
    return ", ".join(changes) or _NO_CHANGE


def _size_of(value: object) -> object:
    return len(value) if isinstance(value, Sized) else value


def describe_nodes(before: Graph, after: Graph) -> str:
    if after is before:
        return _NO_CHANGE
    kept = before.keys() & after.keys()
    counts = {
        "added": len(after) - len(kept),
        "removed": len(before) - len(kept),
        "replaced": sum(after[key] is not before[key] for key in kept),
    }
    details = [f"{count} {change}" for change, count in counts.items() if count]
    return f"{len(before)} -> {len(after)} tasks ({', '.join(details)})" if details else _NO_CHANGE


def describe_lazy_tasks(lowered: Lowered) -> str:
    lazy_count = sum(isinstance(node, LazyTask) for node in lowered.graph.values())
    return f"{len(lowered.graph)} tasks, {lazy_count} of them lazy"
