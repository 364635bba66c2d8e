"""Wraps what Python does not audit: `stat`, the writes to open files, the environment, and imports that fail."""

from __future__ import annotations

import collections
import fcntl
import functools
import os
import re
from collections.abc import Callable
from types import FrameType
from typing import Any, Final, cast

from starling._dask_compat import patching
from starling._resume.observing import observer, open_files, stamps
from starling._resume.observing.callers import CodeOrigin, origin_of
from starling._resume.observing.observer import observing, report_path, resolve

_EXISTENCE_TESTS: Final = frozenset(
    (
        *("exists", "lexists", "isfile", "isdir", "islink", "is_file", "is_dir", "is_symlink"),
        *("realpath", "_joinrealpath", "resolve"),
    )
)
"""The functions of `os.path` and `pathlib` that call `stat`, but use only the type of the file."""
_MACHINE_VARIABLES: Final = re.compile(
    r"(?i)(TMPDIR|TEMP|TMP|HOME|USER|LOGNAME|PATH|PWD|HOSTNAME|COLUMNS|LINES|TERM|DISPLAY|SHELL|LOKY_MAX_CPU_COUNT"
    r"|(SLURM|PBS|LSB|SGE|OMPI|PMIX?|_CONDOR|XDG|AWS|AZURE|GOOGLE|KUBERNETES|SSH|PYTEST|STARLING)_.*"
    r"|.*_(PROXY|THREADS|VISIBLE_DEVICES))"
)
"""The variables that differ between allocations. They count as inputs only where the user's own code reads them."""
variables_set_by_tasks: Final[set[str]] = set()
"""The environment variables that tasks have set or removed themselves. They are not inputs."""


class _BuiltinWrapper:
    """The base of the wrappers of built-in functions.

    Like a built-in function, and unlike a Python function, an instance does not become a method when it is stored in a
    class. It is pickled by the name of the original.
    """

    def __init__(self, function: Callable[..., Any]) -> None:
        self._function = function
        functools.update_wrapper(cast(Any, self), function)
        self.__module__ = "io" if function.__name__ == "open" else "os"

    def __reduce__(self) -> str:
        return self._function.__name__


class _ObservedProbe(_BuiltinWrapper):
    """Wraps `os.stat`, `os.lstat` or `os.access`."""

    def __call__(self, path: Any, *args: Any, **kwargs: Any) -> Any:
        if not isinstance(path, int):
            observing(self._report, path, kwargs.get("dir_fd"))
        return self._function(path, *args, **kwargs)

    def _report(self, frame: FrameType, name: Any, dir_fd: int | None) -> None:
        path = resolve(name, dir_fd)
        if path is None:
            return
        kind = stamps.EXISTENCE if self._function.__name__ == "access" else stamps.STATUS
        caller: FrameType | None = frame
        while caller is not None and origin_of(caller.f_code.co_filename) is CodeOrigin.STANDARD_LIBRARY:
            if caller.f_code.co_name in _EXISTENCE_TESTS:
                kind = stamps.EXISTENCE
                break
            caller = caller.f_back
        observer.report(frame, "read", kind + path)


def observe_probe(original: Callable[..., Any]) -> _ObservedProbe:
    probe = _ObservedProbe(original)
    # `shutil` looks for the function in these sets.
    for functions in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks, os.supports_effective_ids):
        if original in functions:
            functions.add(probe)
    return probe


class ObservedWrite(_BuiltinWrapper):
    """Wraps `os.write`, but only once a task has opened a descriptor for appending."""

    _paths: Final[collections.deque[str]] = collections.deque(maxlen=64)
    """The files that were last opened in that way. Appends to any other are measured like those of native code."""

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

    def _report(self, frame: FrameType, descriptor: int, data: Any) -> None:
        flags = fcntl.fcntl(descriptor, fcntl.F_GETFL)
        if not flags & os.O_APPEND:
            return
        path = resolve(descriptor)
        if path is not None and path in self._paths:
            report_path(frame, "append", path, bytes(data), descriptor)


class ObservedOpen(_BuiltinWrapper):
    """Wraps `open`. The audit hook sees that a file is opened, but only this wrapper gets the file object."""

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        # The audit hook recognizes this method by its frame, so it must call the original directly.
        file = self._function(*args, **kwargs)
        mode = args[1] if len(args) > 1 else kwargs.get("mode", "r")
        if "r" not in mode or "+" in mode:
            observing(open_files.observe, file, mode)
        return file


def observe_variables(original: Callable[[Any, Any], Any]) -> Callable[[Any, Any], Any]:
    """Wraps `os.environ.__getitem__`, through which all other ways to read a variable pass."""

    def get_variable(environment: Any, name: Any) -> Any:
        observing(_report_variable, name)
        return original(environment, name)

    return get_variable


def _report_variable(frame: FrameType, name: Any) -> None:
    # Skip the frames of the wrapper, and of functions such as `os.getenv` and `Mapping.get`.
    reads_all = False
    while frame.f_back and frame.f_globals.get("__name__") in ("os", "collections.abc", __name__):
        if frame.f_code.co_name in ("copy", "__iter__"):
            reads_all = True
        frame = frame.f_back
    is_named_by_user = origin_of(frame.f_code.co_filename) is CodeOrigin.USER and not reads_all
    name = os.fsdecode(name)
    if name in variables_set_by_tasks:
        return
    if is_named_by_user or not _MACHINE_VARIABLES.fullmatch(name):
        observer.report(frame, "read", stamps.VARIABLE + name)


class MissingModuleFinder:
    """The last finder of `sys.meta_path`, which is asked only for modules that the others lack. It finds nothing."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> None:
        if "." not in name:
            observing(self._report, name)

    def _report(self, frame: FrameType | None, name: str) -> None:
        # Skip the frames of the import system.
        while frame and origin_of(frame.f_code.co_filename) in (CodeOrigin.QUIET, CodeOrigin.STANDARD_LIBRARY):
            frame = frame.f_back
        if frame and origin_of(frame.f_code.co_filename) is CodeOrigin.USER:
            observer.report(frame, "read", stamps.MODULE + name, stamps.MISSING)
