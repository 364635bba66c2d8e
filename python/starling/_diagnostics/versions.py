"""The versions of Python and of the packages whose pickles go between a client and its workers."""

from __future__ import annotations

import contextlib
import functools
import platform
import sys
import time
import weakref
from collections.abc import Mapping
from typing import Any, Final

from starling import errors
from starling._core import plain_results
from starling._core.background_warnings import show_warning
from starling._core.callbacks import call_when_done
from starling._core.latch import Latch
from starling._core.rpc_request import RpcRequest
from starling._core.session import Session
from starling._core.task import PENDING, Task
from starling._core.task_options import _PRIORITY_MAX, _options
from starling._protocol import call_format, error_format, task_keys

PACKAGES: Final = ("cloudpickle", "dask", "numpy", "pandas", "pyarrow")
_PYTHON: Final = ".".join(platform.python_version_tuple()[:2])
_PAUSE_SECONDS: Final = 1.0
"""The shortest time between two polls of the workers, of which many may join at once."""
_POLL_INTERVAL_SECONDS: Final = 60.0
"""The polling interval, which catches a worker that replaced another without changing the count."""
_MIXED_POLL_INTERVAL_SECONDS: Final = 3.0
"""The polling interval while only some workers have this Python."""
_FIRST_COMPARISON_SECONDS: Final = 3.0
"""The longest time for which an error is delayed, so that a warning can explain it."""

_first_comparisons: Final[weakref.WeakKeyDictionary[Session, Latch]] = weakref.WeakKeyDictionary()
"""For each watched session, an event that is set once a worker has been compared."""

Versions = Mapping[str, str | None]


@functools.cache
def here(packages: tuple[str, ...] = PACKAGES) -> Versions:
    """The versions in this process's environment; `None` for a package that is missing. Imports none of them."""
    from importlib import metadata

    versions: dict[str, str | None] = {"python": platform.python_version(), **dict.fromkeys(packages)}
    for name in packages:
        with contextlib.suppress(metadata.PackageNotFoundError):
            versions[name] = metadata.version(name)
    return versions


def of_worker(task: Task) -> Versions:
    """Waits for a worker's result of :func:`here`."""
    versions = plain_results.load(task)
    if not isinstance(versions, dict) or not {*map(type, [*versions, *versions.values()])} <= {str, type(None)}:
        raise errors.StarlingError("a worker's answer is refused, since it is not a dict of versions")
    return versions


def differences(client_versions: Versions, worker_versions: Versions) -> str:
    """Describes the client's packages that a worker lacks or has in another version. Empty if there are none. The
    Python version is ignored, since it determines which workers get tasks at all."""
    return ", ".join(
        f"{name} is {version} here and {worker_versions.get(name) or 'missing'} there"
        for name, version in client_versions.items()
        if name != "python" and version is not None and worker_versions.get(name) != version
    )


def mismatch_message(worker: str, difference: str) -> str:
    """The message about a worker's :func:`differences`."""
    return f"the worker {worker} has other packages than this client ({difference}): install the same versions for both"


def has_same_python(worker: Mapping[str, Any]) -> bool:
    """True if a worker of `scheduler_info` has this process's Python version, and so can run its tasks."""
    return bool(worker["python"] == _PYTHON)


def python_mismatch_message(worker: Mapping[str, Any]) -> str:
    """The message for a worker with a different Python version, or none."""
    name = worker["name"].translate(error_format.CONTROL_ESCAPES)
    remedy = (
        f"start it with `--python PATH`, where PATH is a Python {_PYTHON} that has Starling ({sys.executable} here)"
    )
    if worker["python"] is None:
        return f"the worker {name} runs no Python: {remedy}"
    return (
        f"the worker {name} runs Python {worker['python']} and this client {_PYTHON}, so it gets none of its tasks: "
        f"{remedy}"
    )


def watch(session: Session) -> None:
    """Compares the packages of all current and future workers with this process's, until the session closes. Warns once
    per difference."""
    # Completed tasks are dropped, since their results would keep the cluster from scaling down to zero.
    version_tasks: dict[str, Task | None] = {}
    warned: set[str] = set()
    has_compared = _first_comparisons[session] = Latch()

    def warn(difference: str, message: str) -> None:
        if difference and difference not in warned:
            warned.add(difference)
            show_warning(message, errors.VersionMismatchWarning)

    def compare(worker: str, task: Task) -> None:
        try:
            difference = differences(here(), of_worker(task))
        except Exception:
            # The worker may have left. If it is faulty, the user's own tasks will show that.
            pass
        else:
            # A check that preceded the client's environment has seen the worker's own.
            if session.code.environment is None or task.code is not None:
                warn(difference, mismatch_message(worker, difference))
        finally:
            has_compared.set()

    while not session.is_over:
        with contextlib.suppress(errors.StarlingError):
            workers = session.rpc("workers")
            names = {worker["address"]: worker["name"] for worker in workers if has_same_python(worker)}
            for worker in workers:
                if worker["python"] is not None and not has_same_python(worker):
                    warn(worker["python"], python_mismatch_message(worker))
            session.cancel([task for address, task in version_tasks.items() if task and address not in names])
            version_tasks = {
                known_address: task if task and task.status == PENDING else None
                for known_address, task in version_tasks.items()
                if known_address in names
            }
            for address in names.keys() - version_tasks.keys():
                call = call_format.pickle_call(call_format.pickle_function(here), (), {})
                options = _options([address], None, None, _PRIORITY_MAX, False, task_keys.HIDDEN)
                task = version_tasks[address] = session.submit(task_keys.HIDDEN, call, options, is_listed=False)
                call_when_done(task, functools.partial(compare, names[address], task))
                del task
            session.no_python_reason = python_mismatch_message(workers[0]) if workers and not names else None
            if session.no_python_reason and session.has_submitted:
                warn("none", f"tasks wait, since no worker can run them: {session.no_python_reason}")
            elif names and len(names) < len(workers):
                # The last worker with this Python may leave, which does not end a wait for more.
                _wait_for_more(session, len(workers), _MIXED_POLL_INTERVAL_SECONDS)
            elif len(names) == len(workers) and not any(version_tasks.values()):
                _wait_for_more(session, len(workers), _POLL_INTERVAL_SECONDS)
        time.sleep(_PAUSE_SECONDS)


def wait_for_first_comparison(session: Session) -> None:
    """Call this before raising a task's exception. Tasks of another Dask release fail at once with obscure errors,
    which would end a script before :func:`watch` has warned. It waits at most once for a session."""
    if (has_compared := _first_comparisons.pop(session, None)) is not None:
        has_compared.wait(_FIRST_COMPARISON_SECONDS)


def _wait_for_more(session: Session, count: int, timeout: float) -> None:
    request = RpcRequest(session, "wait_for_workers", {"count": count + 1})
    try:
        request.send_and_wait(timeout)
    except TimeoutError:
        request.cancel()
