"""Turns Python's audit events into reports to the observer.

Each handler gets the frame of `handle_event`, followed by the event's arguments. So `frame.f_back` is the code that has
caused the event.
"""

from __future__ import annotations

import functools
import linecache
import os
from collections.abc import Callable
from types import FrameType
from typing import Any, Final

from starling._resume.journal.executions import FileOperation
from starling._resume.observing import observer, sqlite_tables, stamps
from starling._resume.observing.accesses import CONNECTION, SUBPROCESS
from starling._resume.observing.callers import CodeOrigin, is_users_file, origin_of
from starling._resume.observing.observer import observing, report_path, resolve
from starling._resume.observing.standard_library import ObservedOpen, ObservedWrite, variables_set_by_tasks


def handle_event(event: str, args: tuple[Any, ...]) -> None:
    """The audit hook. Python calls it for every event of the process, so it must be quick."""
    if event in _HANDLERS:
        observing(_HANDLERS[event], *args)


def _on_open(frame: FrameType, name: Any, _mode: Any, flags: int) -> None:
    if isinstance(name, int):
        return
    path = resolve(name)
    if path is None:
        return
    access = flags & os.O_ACCMODE
    if access == os.O_RDONLY and not flags & os.O_CREAT:
        observer.report(frame, "read", stamps.CONTENTS + path)
        return
    if flags & os.O_EXCL:
        # Whether the call succeeds depends on whether the file exists.
        observer.report(frame, "read", stamps.EXISTENCE + path)
    if flags & os.O_APPEND and not flags & os.O_TRUNC:
        if access == os.O_RDWR:
            observer.report(frame, "read", stamps.CONTENTS + path)
        report_path(frame, "open_for_appending", path)
        # The wrapper of `open` observes each write to its file. Nothing does that for `os.open`, or the original.
        is_through_wrapper = frame.f_back is not None and frame.f_back.f_code is ObservedOpen.__call__.__code__
        if not is_through_wrapper:
            report_path(frame, "append_natively", path, None)
            if observer.running:
                ObservedWrite.watch(path)
        return
    starts_empty = flags & (os.O_TRUNC | os.O_EXCL)
    report_path(frame, "write", path, FileOperation.WRITE if starts_empty else FileOperation.UPDATE)


def _on_listdir(frame: FrameType, name: Any) -> None:
    path = resolve("." if name is None else name)
    if path is not None:
        observer.report(frame, "read", stamps.LISTING + path)


def _on_scandir(frame: FrameType, name: Any) -> None:
    _on_listdir(frame, name)
    # `DirEntry.stat` is not observed. If the user's own code gets the entries, it is assumed to call that on each.
    if frame.f_back is None or origin_of(frame.f_back.f_code.co_filename) is not CodeOrigin.USER:
        return
    path = resolve(name or ".")
    if path is not None:
        for entry in os.listdir(path):
            observer.report(frame, "read", stamps.STATUS + os.path.join(path, entry))


def _report_change(action: str, frame: FrameType, name: Any, dir_fd: int | None = None, *details: Any) -> None:
    path = resolve(name, dir_fd)
    if path is not None:
        observer.report(frame, action, path, *details)


def _on_mkdir(frame: FrameType, name: Any, _mode: int, dir_fd: int) -> None:
    caller = frame.f_back
    exist_ok = False
    # The event lacks this argument of `os.makedirs` and `Path.mkdir`.
    if caller is not None and origin_of(caller.f_code.co_filename) is CodeOrigin.STANDARD_LIBRARY:
        exist_ok = bool(caller.f_locals.get("exist_ok"))
    _report_change("make_folder", frame, name, dir_fd, exist_ok)


def _on_utime(frame: FrameType, name: Any, _times: Any, _ns: Any, dir_fd: int) -> None:
    is_final = False
    _report_change("stamp", frame, name, dir_fd, is_final)


def _on_link(frame: FrameType, _source: Any, name: Any, _source_dir_fd: int, dir_fd: int) -> None:
    _report_change("write", frame, name, dir_fd)


def _on_symlink(frame: FrameType, _source: Any, name: Any, dir_fd: int) -> None:
    _report_change("write", frame, name, dir_fd)


def _on_truncate(frame: FrameType, name: Any, _length: int) -> None:
    _report_change("write", frame, name, None, FileOperation.UPDATE)


def _on_rename(frame: FrameType, old_name: Any, new_name: Any, old_dir_fd: int, new_dir_fd: int) -> None:
    source = resolve(old_name, old_dir_fd)
    destination = resolve(new_name, new_dir_fd)
    if source is not None and destination is not None:
        observer.report(frame, "move", source, destination)
    elif path := source or destination:
        # The other path is ignored, so this one simply appears or disappears.
        observer.report(frame, "write", path)


def _on_exec(frame: FrameType, code: Any) -> None:
    """Adds the source of one of the user's modules to the inputs of this process."""
    if getattr(code, "co_name", None) != "<module>" or not is_users_file(code.co_filename):
        return
    path = code.co_filename
    # A module that the client has sent has no file. Its entry in `linecache` has its lines, and None as their time.
    entry: Any = linecache.cache.get(path, ())
    if len(entry) == 4 and entry[1] is None:
        _, _, lines, _ = entry
        stamp = stamps.of_source("".join(lines))
    else:
        stamp = stamps.of_source_file(path)
    if stamp != stamps.MISSING and os.path.isabs(path):
        observer.memory.add([(stamps.CODE + os.path.abspath(path), stamp)])


def _on_import(frame: FrameType, _module: str, file_name: Any, *_: Any) -> None:
    """The event has a file name only when an extension module is loaded."""
    _on_load_library(frame, file_name)


def _on_load_library(frame: FrameType, name: Any) -> None:
    # The system searches its own folders for a name without a slash.
    if not is_users_file(name) or "/" not in name:
        return
    path = resolve(name)
    if path is not None:
        observer.memory.add([(stamps.CODE + path, stamps.of_source_file(path))])


def _on_open_database(frame: FrameType, name: Any) -> None:
    path = sqlite_tables.path_of(name)
    if path is not None:
        observer.report(frame, "open_database", path)


def _on_set_variable(frame: FrameType, name: Any, *_: Any) -> None:
    if observer.running:
        variables_set_by_tasks.add(os.fsdecode(name))


def _on_connect(frame: FrameType, *_: Any) -> None:
    observer.report(frame, "escape", CONNECTION)


def _on_start_process(frame: FrameType, *_: Any) -> None:
    observer.report(frame, "escape", SUBPROCESS)


_HANDLERS: Final[dict[str, Callable[..., None]]] = {
    "open": _on_open,
    "os.listdir": _on_listdir,
    "os.scandir": _on_scandir,
    "os.mkdir": _on_mkdir,
    "os.utime": _on_utime,
    "os.remove": functools.partial(_report_change, "remove"),
    "os.rmdir": functools.partial(_report_change, "remove"),
    "os.link": _on_link,
    "os.symlink": _on_symlink,
    "os.truncate": _on_truncate,
    "os.rename": _on_rename,
    "tempfile.mkdtemp": functools.partial(_report_change, "make_temporary"),
    "tempfile.mkstemp": functools.partial(_report_change, "make_temporary"),
    "exec": _on_exec,
    "import": _on_import,
    "ctypes.dlopen": _on_load_library,
    "sqlite3.connect": _on_open_database,
    "os.putenv": _on_set_variable,
    "os.unsetenv": _on_set_variable,
    "socket.connect": _on_connect,
    "subprocess.Popen": _on_start_process,
    "os.system": _on_start_process,
    "os.posix_spawn": _on_start_process,
    "os.fork": _on_start_process,
    "os.forkpty": _on_start_process,
}
