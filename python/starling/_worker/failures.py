"""Reports the exception of a task, or of an actor's method, to the node."""

from __future__ import annotations

import json
import struct
from typing import Final

from starling import errors
from starling._protocol import error_format, oom, task_keys, wire
from starling._protocol.wire import Received
from starling._worker import events

_EXIT_EXCEPTIONS: Final = (SystemExit, KeyboardInterrupt, GeneratorExit)


def raised_frame(number: int, error: BaseException, name: str = "a call", reschedule: bytes = b"") -> bytes:
    """Builds the RAISED frame for a failed task or call, and logs the failure, unless the task is rescheduled."""
    text, pickled = error_format.pack(_for_client(error))
    if not reschedule:
        events.current().log_line("ERROR", f"{name} has failed: {text}")
    message = text.encode(errors="replace")[: 8 * 1024]
    body = struct.pack("<I", len(message)) + message + pickled + reschedule
    return wire.HEADER.pack(len(body), wire.RAISED, 0, 0, number) + body


def reschedule_request(error: BaseException, call: Received) -> bytes:
    """For `Reschedule`, what tells `crates/pyhost/src/reschedule.rs` where the task may run. Otherwise empty."""
    # The task may have raised the class of the real `distributed`.
    classes = ((str(cls.__module__).partition(".")[0], cls.__name__) for cls in type(error).__mro__)
    if not isinstance(error, errors.Reschedule) and ("distributed", "Reschedule") not in classes:
        return b""
    key, encoded = task_keys.key_and_options(call)
    options = json.loads(encoded or b"{}")
    workers = [] if options.get("allow_other_workers") else options.get("workers", [])
    # A task keeps its resources while it waits, so two tasks that exchange their workers would deadlock.
    is_local = key is None or "resources" in options
    request = json.dumps({"workers": workers, "is_local": is_local}).encode()
    return request + struct.pack("<Ic", len(request), b"R")


def _for_client(error: BaseException) -> BaseException:
    """Adapts a task's exception for the client: wraps exit exceptions, and adds advice to a `MemoryError`."""
    if isinstance(error, _EXIT_EXCEPTIONS):
        # Re-raised in the client, it would terminate the user's program.
        wrapped = errors.TaskError(
            f"the task raised {error!r}, which would exit the client: raise a different exception"
        )
        wrapped.__cause__ = error
        return wrapped
    if not isinstance(error, MemoryError) or oom.ADVICE in str(error):
        return error
    message = MemoryError(f"{str(error) or 'the task has run out of memory'}: {oom.ADVICE}")
    return message.with_traceback(error.__traceback__)
