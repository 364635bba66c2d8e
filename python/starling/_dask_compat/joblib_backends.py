"""The classes of joblib's backends."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from joblib._parallel_backends import AutoBatchingMixin, ParallelBackendBase

__all__ = ["AutoBatchingMixin", "ParallelBackendBase", "load_dask_backend"]


def load_dask_backend() -> Callable[..., Any]:
    """joblib's own backend for Dask. This imports `distributed`, if that is installed."""
    from joblib._dask import DaskDistributedBackend

    backend: Callable[..., Any] = DaskDistributedBackend
    return backend
