"""The functions through which the client's methods start computations and wait for them.

These are functions, and not context managers: Ctrl-C can skip the exit of a `with` statement, but not a `finally` whose
first call is into C. Calls made inside a task are not computations, and have no progress bar.
"""

from __future__ import annotations

import contextlib
import functools
import traceback
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, TypeVar, cast

from starling._computations.bar import Bar
from starling._computations.call_site import CallSite, find_call_site
from starling._computations.log import ComputationLog
from starling._computations.records import Kind
from starling._computations.repeated_reads import FileFinder
from starling._core import computation_context as context
from starling._core import seen_failures, task_context
from starling._core.channel import Channel
from starling._core.client_base import ClientBase
from starling._core.session import Session
from starling._core.task import Task

_Function = TypeVar("_Function", bound=Callable[..., Any])
_T = TypeVar("_T")


def run_computation(
    session: Session, kind: Kind, call: Callable[[], _T], is_blocking: bool = False, site: CallSite | None = None
) -> _T:
    """Runs `call` as a new computation, unless it is nested in a running computation.

    If `is_blocking` is true, the computation ends with the call. Otherwise it ends with the tasks that are passed to
    :func:`set_results`. `site` is needed for a call that has moved to another thread, whose stack lacks the user's
    frames.
    """
    __tracebackhide__ = True
    outer = context.computation.get()
    is_part = outer is not None and outer.log is session.computations and outer.ended_at is None
    if is_part or task_context.current_slot() is not None or session.deferrals.current() is not None:
        return call()
    log = ComputationLog.of(session)
    computation = log.create(kind, site or find_call_site(), is_blocking)
    bar = Bar(computation) if is_blocking and not _has_bar() else None
    try:
        context.computation.set(computation)
        if bar is not None:
            context.bar.set(bar)
        log.add(computation)
        result = call()
        if computation.results:
            with session._lock:
                computation.follow(computation.results)
        computation.note_return()
        return result
    except BaseException as error:
        computation.note_raise(error)
        context.computation.set(outer)
        seen_failures.note_raised(error, computation.handled_failure)
        _drop_frames_of_wait(error)
        raise
    finally:
        # Ctrl-C may land after any call, so the most important steps come first. A stale bar or computation is ignored.
        find_files, computation.find_files, computation.results = computation.find_files, None, None
        computation.is_in_call, computation.handled_failure = False, None
        context.computation.set(outer)
        if bar is not None:
            context.bar.set(None)
            bar.close(find_files)


def starts_computation(kind: Kind, returns_futures: bool = False) -> Callable[[_Function], _Function]:
    """Makes each call of a non-blocking function, whose first argument is a client, a computation.

    The function must call :func:`set_results`, unless `returns_futures` says that it returns a list of futures.
    """

    def decorate(function: _Function) -> _Function:
        @functools.wraps(function)
        def call(client: ClientBase, /, *args: Any, **kwargs: Any) -> Any:
            def submit() -> Any:
                result = function(client, *args, **kwargs)
                if returns_futures:
                    set_results(client._session, [future._task for future in result])
                return result

            return run_computation(client._session, kind, submit)

        return cast(_Function, call)

    return decorate


def set_results(session: Session, tasks: Sequence[Task]) -> None:
    """Sets the tasks with which the current computation ends. The last call wins, so nested calls may set them too."""
    computation = context.computation.get()
    if computation is not None and computation.log is session.computations and computation.results is not None:
        computation.results = tasks


def note_inputs(tasks: Iterable[Task]) -> None:
    """Records existing tasks that the current computation needs, so that its bar also counts their progress."""
    if (computation := context.computation.get()) is not None:
        computation.note_inputs(tasks)


def set_file_finder(find_files: FileFinder) -> None:
    """Tells the current computation how to find the files that it parses. The first call wins."""
    computation = context.computation.get()
    if computation is not None and computation.is_blocking and computation.find_files is None:
        computation.find_files = find_files


@contextlib.contextmanager
def earlier_stage() -> Iterator[None]:
    """Hides the time left within the block, since later tasks depend on what it waits for."""
    if (computation := context.computation.get()) is None:
        yield
        return
    computation.earlier_stages += 1
    try:
        yield
    finally:
        computation.earlier_stages -= 1


def wait_with_bar(tasks: Iterable[Task], wait: Callable[[], _T]) -> _T:
    """Calls a function that waits for these tasks. If that takes long, it shows their progress."""
    __tracebackhide__ = True
    if _has_bar() or task_context.current_slot() is not None:
        return wait()
    bar = Bar(None, tasks)
    try:
        context.bar.set(bar)
        return wait()
    except KeyboardInterrupt as interrupt:
        _drop_frames_of_wait(interrupt)
        raise
    finally:
        context.bar.set(None)
        bar.close()


def _drop_frames_of_wait(error: BaseException) -> None:
    """Shortens the traceback of a Ctrl-C that has interrupted a wait for the cluster.

    That wait has a dozen frames that tell the user nothing. Other tracebacks are kept, since they show what was slow.
    """
    if not isinstance(error, KeyboardInterrupt) or (entry := error.__traceback__) is None:
        return
    if any(frame.f_code is Channel.wait_for.__code__ for frame, _ in traceback.walk_tb(entry)):
        entry.tb_next = None


def _has_bar() -> bool:
    return (bar := context.bar.get()) is not None and bar.is_active


def publish_last(session: Session) -> None:
    """Publishes the final state of the session's computations. The client calls this before it closes."""
    if session.computations is not None:
        session.computations.monitor.publish_last()
