"""Dask's private task classes. No other module of this package imports them from Dask."""

from dask._task_spec import Alias, DataNode, GraphNode, TaskRef, cull
from dask._task_spec import Task as DaskTask

__all__ = ["Alias", "DaskTask", "DataNode", "GraphNode", "TaskRef", "cull"]
