"""The client's methods that call a function on every worker."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterable
from typing import Any

from starling._client import everywhere
from starling._core.client_base import ClientBase
from starling._core.event_loop import awaitable


class RunMethods(ClientBase):
    """A part of :class:`starling.Client`."""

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
        """Runs `function(*args, **kwargs)` on each worker, at once, even if all its slots are busy.

        A worker has several processes. One of them gives the result. If the call returns there, the idle processes
        repeat it at once, and busy and new ones before their next task, until :meth:`restart`. So tasks see what it has
        set up. For workers that join later, see :meth:`register_worker_callbacks`. For a call that must not be
        repeated, see :meth:`run_once`.

        Parameters
        ----------
        function, *args, **kwargs
            The call. A parameter named `dask_worker` gets the :class:`Worker`.
        workers
            Names or addresses. The default is all workers with this version of Python.
        wait
            False to return `None` at once.
        nanny
            Workers have no nannies, so with true the call runs in their processes all the same, with a warning.
        on_error
            `"raise"` the first exception, `"return"` exceptions as results, or `"ignore"` these workers.

        Returns
        -------
        dict
            The results by the workers' addresses, or by the entries of `workers`.

        Examples
        --------
        >>> client.run(lambda dask_worker: dask_worker.nthreads)
        {'tcp://...': 1, 'tcp://...': 1}
        """
        if on_error not in ("raise", "return", "ignore"):
            raise ValueError(f"on_error is {on_error!r}: give 'raise', 'return' or 'ignore'")
        if nanny:
            warnings.warn("workers have no nannies: the call runs in the processes of their tasks", stacklevel=3)
        tasks = everywhere.start(self._session, everywhere.pickle_call(function, args, kwargs), workers, sets_up=True)
        return everywhere.results(self._session, tasks, on_error) if wait else everywhere.keep(tasks)

    @awaitable
    def run_once(
        self, function: Callable[..., Any], *args: Any, workers: Iterable[str] | None = None, **kwargs: Any
    ) -> dict[str, Any]:
        """As :meth:`run`, but in only one process of each worker: for a call that deletes files, say.

        Parameters
        ----------
        function, *args, **kwargs
            The call. A parameter named `dask_worker` gets the :class:`Worker`.
        workers
            Names or addresses. The default is all workers with this version of Python.

        Examples
        --------
        >>> client.run_once(lambda dask_worker: Path(dask_worker.local_directory, "cache").mkdir())
        {'tcp://...': None, 'tcp://...': None}
        """
        call = everywhere.pickle_call(function, args, kwargs)
        return everywhere.results(self._session, everywhere.start(self._session, call, workers))
