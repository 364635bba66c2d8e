"""The `Worker` object that `get_worker` returns to a task."""

from __future__ import annotations

import os
import tempfile
import types
import weakref
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, ClassVar

from starling._clusters.deploy.program import LOCAL_DIRECTORY
from starling._core import addresses, event_loop, open_clients, thread_context
from starling._core.task_context import get_worker as get_worker
from starling._distributed.refused import no_attribute
from starling._protocol import main_thread, task_keys
from starling._server import Server
from starling._worker import events
from starling.plugins import _host as plugin_host

if TYPE_CHECKING:
    from starling._client.scheduler_proxy import SchedulerProxy
    from starling._clusters.servers.worker import WorkerNode
    from starling.client import Client


class Worker(Server):
    """A worker whose tasks run in threads of this program. It starts when it is awaited, and stops with its scheduler
    or with this program. :func:`starling.get_worker` returns an instance in the tasks of any worker.

    Its attributes are `name`, `address`, `id`, `nthreads`, `total_resources` and `memory_limit`. As in Dask, the last
    three are also available through `state` and `memory_manager`. Each process of a worker has one instance, shared by
    its threads.

    Parameters
    ----------
    hello
        The first positional argument: as `scheduler_ip`. A dict describes a worker that is running, and starts none.
    scheduler_ip, scheduler_port
        The scheduler's address, or its host and port, or a worker ticket. The default is Dask's `scheduler-address`.
    **options
        `scheduler_file` in place of the address, and `secret_file`. `name`, `nthreads` (by default the number of
        cores), `memory_limit`, `resources`, `local_directory`, `preload`, `preload_argv` and `plugins`. `host` or
        `interface`, and `port`, which may be a range such as `"9000:9100"`. `death_timeout`, the time to wait for the
        scheduler, 60 s by default. `lifetime`, `lifetime_stagger` and `lifetime_restart`. Dask's other options warn
        if they would matter.

    Examples
    --------
    >>> import asyncio
    >>> async def main():
    ...     async with Scheduler(host="127.0.0.1") as s, Worker(s.address, name="alice") as worker:
    ...         async with Client(s.address, asynchronous=True) as client:
    ...             print(await client.submit(lambda: get_worker().name))
    ...         await worker.close_gracefully()
    >>> asyncio.run(main())
    alice
    >>> client.submit(lambda: get_worker().log_event("cleaned", {"rows": 7})).result()
    >>> client.get_events("cleaned")
    ((..., {'rows': 7, 'worker': 'tcp://...'}),)
    """

    _instances: ClassVar[weakref.WeakSet[Worker]] = weakref.WeakSet()
    """Non-empty in a process that runs tasks. fsspec and other libraries check this to detect a worker."""
    _node: WorkerNode | None

    def __init__(
        self, hello: Any = None, scheduler_port: int | None = None, *, scheduler_ip: Any = None, **options: Any
    ) -> None:
        if isinstance(hello, dict):
            # A slot describes its worker with the node's handshake.
            self._describe(hello)
            return
        scheduler_ip = hello if scheduler_ip is None else scheduler_ip
        self._create_node(
            "worker:WorkerNode", {"scheduler_ip": scheduler_ip, "scheduler_port": scheduler_port, **options}
        )
        assert self._node is not None
        self._describe({"nthreads": self._node.nthreads, "resources": dict(options.get("resources") or {})})
        self._instances.discard(self)

    def _describe(self, hello: dict[str, Any]) -> None:
        self.name: Any = hello.get("name", "") if self._node is None else self._node.name
        self.address: str = hello.get("address", "")
        self.id: str = hello.get("node", "")
        self.nthreads: int = hello.get("nthreads", 1)
        self.total_resources: dict[str, float] = hello.get("resources", {})
        self._task_devices: list[str] = hello.get("task_devices", [])
        self.memory_limit: int | None = hello.get("memory_limit") or None
        self.state = types.SimpleNamespace(
            address=self.address,
            nthreads=self.nthreads,
            total_resources=self.total_resources,
            tasks=plugin_host.state_of(self.id).tasks,
        )
        self.memory_manager = types.SimpleNamespace(memory_limit=self.memory_limit)
        self._instances.add(self)

    @property
    def worker_address(self) -> str:
        """The same as `address`."""
        return self.address

    @property
    def ip(self) -> str:
        """The host in `address`."""
        return addresses.get_address_host(self.address)

    @property
    def host(self) -> str:
        """The same as :attr:`ip`."""
        return self.ip

    @property
    def client(self) -> Client:
        """The client of :func:`starling.get_client`."""
        return open_clients.get()

    @property
    def scheduler(self) -> SchedulerProxy:
        """The `scheduler` proxy of :attr:`client`."""
        return (open_clients.get() if self._node is None else self._node.client).scheduler

    @property
    def loop(self) -> Any:
        """The event loop on which this worker was started, or else that of this process, as `Client.loop`."""
        return (self._node and self._node.loop) or event_loop.shared_loop()

    @property
    def local_directory(self) -> str:
        """A directory private to this worker's tasks, created on first access."""
        thread_worker = thread_context.workers.get(self.id)
        parent = (
            thread_worker.host.folder if thread_worker else os.environ.get(LOCAL_DIRECTORY) or tempfile.gettempdir()
        )
        directory = os.path.join(parent if self._node is None else self._node.folder, f"starling-worker-{self.id}")
        os.makedirs(directory, mode=0o700, exist_ok=True)
        if os.lstat(directory).st_uid != os.getuid():
            raise PermissionError(
                f"{directory} belongs to another user: name a folder of your own in {LOCAL_DIRECTORY}"
            )
        return directory

    @property
    def plugins(self) -> dict[str, Any]:
        """This process's copies of the registered plugins, by name."""
        return plugin_host.state_of(self.id).plugins

    def get_current_task(self) -> Any:
        """Returns the key of the task that runs on this thread. Raises `KeyError` on any other thread.

        Examples
        --------
        >>> client.submit(lambda: get_worker().get_current_task(), key="self-aware").result()
        'self-aware'
        """
        _, key = task_keys.running_keys(main_thread.task_thread())
        if key is None:
            raise KeyError("no task with a key runs on this thread: call get_current_task in a task")
        return key

    def log_event(self, topic: str | Iterable[str], msg: Any) -> None:
        """Adds an event to a topic, from any thread.

        Parameters
        ----------
        topic, msg
            As for :meth:`Client.log_event`. A dict gets the worker's address under `worker`.
        """
        msg = {**msg, "worker": self.address} if isinstance(msg, dict) else msg
        if self._node is None or events.current(self.id).is_open:
            events.current(self.id).log_event(topic, msg)
        else:
            with event_loop.blocking():
                self._node.client.log_event(topic, msg)

    def stop(self) -> None:
        """Like `close`, but blocks. Unlike in Dask, the worker does not just stop listening, but leaves.

        Examples
        --------
        >>> import asyncio
        >>> async def main():
        ...     async with Scheduler(host="127.0.0.1") as scheduler, Worker(scheduler.address) as worker:
        ...         worker.stop()
        ...         return worker.status == "closed"
        >>> asyncio.run(main())
        True
        """
        self._require_node().close()

    async def close_gracefully(self, reason: str = "", *, restart: bool | None = None) -> None:
        """Closes the worker after it has finished its tasks, and handed its results to other workers.

        Parameters
        ----------
        reason
            Accepted for compatibility with Dask, and ignored.
        restart
            Must not be true.
        """
        if restart:
            raise ValueError("a Worker cannot restart itself: start a new one, or use a Nanny's `restart`")
        node: Any = self._require_node()
        await event_loop.in_thread(node.retire)
        await self.close()

    def __getattr__(self, name: str) -> Any:
        raise no_attribute("Worker", name, self)

    def __repr__(self) -> str:
        return f"<Worker {self.name!r}>"
