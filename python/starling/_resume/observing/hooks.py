"""Installs the audit hook, and wraps what Python does not audit: `stat`, the environment, and open files."""

from __future__ import annotations

import collections
import fcntl
import functools
import io
import linecache
import os
import re
import sys
import types
from collections.abc import Callable
from typing import Any, Final, cast

from starling._dask_compat import patching
from starling._resume.journal.executions import Operation
from starling._resume.observing import libraries, observer, open_files, sqlite_tables, stamps
from starling._resume.observing.accesses import CONNECTION, SUBPROCESS
from starling._resume.observing.callers import SCRIPT_MODULES, CodeOrigin, is_users_file, is_users_module, origin_of
from starling._resume.observing.observer import observing, report_path, resolve, this_thread

_EXISTENCE_TESTS: Final = frozenset(
    (
        *("exists", "lexists", "isfile", "isdir", "islink", "is_file", "is_dir", "is_symlink"),
        *("realpath", "_joinrealpath", "resolve"),
    )
)
_MACHINE_VARIABLES: Final = re.compile(
    r"(?i)(TMPDIR|TEMP|TMP|HOME|USER|LOGNAME|PATH|PWD|HOSTNAME|COLUMNS|LINES|TERM|DISPLAY|SHELL|LOKY_MAX_CPU_COUNT"
    r"|(SLURM|PBS|LSB|SGE|OMPI|PMIX?|_CONDOR|XDG|AWS|AZURE|GOOGLE|KUBERNETES|SSH|PYTEST|STARLING)_.*"
    r"|.*_(PROXY|THREADS|VISIBLE_DEVICES))"
)
"""These differ between allocations, and are inputs only where the user's own code reads them."""
_set_variables: Final[set[str]] = set()
"""Those that tasks have set themselves."""
is_active = False


def install() -> None:
    """Begins to observe this process. An audit hook cannot be removed."""
    global is_active
    if is_active:
        return
    is_active = True
    sys.addaudithook(_audit)
    # The script may hold the original, which is pickled by this name.
    io.open.__module__ = "_io"
    patching.replace("io_open", _Open)
    patching.replace("builtin_open", lambda _: io.open)
    for key in ("os_stat", "os_lstat", "os_access"):
        patching.replace(key, _make_probe)
    # Python 3.10 has bound the originals.
    patching.replace("pathlib_open", lambda _: io.open)
    patching.replace("pathlib_stat", lambda _: os.stat)
    patching.replace("environment", _observe_variables)
    sys.meta_path.append(_MissingModules())
    libraries.install()
    sqlite_tables.install()
    os.register_at_fork(after_in_child=_stop_in_child)


def install_in_worker() -> None:
    observer.is_worker_process = True
    install()


def _stop_in_child() -> None:
    observer.running.clear()
    observer.scripts.clear()
    # Another thread may have held the lock of the memory.
    this_thread.is_busy = True


def note_earlier_imports() -> None:
    """For a process that has run the user's code before it was observed."""
    if names := sorted({it.partition(".")[0] for it in list(sys.modules) if is_users_module(it)} - {*SCRIPT_MODULES}):
        text = f"what {', '.join(names[:5])}{' and others' * (len(names) > 5)} read before the journal was opened"
        observer.memory.add([(stamps.UNSEEN + text, "")])


# Audit events.


def _audit(event: str, args: tuple[Any, ...]) -> None:
    if event in _HANDLERS:
        observing(_HANDLERS[event], *args)


def _open(frame: types.FrameType, name: Any, _mode: Any, flags: int) -> None:
    if isinstance(name, int) or (path := resolve(name)) is None:
        return
    access = flags & os.O_ACCMODE
    if access == os.O_RDONLY and not flags & os.O_CREAT:
        return observer.report(frame, "read", stamps.CONTENTS + path)
    if flags & os.O_EXCL:
        observer.report(frame, "read", stamps.EXISTENCE + path)
    if flags & os.O_APPEND and not flags & os.O_TRUNC:
        if access == os.O_RDWR:
            observer.report(frame, "read", stamps.CONTENTS + path)
        report_path(frame, "open_for_appending", path)
        if frame.f_back is None or frame.f_back.f_code is not _Open.__call__.__code__:
            report_path(frame, "append_natively", path, None)
            if observer.running:
                _Write.watch(path)
        return
    report_path(frame, "write", path, Operation.WRITE if flags & (os.O_TRUNC | os.O_EXCL) else Operation.UPDATE)


def _list(frame: types.FrameType, name: Any) -> None:
    if (path := resolve("." if name is None else name)) is not None:
        observer.report(frame, "read", stamps.LISTING + path)


def _scan(frame: types.FrameType, name: Any) -> None:
    """The user's own code may ask the entries for their status."""
    _list(frame, name)
    if (
        frame.f_back
        and origin_of(frame.f_back.f_code.co_filename) is CodeOrigin.USER
        and (path := resolve(name or "."))
    ):
        for entry in os.listdir(path):
            observer.report(frame, "read", stamps.STATUS + os.path.join(path, entry))


def _change(action: str, frame: types.FrameType, name: Any, folder: int | None = None, *details: Any) -> None:
    if (path := resolve(name, folder)) is not None:
        observer.report(frame, action, path, *details)


def _make_folder(frame: types.FrameType, name: Any, _mode: int, folder: int) -> None:
    caller = frame.f_back
    may_exist = False
    if caller is not None and origin_of(caller.f_code.co_filename) is CodeOrigin.STANDARD_LIBRARY:
        may_exist = bool(caller.f_locals.get("exist_ok"))
    _change("make_folder", frame, name, folder, may_exist)


def _rename(frame: types.FrameType, old: Any, new: Any, old_folder: int, new_folder: int) -> None:
    source, destination = resolve(old, old_folder), resolve(new, new_folder)
    if source is not None and destination is not None:
        observer.report(frame, "move", source, destination)
    elif source or destination:
        observer.report(frame, "write", source or destination or "")


def _run_code(frame: types.FrameType, code: Any) -> None:
    if getattr(code, "co_name", None) == "<module>" and is_users_file(path := code.co_filename):
        # A module that the client has sent has no file.
        cached: Any = linecache.cache.get(path, ())
        is_sent = len(cached) == 4 and cached[1] is None
        stamp = stamps.of_source("".join(cached[2])) if is_sent else stamps.of_source_file(path)
        if is_sent or stamp != stamps.MISSING:
            observer.memory.add([(stamps.CODE + os.path.abspath(path), stamp)] * os.path.isabs(path))


def _load_library(frame: types.FrameType, path: Any) -> None:
    if is_users_file(path) and "/" in path and (path := resolve(path)) is not None:
        observer.memory.add([(stamps.CODE + path, stamps.of_source_file(path))])


def _open_database(frame: types.FrameType, name: Any) -> None:
    if (path := sqlite_tables.path_of(name)) is not None:
        observer.report(frame, "open_database", path)


def _set_variable(frame: types.FrameType, name: Any, *_: Any) -> None:
    if observer.running:
        _set_variables.add(os.fsdecode(name))


def _start_process(frame: types.FrameType, *_: Any) -> None:
    observer.report(frame, "escape", SUBPROCESS)


_HANDLERS: Final[dict[str, Callable[..., None]]] = {
    "open": _open,
    "os.listdir": _list,
    "os.scandir": _scan,
    "os.mkdir": _make_folder,
    "os.utime": lambda frame, name, _, __, folder: _change("stamp", frame, name, folder, False),
    "os.remove": functools.partial(_change, "remove"),
    "os.rmdir": functools.partial(_change, "remove"),
    "os.link": lambda frame, _, name, __, folder: _change("write", frame, name, folder),
    "os.symlink": lambda frame, _, name, folder: _change("write", frame, name, folder),
    "os.truncate": lambda frame, name, _: _change("write", frame, name, None, Operation.UPDATE),
    "os.rename": _rename,
    **dict.fromkeys(("tempfile.mkdtemp", "tempfile.mkstemp"), functools.partial(_change, "make_temporary")),
    "exec": _run_code,
    "import": lambda frame, _, path, *__: _load_library(frame, path),
    "ctypes.dlopen": _load_library,
    "sqlite3.connect": _open_database,
    "os.putenv": _set_variable,
    "os.unsetenv": _set_variable,
    "socket.connect": lambda frame, *_: observer.report(frame, "escape", CONNECTION),
    **dict.fromkeys(("subprocess.Popen", "os.system", "os.posix_spawn", "os.fork", "os.forkpty"), _start_process),
}


# Wrappers.


class _Builtin:
    """Like a built-in function, and unlike one of Python, this does not become a method in a class."""

    def __init__(self, function: Callable[..., Any]) -> None:
        self._function = function
        functools.update_wrapper(cast(Any, self), function)
        self.__module__ = "io" if function.__name__ == "open" else "os"

    def __reduce__(self) -> str:
        return self._function.__name__


class _Probe(_Builtin):
    def __call__(self, path: Any, *args: Any, **kwargs: Any) -> Any:
        if not isinstance(path, int):
            observing(self._report, path, kwargs.get("dir_fd"))
        return self._function(path, *args, **kwargs)

    def _report(self, frame: types.FrameType, name: Any, folder: int | None) -> None:
        if (path := resolve(name, folder)) is None:
            return
        caller: Any = frame
        # `pathlib` and `os.path` use only the type of the file.
        while caller and origin_of(caller.f_code.co_filename) is CodeOrigin.STANDARD_LIBRARY:
            if caller.f_code.co_name in _EXISTENCE_TESTS:
                return observer.report(frame, "read", stamps.EXISTENCE + path)
            caller = caller.f_back
        kind = stamps.EXISTENCE if self._function.__name__ == "access" else stamps.STATUS
        observer.report(frame, "read", kind + path)


def _make_probe(original: Callable[..., Any]) -> _Probe:
    probe = _Probe(original)
    # `shutil` looks for the function in these sets.
    for functions in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks, os.supports_effective_ids):
        if original in functions:
            functions.add(probe)
    return probe


class _Write(_Builtin):
    """`os.write`, which is wrapped only once a task has opened a descriptor for appending."""

    _paths: Final[collections.deque[str]] = collections.deque(maxlen=64)

    @classmethod
    def watch(cls, path: str) -> None:
        if not cls._paths:
            patching.replace("os_write", cls)
        if path not in cls._paths:
            cls._paths.append(path)

    def __call__(self, descriptor: int, data: Any, /) -> Any:
        if observer.running:
            observing(self._report, descriptor, data)
        return self._function(descriptor, data)

    def _report(self, frame: types.FrameType, descriptor: int, data: Any) -> None:
        if fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_APPEND and (path := resolve(descriptor)) in self._paths:
            report_path(frame, "append", str(path), bytes(data), descriptor)


class _Open(_Builtin):
    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        file = self._function(*args, **kwargs)
        mode = args[1] if len(args) > 1 else kwargs.get("mode", "r")
        if "r" not in mode or "+" in mode:
            observing(open_files.observe, file, mode)
        return file


def _observe_variables(get: Callable[[Any, Any], Any]) -> Callable[[Any, Any], Any]:
    def get_variable(environment: Any, name: Any) -> Any:
        observing(_read_variable, name)
        return get(environment, name)

    return get_variable


def _read_variable(frame: Any, name: Any) -> None:
    reads_all = False
    while frame.f_back and frame.f_globals.get("__name__") in ("os", "collections.abc", __name__):
        reads_all |= frame.f_code.co_name in ("copy", "__iter__")
        frame = frame.f_back
    is_users = origin_of(frame.f_code.co_filename) is CodeOrigin.USER
    if (name := os.fsdecode(name)) in _set_variables:
        return
    if (is_users and not reads_all) or not _MACHINE_VARIABLES.fullmatch(name):
        observer.report(frame, "read", stamps.VARIABLE + name)


class _MissingModules:
    """The last finder, which is asked only for modules that the others lack."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> None:
        if "." not in name:
            observing(self._report, name)

    def _report(self, frame: Any, name: str) -> None:
        while frame and origin_of(frame.f_code.co_filename) in (CodeOrigin.QUIET, CodeOrigin.STANDARD_LIBRARY):
            frame = frame.f_back
        if frame and origin_of(frame.f_code.co_filename) is CodeOrigin.USER:
            observer.report(frame, "read", stamps.MODULE + name, stamps.MISSING)
