"""What the hooks and the wrappers of libraries share."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from types import FrameType
from typing import Any

from starling._resume.observing import observer
from starling._resume.observing.observer import this_thread


def observing(handler: Callable[..., None], *args: Any) -> None:
    """Calls `handler` with the present frame and the arguments, on a thread that is not busy."""
    if not (observer.running or observer.scripts or observer.is_in_worker_process()):
        return
    try:
        this_thread.is_busy = True
        handler(sys._getframe(1), *args)
    except (OSError, TypeError, ValueError):
        # The access itself will fail with such an argument.
        pass
    finally:
        this_thread.is_busy = False


def resolve(name: Any, folder: int | None = None) -> str | None:
    """The absolute path of a name or a file descriptor, unless it is ignored. `folder` is a `dir_fd`."""
    path = _path_of(name) if isinstance(name, int) else os.fsdecode(name)
    if folder is not None and folder >= 0:
        path = os.path.join(_path_of(folder), path)
    # After a symbolic link, `..` is the parent of its target.
    path = os.path.realpath(path) if ".." in path.split("/") else os.path.abspath(path)
    return None if observer.is_ignored(path) else path


def report_path(frame: FrameType, action: str, path: str, *details: Any) -> None:
    """For a write to a file's contents, which follows a symbolic link."""
    target = resolve(os.path.realpath(path)) if os.path.islink(path) else path
    if target is not None and not os.path.isdir(target):
        observer.report(frame, action, target, *details)


def _path_of(descriptor: int) -> str:
    if sys.platform == "darwin":
        import fcntl

        return os.fsdecode(fcntl.fcntl(descriptor, fcntl.F_GETPATH, bytes(1024)).rstrip(b"\0"))
    return os.readlink(f"/proc/self/fd/{descriptor}")
