"""Small utilities that libraries import from `distributed`, mostly from `distributed.utils`."""

from __future__ import annotations

import contextlib
import enum
import functools
import html
import importlib
import inspect
import logging
import os
import pkgutil
import socket
import sys
import tempfile
import threading
import time
import uuid
import warnings
from collections.abc import Callable, Iterator
from pathlib import Path
from types import TracebackType
from typing import Any, Final

from starling._core import event_loop, open_clients, task_context
from starling._core.durations import seconds
from starling._core.task_context import functions_by_thread
from starling._protocol import main_thread, task_keys

LINUX: Final = sys.platform == "linux"
MACOS: Final = sys.platform == "darwin"
WINDOWS: Final = False


class _ThreadState(threading.local):
    """Emulates `distributed.utils.thread_state`. Libraries may set their own attributes on it."""

    @property
    def execution_state(self) -> dict[str, Any]:
        """Exists only on the thread of a task."""
        if main_thread.task_thread() not in functions_by_thread:
            raise AttributeError("no task runs on this thread, so it has no execution_state")
        return {"worker": task_context.get_worker()}

    @property
    def on_event_loop_thread(self) -> bool:
        return event_loop.this_thread.runs_loop

    def __getattr__(self, name: str) -> Any:
        """`key` exists only on the thread of a task."""
        if name == "key" and (key := task_keys.running_keys(main_thread.task_thread())[1]) is not None:
            return key
        raise AttributeError(f"thread_state has no attribute {name!r} on this thread")

    def __reduce__(self) -> str:
        # A function that is pickled by value may refer to it.
        return "thread_state"


thread_state: Final = _ThreadState()


class Status(str, enum.Enum):
    """The states of clusters and workers. Each member compares equal to the corresponding `status` string."""

    created = "created"
    starting = "starting"
    running = "running"
    paused = "paused"
    closing = "closing"
    closed = "closed"
    failed = "failed"
    # Only Dask's own servers have these states, but libraries compare with them.
    closing_gracefully = "closing_gracefully"
    dont_reply = "dont_reply"
    init = "init"
    stopped = "stopped"
    stopping = "stopping"
    undefined = "undefined"


def log_errors(func: Callable[..., Any] | None = None, /, *, pdb: bool = False, unroll_stack: int = 0) -> Any:
    """A context manager or decorator that logs an exception and re-raises it.

    `pdb` and `unroll_stack` are accepted for compatibility with Dask, and ignored.
    """
    return _ErrorLogger() if func is None else _ErrorLogger()(func)


class _ErrorLogger:
    def __init__(self, module: str | None = None) -> None:
        self._module = module

    def __enter__(self) -> None:
        return None

    def __exit__(self, kind: object, error: BaseException | None, traceback: TracebackType | None) -> None:
        if isinstance(error, Exception) and traceback is not None:
            module = self._module or traceback.tb_frame.f_globals.get("__name__")
            logging.getLogger(module).error("%s", error, exc_info=error)

    def __call__(self, function: Callable[..., Any]) -> Callable[..., Any]:
        logged = _ErrorLogger(getattr(function, "__module__", None))

        def call(*args: Any, **kwargs: Any) -> Any:
            with logged:
                return function(*args, **kwargs)

        async def call_async(*args: Any, **kwargs: Any) -> Any:
            with logged:
                return await function(*args, **kwargs)

        return functools.wraps(function)(call_async if inspect.iscoroutinefunction(function) else call)


def sync(
    loop: Any, func: Callable[..., Any], *args: Any, callback_timeout: float | str | None = None, **kwargs: Any
) -> Any:
    """As `Client.sync`, on a given loop of another thread."""
    call = functools.partial(func, *args, **kwargs)
    return event_loop.run_on(loop, functools.partial(event_loop.call_within, call, seconds(callback_timeout)))


@contextlib.contextmanager
def span(*tags: str) -> Iterator[str]:
    """A no-op that yields a new id, for compatibility with Dask. The dashboard groups tasks by function."""
    yield str(uuid.uuid4())


def check_dtype_support(meta_input: object) -> None:
    """Dask calls this for a `p2p` shuffle that is defined before a client exists. It runs as tasks, on any dtype."""


def import_term(name: str) -> Any:
    """The module, or member of a module, with this dotted name."""
    return pkgutil.resolve_name(":".join(name.rsplit(".", 1)))


def has_keyword(func: Callable[..., Any], keyword: str) -> bool:
    """True if the function has a parameter of this name."""
    return keyword in inspect.signature(func).parameters


@contextlib.contextmanager
def temp_default_client(c: Any) -> Iterator[None]:
    """Like `Client.as_current`, and also makes the client the default of other threads during the block."""
    previous = open_clients.default()
    open_clients.make_default(c)
    try:
        with c.as_current():
            yield
    finally:
        if previous is not None and open_clients.is_open(previous):
            open_clients.make_default(previous)


@contextlib.contextmanager
def tmp_text(filename: str, text: str) -> Iterator[str]:
    """Yields the path of a temporary file with this name and text."""
    with tempfile.TemporaryDirectory() as folder:
        Path(path := os.path.join(folder, filename)).write_text(text)
        yield path


def is_valid_xml(text: str) -> bool:
    """Returns true, or raises the parser's error."""
    from xml.etree import ElementTree

    return ElementTree.fromstring(text) is not None


def open_port(host: str = "") -> int:
    """A TCP port that was free a moment ago."""
    with socket.socket() as probe:
        probe.bind((host, 0))
        return int(probe.getsockname()[1])


def clean_exception(
    exception: BaseException | str | None, traceback: object = None, **kwargs: Any
) -> tuple[type, BaseException | None, TracebackType | None]:
    """The type, exception and traceback of a failure, such as the one that a progress bar is given."""
    error = Exception(exception) if isinstance(exception, str) else exception
    return type(error), error, traceback if isinstance(traceback, TracebackType) else None


def is_kernel() -> bool:
    """True in a Jupyter kernel."""
    shell = sys.modules["IPython"].get_ipython() if "IPython" in sys.modules else None
    return getattr(shell, "kernel", None) is not None


def nbytes(frame: Any) -> int:
    """The size of a buffer or an array."""
    return int(frame.nbytes) if hasattr(frame, "nbytes") else len(frame)


def safe_sizeof(obj: object, default_size: float = 1e6) -> int:
    """Dask's estimate of an object's size in bytes, or `default_size` if that fails."""
    sizeof = importlib.import_module("dask.sizeof").sizeof
    try:
        return int(sizeof(obj))
    except Exception:
        logging.getLogger("distributed.sizeof").warning("the size of a %s is unknown", type(obj), exc_info=True)
        return int(default_size)


@contextlib.contextmanager
def warn_on_duration(duration: Any, msg: str) -> Iterator[None]:
    """Warns if the block takes longer than `duration`. `{duration}` in the message stands for its seconds."""
    limit, start = seconds(duration) or 0, time.monotonic()
    yield
    if (elapsed := time.monotonic() - start) > limit:
        warnings.warn(msg.format(duration=elapsed), stacklevel=3)


class Log(str):
    """The lines of a log, which a notebook shows as preformatted text."""

    __slots__ = ()

    def _repr_html_(self) -> str:
        return f"<pre>{html.escape(self)}</pre>"


class Logs(dict[str, str]):
    """Logs by name, which a notebook shows as folded sections."""

    def _repr_html_(self) -> str:
        return "".join(
            f"<details><summary>{html.escape(str(name))}</summary>{Log(log)._repr_html_()}</details>"
            for name, log in self.items()
        )
