"""`Client` methods for Dask collections. Dask is imported lazily, on first use."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, cast

from starling._client.methods.results import ResultMethods
from starling._core.event_loop import awaitable

if TYPE_CHECKING:
    from starling.client import Client


class CollectionMethods(ResultMethods):
    """A mixin of :class:`starling.Client`."""

    @awaitable
    def get(self, dsk: Any, keys: Any, **options: Any) -> Any:
        """Computes tasks of a Dask graph. Dask calls this for `scheduler=client`.

        Parameters
        ----------
        dsk
            The graph.
        keys
            A key, or nested lists of keys. The results have the same structure.
        **options
            The task options of :meth:`compute`, and `sync=False` to return futures.

        Examples
        --------
        >>> client.get({"x": 2, "y": (pow, "x", 3)}, "y")
        8
        """
        from starling import dask

        return dask.get(cast("Client", self), dsk, keys, **options)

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
            `workers`, `resources`, `retries`, `priority`, `allow_other_workers` and `task_timeout`, as for
            :meth:`submit`. `actors` is true, or a list of the delayed objects to run as actors. With `traverse=False`,
            nested lists and dicts are not searched for collections.

        Examples
        --------
        >>> import dask
        >>> client.compute(dask.delayed(sum)([1, 2, 3])).result()
        6
        """
        from starling import dask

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
