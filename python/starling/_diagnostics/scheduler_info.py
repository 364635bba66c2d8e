"""The description of a scheduler and its workers, in the form of Dask's `scheduler_info`."""

from __future__ import annotations

import contextlib
import json
import sys
import time
import weakref
from typing import TYPE_CHECKING, Any, Final

from starling import errors
from starling._core.latch import Latch
from starling._core.rpc_request import REMEMBERED, RpcRequest
from starling._core.session import Session

if TYPE_CHECKING:
    from starling.cluster import Cluster

_SLOW_SECONDS: Final = 2.0
"""The time after which `crates/pyhost/src/session/metrics.rs` gives up on a node."""
_REUSE_SECONDS: Final = 30.0
_slow_reports: Final[weakref.WeakKeyDictionary[Session, tuple[float, Any, Any]]] = weakref.WeakKeyDictionary()
"""The time, the services and the metrics of a session's last report, if it has waited for a node in vain."""
_REPR_SECONDS: Final = 0.05
"""A cluster that is well answers within this time."""
_repr_requests: Final[weakref.WeakKeyDictionary[Session, list[Latch]]] = weakref.WeakKeyDictionary()
"""The arrivals of a session's last requests for :func:`recall`."""
_STARTED_VARIABLE: Final = "starling.scheduler.started"
_start_times: Final[weakref.WeakKeyDictionary[Session, float | None]] = weakref.WeakKeyDictionary()


def describe(session: Session, cluster: Cluster | None, n_workers: int = -1) -> dict[str, Any]:
    """Describes the first `n_workers` workers, or all for -1. `cluster` is the one that this program has started."""
    workers = session.rpc("workers")
    listed = workers[: None if n_workers < 0 else n_workers]
    scheduler = session.rpc_in_slot("scheduler")
    services, metrics = _services_and_metrics(session, [worker["id"] for worker in listed])
    return {
        "type": "Scheduler",
        "id": scheduler["id"],
        "address": scheduler["address"],
        "services": dict(services),
        "started": (cluster and cluster._started) or _start_time(session),
        "n_workers": len(workers),
        "total_threads": sum(worker["nthreads"] for worker in workers),
        "total_memory": sum(worker["memory_limit"] for worker in workers),
        "workers": {it["address"]: _describe_worker(it, metrics.get(it["id"], {}), cluster) for it in listed},
    }


def request_overview(session: Session) -> list[Latch]:
    """Asks for what :func:`recall` returns, without waiting."""
    arrivals = _repr_requests[session] = [RpcRequest(session, name, {}).send().arrived for name in REMEMBERED]
    return arrivals


def recall(session: Session) -> dict[str, Any]:
    """The latest answers to the requests `scheduler` and `workers`, as far as there are any, for a `repr`.

    That must not depend on the cluster or on another thread: a debugger calls it while all threads are paused, with
    any locks that they hold.
    """
    is_answering = all(arrived.is_set() for arrived in _repr_requests.get(session, ()))
    if is_answering and not _may_be_paused() and not session._lock.locked():
        with contextlib.suppress(errors.StarlingError):
            ends_at = time.monotonic() + _REPR_SECONDS
            for arrived in request_overview(session):
                arrived.wait(max(ends_at - time.monotonic(), 0))
    return {name: json.loads(body)["ok"] for name, body in session.last_answers.copy().items()}


def _may_be_paused() -> bool:
    """True under a debugger that is built on pydevd, which also stops the session's threads."""
    find_debugger = getattr(sys.modules.get("_pydevd_bundle.pydevd_constants"), "get_global_debugger", None)
    return find_debugger is not None and find_debugger() is not None


def announce_start(session: Session, started: float) -> RpcRequest:
    """Tells the clients of a scheduler that this program has started when that was. Does not wait."""
    return RpcRequest(session, "replace_variable", {"name": _STARTED_VARIABLE, "value": repr(started)}).send()


def _start_time(session: Session) -> float | None:
    """The announced time, if there is one and this client may read it. A session asks once."""
    if session not in _start_times:
        started, read = None, {"get_variable": {"name": _STARTED_VARIABLE, "wait_ms": 0}}
        with contextlib.suppress(errors.StarlingError, TimeoutError, TypeError, ValueError):
            started = float(session.rpc_in_slot("shared", _SLOW_SECONDS, request=read))
        _start_times[session] = started
    return _start_times[session]


def _services_and_metrics(session: Session, ids: list[str]) -> tuple[Any, Any]:
    """Asks the nodes. Libraries poll `scheduler_info`, so a node that does not answer must not delay every call."""
    began = time.monotonic()
    if (report := _slow_reports.get(session)) and began < report[0] + _REUSE_SECONDS and report[2].keys() >= set(ids):
        return report[1:]
    requests = [RpcRequest(session, "services", {}).send(), RpcRequest(session, "metrics", {"workers": ids}).send()]
    for request in requests:
        session.wait_for(request.arrived, None, None)
    services, metrics = (request.result() for request in requests)
    _slow_reports.pop(session, None)
    if (now := time.monotonic()) - began >= _SLOW_SECONDS:
        _slow_reports[session] = now, services, metrics
    return services, metrics


def _describe_worker(worker: dict[str, Any], metrics: dict[str, Any], cluster: Cluster | None) -> dict[str, Any]:
    now, spilled = time.time(), metrics.get("spilled_bytes", 0)
    executing = min(metrics.get("processing", 0), worker["nthreads"])
    counts = {
        "executing": executing,
        "ready": metrics.get("processing", 0) - executing,
        "memory": metrics.get("outputs"),
    }
    return {
        **{name: value for name, value in worker.items() if name != "address"},
        "type": "Worker",
        "local_directory": None if cluster is None else cluster._directory_of(worker["id"]),
        "last_seen": now,
        "services": {},
        "status": "paused" if metrics.get("is_paused") else "running",
        # The node itself starts and replaces the processes of its tasks.
        "nanny": None if cluster is not None and cluster._runs_in_threads else worker["address"],
        "metrics": {
            "task_counts": {state: count for state, count in counts.items() if count},
            "managed_bytes": metrics.get("managed_bytes", 0) + spilled,
            "spilled_bytes": {"memory": spilled, "disk": spilled},
            "cpu": metrics.get("cpu_percent", 0.0),
            "memory": metrics.get("process_bytes", 0),
            "time": now,
        },
    }
