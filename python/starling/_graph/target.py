"""The cluster that a graph is submitted to, as the passes see it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from starling import _os
from starling._core.client_base import ClientBase
from starling._core.session import Question
from starling._protocol import wire

_THREADS_ASSUMED: Final = 256
"""The number of threads that a cluster of several machines may reach during a computation, unless it has more."""


class Target:
    """A client, and the requests by which passes ask its cluster for advice."""

    def __init__(self, client: ClientBase, is_local: bool) -> None:
        self.client, self.session = client, client._session
        self.is_local = is_local
        """True if all workers, present and future, are on this machine."""

    def expected_threads(self) -> int:
        """The number of threads that the cluster may have during a computation."""
        present: int = sum(worker["nthreads"] for worker in Question(self.session, "workers", {}).answer(flags=None))
        return max(present, _os.cpu_count() if self.is_local else _THREADS_ASSUMED)

    def best_order(self, ends: bytes, inputs: bytes) -> Sequence[int]:
        """The numbers of a graph's tasks in the order that the core chooses, or none if it has no preference.

        Both arguments are arrays of 32-bit integers. `inputs` has the dependencies of all tasks, and `ends` the index
        at which those of each task end.
        """
        answer = self.session.request(wire.ORDER, "order", [ends, inputs])
        answer.wait(flags=None)
        (order,) = answer.fetch().pieces(self.session)
        return memoryview(order).cast("I")
