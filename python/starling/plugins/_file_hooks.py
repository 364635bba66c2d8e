"""Passes the file operations of a set-up to its :class:`FileGuard`.

Python's file functions are replaced only while a set-up runs. A library may still hold an original function in one of
its objects, so an audit hook refuses what such a function is about to destroy. Other threads of the process are not
affected, except those that the set-up starts.
"""

from __future__ import annotations

import abc
import builtins
import contextlib
import contextvars
import functools
import io
import operator
import os
import pathlib
import shutil
import sys
import threading
import weakref
from collections.abc import Callable, Iterator
from typing import Any, Final

from starling._code.module_variables import variables_of
from starling._dask_compat.private_members import numpy_file_openers
from starling._protocol import main_thread
from starling.plugins._file_guard import NO_FILES, FileGuard

_Function = Callable[..., Any]
_Action = Callable[..., Any]
"""Takes the guard, the original function, and that function's arguments."""

_NAMES_IN_LIBRARIES: Final = frozenset({
    "FileIO", "_builtin_open", "bltn_open", "ftruncate", "mkdir", "open", "remove", "rename", "replace", "rmdir",
    "rmtree", "symlink", "truncate", "unlink",
})  # fmt: skip
"""The names under which an installed module may hold one of the functions. The user's modules are searched whole."""
_UNGUARDED: Final = FileGuard(0)
_UNGUARDED.is_active = False

_guard: Final[contextvars.ContextVar[FileGuard | None]] = contextvars.ContextVar("file_guard", default=None)
main_thread.task_variables.append(_guard)
_guards_of_threads: Final[weakref.WeakKeyDictionary[threading.Thread, FileGuard]] = weakref.WeakKeyDictionary()


@contextlib.contextmanager
def guarding(protected_since: float) -> Iterator[FileGuard]:
    """Guards the block, which is one execution of a set-up. A process runs one at a time."""
    guard = FileGuard(protected_since)
    try:
        auditing = contextlib.nullcontext() if protected_since == NO_FILES else _auditing()
        with _hooks_installed(), auditing, _using(guard):
            yield guard
    finally:
        guard.close()


def unguarded() -> contextlib.AbstractContextManager[None]:
    """For a step of a set-up that runs only once on a worker."""
    return _using(_UNGUARDED)


@contextlib.contextmanager
def _using(guard: FileGuard) -> Iterator[None]:
    token = _guard.set(guard)
    try:
        yield
    finally:
        _guard.reset(token)


def _current_guard() -> FileGuard | None:
    guard = _guard.get() or (_guards_of_threads.get(threading.current_thread()) if _guards_of_threads else None)
    return guard if guard is not None and guard.is_active else None


class _Hook:
    """Stands for a file function. Like a built-in function, it does not become a method in a class."""

    def __init__(self, original: _Function, action: _Action) -> None:
        self.__wrapped__, self._action = original, action

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        # An `opener` may open any file, and its own calls are guarded.
        if (guard := _current_guard()) is None or kwargs.get("opener") or any(map(callable, args[2:])):
            return self.__wrapped__(*args, **kwargs)
        with unguarded():
            return self._action(guard, self.__wrapped__, *args, **kwargs)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.__wrapped__, name)

    # Libraries look the functions up in sets such as `os.supports_dir_fd`.
    def __eq__(self, other: object) -> bool:
        return other is self or other is self.__wrapped__

    def __hash__(self) -> int:
        return hash(self.__wrapped__)

    def __reduce__(self) -> tuple[Any, ...]:
        import pkgutil

        return pkgutil.resolve_name, (f"{self.__wrapped__.__module__}:{self.__wrapped__.__name__}",)


def without_hook(value: Any) -> Any:
    """The function that a hook stands for, or else the value itself."""
    return value.__wrapped__ if isinstance(value, _Hook) else value


def _remove_tree(guard: FileGuard, original: _Function, path: Any, *args: Any, **kwargs: Any) -> None:
    if not guard.has_removed(path, kwargs.get("dir_fd")):
        with _using(guard) if guard.needs_to_walk(path, kwargs.get("dir_fd")) else contextlib.nullcontext():
            original(path, *args, **kwargs)


class _LikeFileIO(abc.ABCMeta):
    """Makes the replacement of `io.FileIO` stand for the original in checks of types."""

    def __instancecheck__(cls, instance: object) -> bool:
        return cls.__subclasscheck__(type(instance))

    def __subclasscheck__(cls, subclass: type) -> bool:
        return type.__subclasscheck__(cls.__base__ if cls is _GuardedFileIO else cls, subclass)  # type: ignore[arg-type]


class _GuardedFileIO(io.FileIO, metaclass=_LikeFileIO):
    def __init__(self, /, *args: Any, **kwargs: Any) -> None:
        def initialize(*args: Any, **kwargs: Any) -> _GuardedFileIO:
            super(_GuardedFileIO, self).__init__(*args, **kwargs)
            return self

        _Hook(initialize, FileGuard.open_file)(*args, **kwargs)


def _make_hooks() -> dict[int, Any]:
    """The replacement of each function, by the function's id. A journal may have wrapped `open`."""
    actions: list[tuple[_Function, _Action]] = [
        (sys.modules["_io"].open, FileGuard.open_file),
        (builtins.open, FileGuard.open_file),
        (os.open, FileGuard.open_descriptor),
        (os.truncate, FileGuard.truncate),
        (os.ftruncate, FileGuard.truncate),
        (os.remove, FileGuard.remove),
        (os.unlink, FileGuard.remove),
        (os.rmdir, FileGuard.remove),
        (os.rename, FileGuard.rename),
        (os.replace, FileGuard.rename),
        (os.mkdir, FileGuard.make_folder),
        (os.symlink, FileGuard.make_symlink),
        (shutil.rmtree, _remove_tree),
    ]
    return {id(function): _Hook(function, action) for function, action in actions}


@contextlib.contextmanager
def _hooks_installed() -> Iterator[None]:
    hooks = _make_hooks()
    file_class, start_thread = io.FileIO, threading.Thread.start

    @functools.wraps(start_thread)
    def start_guarded(thread: threading.Thread) -> None:
        if (guard := _current_guard()) is not None:
            _guards_of_threads[thread] = guard
        start_thread(thread)

    # In Python 3.10, `pathlib` calls the functions through this object.
    accessor = getattr(pathlib, "_normal_accessor", None)
    in_pathlib = [name for name in _NAMES_IN_LIBRARIES if id(getattr(accessor, name, None)) in hooks]
    for name in in_pathlib:
        setattr(accessor, name, hooks[id(getattr(accessor, name))])
    _rebind(hooks)
    io.FileIO = _GuardedFileIO  # type: ignore[misc]
    threading.Thread.start = start_guarded  # type: ignore[method-assign,assignment]
    try:
        yield
    finally:
        # A library may have wrapped a hook in turn, which then stays, and has no effect.
        if threading.Thread.start is start_guarded:
            threading.Thread.start = start_thread  # type: ignore[method-assign]
        _rebind({id(_GuardedFileIO): file_class} | {id(hook): hook.__wrapped__ for hook in hooks.values()})
        for name in in_pathlib:
            delattr(accessor, name)
        _guards_of_threads.clear()


class _AuditHook:
    """An audit hook cannot be removed. Between set-ups, this one is a trivial built-in function, so tasks run no Python
    code for it."""

    __call__: Any = staticmethod(operator.is_)
    is_added = False


@contextlib.contextmanager
def _auditing() -> Iterator[None]:
    if not _AuditHook.is_added:
        _AuditHook.is_added = True
        sys.addaudithook(_AuditHook())
    previous = _AuditHook.__call__
    _AuditHook.__call__ = staticmethod(_audit)  # type: ignore[method-assign]
    try:
        yield
    finally:
        _AuditHook.__call__ = staticmethod(previous)  # type: ignore[method-assign]


def _audit(event: str, args: tuple[Any, ...]) -> None:
    """Sees the operations that have bypassed the hooks, since the guard's own ones are unguarded."""
    if event not in ("open", "os.remove", "os.rename", "os.truncate") or (guard := _current_guard()) is None:
        return
    if event == "open":
        # A hook passes a call with an `opener` on, and that may open another file.
        if args[2] & os.O_TRUNC and sys._getframe(1).f_globals is not globals():
            guard.refuse_if_protected("truncate", args[0])
    elif event == "os.truncate":
        guard.refuse_if_protected("truncate", args[0])
    elif event == "os.remove":
        guard.refuse_if_protected("remove", *args)
    else:
        guard.refuse_if_protected("rename", args[0], args[2])
        guard.refuse_if_protected("replace", args[1], args[3])


def _rebind(replacements: dict[int, Any]) -> None:
    """Replaces objects by their ids in all modules, which may have imported them by name."""
    openers = numpy_file_openers()
    if (opener := replacements.get(id(openers.get(None)))) is not None:
        openers[None] = opener
    for variables in map(variables_of, list(sys.modules.values())):
        if variables is globals():
            continue
        for name in list(variables) if is_users_module(variables) else _NAMES_IN_LIBRARIES:
            if (replacement := replacements.get(id(variables.get(name)))) is not None:
                variables[name] = replacement


def is_users_module(variables: dict[str, Any]) -> bool:
    """True if the module with these variables is not installed."""
    path = variables.get("__file__")
    if not isinstance(path, str) or str(variables.get("__name__")).partition(".")[0] == "starling":
        return False
    return not path.startswith((sys.prefix + os.sep, sys.base_prefix + os.sep)) and "-packages" not in path
