"""The description of a scheduler and its workers, in the form of Dask's `scheduler_info`."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

from starling._core.session import RpcRequest, Session

if TYPE_CHECKING:
    from starling.cluster import Cluster


def describe(session: Session, cluster: Cluster | None, n_workers: int = -1) -> dict[str, Any]:
    """Describes the first `n_workers` workers, or all for -1. `cluster` is the one that this program has started."""
    workers = session.rpc("workers")
    listed = workers[: None if n_workers < 0 else n_workers]
    requests = [
        RpcRequest(session, "scheduler", {}).send(),
        RpcRequest(session, "services", {}).send(),
        RpcRequest(session, "metrics", {"workers": [worker["id"] for worker in listed]}).send(),
    ]
    for request in requests:
        session.wait_for(request.arrived, None, None)
    scheduler, services, metrics = (request.result() for request in requests)
    return {
        "type": "Scheduler",
        "id": scheduler["id"],
        "address": scheduler["address"],
        "services": services,
        "started": None if cluster is None else cluster._started,
        "n_workers": len(workers),
        "total_threads": sum(worker["nthreads"] for worker in workers),
        "total_memory": sum(worker["memory_limit"] for worker in workers),
        "workers": {it["address"]: _describe_worker(it, metrics.get(it["id"], {}), cluster) for it in listed},
    }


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
