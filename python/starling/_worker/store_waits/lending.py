"""Lends the main thread to the task that has the turn, for one call at a time.

Signals, SQLite connections, thread-local objects and `numpy.seterr` tie the user's code to that thread.
"""

from __future__ import annotations

import contextvars
import dataclasses
import functools
import sys
import threading
from collections.abc import Callable
from typing import Any, NoReturn

from starling._core import task_context
from starling._dask_compat import waiting_calls
from starling._protocol import main_thread
from starling._worker.call_threads import CallThreads
from starling._worker.store_waits import borrowed_results
from starling.errors import FutureCancelledError


@dataclasses.dataclass(eq=False)
class _Loan:
    """One call that runs on the main thread for a task.

    The lists are emptied on use, since a result is sent without a copy only if nothing else refers to it.
    """

    thread: int
    calls: list[Callable[[], object]]
    variables: dict[contextvars.ContextVar[Any], object]
    """First the task's, and after the call the main thread's."""
    pending: threading.Lock = dataclasses.field(default_factory=threading.Lock)
    results: list[object] = dataclasses.field(default_factory=list)
    errors: list[BaseException] = dataclasses.field(default_factory=list)
    numpy_errors: dict[str, object] | None = None
    is_cancelled: bool = False


class Lender:
    """`exit_child` ends a forked process that has returned from a call."""

    def __init__(self, threads: CallThreads, exit_child: Callable[[BaseException], NoReturn]) -> None:
        self._threads = threads
        self._exit_child = exit_child
        self._lock = threading.Lock()
        self._loans: dict[int, _Loan] = {}
        self.thread = threading.main_thread().ident or 0
        self.borrower: int | None = None

    def bind(self, function: Callable[..., Any]) -> Callable[..., Any]:
        return functools.partial(self._call, function) if self._may_borrow() else function

    def route(self, function: Callable[..., Any]) -> Callable[..., Any]:
        return waiting_calls.route(function, self.bind, self._bind_step) if self._may_borrow() else function

    def route_step(self, function: Callable[..., Any]) -> Callable[..., Any]:
        return waiting_calls.route(function, self._bind_step, self._bind_step) if self._may_borrow() else function

    def interrupt(self, thread: int, raise_in: Callable[[int], None]) -> None:
        """Cancels the task of a thread, wherever it runs."""
        with self._lock:
            loan = self._loans.get(thread)
            if loan is None:
                raise_in(thread)
            elif not loan.is_cancelled:
                loan.is_cancelled = True
                if self.borrower == thread:
                    raise_in(self.thread)

    def _bind_step(self, function: Callable[..., Any]) -> Callable[..., Any]:
        return functools.partial(self._call, borrowed_results.call_step, function)

    def _may_borrow(self) -> bool:
        thread = threading.get_ident()
        if thread == self.thread or thread in task_context.paused_threads or task_context.is_forked:
            return False
        return thread in task_context.functions_by_thread

    def _call(self, function: Callable[..., Any], /, *args: object, **kwargs: object) -> object:
        variables = {variable: variable.get() for variable in main_thread.task_variables}
        loan = _Loan(threading.get_ident(), [lambda: function(*args, **kwargs)], variables)
        with self._lock:
            has_begun = self._begin(loan)
        if not has_begun:
            # The main thread's task waits for the cluster, perhaps for this task, or is cancelled and stuck.
            return function(*args, **kwargs)
        loan.pending.acquire()
        with self._lock:
            del self._loans[loan.thread]
        _adopt_settings(loan)
        if loan.is_cancelled:
            raise FutureCancelledError
        if loan.errors:
            raise loan.errors.pop()
        return loan.results.pop()

    def _begin(self, loan: _Loan) -> bool:
        """Needs the lock. An earlier interruption arrives on entry, and so leaves nothing half done."""
        loan.pending.acquire()
        if not self._threads.offer_to_main_thread(functools.partial(self._serve, loan)):
            return False
        self._loans[loan.thread] = loan
        return True

    def _serve(self, loan: _Loan) -> None:
        tokens = [variable.set(value) for variable, value in loan.variables.items()]
        try:
            try:
                self._set_borrower(loan.thread)
                if not loan.is_cancelled:
                    loan.results.append(loan.calls.pop()())
            finally:
                self._set_borrower(None)
                _take_interruption()
        except BaseException as error:
            # The loan's only interruption may have come in the block above.
            self.borrower = None
            loan.errors.append(error)
        if task_context.is_forked:
            self._exit_child(loan.errors[0] if loan.errors else SystemExit())
        _note_settings(loan)
        for token in tokens:
            token.var.reset(token)
        self._threads.mark_idle()
        loan.pending.release()

    def _set_borrower(self, thread: int | None) -> None:
        # In a forked child, nothing would release the lock.
        if not task_context.is_forked:
            with self._lock:
                self.borrower = thread


def _take_interruption() -> None:
    """Python raises a pending asynchronous exception when it enters a function."""


def _note_settings(loan: _Loan) -> None:
    loan.variables = dict(contextvars.copy_context())
    numpy = sys.modules.get("numpy")
    # NumPy 2 has no such function, and keeps these settings in the context.
    if numpy is not None and "geterrobj" in vars(numpy):
        loan.numpy_errors = numpy.geterr() | {"call": numpy.geterrcall()}


def _adopt_settings(loan: _Loan) -> None:
    """The known functions on the task's thread follow `numpy.seterr` too."""
    for variable, value in loan.variables.items():
        variable.set(value)
    if loan.numpy_errors is not None:
        sys.modules["numpy"].seterrcall(loan.numpy_errors.pop("call"))
        sys.modules["numpy"].seterr(**loan.numpy_errors)
