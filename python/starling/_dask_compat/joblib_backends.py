"""The base classes of joblib's backends."""

from joblib._parallel_backends import AutoBatchingMixin, ParallelBackendBase

__all__ = ["AutoBatchingMixin", "ParallelBackendBase"]
