"""Reports the exception of a task, or of an actor's method, to the node."""

from __future__ import annotations

import json
import struct
import sys
import traceback
import types
from typing import Final

from starling import errors
from starling._core import error_files, task_context
from starling._protocol import error_format, oom, task_keys, wire
from starling._protocol.exception_pickles import cut_middle
from starling._protocol.urls import without_credentials
from starling._protocol.wire import Received
from starling._worker import events

_EXIT_EXCEPTIONS: Final = (SystemExit, KeyboardInterrupt, GeneratorExit)
_MESSAGE_BYTES_MAX: Final = 8000
"""With the mark of a cut, this is less than the 8 KiB of which the scheduler keeps only the beginning."""
_DEBUGGER_ADVICE: Final = (
    "the task has reached breakpoint() or another debugger, but a worker has no terminal: remove that call, or run the "
    "task in your own process with client.debug()"
)


def raised_frame(
    number: int, error: BaseException, name: str = "a call", reschedule: bytes = b"", key: object = None
) -> bytes:
    """Builds the RAISED frame for a failed task or call, and logs the failure, unless the task is rescheduled."""
    text, pickled = error_format.pack(_for_client(error), error_files.store, _worker_name())
    if key is not None:
        pickled = error_format.with_key(pickled, key)
    # The dashboard shows this text to other users. The exception itself keeps its message.
    text = without_credentials(text)
    if not reschedule:
        events.current().log_line("ERROR", f"{name} has failed: {text}")
    message = cut_middle(text.encode(errors="replace"), _MESSAGE_BYTES_MAX)
    body = struct.pack("<I", len(message)) + message + pickled + reschedule
    return wire.HEADER.pack(len(body), wire.RAISED, 0, 0, number) + body


def _worker_name() -> str:
    try:
        return str(task_context.get_worker().name)
    except ValueError:
        # The call is no task, and runs in no worker's process.
        return ""


def unneeded_frame(number: int) -> bytes:
    """The RAISED frame of a task that has stopped between two calls. That is no failure, and nobody reads it."""
    body = struct.pack("<I", 0)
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
    """Adapts a task's exception for the client: wraps those that exit, and adds advice to a `MemoryError`."""
    if _is_from_debugger(error):
        # IPython would show nothing for a `BdbQuit`, and pytest would stop.
        return errors.TaskError(_DEBUGGER_ADVICE).with_traceback(_before_debugger(error.__traceback__))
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
    message.__cause__, message.__context__ = error.__cause__, error.__context__
    message.__suppress_context__ = error.__suppress_context__
    if notes := vars(error).get("__notes__"):
        vars(message)["__notes__"] = notes
    return message.with_traceback(error.__traceback__)


def _is_from_debugger(error: BaseException) -> bool:
    """A debugger quits at the end of its input, with `BdbQuit`, or with `SystemExit` from Python 3.14 on."""
    if "bdb" not in sys.modules or not isinstance(error, (sys.modules["bdb"].BdbQuit, SystemExit)):
        return False
    return any(_is_of_debugger(frame) for frame, _ in traceback.walk_tb(error.__traceback__))


def _before_debugger(entry: types.TracebackType | None) -> types.TracebackType | None:
    if entry is None or _is_of_debugger(entry.tb_frame):
        return None
    return types.TracebackType(_before_debugger(entry.tb_next), entry.tb_frame, entry.tb_lasti, entry.tb_lineno)


def _is_of_debugger(frame: types.FrameType) -> bool:
    return frame.f_globals.get("__name__") in ("bdb", "pdb")
