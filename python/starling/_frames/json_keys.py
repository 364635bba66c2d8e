"""Lets the files and blocks of `read_json` have their keys in any order, where Dask refuses all but the first one's."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from starling._core.journal_hooks import PlanVersion, has_plan
from starling._dask_compat.expressions import Task
from starling._dask_compat.fused_tasks import with_call
from starling._frames.expressions import Expr, ndim_of
from starling._protocol.portable_functions import PortableFunction

_READERS: Final = ("read_json_file-", "read_json_chunk-")
"""The beginnings of the keys of the delayed calls that `read_json` makes."""


def order_keys(make_task: Callable[[Expr, Any, int], Any], from_delayed: Expr, name: Any, index: int) -> Any:
    """Wraps the method of `FromDelayed` that makes the task which compares a partition with `meta`."""
    task = make_task(from_delayed, name, index)
    call = from_delayed.operand("delayed_container").operands[index]
    is_json = str(getattr(call, "key", "")).startswith(_READERS)
    if not (is_json and type(task) is Task and ndim_of(from_delayed) == 2 and has_plan(PlanVersion.V1)):
        return task
    (partition,) = task.args
    return with_call(task, task.func, Task(None, order_columns, partition, from_delayed._meta.columns))


@PortableFunction
def order_columns(partition: Any, columns: Any) -> Any:
    """A partition with other columns stays as it is, for Dask's error."""
    found = getattr(partition, "columns", None)
    if found is None or found.equals(columns) or len(found) != len(columns) or set(found) != set(columns):
        return partition
    return partition[columns]
