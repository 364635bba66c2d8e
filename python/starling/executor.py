"""A `concurrent.futures.Executor` backed by a client."""

from __future__ import annotations

import concurrent.futures
import functools
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from starling._core import seen_failures
from starling._core.seen_failures import SeenFailure
from starling.future import Future

if TYPE_CHECKING:
    from starling.client import Client

_OPTIONS: Final = {
    "allow_other_workers",
    "priority",
    "pure",
    "resources",
    "retries",
    "task_cores",
    "task_timeout",
    "workers",
}


class ClientExecutor(concurrent.futures.Executor):
    """An executor of `concurrent.futures` that runs calls on a cluster.

    Parameters
    ----------
    client
        A client of the cluster.
    **options
        `workers`, `resources`, `retries`, `priority`, `allow_other_workers`, `pure`, `task_timeout` and `task_cores`,
        as for :meth:`Client.submit`.

    Examples
    --------
    >>> executor = client.get_executor(pure=False)
    >>> executor.submit(pow, 2, 3).result()
    8
    >>> executor.shutdown()
    """

    def __init__(self, client: Client, **options: Any) -> None:
        options = {"task_cores" if name == "cores" else name: value for name, value in options.items()}
        if unknown := options.keys() - _OPTIONS:
            raise TypeError(f"unsupported arguments to ClientExecutor: {sorted(unknown)}; it takes {sorted(_OPTIONS)}")
        self._client, self._options = client, options
        self._pending: set[concurrent.futures.Future[Any]] = set()
        self._is_shut_down = False

    def submit(self, fn: Callable[..., Any], /, *args: Any, **kwargs: Any) -> concurrent.futures.Future[Any]:
        """Runs `fn(*args, **kwargs)`. The future can be cancelled until the task is done.

        Parameters
        ----------
        fn, *args, **kwargs
            The function and its arguments. Keyword arguments of :meth:`Client.submit` are treated as task options.
        """
        if self._is_shut_down:
            raise RuntimeError("cannot schedule new futures after shutdown")
        future = self._client.submit(fn, *args, **{**self._options, **kwargs})
        stdlib_future = _ExecutorFuture()
        self._pending.add(stdlib_future)
        stdlib_future.add_done_callback(functools.partial(self._on_done, future))
        future.add_done_callback(functools.partial(_copy_outcome, stdlib_future))
        return stdlib_future

    def _on_done(self, future: Future, stdlib_future: concurrent.futures.Future[Any]) -> None:
        self._pending.discard(stdlib_future)
        if stdlib_future.cancelled():
            self._client.cancel(future, asynchronous=False)
        future.release()

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Stops accepting new calls.

        Parameters
        ----------
        wait
            True to wait for the pending calls. False cancels them, as Dask's executor does.
        cancel_futures
            True to cancel them in any case.
        """
        self._is_shut_down = True
        pending = self._pending.copy()
        if cancel_futures or not wait:
            for stdlib_future in pending:
                stdlib_future.cancel()
        if wait:
            concurrent.futures.wait(pending)


class _ExecutorFuture(concurrent.futures.Future[Any]):
    """A future whose failure counts for `Client.debug` when the program asks for it, and not when it arrives."""

    failure: SeenFailure | None = None

    def result(self, timeout: float | None = None) -> Any:
        try:
            self.exception(timeout)
            return super().result()
        finally:
            # As in the base class, the exception must not refer to itself through this frame.
            del self

    def exception(self, timeout: float | None = None) -> BaseException | None:
        error = super().exception(timeout)
        if self.failure is not None:
            seen_failures.note(self.failure)
        return error


def _copy_outcome(stdlib_future: _ExecutorFuture, future: Future) -> None:
    if future.cancelled():
        stdlib_future.cancel()
    if stdlib_future.set_running_or_notify_cancel():
        if (failure := future._task.failure) is not None:
            raised = failure.exception(is_seen=False)
            stdlib_future.failure = future._task.as_seen_failure(raised).without_inputs()
            return stdlib_future.set_exception(raised)
        try:
            result = future._load()
        except BaseException as error:
            stdlib_future.set_exception(error)
        else:
            stdlib_future.set_result(result)
