"""`Client` methods for Dask collections. Dask is imported lazily, on first use."""

from __future__ import annotations

import functools
from collections.abc import Generator
from typing import TYPE_CHECKING, Any, cast

from starling._client.methods.results import ResultMethods
from starling._computations.call_site import find_call_site
from starling._computations.entry_points import run_computation
from starling._core import event_loop
from starling._core.scopes import Scope
from starling._core.task import Task
from starling._protocol.call_format import StandIn

if TYPE_CHECKING:
    from starling.client import Client


class _FutureList(list[Any]):
    """The futures of `get(sync=False)` for an asynchronous client. Awaiting the list is optional."""

    def __await__(self) -> Generator[Any, None, list[Any]]:
        yield from ()
        return list(self)


class CollectionMethods(ResultMethods):
    """A mixin of :class:`starling.Client`."""

    def get(self, dsk: Any, keys: Any, *, sync: bool = True, asynchronous: bool | None = None, **options: Any) -> Any:
        """Computes tasks of a Dask graph. Dask calls this for `scheduler=client`.

        Parameters
        ----------
        dsk
            The graph.
        keys
            A key, or nested lists of keys. The results have the same structure.
        sync
            False to return futures. An asynchronous client returns an awaitable of them, except under
            `python -m starling`, where it returns them immediately, as Dask does.
        asynchronous
            True to return an awaitable of the results. The default is `client.asynchronous`.
        **options
            The task options of :meth:`compute`.

        Examples
        --------
        >>> client.get({"x": 2, "y": (pow, "x", 3)}, "y")
        8
        """
        from starling import dask

        call = functools.partial(dask.get, cast("Client", self), dsk, keys, sync=sync, **options)
        get = functools.partial(run_computation, self._session, "compute", call, sync, find_call_site())
        is_async = self.asynchronous if asynchronous is None else asynchronous
        if is_async and (sync or not StandIn.is_used):
            return event_loop.in_thread(get)
        with event_loop.blocking():
            result = get()
        return _FutureList(result) if is_async and type(result) is list else result

    def compute(self, collections: Any, sync: bool = False, optimize_graph: bool = True, **options: Any) -> Any:
        """Computes Dask collections, and returns a future for each.

        Parameters
        ----------
        collections
            A Dask array, bag, DataFrame or delayed object, or a list of them. Other values are returned unchanged.
        sync
            True to wait, and return the results.
        optimize_graph
            False to skip Dask's graph optimizations.
        **options
            `workers`, `resources`, `retries`, `priority`, `allow_other_workers`, `task_timeout` and `cores`, as for
            :meth:`submit`. `actors` is true, or a list of the delayed objects to run as actors. With `traverse=False`,
            nested lists and dicts are not searched for collections.

        Examples
        --------
        >>> import dask
        >>> client.compute(dask.delayed(sum)([1, 2, 3])).result()
        6
        """
        from starling import dask

        with Scope(self._session):
            futures = dask.compute(cast("Client", self), collections, optimize_graph, **options)
            return self.gather(futures) if sync else futures

    def persist(self, collections: Any, optimize_graph: bool = True, **options: Any) -> Any:
        """Computes Dask collections, and returns equivalent collections whose partitions stay on the workers.

        Parameters
        ----------
        collections
            A Dask array, bag, DataFrame or delayed object, or a list of them.
        optimize_graph, **options
            As for :meth:`compute`.

        Examples
        --------
        >>> import dask.bag
        >>> squares = client.persist(dask.bag.range(4, npartitions=2).map(lambda x: x * x))
        >>> squares.sum().compute(), squares.max().compute()
        (14, 9)
        """
        from starling import dask

        return dask.persist(cast("Client", self), collections, optimize_graph, **options)

    def _submit_unlisted(self, expression: Any) -> list[list[Task]]:
        """Submits an optimized sequence of expressions, and returns the tasks of each. It waits for no task, and later
        graphs do not reuse these."""
        from starling import dask

        return dask.submit_unlisted(cast("Client", self), expression)

    def normalize_collection(self, collection: Any) -> Any:
        """Returns an equivalent collection whose graph has this client's futures in place of their tasks.

        The new collection keeps those results alive. :meth:`compute` and :meth:`persist` use existing futures anyway.

        Parameters
        ----------
        collection
            A Dask array, bag or delayed object. A DataFrame is returned unchanged.

        Examples
        --------
        >>> import dask
        >>> total = dask.delayed(sum, pure=True)([1, 2])
        >>> persisted = client.persist(total)
        >>> len(futures_of(client.normalize_collection(total + 1)))
        1
        """
        from starling import dask

        return dask.normalize(cast("Client", self), collection)
