"""Fails the task of a large partition once an attempt has run out of memory. These functions run on workers.

A partition is a *suspect* if `sizes.check_sizes` has found that it may not fit. A killed process reports nothing, and
the scheduler would try three more times. So such a task logs an event when it starts. If it finds an earlier event of
its own, it checks whether that attempt was killed.
"""

from __future__ import annotations

import math
import os
import re
import sys
import time
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final

from starling._protocol.portable_functions import PortableFunction
from starling.errors import StarlingError

if TYPE_CHECKING:
    from starling.client import Client

_TOPIC: Final = "large-partitions"
_KILL_PATTERN: Final = r"killed for using too much memory \(process: {}, .*limit: (\d+)"
"""Matches the warning of a worker's memory guard, once the process id is filled in. The group is the limit in bytes."""
_CLOCK_SKEW_SECONDS: Final = 5
"""The task stream is searched from this long before an event, whose time is that of the worker's own clock."""


@PortableFunction
def check_attempts(plan: SimpleNamespace, target: int) -> None:
    # Raises the error of a suspect if this task has been killed for its memory before, and no worker has more.
    if target not in plan.suspects:
        return
    # No module may import the package's exports. Every release has the two that are used here.
    starling = sys.modules["starling"]
    try:
        client = starling.get_client()
        worker = starling.get_worker()
        task = f"{plan.token} {worker.get_current_task()}"
        earlier_starts = [event for _, event in client.get_events(_TOPIC) if event["task"] == task]
        exceeded_limit = _find_exceeded_limit(client, earlier_starts[-1]) if earlier_starts else 0
        client.log_event(_TOPIC, {"task": task, "address": worker.address, "pid": os.getpid(), "time": time.time()})
        workers = client.scheduler_info(n_workers=-1)["workers"].values()
        limits = [info["memory_limit"] or math.inf for info in workers]
        is_fatal = exceeded_limit > 0 and exceeded_limit >= max(limits)
    except Exception:
        # The earlier worker has left, or this one is of an earlier release. The scheduler limits the attempts.
        return
    if is_fatal:
        raise StarlingError(plan.suspects[target])


@PortableFunction
def _find_exceeded_limit(client: Client, start: dict[str, Any]) -> int:
    # Returns the memory limit for which the attempt that logged this event was killed, or 0 if it was not.
    address = start["address"]
    log: Any = client.get_worker_logs(workers=[address])
    pattern = _KILL_PATTERN.format(start["pid"])
    for _, line in log.get(address, ()):
        kill = re.search(pattern, line)
        if kill:
            break
    else:
        return 0
    # If other tasks had taken the memory, the worker runs the task again, and records no failed attempt.
    attempts: Any = client.get_task_stream(start=start["time"] - _CLOCK_SKEW_SECONDS)
    has_failed = any(attempt["status"] == "error" and attempt["worker"] == address for attempt in attempts)
    return int(kill[1]) if has_failed else 0


@PortableFunction
def after_check(_: None, result: Any) -> Any:
    # Both arguments are nested tasks, which Dask runs in their order: `check_attempts`, and then the task it guards.
    return result
