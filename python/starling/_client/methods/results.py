"""`Client` methods that list, gather, cancel and retry futures."""

from __future__ import annotations

from typing import Any

from starling._client import gathering
from starling._computations.records import Computation
from starling._core import event_loop
from starling._core.assignable import assignable_property
from starling._core.client_base import ClientBase
from starling._core.task import CANCELLED, ERROR
from starling.future import Future, futures_of


class ResultMethods(ClientBase):
    """A mixin of :class:`starling.Client`."""

    @assignable_property
    def futures(self) -> dict[Any, Future]:
        """This client's live futures, by key."""
        return {key: Future(task, self, key) for key, task in self._session.listed().items()}

    @event_loop.awaitable
    def computations(self, asynchronous: bool | None = None) -> list[Computation]:
        """Returns the last hundred computations, running or ended, with the latest last.

        Each outermost `compute`, `persist`, write, `sql` or `map` is one :class:`Computation`. Those within tasks are
        left out. The clients of one cluster object share this history.

        Parameters
        ----------
        asynchronous
            True to return an awaitable. The default is `client.asynchronous`.

        Examples
        --------
        >>> import dask
        >>> dask.delayed(sum)([1, 2]).compute(scheduler=client)
        3
        >>> last = client.computations()[-1]
        >>> last.kind, last.outcome
        ('compute', 'finished')
        """
        log = self._session.computations
        return [] if log is None else log.records()

    def futures_of(self, futures: Any) -> list[Future]:
        """Returns the futures contained in a value. See :func:`starling.futures_of`.

        Parameters
        ----------
        futures
            Futures or persisted collections, possibly nested in lists and dicts.

        Examples
        --------
        >>> len(client.futures_of({"parts": client.map(abs, [-1, -2])}))
        2
        """
        return futures_of(futures)

    def gather(
        self, futures: Any, errors: str = "raise", direct: bool | None = None, asynchronous: bool | None = None
    ) -> Any:
        """Waits for futures, and returns their results in the same structure.

        Parameters
        ----------
        futures
            A future, or arbitrarily nested lists, tuples, sets and dicts of futures.
        errors
            `"raise"` raises the exception of a failed future. With `"skip"`, failed futures are left out of the
            outermost list, and become `None` elsewhere.
        asynchronous
            True to return an awaitable. The default is `client.asynchronous`.
        direct
            Accepted for compatibility with Dask, and ignored.

        Examples
        --------
        >>> client.gather({"total": client.submit(sum, [1, 2])})
        {'total': 3}
        >>> client.gather(client.map(int, ["1", "two", "3"]), errors="skip")
        [1, 3]
        """
        if errors not in ("raise", "skip"):
            raise ValueError(f"errors is {errors!r}: pass 'raise' or 'skip'")
        if self.asynchronous if asynchronous is None else asynchronous:
            return gathering.gather_async(futures, skip_errors=errors == "skip")
        try:
            gathered = gathering.gather(futures, skip_errors=errors == "skip")
        finally:
            # A traceback that is kept must not keep them.
            del futures
        if isinstance(gathered, gathering.Raised):
            try:
                raise gathered.error
            finally:
                # Otherwise the exception would refer to itself through this frame.
                del gathered
        return gathered

    @event_loop.awaitable_eagerly
    def cancel(
        self,
        futures: Any,
        asynchronous: bool | None = None,
        force: bool = False,
        reason: str | None = None,
        msg: str | None = None,
    ) -> None:
        """Cancels tasks and their dependents. Does not wait.

        A running call of one of Dask's writers, such as that of `to_csv`, finishes its file. Any other call is killed.

        Parameters
        ----------
        futures
            Futures or persisted collections, possibly nested in lists and dicts.
        asynchronous
            True to return an awaitable. The default is `client.asynchronous`.
        force, reason, msg
            Accepted for compatibility with Dask, and ignored.

        Examples
        --------
        >>> future = client.submit(abs, -1, pure=False, resources={"gpu": 1})  # waits for a worker with a GPU
        >>> client.cancel(future)
        >>> future.status
        'cancelled'
        """
        self._session.cancel([future._task for future in futures_of(futures)])

    @event_loop.awaitable
    def stop_unneeded_calls(self) -> None:
        """Kills the running calls of this client's cancelled, dropped and failed computations. All results stay.

        Such a call belongs to a task that nothing needs any longer. It is left to finish, since it may be writing a
        file, and that file stays half written if you stop it. With `processes=False` it cannot be stopped.

        Examples
        --------
        >>> client.stop_unneeded_calls()
        """
        self._session.finishing.stop()

    @event_loop.awaitable_eagerly
    def retry(self, futures: Any, asynchronous: bool | None = None) -> None:
        """Retries failed tasks. Their futures are pending again when this returns.

        Parameters
        ----------
        futures
            Futures or persisted collections, possibly nested in lists and dicts.
        asynchronous
            True to return an awaitable. The default is `client.asynchronous`.

        Examples
        --------
        >>> path = Path("late.txt").absolute()
        >>> future = client.submit(path.read_text)
        >>> future.exception()
        FileNotFoundError(...)
        >>> path.touch()
        >>> client.retry(future)
        >>> future.result()
        ''
        """
        failed = [future._task for future in futures_of(futures) if future._task.status in (ERROR, CANCELLED)]
        self._session.retry(failed)
