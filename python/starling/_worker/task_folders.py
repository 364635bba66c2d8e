"""Runs the tasks of a local cluster in the working directory that the program had when it submitted them.

A call carries its directory once the program has moved. Other calls run in the *default* directory: the one in which
the process began, or to which `run` or a plugin has moved it. Such a move also holds for the calls that carry a
directory, unless the program has moved again since.

The top level of a module may use relative paths. So it runs in the directory in which the program has imported it, if
that was after a move, and otherwise in the default directory.

A process has one working directory, and may have several tasks. So a task waits, at its start and after each of its own
waits, until no task with another directory is running.
"""

from __future__ import annotations

import contextlib
import os
import tempfile
import threading
import time
from collections.abc import Collection, Iterator
from typing import Final

from starling._code.folder_tracker import working_directory
from starling._code.imported_sources import recorder
from starling._core import task_context
from starling._protocol.bundle_format import Folder
from starling.errors import StarlingError

PROGRAM_VARIABLE: Final = "STARLING_PROGRAM_ID"
"""Passes `program_id` to the process of a client's environment."""
_POLL_SECONDS: Final = 0.01
_WAIT_SECONDS_MAX: Final = 60.0
"""The other task may be waiting for this one, by means that Starling does not see."""

program_id: str | None = None
"""The id of the program whose local cluster has started this process."""
is_used = False
"""True once a call has carried a directory. Until then, a task without a bundle needs nothing here."""
blocked_threads: Final[set[int]] = set()
"""The threads of the tasks that wait for the cluster, or for their directory."""

_lock: Final = threading.Lock()
_running: Collection[int] = ()
_folders: Final[dict[int, Folder]] = {}
"""By the thread of each running task that has carried one."""
_before_set_ups: Final[dict[int, str | None]] = {}
"""The value of `_entered` before each running call of `run` or of a plugin, by its thread."""
_entered: str | None = None
"""The directory that was entered last. `None` stands for the default one."""
_default_path = ""
_default_serial = 0
"""The serial of the last call that has changed the default directory."""
_import_paths: Final[dict[str, str]] = {}
"""By the name of the module. See `Folder.imports`."""


def enter(thread: int, folder: Folder | None, running: Collection[int], may_set_up: bool) -> None:
    """Precedes a call that has a bundle. `running` has the threads of all tasks of the process. With `may_set_up`, the
    call is one of `run` or of a plugin."""
    global is_used, _running
    if folder is not None and folder.program_id == program_id:
        _folders[thread], _running, is_used = folder, running, True
        _import_paths.update(folder.imports)
        recorder.enter_import_folder = _enter_import_folder
        if may_set_up:
            _before_set_ups[thread] = _entered
    if is_used:
        resume(thread)


def resume(thread: int) -> None:
    """Moves the process to the directory of the task on this thread, which begins or has waited."""
    if not is_used:
        blocked_threads.discard(thread)
        return
    deadline = time.monotonic() + _WAIT_SECONDS_MAX
    blocked_threads.add(thread)
    try:
        while not _try_to_move(thread):
            if time.monotonic() > deadline:
                raise StarlingError(
                    f"this task needs the folder {_path_for(thread) or _default_path}, but shares its process with a "
                    "task that runs in another: wait for that task before you change the folder"
                )
            time.sleep(_POLL_SECONDS)
    finally:
        blocked_threads.discard(thread)


def leave(thread: int) -> None:
    """Follows a call, once its thread is no longer among the running ones."""
    global _entered, _default_serial
    with _lock:
        folder = _folders.pop(thread, None)
        blocked_threads.discard(thread)
        if folder is None or thread not in _before_set_ups:
            return
        before = _before_set_ups.pop(thread)
        if _entered is not None and working_directory() not in (_entered, ""):
            _entered, _default_serial = None, folder.serial
        elif before != _entered and not _running:
            # The process may have an actor, which stays in its folder.
            _move_to(before)


@contextlib.contextmanager
def _enter_import_folder(module: str) -> Iterator[None]:
    """Surrounds the execution of a module. If its directory has been deleted, it runs in the task's."""
    path = _import_paths.get(module) or (None if _entered is None else _default_path)
    before = working_directory()
    if path is None or path == before or not os.path.isdir(path):
        yield
        return
    os.chdir(path)
    try:
        yield
    finally:
        _change_to(before)


def _path_for(thread: int) -> str | None:
    folder = _folders.get(thread)
    return None if folder is None or folder.serial <= _default_serial else folder.path


def _try_to_move(thread: int) -> bool:
    with _lock:
        path = _path_for(thread)
        active = set(_running) - blocked_threads - task_context.paused_threads
        if any(_path_for(other) != path for other in active):
            return False
        _move_to(path)
        blocked_threads.discard(thread)
        return True


def _move_to(path: str | None) -> None:
    global _entered, _default_path
    if path is not None:
        if _entered is None:
            _default_path = working_directory()
        # The last task may have moved the process, or the folder may have been replaced.
        _change_to(path)
    elif _entered is not None:
        _change_to(_default_path)
    _entered = path


def _change_to(path: str) -> None:
    try:
        os.chdir(path)
    except (FileNotFoundError, NotADirectoryError):
        # As in the program, absolute paths still work in a deleted folder, and relative ones name no file.
        with tempfile.TemporaryDirectory(prefix="starling-") as deleted:
            os.chdir(deleted)
