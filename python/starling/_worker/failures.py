"""Reports the exception of a task, or of an actor's method, to the node."""

from __future__ import annotations

import struct
from typing import Final

from starling import errors
from starling._protocol import error_format, oom, wire
from starling._worker import events

_EXIT_EXCEPTIONS: Final = (SystemExit, KeyboardInterrupt, GeneratorExit)


def raised_frame(number: int, error: BaseException, name: str = "a call") -> bytes:
    """Builds the RAISED frame for a failed task or call, and logs the failure."""
    text, pickled = error_format.pack(_for_client(error))
    events.current().log_line("ERROR", f"{name} has failed: {text}")
    message = text.encode(errors="replace")[: 8 * 1024]
    body = struct.pack("<I", len(message)) + message + pickled
    return wire.HEADER.pack(len(body), wire.RAISED, 0, 0, number) + body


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
