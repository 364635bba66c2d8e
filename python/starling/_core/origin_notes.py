"""The note that says where in a Dask collection an exception was raised. `_graph/error_notes.py` adds the details."""

from __future__ import annotations

import os
import traceback
import types
from typing import Any, Final

from starling._protocol import exception_pickles, tracebacks
from starling._protocol.urls import without_credentials

_STANDARD_LIBRARY: Final = os.path.dirname(os.__file__) + os.sep
_PACKAGE_FOLDERS: Final = ("/site-packages/", "/dist-packages/")


def add_note(error: BaseException, key: Any, place: str | None = None) -> None:
    """`place` describes the data, and replaces the key in an earlier note."""
    code = users_code(error)
    start = f"Raised in {code.co_name}, " if code else "Raised "
    default = start + describe_task(key)
    others = [note for note in exception_pickles.notes_of(error) if note != default]
    # The class may be frozen.
    object.__setattr__(error, "__notes__", [*others, start + place if place else default])


def describe_task(key: Any) -> str:
    """The user may have named an array or a call after its URL."""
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
