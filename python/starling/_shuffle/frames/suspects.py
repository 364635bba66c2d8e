"""Fails the task of a large partition once an attempt has run out of memory. These functions run on workers.

A partition is a *suspect* if it may not fit, by `sizes.check_sizes`. A killed process reports nothing, and the
scheduler would try three more times. So such a task logs an event when it starts, and first looks up its earlier ones.
"""

from __future__ import annotations

import math
import os
import re
import sys
import time
from types import SimpleNamespace
from typing import Any, Final

from starling._protocol.portable_functions import PortableFunction
from starling.errors import StarlingError

_TOPIC: Final = "large-partitions"
_KILLED: Final = r"killed for using too much memory \(process: {}, .*limit: (\d+)"
"""The warning of a worker's memory guard."""
_CLOCK_SKEW_SECONDS: Final = 5


@PortableFunction
def check_attempts(plan: SimpleNamespace, target: int) -> None:
    """Raises the error of a suspect if this task has been killed for its memory, and no worker has more."""
    if target not in plan.suspects:
        return
    # Every release exports the functions that are used here.
    starling = sys.modules["starling"]
    try:
        client, worker = starling.get_client(), starling.get_worker()
        task = f"{plan.token} {worker.get_current_task()}"
        starts = [event for _, event in client.get_events(_TOPIC) if event["task"] == task]
        limit = _find_exceeded_limit(client, starts[-1]) if starts else 0
        client.log_event(_TOPIC, {"task": task, "address": worker.address, "pid": os.getpid(), "time": time.time()})
        limits = [it["memory_limit"] or math.inf for it in client.scheduler_info(n_workers=-1)["workers"].values()]
        is_fatal = 0 < limit >= max(limits)
    except Exception:
        # The earlier worker has left, or this one is of an earlier release. The scheduler limits the attempts.
        return
    if is_fatal:
        raise StarlingError(plan.suspects[target])


@PortableFunction
def _find_exceeded_limit(client: Any, start: dict[str, Any]) -> int:
    """The memory limit for which this run was killed, or 0."""
    lines = client.get_worker_logs(workers=[start["address"]]).get(start["address"], ())
    kill = next(filter(None, (re.search(_KILLED.format(start["pid"]), text) for _, text in lines)), None)
    # If other tasks have taken the memory, the worker runs the task again without a failed attempt.
    attempts = client.get_task_stream(start=start["time"] - _CLOCK_SKEW_SECONDS) if kill else []
    has_failed = any(it["status"] == "error" and it["worker"] == start["address"] for it in attempts)
    return int(kill[1]) if kill and has_failed else 0


@PortableFunction
def after_check(_: None, result: Any) -> Any:
    """Takes nested tasks, which run in their order."""
    return result
