"""A backend for joblib, which scikit-learn and others use. Importing this module registers it:

>>> import joblib, starling.joblib
>>> with joblib.parallel_config(backend="starling"):
...     joblib.Parallel()(joblib.delayed(abs)(x) for x in range(-3, 0))
[3, 2, 1]
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import joblib

from starling._core import event_loop
from starling._dask_compat.joblib_backends import AutoBatchingMixin, ParallelBackendBase
from starling.client import Client, get_client
from starling.future import Future


class StarlingBackend(AutoBatchingMixin, ParallelBackendBase):  # type: ignore[misc]
    """Runs joblib calls on the cluster of the given client, by default the one from :func:`starling.get_client`."""

    supports_retrieve_callback = True
    default_n_jobs = -1

    def __init__(self, client: Client | None = None, **options: Any) -> None:
        super().__init__(**options)
        self._client = client or get_client()
        self._futures: set[Future] = set()

    def effective_n_jobs(self, n_jobs: int | None) -> int:
        """The number of concurrent calls: the cluster's thread count, unless `n_jobs` is 1."""
        if n_jobs == 0:
            raise ValueError("n_jobs is 0: give -1 for the whole cluster")
        with event_loop.blocking():
            return 1 if n_jobs == 1 else max(1, sum(self._client.nthreads().values()))

    def submit(self, func: Callable[[], Any], callback: Callable[[Future], Any] | None = None) -> Future:
        """Runs a batch of calls."""
        future = self._client.submit(func, pure=False)
        self._futures.add(future)
        if callback is not None:
            future.add_done_callback(callback)
        return future

    apply_async = submit
    """The name that joblib calls up to version 1.4."""

    def retrieve_result_callback(self, out: Future) -> Any:
        """The results of a completed batch."""
        self._futures.discard(out)
        return out._load()

    def abort_everything(self, ensure_ready: bool = True) -> None:
        """Cancels the pending batches."""
        self._client.cancel(list(self._futures), asynchronous=False)
        self._futures.clear()


joblib.register_parallel_backend("starling", StarlingBackend)
