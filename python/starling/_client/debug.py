"""`Client.debug`: calls the function that has failed once more, in this process."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any, Final

from starling._client import recreation
from starling._core.task import RaisedFailure, Task

if TYPE_CHECKING:
    from starling._graph.failed_graph import FailedGraph
    from starling.client import Client

_FORCE: Final = "call client.debug(force=True) if that is what you want"
_KILLED: Final = f"the task has killed its process, and may kill this one: {_FORCE}"
_NOTICE: Final = "Calling {key!r} in this process. Your other functions run again to compute its inputs."


def debug_last_failure(client: Client, force: bool) -> Any:
    """Takes the failure whose exception the program has got last."""
    last = client._session.last_failure
    if last is None:
        raise ValueError(
            "no task has failed with an error that this program has got: call client.debug() after the call that has "
            "raised, or pass it the future or the persisted collection"
        )
    if not isinstance(last, RaisedFailure):
        return _debug_graph(client, last, force)
    if (task := last.task()) is None or task.failure is None:
        raise ValueError("the future that has failed is gone: keep it or its collection, and call client.debug(it)")
    return debug_task(task, force)


def debug_task(task: Task, force: bool) -> Any:
    """For a future, whose call the companion has kept."""
    assert task.failure is not None
    if not force and task.failure.has_killed_process:
        raise ValueError(_KILLED)
    if not force and task._session.has_futures_of_writes:
        raise ValueError(f"a write of this client may be among the task's inputs, and run again: {_FORCE}")
    print(_NOTICE.format(key=task.failure.cause_key or task.key), file=sys.stderr)
    return recreation.run_locally(task, of_cause=True)


def _debug_graph(client: Client, failed: FailedGraph, force: bool) -> Any:
    while True:
        if failed.has_killed_process and not force:
            raise ValueError(_KILLED)
        if failed.has_write and not force:
            raise ValueError(f"the task {failed.key!r} or one of its inputs writes, and would write again: {_FORCE}")
        print(_NOTICE.format(key=failed.key), file=sys.stderr)
        try:
            node, inputs = failed.load_inputs(client)
            break
        except Exception:
            # If an input fails now, that is the task to debug.
            earlier = client._session.last_failure
            if earlier is failed or earlier is None or isinstance(earlier, RaisedFailure):
                raise
            failed = earlier
    return node(inputs)
