"""Runs a task again in the client's process. `crates/pyhost/src/session/recreation.rs` finds its call."""

from __future__ import annotations

import functools
import types
from collections.abc import Callable
from typing import Any

from starling._core.session import Session
from starling._core.task import Task
from starling._protocol import call_format, wire
from starling._protocol.reducers import LoadsAs
from starling._protocol.wire import Buffer, Value


def run_locally(task: Task, of_cause: bool) -> Any:
    """Runs a task, or with `of_cause` the task whose exception it has."""
    return load_call(task._session, task.number, task.key, of_cause)()


def load_call(session: Session, number: int, key: Any, of_cause: bool) -> Callable[[], Any]:
    """Fetches the inputs of a task, and returns its call. With `of_cause`, the task may have been released."""
    (head,), _ = call_format.pickle_call(call_format.pickle_function(_return_inputs), (LoadsAs(_raw_inputs),), {})
    collector = session.new_task(f"inputs-of-{key}")
    session.rpc("recreate", task=number, of_cause=of_cause, collector=collector.number, call=list(head))
    collector.wait()
    call, *inputs = (_Pieces(pieces) for pieces in collector.fetch().load(session))
    function, (args, kwargs) = call_format.load_call(call, [*inputs])
    return functools.partial(_call, function, args, kwargs)


def _call(function: Callable[..., Any], args: Any, kwargs: Any) -> Any:
    result = function(*args, **kwargs)
    if type(result) is types.CoroutineType:
        import asyncio

        return asyncio.run(result)
    return result


class _Pieces(Value):
    """A value whose buffers are already in this process."""

    def __init__(self, pieces: list[Buffer]) -> None:
        super().__init__(b"")
        self._attached = pieces


def _raw_inputs() -> list[list[Buffer]]:
    """Referenced by pickles: the buffers of all inputs. The last is the recreated task's call, and comes first."""
    assert call_format._loading.inputs is not None
    *inputs, call = call_format._loading.inputs[0]
    return [
        [bytearray(it) if index else bytes(it) for index, it in enumerate(wire.pieces_of(value))]
        for value in (call, *inputs)
    ]


def _return_inputs(inputs: Any) -> Any:
    """Referenced by pickles."""
    return inputs
