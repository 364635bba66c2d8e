"""`Nanny`: a worker whose tasks run in processes."""

from __future__ import annotations

import os
import types
from collections.abc import Collection
from typing import Any

from starling._clusters.servers.worker import WorkerNode
from starling._core import addresses, event_loop
from starling._distributed.refused import no_attribute
from starling._server import Server
from starling._worker.worker_info import Worker


class Nanny(Server):
    """A worker that runs each task in a process of its own. It starts when it is awaited, restarts if it is killed,
    and stops with its scheduler or with this program.

    Parameters
    ----------
    scheduler_ip, scheduler_port, scheduler_file
        As for :class:`Worker`.
    worker_port
        The port of the worker, as `port` of a :class:`Worker`. A nanny needs no port of its own.
    **options
        Those of :class:`Worker`. Also `env`, a dict of environment variables for the processes, `config`, a dict of
        Dask's settings for them, and `devices` as for :class:`LocalCluster`.

    Examples
    --------
    >>> import asyncio, os
    >>> async def main():
    ...     async with Scheduler(host="127.0.0.1") as s, Nanny(s.address, nthreads=1, env={"STAGE": "test"}) as nanny:
    ...         await nanny.restart()
    ...         async with Client(s.address, asynchronous=True) as client:
    ...             print(await client.submit(os.getenv, "STAGE"), nanny.is_alive())
    ...         await nanny.close_gracefully()
    ...         await nanny.kill()
    >>> asyncio.run(main())
    test True
    """

    _node: WorkerNode
    worker_address: str | None = None
    """The worker's address, once it has started. It changes with each restart."""

    def __init__(
        self,
        scheduler_ip: str | None = None,
        scheduler_port: int | None = None,
        scheduler_file: str | os.PathLike[str] | None = None,
        worker_port: int | str | Collection[int] | None = 0,
        **options: Any,
    ) -> None:
        if options.get("worker_class") is Worker:
            del options["worker_class"]
        options |= {"scheduler_ip": scheduler_ip, "scheduler_port": scheduler_port, "scheduler_file": scheduler_file}
        self._create_node("worker:WorkerNode", options | {"port": worker_port})
        self.name, self.nthreads, self.env = self._node.name, self._node.nthreads, self._node.env
        self.resources, self.scheduler_addr = options.get("resources"), self._node.scheduler_address
        self.local_directory = self._node.folder

    def _describe(self, description: dict[str, Any]) -> None:
        self.address = self.worker_address = description["address"]
        self.id, self.ip = description["node"], addresses.get_address_host(self.address)
        self.memory_limit = description["memory_limit"] or None
        self.memory_manager = types.SimpleNamespace(memory_limit=self.memory_limit)
        self.worker_dir = os.path.join(self.local_directory, f"starling-worker-{self.id}")

    @property
    def pid(self) -> int | None:
        """The process id of the worker's node, which is the parent of the tasks' processes."""
        return self._node.companion._process.pid if self.is_alive() else None

    def is_alive(self) -> bool:
        """True while the worker runs."""
        return self._node.has_started and not self._node.session.is_over

    async def restart(self, timeout: float | None = None, reason: str = "") -> None:
        """Replaces the worker by a new one of the same name.

        Parameters
        ----------
        timeout, reason
            Accepted for compatibility with Dask, and ignored.
        """
        await event_loop.in_thread(self._node.restart)

    async def kill(self, timeout: float | None = None, reason: str = "") -> None:
        """The same as `close`.

        Parameters
        ----------
        timeout, reason
            Accepted for compatibility with Dask, and ignored.
        """
        await self.close()

    async def close_gracefully(self, reason: str = "") -> None:
        """Closes the worker after it has finished its tasks, and handed its results to other workers.

        Parameters
        ----------
        reason
            Accepted for compatibility with Dask, and ignored.
        """
        await event_loop.in_thread(self._node.retire)
        await self.close()

    def __getattr__(self, name: str) -> Any:
        raise no_attribute("Nanny", name, self)

    def __repr__(self) -> str:
        return f"<Nanny: {self.worker_address}, threads: {self.nthreads}>"
