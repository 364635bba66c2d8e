"""Runners: all processes of a job run the same script, and each becomes the scheduler, the client or a worker."""

from __future__ import annotations

import asyncio
import atexit
import enum
import functools
import os
from collections.abc import Callable, Generator
from typing import Any, TypeVar

from starling._clusters.servers.shutdown import shut_down
from starling._clusters.spec.specs import class_of
from starling._core import event_loop
from starling._distributed.utils import Status
from starling._worker.worker_info import Worker
from starling.scheduler import Scheduler

_Runner = TypeVar("_Runner", bound="BaseRunner")


class Role(enum.Enum):
    """What a process of the job does."""

    worker = "worker"
    scheduler = "scheduler"
    client = "client"


class BaseRunner:
    """The base class of runners. Only the client's process returns from the constructor; the others exit with the
    cluster.

    A subclass implements `get_role` and `get_scheduler_address`, and usually `set_scheduler_address`. The hooks
    `before_..._start` and `on_..._start` are optional. All are coroutine functions.

    Parameters
    ----------
    scheduler, client
        False if no process of this job has that role.
    scheduler_options, worker_options
        The options of the :class:`starling.Scheduler`, and of each worker.
    worker_class
        :class:`starling.Worker`, which is the default, :class:`starling.Nanny`, or the dotted name of a class.
    asynchronous
        True if the runner starts when it is awaited.
    loop
        Accepted for compatibility with Dask, and ignored.
    """

    n_workers: int
    """The number of workers, if a subclass knows it."""

    def __init__(
        self,
        scheduler: bool = True,
        scheduler_options: dict[str, Any] | None = None,
        worker_class: Any = None,
        worker_options: dict[str, Any] | None = None,
        client: bool = True,
        asynchronous: bool = False,
        loop: object = None,
    ) -> None:
        if client and not scheduler:
            raise RuntimeError("a client needs a scheduler: also pass client=False")
        self.scheduler, self.client = scheduler, client
        self.scheduler_options, self.worker_options = dict(scheduler_options or {}), dict(worker_options or {})
        self.worker_class = class_of(worker_class or Worker)
        self.scheduler_address: str | None = None
        self.role: Role | None = None
        self.status = Status.created
        self.asynchronous = asynchronous
        self._pid = os.getpid()
        if not asynchronous:
            self.sync(self._start)

    # What subclasses implement.

    async def get_role(self) -> Role:
        """The role of this process."""
        raise NotImplementedError

    async def set_scheduler_address(self, scheduler: Scheduler) -> None:
        """Publishes `scheduler.address` for the other processes."""

    async def get_scheduler_address(self) -> str:
        """Waits for the scheduler's address."""
        raise NotImplementedError

    async def get_worker_name(self) -> Any:
        """The name of this process's worker; `None` for a generated one."""

    async def before_scheduler_start(self) -> None:
        """Runs in the scheduler's process."""

    async def before_worker_start(self) -> None:
        """Runs in each worker's process."""

    async def before_client_start(self) -> None:
        """Runs in the client's process, once it has the scheduler's address."""

    async def on_scheduler_start(self, scheduler: Scheduler) -> None:
        """Runs once the scheduler has published its address."""

    async def on_worker_start(self, worker: Any) -> None:
        """Runs once a worker has joined."""

    # The roles.

    async def _start(self) -> None:
        self.role = Role(await self.get_role())
        if self.role is not Role.client:
            await (self.start_scheduler() if self.role is Role.scheduler else self.start_worker())
            self.status = Status.closed
            raise SystemExit(0)
        self.scheduler_address = await self.get_scheduler_address()
        self.status = Status.running
        # The job's other processes would otherwise run until its time limit.
        atexit.register(self._shut_down)
        await self.before_client_start()

    async def start_scheduler(self) -> None:
        """Runs the scheduler until the cluster is shut down."""
        await self.before_scheduler_start()
        async with Scheduler(**self.scheduler_options) as scheduler:
            await self.set_scheduler_address(scheduler)
            await self.on_scheduler_start(scheduler)
            await scheduler.finished()

    async def start_worker(self) -> None:
        """Runs a worker until the cluster is shut down."""
        if not self.worker_options.keys() & {"scheduler_file", "scheduler_ip"}:
            self.worker_options["scheduler_ip"] = await self.get_scheduler_address()
        options = {"name": await self.get_worker_name(), **self.worker_options}
        await self.before_worker_start()
        async with self.worker_class(**options) as worker:
            await self.on_worker_start(worker)
            await worker.finished()

    # Shutdown.

    def close(self) -> Any:
        """Shuts down the cluster, so that the job's other processes exit."""
        return self.sync(self._close)

    async def _close(self) -> None:
        await event_loop.in_thread(self._shut_down)

    def _shut_down(self) -> None:
        if self.status != Status.running or self._pid != os.getpid():
            return
        self.status = Status.closed
        atexit.unregister(self._shut_down)
        secret_file = self.scheduler_options.get("secret_file")
        if self.scheduler_address:
            shut_down(self.scheduler_address, secret_file and os.fspath(secret_file), getattr(self, "n_workers", 0))

    # The event loop.

    @property
    def loop(self) -> Any:
        """The event loop on which the hooks run."""
        return event_loop.running_loop() if self.asynchronous else event_loop.shared_loop()

    def sync(self, func: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        """Runs a coroutine function on :attr:`loop`. An asynchronous runner returns its awaitable."""
        call = functools.partial(func, *args, **kwargs)
        return call() if self.asynchronous else event_loop.run_on(self.loop, call)

    def __await__(self: _Runner) -> Generator[Any, None, _Runner]:
        return self.__aenter__().__await__()

    async def __aenter__(self: _Runner) -> _Runner:
        if self.status == Status.created:
            await self._start()
        return self

    async def __aexit__(self, *error: object) -> None:
        await self._close()

    def __enter__(self: _Runner) -> _Runner:
        if self.asynchronous:
            raise TypeError("this runner is asynchronous: write `async with`")
        return self

    def __exit__(self, *error: object) -> None:
        self.close()


class AsyncCommWorld:
    """What the :class:`AsyncRunner`s of one cluster share."""

    def __init__(self) -> None:
        self.roles: dict[str, AsyncRunner | None] = {"scheduler": None, "client": None}
        self.scheduler_address: str | None = None


class AsyncRunner(BaseRunner):
    """A runner for tests, whose roles are coroutines of one process. The first is the scheduler, and the second the
    client."""

    def __init__(self, commworld: AsyncCommWorld, *args: Any, **kwargs: Any) -> None:
        self.commworld = commworld
        super().__init__(*args, **kwargs)

    async def get_role(self) -> Role:
        for role, is_wanted in ((Role.scheduler, self.scheduler), (Role.client, self.client)):
            if is_wanted and self.commworld.roles[role.value] is None:
                self.commworld.roles[role.value] = self
                return role
        return Role.worker

    async def set_scheduler_address(self, scheduler: Scheduler) -> None:
        self.commworld.scheduler_address = scheduler.address

    async def get_scheduler_address(self) -> str:
        while self.commworld.scheduler_address is None:
            await asyncio.sleep(0.05)
        return self.commworld.scheduler_address
