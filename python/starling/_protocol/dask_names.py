"""The one private name of Dask that this layer needs. It lies below `_dask_compat`, which has all others."""

from __future__ import annotations

from typing import Final

TASK_MODULE: Final = "dask._task_spec"
"""The module of the classes and functions with which Dask evaluates the nodes of a graph."""
