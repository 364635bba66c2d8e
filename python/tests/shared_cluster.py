"""The cluster that the modules of a test run share, since its start and its imports cost more than most tests."""

from __future__ import annotations

import contextlib
import gc
import time
from collections.abc import Iterator

from starling import Client, LocalCluster

WORKERS = 2
IMPORTS = "dask.array,pandas,dask.dataframe,xarray,pytest"
CLEANUP_SECONDS = 3


class SharedCluster:
    """It starts at its first use, and again after a module that has left something behind."""

    def __init__(self) -> None:
        self._cluster: LocalCluster | None = None

    @contextlib.contextmanager
    def client(self) -> Iterator[Client]:
        if self._cluster is None:
            self._cluster = LocalCluster(
                n_workers=WORKERS,
                threads_per_worker=1,
                dashboard_address="127.0.0.1:0",
                env={"STARLING_IMPORTS": IMPORTS},
            )
        is_clean = False
        try:
            with Client(self._cluster, set_as_default=False) as client:
                yield client
                is_clean = clean_up(client)
        finally:
            if not is_clean:
                self.close()

    def close(self) -> None:
        if self._cluster is not None:
            self._cluster.close(timeout=0)
            self._cluster = None


def clean_up(client: Client) -> bool:
    """Returns whether the cluster has all its workers, and neither tasks nor results."""
    for name in client.list_datasets():
        client.unpublish_dataset(name)
    gc.collect()
    deadline = time.monotonic() + CLEANUP_SECONDS
    while client.who_has() or any(client.processing().values()):
        if time.monotonic() > deadline:
            return False
        time.sleep(0.05)
    # The scheduler has forgotten these calls, but they would keep the slots of the next module.
    client.stop_unneeded_calls()
    return len(client.nthreads()) == WORKERS
