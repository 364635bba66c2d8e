"""`Client` methods that call a function on every worker."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterable
from typing import Any

from starling._client import everywhere
from starling._core.client_base import ClientBase
from starling._core.event_loop import awaitable


class RunMethods(ClientBase):
    """A mixin of :class:`starling.Client`."""

    @awaitable
    def run(
        self,
        function: Callable[..., Any],
        *args: Any,
        workers: Iterable[str] | None = None,
        wait: bool = True,
        nanny: bool = False,
        on_error: str = "raise",
        **kwargs: Any,
    ) -> Any:
        """Runs `function(*args, **kwargs)` on each worker immediately, even if all its slots are busy.

        A worker has several processes, and one of them provides the result. If the call succeeds there, it is replayed
        in the others until :meth:`restart`: immediately in idle processes, and before the next task in busy and new
        ones. Tasks therefore see any state that the call sets up. A repetition never removes, replaces or truncates a
        file. If it fails, so does this method, or else this client's tasks in that process. For workers that join
        later, see :meth:`register_worker_callbacks`. For a call that must not be repeated, see :meth:`run_once`.

        Parameters
        ----------
        function, *args, **kwargs
            The function and its arguments. A parameter named `dask_worker` receives the :class:`Worker`.
        workers
            Worker names or addresses. The default is all workers with this version of Python.
        wait
            False to return `None` immediately.
        nanny
            Workers have no nannies, so true warns and still runs the call in the worker processes.
        on_error
            `"raise"` the first exception, `"return"` exceptions as results, or `"ignore"` these workers.

        Returns
        -------
        dict
            The results keyed by worker address, or by the entries of `workers` if given.

        Examples
        --------
        >>> client.run(lambda dask_worker: dask_worker.nthreads)
        {'tcp://...': 1, 'tcp://...': 1}
        """
        if on_error not in ("raise", "return", "ignore"):
            raise ValueError(f"on_error must be 'raise', 'return' or 'ignore', not {on_error!r}")
        if nanny:
            warnings.warn("workers have no nannies: the call runs in the processes of their tasks", stacklevel=3)
        self._journal().note_run()
        call = everywhere.pickle_call(function, args, kwargs)
        tasks = everywhere.start(self._session, call, workers, sets_up=True)
        self._session.code.note_run(function, call)
        return everywhere.results(self._session, tasks, on_error) if wait else everywhere.keep(tasks)

    @awaitable
    def run_once(
        self, function: Callable[..., Any], *args: Any, workers: Iterable[str] | None = None, **kwargs: Any
    ) -> dict[str, Any]:
        """Like :meth:`run`, but in only one process per worker, for calls with side effects such as starting a server.

        Parameters
        ----------
        function, *args, **kwargs
            The function and its arguments. A parameter named `dask_worker` receives the :class:`Worker`.
        workers
            Worker names or addresses. The default is all workers with this version of Python.

        Examples
        --------
        >>> client.run_once(lambda dask_worker: Path(dask_worker.local_directory, "cache").mkdir())
        {'tcp://...': None, 'tcp://...': None}
        """
        call = everywhere.pickle_call(function, args, kwargs)
        return everywhere.results(self._session, everywhere.start(self._session, call, workers))
