"""A backend for joblib, which scikit-learn and others use. Importing this module registers it:

>>> import joblib, starling.joblib
>>> with joblib.parallel_config(backend="starling"):
...     joblib.Parallel()(joblib.delayed(abs)(x) for x in range(-3, 0))
[3, 2, 1]

While a client is open, `backend="dask"` selects it too, without this import.
"""

from __future__ import annotations

import copy
import operator
import uuid
from collections.abc import Callable, Mapping
from typing import Any

import joblib

from starling._client.shared_arguments import SharedArguments
from starling._core import event_loop
from starling._dask_compat.joblib_backends import AutoBatchingMixin, ParallelBackendBase
from starling._protocol.call_format import name_of
from starling.client import Client, get_client
from starling.future import Future


class StarlingBackend(AutoBatchingMixin, ParallelBackendBase):  # type: ignore[misc]
    """Runs joblib calls on the cluster of the given client, by default the one from :func:`starling.get_client`.

    An argument of 64 KiB or more is sent once for each call of `Parallel`, however many tasks take it.
    """

    supports_retrieve_callback = True
    default_n_jobs = -1

    def __init__(self, client: Client | None = None, **options: Any) -> None:
        super().__init__(**options)
        self._client = client or get_client()
        self._futures: set[Future] = set()
        self._arguments = SharedArguments(self._client)
        self._submit_options: Mapping[str, Any] = {}
        self._workers_timeout: float | None = None

    def effective_n_jobs(self, n_jobs: int | None) -> int:
        """The number of concurrent calls: the cluster's thread count, unless `n_jobs` is 1."""
        if n_jobs == 0:
            raise ValueError("n_jobs is 0: pass -1 for the whole cluster")
        if n_jobs == 1:
            return 1
        with event_loop.blocking():
            threads = self._client.nthreads()
            if not threads and self._workers_timeout:
                # Unlike `wait_for_workers`, a task makes an adaptive cluster start a worker.
                self._client.submit(int, pure=False).result(self._workers_timeout)
                threads = self._client.nthreads()
        return max(1, sum(threads.values()))

    def start_call(self) -> None:
        """Begins a call of `Parallel`, whose arguments may have changed since an earlier one."""
        self._arguments = SharedArguments(self._client)

    def stop_call(self) -> None:
        """Releases the arguments of a call of `Parallel`."""
        self._arguments.clear()

    def submit(self, func: Any, callback: Callable[[Future], Any] | None = None) -> Future:
        """Runs a batch of calls."""
        batch = copy.copy(func)
        batch.items = self._arguments.replace_in(func.items)
        first_function, _, _ = func.items[0]
        key = f"{name_of(first_function)}-{uuid.uuid4().hex}"
        # The batch is an argument, since only those may contain futures.
        future = self._client.submit(operator.methodcaller("__call__"), batch, key=key, **self._submit_options)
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


def _create_like_dask(
    *,
    client: Client | None = None,
    scatter: object = None,
    scheduler_host: None = None,
    loop: object = None,
    wait_for_workers_timeout: float | None = 10,
    nesting_level: int | None = None,
    **submit_options: Any,
) -> StarlingBackend:
    """Takes the options of joblib's backend for Dask. Large arguments are sent once even without `scatter`."""
    if scatter is not None and not isinstance(scatter, (list, tuple)):
        raise TypeError(f"scatter must be a list or a tuple, and not a {type(scatter).__name__}")
    backend = StarlingBackend(client, nesting_level=nesting_level)
    backend._submit_options, backend._workers_timeout = submit_options, wait_for_workers_timeout
    return backend


joblib.register_parallel_backend("starling", StarlingBackend)
