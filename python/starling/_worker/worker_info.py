"""The `Worker` object that `get_worker` returns to a task."""

from __future__ import annotations

import os
import tempfile
import types
import weakref
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, ClassVar

from starling._core import addresses, event_loop, open_clients, thread_context
from starling._deploy.program import LOCAL_DIRECTORY
from starling._distributed.refused import UNSUPPORTED_WORKER_ATTRIBUTES, no_attribute
from starling._worker import events
from starling.plugins import _host as plugin_host

if TYPE_CHECKING:
    from starling._client.scheduler_proxy import SchedulerProxy
    from starling.client import Client


class Worker:
    """The worker that runs a task, as :func:`starling.get_worker` returns it.

    Its attributes are `name`, `address`, `id`, `nthreads`, `total_resources` and `memory_limit`. As in Dask, the last
    three are also available through `state` and `memory_manager`. Each process of a worker has one instance, shared by
    its threads.

    Examples
    --------
    >>> client.submit(lambda: get_worker().log_event("cleaned", {"rows": 7})).result()
    >>> client.get_events("cleaned")
    ((..., {'rows': 7, 'worker': 'tcp://...'}),)
    """

    _instances: ClassVar[weakref.WeakSet[Worker]] = weakref.WeakSet()
    """Non-empty in a process that runs tasks. fsspec and other libraries check this to detect a worker."""
    status = "running"

    def __init__(self, hello: dict[str, Any]) -> None:
        if not isinstance(hello, dict):
            raise TypeError("a worker is not a Python object: start `starling --join ADDRESS`, or use LocalCluster")
        self.name: str = hello.get("name", "")
        self.address: str = hello.get("address", "")
        self.id: str = hello.get("node", "")
        self.nthreads: int = hello.get("nthreads", 1)
        self.total_resources: dict[str, float] = hello.get("resources", {})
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
    def client(self) -> Client:
        """The client of :func:`starling.get_client`."""
        return open_clients.get()

    @property
    def scheduler(self) -> SchedulerProxy:
        """The `scheduler` proxy of :attr:`client`."""
        return open_clients.get().scheduler

    @property
    def loop(self) -> Any:
        """The event loop of this process, as `Client.loop`."""
        return event_loop.shared_loop()

    @property
    def local_directory(self) -> str:
        """A directory private to this worker's tasks, created on first access."""
        thread_worker = thread_context.workers.get(self.id)
        parent = (
            thread_worker.host.folder if thread_worker else os.environ.get(LOCAL_DIRECTORY) or tempfile.gettempdir()
        )
        directory = os.path.join(parent, f"starling-worker-{self.id}")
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

    def log_event(self, topic: str | Iterable[str], msg: Any) -> None:
        """Adds an event to a topic, from any thread.

        Parameters
        ----------
        topic, msg
            As for :meth:`Client.log_event`. A dict gets the worker's address under `worker`.
        """
        events.current(self.id).log_event(topic, {**msg, "worker": self.address} if isinstance(msg, dict) else msg)

    def __getattr__(self, name: str) -> Any:
        raise no_attribute("Worker", name, UNSUPPORTED_WORKER_ATTRIBUTES)

    def __repr__(self) -> str:
        return f"<Worker {self.name!r}>"
