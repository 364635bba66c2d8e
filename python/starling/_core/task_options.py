"""Validates task options such as `workers`, `resources` and `retries`, and encodes them for the cluster.

Checking them in the client lets a wrong option raise an error at the call that has passed it.
"""

from __future__ import annotations

import contextvars
import functools
import inspect
import json
import math
import numbers
import sys
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from starling._core.addresses import to_worker_name
from starling._core.durations import seconds
from starling._protocol.task_keys import FlaggedOptions

_PRIORITY_MAX: Final = 2**31 - 1
_CORES: Final = "starling::cores"
"""The resource that gives a task's number of slots."""

base_priority: Final = contextvars.ContextVar("base_priority", default=0)
"""For a task running in a thread: the priority offset of its subtasks, so that they run before its siblings. For a task
in a process, the node applies the offset."""


def _timeout_ms(task_timeout: float | str | None) -> int | None:
    limit = seconds(task_timeout)
    if limit is not None and not 0 < limit < math.inf:
        raise ValueError(f"task_timeout is {task_timeout!r}: give a duration above 0, or None for no limit")
    return None if limit is None else math.ceil(limit * 1000)


def pop_cores(function: Callable[..., Any], kwargs: dict[str, Any], task_cores: int | None) -> int | None:
    """A call's number of cores. Removes `cores` from its keyword arguments, unless the function may accept that."""
    if task_cores is not None or "cores" not in kwargs:
        return task_cores
    try:
        # A decorator may accept keywords that the decorated function does not.
        inspect.signature(function, follow_wrapped=False).bind_partial(cores=None)
    except TypeError:
        cores: int | None = kwargs.pop("cores")
        return cores
    except ValueError:
        # The signature of this built-in function is unknown.
        pass
    return None


def with_cores(resources: Mapping[str, float] | None, cores: object) -> Mapping[str, float] | None:
    """Adds a number of cores, unless it is `None`, to a task's resources."""
    if cores is None:
        return resources
    if not isinstance(cores, numbers.Integral) or isinstance(cores, bool) or int(cores) < 1:
        raise ValueError(f"cores is {cores!r}: give an integer of at least 1")
    return {**(resources or {}), _CORES: int(cores)}


def _options(
    workers: str | Iterable[str] | None,
    resources: Mapping[str, float] | None,
    retries: int | None,
    priority: int,
    allow_other_workers: bool,
    label: str = "",
    **others: Any,
) -> bytes:
    """Encodes task options as JSON, or as empty bytes if all are defaults. The cluster groups task statistics by
    `label`."""
    if base := base_priority.get():
        priority = max(min((priority or 0) + base, _PRIORITY_MAX), -_PRIORITY_MAX)
    if workers is None and not (resources or retries or priority or allow_other_workers or any(others.values())):
        return _label_only(label) if label else b""
    worker_names = [workers] if isinstance(workers, str) else list(workers or ())
    if worker_names and not all(isinstance(worker, str) for worker in worker_names):
        raise TypeError(f"workers is {workers!r}: give names or addresses, which scheduler_info() lists")
    if priority and priority != int(priority):
        raise ValueError(f"priority is {priority!r}: give an integer")
    options = {
        "workers": list(map(to_worker_name, worker_names)),
        "resources": _round_device_share(resources or {}),
        "retries": retries and int(retries),
        "priority": priority and int(priority),
        "allow_other_workers": allow_other_workers,
        **others,
    }
    non_defaults = {name: value for name, value in options.items() if value}
    if not non_defaults:
        return _label_only(label) if label else b""
    return json.dumps({**non_defaults, "label": label}).encode()


def with_speculation(options: bytes, label: str) -> bytes:
    """Applies an enclosing `dask.annotate(speculative=...)` to the options of a call."""
    get_annotations = getattr(sys.modules.get("dask.base"), "get_annotations", None)
    is_speculative = None if get_annotations is None else get_annotations().get("speculative")
    return FlaggedOptions(options, label, False, is_speculative) if isinstance(is_speculative, bool) else options


def _round_device_share(resources: Mapping[str, float]) -> dict[str, float]:
    """Rounds a fraction of a GPU down to the cluster's three decimals, so that three thirds fit on one device."""
    share = resources.get("GPU")
    if isinstance(share, float) and 0.001 < share < 1:
        return {**resources, "GPU": math.floor(round(share * 1000, 6)) / 1000}
    return dict(resources)


@functools.lru_cache
def _label_only(label: str) -> bytes:
    """The cached encoding for the common case of a label without other options."""
    return json.dumps({"label": label}).encode()
