"""`Client.debug`: calls the function that has failed once more, in this process."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any, Final

from starling._client import recreation
from starling._core import seen_failures
from starling._core.seen_failures import FailedCall
from starling._core.session import Session
from starling.errors import StarlingError

if TYPE_CHECKING:
    from starling._graph.failed_graph import FailedGraph
    from starling.client import Client

_FORCE: Final = "call client.debug(force=True) if that is what you want"
_KILLED: Final = f"the task has killed its process, and may kill this one: {_FORCE}"
_NOTICE: Final = "Calling {key!r} in this process. Your other functions run again to compute its inputs."
_NAME_IT: Final = (
    "call client.debug() after the call that has raised, or pass it the future or the persisted collection"
)


def debug_last_failure(client: Client, force: bool) -> Any:
    """Takes the failure that the program has got last, and never an earlier one."""
    session, last = client._session, seen_failures.find_latest()
    if session.is_over:
        raise ValueError("the client was closed or has lost its cluster: repeat the computation with a new Client")
    if last is None or not session.failures:
        raise ValueError(
            f"no task has failed with an error that this program has received from this client: {_NAME_IT}"
        )
    if isinstance(last.target, str):
        raise ValueError(f"the last error cannot be debugged, since {last.target}: {_NAME_IT}")
    if last.session is None or last.session() is not session:
        raise ValueError("the last error is that of another client: call debug() of that one, or pass a future")
    if not isinstance(last.target, FailedCall):
        return _debug_graph(client, last.target, force)
    # A retry also resets dependents. The task may then lead to its own function, and not to that of the failed input.
    if not last.target.is_own and (last.arrival or 0) < session.last_retry:
        raise ValueError(f"the last error cannot be debugged, since tasks were retried after it: {_NAME_IT}")
    return debug_call(session, last.target, force)


def debug_call(session: Session, failed: FailedCall, force: bool) -> Any:
    """For a task whose call the companion has kept."""
    if not force and failed.has_killed_process:
        raise ValueError(_KILLED)
    if not force and (failed.may_write or session.has_futures_of_writes):
        raise ValueError(f"a write of this client may be among the task's inputs, and run again: {_FORCE}")
    print(_NOTICE.format(key=failed.key), file=sys.stderr)
    try:
        call = recreation.load_call(session, failed.number, failed.key, of_cause=True)
    except StarlingError as error:
        if type(error) is not StarlingError:
            raise
        raise ValueError(f"{failed.key!r} cannot be debugged: {error}") from None
    return call()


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
            last = seen_failures.find_latest()
            if last is None or last.target is failed or isinstance(last.target, (FailedCall, str)):
                raise
            failed = last.target
    return node(inputs)
