"""Runs the plugins of a worker process. Clusters store pickled calls of `install` and `uninstall`, so do not rename
them."""

from __future__ import annotations

import atexit
import contextlib
import dataclasses
import fcntl
import inspect
import json
import logging
import os
import threading
import time
import types
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final

from starling import errors
from starling._code import importer
from starling._core import event_loop, thread_context
from starling._protocol import main_thread, serialization
from starling._protocol.task_keys import TaskKeys
from starling._protocol.wire import Buffer
from starling.plugins import _executions, _file_hooks
from starling.plugins._file_guard import NO_FILES
from starling.plugins.base import Nanny, is_kind, observes_tasks

_logger: Final = logging.getLogger("starling.worker")

observers: Final[list[Any]] = []
"""The plugins in this process that have a `transition`."""
_DESCRIPTION_PREFIX: Final = b"starling.registration"
_REPETITION_ERROR: Final = ".repetition-error"


@dataclasses.dataclass
class _Registration:
    name: str
    id: str
    worker: Any
    pieces: Sequence[Buffer]
    """The pickled plugin, until it is set up."""
    protected_since: float
    """On a worker that has joined later, the time of the registration. Tasks may have written files since."""
    modules: contextlib.ExitStack = dataclasses.field(default_factory=contextlib.ExitStack)
    """Releases the sent modules of the plugin."""
    error: Exception | None = None
    numbered_steps: int = 0


class PluginState:
    """The plugins that one worker has in this process."""

    def __init__(self) -> None:
        self.plugins: dict[str, Any] = {}
        """The plugins that are set up, by name."""
        self.observers: list[Any] = []
        """The subset that defines `transition`."""
        self.tasks: dict[Any, types.SimpleNamespace] = {}
        """The running tasks that these observe, by key."""
        self.registrations: dict[str, _Registration] = {}
        """By id."""
        self.current: _Registration | None = None
        """The registration whose `setup` or `teardown` is running, or ran last."""


_process_state: Final = PluginState()
_observers_lock: Final = threading.Lock()


def state_of(worker_id: str | None = None) -> PluginState:
    """The plugin state of the given worker, or by default of the current one."""
    worker = thread_context.worker.get() if worker_id is None else thread_context.workers.get(worker_id)
    return _process_state if worker is None else worker.plugins


def describe_registration(worker_ids: Iterable[str]) -> bytes:
    """The last of the pieces for :func:`install`, which the pickle of the plugin ignores."""
    return _DESCRIPTION_PREFIX + json.dumps({"time": time.time(), "workers": list(worker_ids)}).encode()


def _protected_since(pieces: Sequence[Buffer], worker: Any) -> float:
    # A client of release 0.5 does not describe its registrations.
    if not isinstance(last := pieces[-1], bytes) or not last.startswith(_DESCRIPTION_PREFIX):
        return NO_FILES
    described = json.loads(last.removeprefix(_DESCRIPTION_PREFIX))
    return NO_FILES if worker.id in described["workers"] else float(described["time"])


def install(name: str, id: str, pieces: Sequence[Buffer], dask_worker: Any) -> None:
    """Sets up a plugin, and then retries those that failed with an `ImportError`, which this one may have fixed.

    The error is that of the tasks which need the plugin. The node repeats the call to learn whether it still stands.
    """
    if (state := state_of()) is _process_state:
        atexit.unregister(tear_all_down)
        atexit.register(tear_all_down)
    if (registration := state.registrations.get(id)) is None:
        since = _protected_since(pieces, dask_worker)
        registration = state.registrations[id] = _Registration(name, id, dask_worker, pieces, since)
        registration.modules.callback(importer.retain())
        has_succeeded = _set_up(registration)
        registration.modules.callback(importer.share_set_up(name))
        while has_succeeded:
            has_succeeded = any(_set_up(it) for it in state.registrations.values() if isinstance(it.error, ImportError))
    if (error := registration.error) is not None:
        problem = f"the setup of the plugin {name!r} has failed on {dask_worker.name} ({type(error).__name__}: {error})"
        raise errors.StarlingError(_explain_failure(registration, problem)) from error


def _explain_failure(registration: _Registration, problem: str) -> str:
    """Adds advice if the setup has succeeded in another process, and leaves that text for :func:`check`."""
    # The worker may have no writable folder.
    with contextlib.suppress(OSError):
        folder = _executions.folder_of(registration.worker, registration.id)
        if _executions.has_succeeded(folder):
            problem += (
                ". Each process of a worker repeats it, so pass what can be done only once to a NannyPlugin, or to "
                "client.run_once"
            )
            with open(os.path.join(folder, _REPETITION_ERROR), "w", errors="replace") as file:
                file.write(problem)
    return problem


def uninstall(id: str) -> None:
    """Tears a plugin down, if it was set up."""
    state = state_of()
    registration = state.current = state.registrations.pop(id, None)
    if registration is None:
        return
    # From now on, `check` reports the teardown.
    registration.error = None
    if registration.name in state.plugins:
        plugin = state.plugins.pop(registration.name)
        _update_observers()
        try:
            _call(plugin, "teardown", registration.worker)
        except Exception as error:
            registration.error = error
            _logger.exception("the teardown of the plugin %r has failed", registration.name)
    registration.modules.close()


def check(id: str) -> bool:
    """Raises the exception of a plugin's `setup`, or of the `teardown` that has just run, or that of a repetition
    of the `setup` in another process. Returns false if this process does not have the plugin."""
    state = state_of()
    registration = state.registrations.get(id, state.current)
    if id in state.registrations and (problem := _repetition_error(state.registrations[id])):
        raise errors.StarlingError(problem)
    if registration is not None and registration.id == id and registration.error is not None:
        raise registration.error
    return id in state.registrations


def _repetition_error(registration: _Registration) -> str | None:
    with contextlib.suppress(OSError):
        folder = _executions.folder_of(registration.worker, registration.id)
        with open(os.path.join(folder, _REPETITION_ERROR)) as file:
            return file.read()
    return None


def _set_up(registration: _Registration) -> bool:
    from starling._code import outdated_forks

    state = state_of()
    state.current, registration.numbered_steps = registration, 0
    try:
        with _executions.executing(registration.worker, registration.id, registration.protected_since):
            plugin = state.plugins[registration.name] = serialization.loads(registration.pieces)
            with outdated_forks.SetUpWatch():
                _call(plugin, "setup", registration.worker)
    except (Exception, SystemExit) as error:
        state.plugins.pop(registration.name, None)
        if registration.error is None:
            _logger.exception("the setup of the plugin %r has failed", registration.name)
        registration.error = error if isinstance(error, Exception) else RuntimeError(f"the setup raised {error!r}")
        return False
    registration.pieces, registration.error = (), None
    _update_observers()
    return True


def _call(plugin: Any, method_name: str, worker: Any) -> None:
    method = getattr(plugin, method_name, None)
    if method is None:
        return

    def call_with_nanny() -> dict[str, str]:
        nanny = Nanny(worker)
        wait_for(method(nanny))
        return {name: str(value) for name, value in nanny.env.items()}

    if not is_kind(plugin, "NannyPlugin"):
        wait_for(method(worker))
    elif thread_context.worker.get() is None:
        # As in Dask, a threaded worker has no nanny. Its environment belongs to the main program.
        os.environ.update(once_per_worker(method_name, call_with_nanny))


def tear_all_down() -> None:
    """Tears down the plugins when the current worker, or one of its processes, exits."""
    state = state_of()
    for registration in reversed(list(state.registrations.values())):
        # The worker's other processes still depend on what a nanny plugin set up.
        if not is_kind(state.plugins.get(registration.name), "NannyPlugin"):
            uninstall(registration.id)


def _update_observers() -> None:
    state = state_of()
    state.observers = list(filter(observes_tasks, state.plugins.values()))
    with _observers_lock:
        states = [_process_state, *(worker.plugins for worker in list(thread_context.workers.values()))]
        observers[:] = [observer for each in states for observer in each.observers]
    TaskKeys.are_sent = bool(_process_state.observers)


def wait_for(result: Any) -> None:
    """Awaits a result if it is awaitable. The loop, and any tasks started on it, keep running afterwards."""
    if inspect.isawaitable(result):
        event_loop.run_on(event_loop.shared_loop(), lambda: result)


def number_step(step: str) -> str:
    """Returns a unique name for a step that a plugin may run several times. The sequence is the same in each
    process."""
    if (current := state_of().current) is None:
        return step
    current.numbered_steps += 1
    return f"{step}-{current.numbered_steps}"


def once_per_worker(step: str, action: Callable[[], Any]) -> Any:
    """Runs a step of the current plugin, unless another process of the worker has. Its result is kept as JSON."""
    if (current := state_of().current) is None:
        return action()
    with (
        _file_hooks.unguarded(),
        open(os.path.join(_executions.folder_of(current.worker, current.id), step), "a+") as file,
    ):
        fcntl.lockf(file, fcntl.LOCK_EX)
        file.seek(0)
        if not (result := file.read()):
            file.write(result := json.dumps(action()))
        return json.loads(result)


@contextlib.contextmanager
def observed(key: Any) -> Iterator[None]:
    """Reports the state transitions of the task that runs within the block to the plugins."""
    tasks = state_of().tasks
    task = tasks[key] = types.SimpleNamespace(key=key, state="released", exception=None, traceback=None)
    try:
        for state in ("waiting", "ready", "executing"):
            _transition(task, state)
        yield
    except BaseException as error:
        task.exception, task.traceback = error, error.__traceback__
        _transition(task, "error")
        raise
    else:
        _transition(task, "memory")
    finally:
        tasks.pop(key, None)


def _transition(task: types.SimpleNamespace, finish: str) -> None:
    start, task.state = task.state, finish
    for plugin in state_of().observers:
        try:
            main_thread.on_main(plugin.transition)(task.key, start, finish)
        except Exception:
            _logger.exception("the transition of the plugin %s has failed", type(plugin).__qualname__)
