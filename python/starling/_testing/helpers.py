"""Helpers for tests that need no cluster: polling, logs, subprocesses and expected exceptions."""

from __future__ import annotations

import asyncio
import contextlib
import io
import logging
import os
import signal
import subprocess
import sys
import sysconfig
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any
from unittest import mock


def _poll(predicate: Callable[[], object], timeout: float, fail_func: Callable[[], object] | None) -> Iterator[None]:
    """Yields until the predicate holds, and fails the test after the timeout."""
    import pytest

    end = time.monotonic() + timeout
    while not predicate():
        if time.monotonic() > end:
            if fail_func is not None:
                fail_func()
            pytest.fail(f"the condition is still false after {timeout} s")
        yield


def poll_for(
    predicate: Callable[[], object],
    timeout: float = 15,
    fail_func: Callable[[], object] | None = None,
    period: float = 0.05,
) -> None:
    """Waits until the predicate holds. After the timeout, it calls `fail_func` and fails the test."""
    for _ in _poll(predicate, timeout, fail_func):
        time.sleep(period)


async def async_poll_for(
    predicate: Callable[[], object],
    timeout: float = 15,
    fail_func: Callable[[], object] | None = None,
    period: float = 0.05,
) -> None:
    """Like :func:`poll_for`, without blocking the event loop."""
    for _ in _poll(predicate, timeout, fail_func):
        await asyncio.sleep(period)


@contextlib.contextmanager
def captured_logger(
    logger: str | logging.Logger, level: int = logging.INFO, propagate: bool | None = None
) -> Iterator[io.StringIO]:
    """Writes a logger's messages to the buffer that it yields, in place of the logger's handlers."""
    logger = logging.getLogger(logger) if isinstance(logger, str) else logger
    previous, buffer = (logger.handlers, logger.propagate, logger.level), io.StringIO()
    logger.handlers = [logging.StreamHandler(buffer)]
    logger.propagate = logger.propagate if propagate is None else propagate
    logger.setLevel(level)
    try:
        yield buffer
    finally:
        logger.handlers, logger.propagate, level = previous
        logger.setLevel(level)


@contextlib.contextmanager
def captured_handler(handler: logging.StreamHandler[Any]) -> Iterator[io.StringIO]:
    """Redirects a handler to the buffer that it yields."""
    buffer = io.StringIO()
    previous = handler.setStream(buffer)
    try:
        yield buffer
    finally:
        handler.setStream(previous)


@contextlib.contextmanager
def save_sys_modules() -> Iterator[None]:
    """Undoes what the block adds to `sys.path`, and unloads the modules that it has imported from there."""
    path, modules = list(sys.path), set(sys.modules)
    try:
        yield
    finally:
        added = tuple(os.path.join(entry, "") for entry in sys.path if entry not in path)
        sys.path[:] = [entry for entry in sys.path if entry in path]
        for name in sys.modules.keys() - modules:
            if str(getattr(sys.modules[name], "__file__", "")).startswith(added):
                del sys.modules[name]


def nodebug(func: Callable[..., Any]) -> Callable[..., Any]:
    """A decorator for a test that is too slow in asyncio's debug mode."""
    return mock.patch.dict(os.environ, PYTHONASYNCIODEBUG="")(func)


@contextlib.contextmanager
def raises_with_cause(expected_exception: Any, match: str | None, *causes: Any) -> Iterator[None]:
    """Like `pytest.raises`. Each further pair of a class and a pattern describes the next `__cause__`."""
    import pytest

    with pytest.raises(expected_exception, match=match) as raised:
        yield
    error = raised.value
    for kind, pattern in zip(causes[::2], causes[1::2], strict=True):
        if (error := error.__cause__) is None:
            pytest.fail(f"the chain of causes ends before {kind}")
        with pytest.raises(kind, match=pattern):
            raise error


@contextlib.contextmanager
def popen(
    args: Sequence[Any],
    capture_output: bool = False,
    terminate_timeout: float = 10,
    kill_timeout: float = 5,
    **kwargs: Any,
) -> Iterator[subprocess.Popen[Any]]:
    """Runs a program during the block, then interrupts it, and kills it if it does not exit.

    A relative name means a script of this Python environment. `dask scheduler`, `dask worker` and Python programs run
    on Starling too. With `capture_output`, both streams go to `stdout` of the process, and what the test has not read
    is printed at the end.
    """
    match [os.fspath(argument) for argument in args]:
        case ["dask", "scheduler" | "worker" as role, *rest] | [_, "-m", "dask", "scheduler" | "worker" as role, *rest]:
            command = [sys.executable, "-m", "starling", role, *rest]
        case [sys.executable, first, *rest] if first in ("-c", "-m") or not first.startswith("-"):
            command = [sys.executable, "-m", "starling", first, *rest]
        case _:
            command = [os.path.join(sysconfig.get_path("scripts"), args[0]), *args[1:]]
    pipes: dict[str, Any] = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT} if capture_output else {}
    with subprocess.Popen(command, **kwargs | pipes) as process:
        try:
            yield process
        finally:
            process.send_signal(signal.SIGINT)
            try:
                process.communicate(timeout=terminate_timeout)
            finally:
                process.kill()
                for output in filter(None, process.communicate(timeout=kill_timeout)):
                    print(output.decode(errors="replace") if isinstance(output, bytes) else output)
