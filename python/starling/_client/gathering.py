"""`Client.gather`: fetches the results of futures nested in lists, tuples, sets and dicts."""

from __future__ import annotations

import functools
import traceback
from collections import deque
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from starling._computations.entry_points import wait_with_bar
from starling._core import seen_failures
from starling._core.callbacks import wait_for_callback
from starling._core.deferral import Interrupted
from starling._core.event_loop import in_thread
from starling._core.task import ERROR, PENDING, Failure, Fetch, Task
from starling._protocol.pinned_results import UnpicklableResultError
from starling.future import Future, collect

_FETCHES_MAX: Final = 64
"""The maximum number of concurrent fetches. Each may hold a file descriptor."""


class Raised(NamedTuple):
    """The exception of a task, which the caller raises, so that the traceback is short."""

    error: BaseException


def tasks_of(futures: Any) -> list[Task]:
    """The distinct tasks behind the futures."""
    found: list[Future] = []
    collect(futures, found)
    return list(dict.fromkeys([future._task for future in found]))


def gather(futures: Any, skip_errors: bool) -> Any:
    """Waits for the results. Returns :class:`Raised` for the first task to fail, unless `skip_errors` is set."""
    tasks = tasks_of(futures)
    try:
        gathered = wait_with_bar(tasks, functools.partial(_gather, futures, tasks, skip_errors))
    except Interrupted:
        raise
    except BaseException as error:
        _let_calls_finish(tasks)
        # A prompt keeps the traceback, which must not keep futures that the user has dropped.
        traceback.clear_frames(error.__traceback__)
        del futures, tasks
        raise
    if isinstance(gathered, Failure):
        _let_calls_finish(tasks)
        # Only its task leads to the notes and to the call, and the caller may hold no future of that.
        gathered = Raised(gathered.exception())
    elif skip_errors:
        seen_failures.note_failed_among([task for task in tasks if task.status == ERROR])
    if tasks:
        tasks[0]._session.show_output()
    return gathered


def _let_calls_finish(tasks: list[Task]) -> None:
    """If the futures are dropped after this `gather` has raised, that is because of the error or the interrupt."""
    for session in {task._session for task in tasks}:
        session.finishing.mark_and_watch([task for task in tasks if task._session is session])


def _gather(futures: Any, tasks: list[Task], skip_errors: bool) -> Any:
    results: dict[Task, Any] = {}
    fetches: deque[tuple[Task, Fetch]] = deque()
    # The session's failure count when these tasks were last scanned for failures.
    failures = 0
    for task in tasks:
        while task.status == PENDING:
            has_new_failures = failures != (failures := task._session.failures)
            if (
                has_new_failures
                and not skip_errors
                and (failure := next((it.failure for it in tasks if it.failure), None))
            ):
                return failure
            task.wait_or_fail(failures)
        if task.failure is None:
            fetches.append((task, task.fetch()))
        elif not skip_errors:
            return task.failure
        if len(fetches) > _FETCHES_MAX:
            _load(*fetches.popleft(), results, skip_errors)
    for task, fetch in fetches:
        _load(task, fetch, results, skip_errors)
    if isinstance(futures, list) and len(results) < len(tasks):
        futures = [each for each in futures if not isinstance(each, Future) or each._task in results]
    return _substitute_results(futures, results)


def _load(task: Task, fetch: Fetch, results: dict[Task, Any], skip_errors: bool) -> None:
    try:
        results[task] = fetch.load(task._session)
    except UnpicklableResultError:
        if not skip_errors:
            raise


async def gather_async(futures: Any, skip_errors: bool) -> Any:
    """Awaits the results, and raises the first failure. Waiting for the tasks does not occupy a thread."""
    try:
        await _wait_until_done(futures, skip_errors)
        gathered = await in_thread(gather, futures, skip_errors)
    except BaseException as error:
        _let_calls_finish(tasks_of(futures))
        traceback.clear_frames(error.__traceback__)
        raise
    finally:
        # A prompt keeps the traceback, which must not keep futures that the user has dropped.
        del futures
    if isinstance(gathered, Raised):
        try:
            raise gathered.error
        finally:
            del gathered
    return gathered


async def _wait_until_done(futures: Any, skip_errors: bool) -> None:
    """Waits until :func:`gather` would not block on any task."""
    tasks = {task.number: task for task in tasks_of(futures)}

    def register(wake: Callable[[], None]) -> None:
        def count(number: int) -> None:
            task = tasks.pop(number, None)
            if task is not None and (not tasks or (task.failure is not None and not skip_errors)):
                wake()

        for number, task in list(tasks.items()):
            task.when_done(functools.partial(count, number))

    try:
        if tasks:
            await wait_for_callback(register)
    finally:
        # Callbacks stay registered on pending tasks, and must not keep all the other tasks alive.
        tasks.clear()


def _substitute_results(value: Any, results: Mapping[Task, Any]) -> Any:
    """Substitutes results for the futures in a nested value, and `None` for futures without a result."""
    if isinstance(value, Future):
        return results.get(value._task)
    kind = type(value)
    if kind in (list, tuple, set, frozenset):
        return kind([_substitute_results(each, results) for each in value])
    if kind is not dict and not tasks_of(value):
        return value
    if isinstance(value, dict):
        return {key: _substitute_results(each, results) for key, each in value.items()}
    return same_container(value, [_substitute_results(each, results) for each in value])


def same_container(container: Any, items: list[Any]) -> Any:
    """Packs the items into the same type of tuple, set or named tuple as `container`. Any other type gives a list."""
    if isinstance(container, tuple) and hasattr(container, "_make"):
        return container._make(items)
    return type(container)(items) if type(container) in (tuple, set, frozenset) else items
