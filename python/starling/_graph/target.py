"""The cluster that a graph is submitted to, as the passes see it."""

from __future__ import annotations

import math
import socket
from collections.abc import Sequence
from typing import Any, Final

from starling import _os
from starling._core.client_base import ClientBase
from starling._core.rpc_request import RpcRequest
from starling._protocol import wire

UNGUARDED_BYTES: Final = 128 * 1024 * 1024
"""A worker never kills processes that use less than this."""
_THREADS_ASSUMED: Final = 256
"""The minimum thread count assumed for a multi-machine cluster, which may scale up during a computation."""


class TargetCluster:
    """A client, with the RPCs through which graph passes query its cluster."""

    def __init__(self, client: ClientBase, is_local: bool) -> None:
        self.client, self.session = client, client._session
        self.is_local = is_local
        """True if all workers, present and future, are on this machine."""

    def expected_threads(self) -> int:
        """The number of threads that the cluster may have during a computation."""
        present: int = sum(
            worker["nthreads"] for worker in RpcRequest(self.session, "workers", {}).send_and_wait(flags=None)
        )
        return max(present, _os.cpu_count() if self.is_local else _THREADS_ASSUMED)

    def local_worker_memory(self) -> int:
        """The bytes that the smallest worker may use, if all are in the process of a local cluster. Otherwise 0."""
        cluster: Any = self.client.cluster
        if not self.is_local or cluster._may_have_other_workers():
            return 0
        workers = RpcRequest(self.session, "workers", {}).send_and_wait(flags=None)
        return min((worker["memory_limit"] or _os.memory_limit() // len(workers) for worker in workers), default=0)

    def task_memory_limits(self, workers: Sequence[dict[str, Any]] | None = None) -> list[int]:
        """The bytes that a task may use on each worker, or on those that share this machine. Empty if there is no
        worker, or one has no limit. `workers` is the answer to that RPC, if the caller has it."""
        workers = self.session.rpc_in_slot("workers") if workers is None else workers
        limits = [worker["memory_limit"] for worker in workers]
        if not limits or not all(limits):
            return []
        host = socket.gethostname()
        if self._may_share_memory([worker for worker in workers if worker["host"] == host]):
            limits = [_os.memory_limit(), *(worker["memory_limit"] for worker in workers if worker["host"] != host)]
        return [max(limit, UNGUARDED_BYTES) for limit in limits]

    def _may_share_memory(self, local_workers: Sequence[dict[str, Any]]) -> bool:
        """True if a task may use all of this machine's memory, whatever its worker announces. That holds in a default
        local cluster, and for tasks in threads."""
        if self.is_local:
            cluster: Any = self.client.cluster
            return bool(cluster._shares_memory or not cluster.processes)
        # Another program may have started that cluster.
        return math.isclose(sum(worker["memory_limit"] for worker in local_workers), _os.memory_limit(), rel_tol=0.01)

    def smallest_task_memory(self) -> float:
        """The bytes that a task may use on any worker: 0 before the first has joined, and infinite without limits. A
        local cluster that has only its own workers answers without an RPC."""
        cluster: Any = self.client.cluster
        if self.is_local and not cluster._expects_other_workers:
            return _os.memory_limit() if self._may_share_memory(()) else cluster._memory_per_worker or math.inf
        workers = self.session.rpc_in_slot("workers")
        return min(self.task_memory_limits(workers), default=math.inf) if workers else 0

    def best_order(self, ends: bytes, inputs: bytes) -> Sequence[int]:
        """The task numbers in the execution order that the Rust core chooses. Empty if it has no preference.

        Both arguments are arrays of 32-bit integers. `inputs` has the dependencies of all tasks, and `ends` the index
        at which those of each task end.
        """
        response = self.session.request(wire.ORDER, "order", [ends, inputs])
        response.wait(flags=None)
        (order,) = response.fetch().pieces(self.session)
        return memoryview(order).cast("I")
