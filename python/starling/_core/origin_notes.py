"""Adds a note to an exception that says where in a Dask collection it was raised.

A traceback shows the failed function, but not the block or partition on which it failed, or the worker.
`_graph/error_notes.py` provides these details from the graph.
"""

from __future__ import annotations

import os
import traceback
import types
from collections.abc import Hashable, Sequence
from typing import Any, Final, Protocol

from starling._core.kept_calls import KeptCall
from starling._protocol import exception_pickles, tracebacks
from starling._protocol.urls import without_credentials
from starling.errors import KilledWorker, ProcessEnded

_STANDARD_LIBRARY: Final = os.path.dirname(os.__file__) + os.sep
_PACKAGE_FOLDERS: Final = ("/site-packages/", "/dist-packages/")


class Origins(Hashable, Protocol):
    """Describes the failed tasks of one graph."""

    def __call__(self, key: Any, code: types.CodeType | None, /) -> str | None:
        """Describes the data of a failed task, given its key and the code of the user's function in it."""

    def find_call(self, key: Any) -> KeptCall | None:
        """Returns the function and arguments of the task with this key, if the task is a delayed call."""


class OriginNote(str):
    """A note on the origin of an exception. Unlike other notes, it may be shown on the dashboard."""

    __slots__ = ()

    def __reduce_ex__(self, _protocol: object) -> tuple[Any, ...]:
        return str, (str(self),)


def add_note(
    error: BaseException, key: Any, graphs: Sequence[Origins], replaced: str | None = None, worker: str = ""
) -> str | None:
    """Adds the note in place of the note `replaced`, and returns it. Returns `None` if there is nothing to say.

    The last of `graphs` that knows the key describes the task.
    """
    code = users_code(error)
    places = (describe(key, code) for describe in reversed(graphs))
    place = next(filter(None, places), None)
    # Only the key of a block or a partition says more than the traceback, and `KilledWorker` names its task.
    if place is None and (not isinstance(key, tuple) or isinstance(error, (KilledWorker, ProcessEnded))):
        # An error of the system, such as a missing file, depends on the machine.
        if not (worker and isinstance(error, OSError) and (error.errno or isinstance(error, FileNotFoundError))):
            return None
        details = []
    else:
        details = [place or describe_task(key)]
    details += [f"on the worker {worker}"] if worker else []
    note = (f"Raised in {code.co_name}, " if code else "Raised ") + ", ".join(details)
    others = [other for other in exception_pickles.notes_of(error) if other not in (note, replaced)]
    # The class may be frozen.
    object.__setattr__(error, "__notes__", [*others, OriginNote(note)])
    return note


def describe_task(key: Any) -> str:
    """Names a task by its key, without credentials, since the user may have named an array or a call after a URL."""
    return f"by the task {without_credentials(repr(key))}"


def users_code(error: BaseException) -> types.CodeType | None:
    """The task's outermost function outside installed packages. Dask's fusion loses the names of functions."""
    for frame, _ in traceback.walk_tb(error.__traceback__):
        if tracebacks.is_rebuilt(frame) and not _is_installed(frame.f_code.co_filename):
            return frame.f_code
    return None


def _is_installed(filename: str) -> bool:
    # Cython's frames have relative paths.
    if filename.startswith((_STANDARD_LIBRARY, "<frozen ")) or filename.endswith((".pyx", ".pxi")):
        return True
    return any(folder in filename for folder in _PACKAGE_FOLDERS)
