"""Tells the first execution of a plugin's or a preload's set-up on a worker from its repetitions in other processes."""

from __future__ import annotations

import contextlib
import fcntl
import os
from collections.abc import Iterator
from typing import Any, Final

from starling._core import thread_context
from starling.plugins import _file_hooks
from starling.plugins._file_guard import ALL_FILES

node_process = os.getppid()
"""The process id that all processes of this worker know. In a client's environment, it is that of the grandparent."""

_MARKER: Final = ".execution"
"""A file that the first execution locks, and writes to once it has succeeded."""


def folder_of(worker: Any, set_up_id: str) -> str:
    """The folder in which the processes of a worker coordinate a set-up. This creates it."""
    # A restarted node may reuse the same directory.
    folder = os.path.join(worker.local_directory, ".plugins", f"{node_process}-{set_up_id}")
    os.makedirs(folder, exist_ok=True)
    return folder


def has_succeeded(folder: str) -> bool:
    """True if a process has completed the set-up with this folder."""
    return os.path.getsize(os.path.join(folder, _MARKER)) > 0


@contextlib.contextmanager
def executing(worker: Any, set_up_id: str, protected_since: float) -> Iterator[None]:
    """Encloses a set-up. Until it has succeeded once on this worker, the processes take turns, and may change files,
    except those that have changed since `protected_since`. Afterwards they repeat it, and all files are protected."""
    if thread_context.worker.get() is not None:
        # The threads of a worker share one execution.
        yield
        return
    with contextlib.ExitStack() as stack:
        try:
            marker = stack.enter_context(open(os.path.join(folder_of(worker, set_up_id), _MARKER), "a+"))
            fcntl.lockf(marker, fcntl.LOCK_EX)
        except OSError:
            # Without a writable folder, no process knows that it is the first.
            marker = None
        if marker is not None and os.fstat(marker.fileno()).st_size > 0:
            stack.close()
            marker = None
        with _file_hooks.guarding(ALL_FILES if marker is None else protected_since):
            yield
        if marker is not None:
            marker.write("done")
