"""`SpecCluster`: keeps the running workers in line with a dict of their specifications.

All of its coroutines run on one event loop: the program's for an asynchronous cluster, and otherwise the shared one.
"""

from __future__ import annotations

import asyncio
import contextlib
import copy
import math
import sys
import time
import weakref
from collections.abc import Callable, Generator, Iterable, Mapping
from typing import Any, ClassVar, Final, TypeVar

from starling import cluster as clusters
from starling import errors
from starling._clusters.deploy import connecting
from starling._clusters.deploy.companion import Companion
from starling._clusters.deploy.remote_clusters import refuse_certificates
from starling._clusters.servers.node import internal_client, logger
from starling._clusters.spec.scaler import SpecScaler
from starling._clusters.spec.specs import Spec, class_of, worker_names
from starling._core import event_loop
from starling._core.durations import deadline, seconds
from starling._core.sizes import parse_bytes
from starling._diagnostics import displays, stalls
from starling._distributed.utils import Status
from starling.cluster import Adaptive, Cluster, _ScaleResult
from starling.scheduler import Scheduler

_SpecCluster = TypeVar("_SpecCluster", bound="SpecCluster")

_CONNECT_SECONDS: Final = 60.0
_RETIRE_SECONDS: Final = 60.0
"""How long surplus workers may take to finish their tasks and hand over their results."""
_LOST_WORKER_SECONDS: Final = 15.0
_SIZE_OPTIONS: Final = {"threads": ("nthreads", "ncores", "threads", "cores"), "memory": ("memory_limit", "memory")}


class SpecCluster(Cluster):
    """A cluster whose scheduler and workers are given as specifications: `{"cls": CLASS, "options": {...}}`.

    A class is :class:`Scheduler`, :class:`Worker`, :class:`Nanny`, a subclass of `ProcessInterface`, or the dotted name
    of one. A worker's class gets the scheduler's address, its options, and the `name` of its entry. An entry with
    several workers lists the suffixes of their names under `"group"`. Scaling counts entries.

    Parameters
    ----------
    workers
        The specifications of the first workers, by name. The attribute `worker_spec` keeps them, and `workers` has
        the instances.
    scheduler
        The specification of the scheduler; by default a :class:`Scheduler` with a dashboard.
    worker
        The specification of the workers that :meth:`scale` and :meth:`adapt` add, kept as `new_spec`.
    asynchronous
        True if the cluster starts when it is awaited.
    name
        The cluster's name.
    shutdown_on_close
        False to leave the processes of a `ProcessInterface` running when this program exits.
    shutdown_scheduler
        False to leave the scheduler running after :meth:`close`.
    scheduler_sync_interval
        The time between checks for lost workers.
    loop, security, silence_logs
        Accepted for compatibility with Dask, and ignored. Certificates raise an error.

    Examples
    --------
    >>> scheduler = {"cls": Scheduler, "options": {"host": "127.0.0.1"}}
    >>> with SpecCluster(scheduler=scheduler, worker={"cls": Nanny, "options": {"nthreads": 1}}) as cluster:
    ...     print(list(cluster.new_worker_spec()))
    ...     _ = cluster.scale(2)
    ...     cluster.wait_for_workers(2)
    ...     cluster.sync(lambda: cluster.scale_down([0]))
    ...     print(cluster.observed)
    ...     cluster.adapt(maximum=4)
    ...     cluster.close()
    [0]
    {1}
    <Adaptive: 0 to 4 workers>
    """

    _instances: ClassVar[weakref.WeakSet[SpecCluster]] = weakref.WeakSet()
    status: Any = Status.created
    scheduler: Any = None
    workers: Any = None
    scheduler_comm: Any = None
    _adaptive: Adaptive | None = None
    _connection: Companion | None = None
    _owns_connection = False
    _workers_per_job = 1
    _scaler: Any

    def __init__(
        self,
        workers: Mapping[Any, Spec] | None = None,
        scheduler: Spec | None = None,
        worker: Spec | None = None,
        asynchronous: bool = False,
        loop: object = None,
        security: object = None,
        silence_logs: object = False,
        name: str | None = None,
        shutdown_on_close: bool = True,
        scheduler_sync_interval: float | str = 1,
        shutdown_scheduler: bool = True,
    ) -> None:
        refuse_certificates(security)
        self.scheduler_spec, self.new_spec = copy.copy(scheduler), copy.copy(worker)
        self.worker_spec: dict[Any, Spec] = dict(workers or {})
        self.scheduler, self.workers = None, {}
        self.name = self._name = name or type(self).__name__
        self.security, self.shutdown_on_close, self.shutdown_scheduler = security, shutdown_on_close, shutdown_scheduler
        self.periodic_callbacks: dict[str, Any] = {}
        self._is_async, self._loop = asynchronous, None if asynchronous else event_loop.shared_loop()
        with contextlib.suppress(RuntimeError):
            self._loop = self.loop
        self._sync_interval = seconds(scheduler_sync_interval) or 1
        self._scaler = SpecScaler(self)
        self._lock, self._start_lock, self._close_lock = asyncio.Lock(), asyncio.Lock(), asyncio.Lock()
        self._failed: set[Any] = set()
        """The entries of `worker_spec` whose last start has failed."""
        self._i, self._started = 0, time.time()
        self._instances.add(self)
        self._watcher: asyncio.Task[None] | None = None
        self._correction: asyncio.Task[None] | None = None
        """A correction that has not begun yet, which further requests share."""
        if not (asynchronous or event_loop.this_thread.runs_loop):
            try:
                event_loop.run_on(self.loop, self._start_all)
            except BaseException:
                event_loop.run_on(self.loop, self._close)
                raise

    # The event loop.

    @property
    def loop(self) -> Any:
        """The event loop of this cluster's coroutines."""
        self._loop = self._loop or event_loop.running_loop()
        return self._loop

    @property
    def asynchronous(self) -> bool:
        """True if methods return awaitables here."""
        thread = event_loop.this_thread
        return (self._is_async or thread.runs_loop) and not thread.is_blocking

    # Starting. Subclasses extend `_start`, `_correct_state` and `_close`, as in Dask.

    def __await__(self: _SpecCluster) -> Generator[Any, None, _SpecCluster]:
        return self._start_all().__await__()

    async def __aenter__(self: _SpecCluster) -> _SpecCluster:
        try:
            return await self
        except BaseException:
            await self._on_own_loop(self._close)
            raise

    async def __aexit__(self, *error: object) -> None:
        await self._on_own_loop(self._close)

    async def _on_own_loop(self, function: Callable[[], Any]) -> None:
        """Awaits a coroutine function on this cluster's loop, which need not be the running one."""
        if self.loop.asyncio_loop is asyncio.get_running_loop():
            await function()
        else:
            await event_loop.in_thread(event_loop.run_on, self.loop, function)

    async def _start_all(self: _SpecCluster) -> _SpecCluster:
        async def start() -> None:
            if self.status in (Status.created, Status.starting):
                await self._start()
            await self._correct_state()

        await self._on_own_loop(start)
        return self

    async def _start(self) -> None:
        async with self._start_lock:
            if self.status == Status.running:
                return
            if self.status not in (Status.created, Status.starting):
                raise ValueError("this cluster is closed: create a new one")
            self.status = Status.starting
            try:
                await self._start_scheduler()
            except Exception as error:
                self.status = Status.failed
                await self._close()
                raise RuntimeError(f"Cluster failed to start: {error}") from error
            self.status = Status.running
        self._watcher = asyncio.ensure_future(self._remove_lost_workers())
        for callback in self.periodic_callbacks.values():
            callback.start()
        # At exit, the loop of an asynchronous cluster no longer runs.
        if self.shutdown_on_close and not self._is_async:
            clusters._open.add(self)
        stalls.watch(self._companion.session, self)

    async def _start_scheduler(self) -> None:
        self.scheduler_spec = self.scheduler_spec or {"cls": Scheduler, "options": {"dashboard": True}}
        if self.scheduler is None:
            self.scheduler = class_of(self.scheduler_spec["cls"])(**self.scheduler_spec.get("options", {}))
        await self.scheduler
        self._address: str = getattr(self.scheduler, "external_address", None) or self.scheduler.address
        if isinstance(self.scheduler, Scheduler) and self.scheduler._node is not None:
            self._connection = self.scheduler._node.companion
        else:
            self._connection, self._owns_connection = await event_loop.in_thread(_connect, self._address), True
        self.scheduler_comm = internal_client(self._connection.session).scheduler

    @property
    def _companion(self) -> Companion:  # type: ignore[override]
        # An asynchronous client connects on a thread, and starts its cluster as in Dask.
        if self._connection is None and event_loop.this_thread.is_blocking and self._loop is not None:
            event_loop.run_on(self._loop, self._start_all)
        if self._connection is None:
            raise RuntimeError("this cluster has not been started: await it")
        return self._connection

    # Workers.

    def _correct_state(self) -> asyncio.Future[None]:
        """Starts and stops workers until `workers` matches `worker_spec`."""
        if self._correction is None:
            self._correction = asyncio.ensure_future(self._correct_state_internal())
        return asyncio.shield(self._correction)

    async def _correct_state_or_warn(self) -> None:
        try:
            await self._correct_state()
        except Exception as error:
            self._scaler.warn("a worker could not be started or stopped", error)

    async def _correct_state_internal(self) -> None:
        async with self._lock:
            self._correction = None
            if surplus := [name for name in self.workers if name not in self.worker_spec]:
                if self.status == Status.running:
                    await event_loop.in_thread(self._retire, surplus)
                await event_loop.gather_all(self._close_worker(name) for name in surplus)
            self._failed &= self.worker_spec.keys()
            if self.status == Status.running:
                missing = [(name, spec) for name, spec in self.worker_spec.items() if name not in self.workers]
                if missing:
                    self._scaler.start_error = None
                await event_loop.gather_all(self._start_worker(name, spec) for name, spec in missing)

    async def _start_worker(self, name: Any, spec: Spec) -> None:
        address = getattr(self.scheduler, "contact_address", None) or self.scheduler.address
        self._failed.discard(name)
        try:
            worker = self.workers[name] = class_of(spec["cls"])(address, **{"name": name, **spec.get("options", {})})
            worker._cluster, worker._worker_names = weakref.ref(self), worker_names(name, spec)
            await worker
        except Exception as error:
            self._scaler.start_error = error
            self._failed.add(name)
            # A worker that has not started may not close either. The error of its start is the one to raise.
            with contextlib.suppress(Exception):
                await self._close_worker(name)
            raise

    async def _close_worker(self, name: Any) -> None:
        try:
            await event_loop.settle(self.workers[name].close())
        finally:
            self.workers.pop(name, None)

    def _retire(self, names: list[Any]) -> None:
        """Moves the results of these entries' workers to others. What cannot move is recomputed when it is needed."""
        wanted = {str(worker) for name in names for worker in getattr(self.workers[name], "_worker_names", [name])}
        try:
            if ids := [worker["id"] for worker in self._joined() if worker["name"] in wanted]:
                self._companion.session.rpc("retire_workers", _RETIRE_SECONDS, workers=ids)
        except TimeoutError as error:
            self._scaler.warn("workers stop before they have handed over their results", error)
        except errors.StarlingError as error:
            # The last worker cannot retire.
            logger.info("%s", error)

    def _has_joined(self, name: Any, joined: set[str]) -> bool:
        return any(str(worker) in joined for worker in worker_names(name, self.worker_spec.get(name, {})))

    async def _remove_lost_workers(self) -> None:
        """Closes the entries whose workers have been gone for a while. The next correction replaces them."""
        last_seen: dict[Any, tuple[Any, float]] = {}
        while not self._companion.session.is_over:
            await asyncio.sleep(max(min(self._sync_interval, _lost_worker_timeout()), 0.05))
            with contextlib.suppress(errors.StarlingError):
                joined = {worker["name"] for worker in await event_loop.in_thread(self._joined)}
                now, current = time.monotonic(), self.workers
                last_seen = {name: seen for name, seen in last_seen.items() if current.get(name) is seen[0]}
                last_seen |= {name: (worker, now) for name, worker in current.items() if self._has_joined(name, joined)}
                for name, worker in current.items():
                    if getattr(worker, "status", None) == Status.closed:
                        last_seen.setdefault(name, (worker, now))
                for name, (worker, seen_at) in last_seen.items():
                    if now - seen_at > _lost_worker_timeout():
                        await self._remove_lost_worker(name, worker)

    async def _remove_lost_worker(self, name: Any, worker: Any) -> None:
        async with self._lock:
            try:
                if self.workers.get(name) is worker:
                    await self._close_worker(name)
            except Exception as error:
                self._scaler.warn(f"the lost worker {name} could not be closed", error)

    # Scaling.

    def scale(  # type: ignore[override]
        self, n: int = 0, memory: str | int | None = None, cores: int | None = None
    ) -> _ScaleResult:
        """Adds entries to `worker_spec` or removes some, and then starts and retires workers. Does not wait.

        Parameters
        ----------
        n, memory, cores
            The number of entries, their total memory, or their total number of threads. The largest applies.
        """
        count = max(self._to_job_counts(math.ceil, n or 0, None, cores, memory))
        self._check_capacity(count)
        if len(self.worker_spec) > count:
            joined = {worker["name"] for worker in self._joined()}
            # Pending entries go first, and then the newest.
            for name in sorted(self.worker_spec, key=lambda name: not self._has_joined(name, joined))[count:]:
                del self.worker_spec[name]
        while len(self.worker_spec) < count and self.status not in (Status.closing, Status.closed):
            self.worker_spec.update(self.new_worker_spec())
        self._scaler.start_error = None
        if self.status == Status.running:
            self.loop.add_callback(self._correct_state_or_warn)
        return _ScaleResult()

    async def scale_down(self, workers: Iterable[Any]) -> None:
        """Removes entries from `worker_spec`, and waits until their workers have retired.

        Parameters
        ----------
        workers
            The names of entries, or of any of their workers.
        """
        wanted = set(map(str, workers))
        for name, spec in list(self.worker_spec.items()):
            if not wanted.isdisjoint(map(str, [name, *worker_names(name, spec)])):
                del self.worker_spec[name]
        await self

    def new_worker_spec(self) -> dict[Any, Spec]:
        """Returns the next entry of `worker_spec`, as a dict of one item. Subclasses override this."""
        if not self.new_spec:
            raise ValueError("this cluster cannot add workers: pass a `worker` specification when you create it")
        while (name := self._new_worker_name(self._i)) in self.worker_spec or name in self.workers:
            self._i += 1
        return {name: self.new_spec}

    def _new_worker_name(self, worker_number: int) -> Any:
        return worker_number

    def adapt(  # type: ignore[override]
        self,
        Adaptive: type[Adaptive] = Adaptive,  # noqa: N803
        minimum: int | None = None,
        maximum: float | None = None,
        **options: Any,
    ) -> Adaptive:
        """Turns on adaptive scaling, so that the number of entries follows the load.

        Parameters
        ----------
        Adaptive
            The class :class:`Adaptive`, or a subclass.
        minimum, maximum, **options
            As for that class.
        """
        self._adaptive = Adaptive(self, minimum=minimum, maximum=maximum, **options)
        return self._adaptive

    def _stop_adapting(self, jobs: int) -> None:
        self._scaler.set_policy(None)

    def _planned_workers(self) -> int:
        return max(len(self.plan), self._scaler.policy.minimum)

    def _spec_size(self, kind: str) -> int | None:
        """The threads or the bytes of memory of a new entry, if `new_spec` tells."""
        options = (self.new_spec or {}).get("options", {})
        size = next((options[name] for name in _SIZE_OPTIONS[kind] if name in options), None)
        size = parse_bytes(size) if isinstance(size, str) and size[:1].isdigit() else size
        is_fraction = isinstance(size, float) and size <= 1
        return int(size) or None if isinstance(size, (int, float)) and not is_fraction else None

    def _worker_size(self) -> tuple[int | None, int | None]:
        return self._spec_size("threads"), self._spec_size("memory")

    @property
    def _supports_scaling(self) -> bool:
        return bool(self.new_spec)

    # State.

    @property
    def plan(self) -> set[Any]:
        """The names of the workers in `worker_spec`."""
        return {worker for name, spec in list(self.worker_spec.items()) for worker in worker_names(name, spec)}

    @property
    def requested(self) -> set[Any]:
        """The subset of :attr:`plan` that has been started or submitted."""
        specs = list(self.worker_spec.items())
        return {worker for name, spec in specs if name in self.workers for worker in worker_names(name, spec)}

    @property
    def observed(self) -> set[Any]:
        """The names of the workers that have joined."""
        planned = {str(name): name for name in (*self.workers, *self.plan)}
        return {planned.get(worker["name"], worker["name"]) for worker in self._joined()}

    @property
    def scheduler_address(self) -> str:
        """The address for `Client`."""
        return "<Not Connected>" if self._connection is None else self._address

    @property
    def scheduler_info(self) -> dict[str, Any]:
        """As :meth:`Client.scheduler_info`."""
        return {"workers": {}} if self._connection is None else super().scheduler_info

    def _joined(self) -> list[dict[str, Any]]:
        return [] if self._connection is None else super()._joined()

    def _recall_workers(self) -> list[dict[str, Any]] | None:
        return [] if self._connection is None else super()._recall_workers()

    def _log(self, log: str) -> None:
        self._scaler.warnings.append(log)
        if not getattr(self, "quiet", False):
            print(log)

    def _repr_html_(self) -> str:
        title = f"{type(self).__name__} {self.name}"
        if self.status != Status.running:
            return displays.closed_html(title)
        return displays.overview_html(title, self.scheduler_info, self.dashboard_link, {})

    # Shutdown.

    def close(self, timeout: float | str | None = None) -> Any:
        """Closes the workers, and then the scheduler.

        Parameters
        ----------
        timeout
            Accepted for compatibility with Dask, and ignored.
        """
        if self.status == Status.closed and not self.asynchronous:
            return None
        return self.sync(self._close)

    async def _close(self) -> None:
        async with self._close_lock:
            if self.status == Status.closed:
                return
            self.status = Status.closing
            self._scaler.set_policy(None)
            self._scaler.close()
            for callback in self.periodic_callbacks.values():
                callback.stop()
            if self._watcher is not None:
                self._watcher.cancel()
            self.worker_spec.clear()
            try:
                await self._correct_state()
            finally:
                await self._close_scheduler()

    async def _close_scheduler(self) -> None:
        try:
            if self._connection is not None and self._owns_connection:
                if self.shutdown_scheduler:
                    await self.scheduler_comm.terminate()
                await event_loop.in_thread(self._connection.close)
            if self.scheduler is not None and self.shutdown_scheduler:
                await self.scheduler.close()
        finally:
            self.status = Status.closed
            clusters._open.discard(self)


def close_clusters() -> None:
    """Closes the blocking clusters that have `shutdown_on_close`, as the end of the program does."""
    for cluster in list(SpecCluster._instances):
        if cluster in clusters._open:
            cluster.__exit__()


def _connect(address: str) -> Companion:
    """Connects to a scheduler, which may still be starting."""
    time_left = deadline(_CONNECT_SECONDS)
    while True:
        try:
            return connecting.join(address, None, None, None, False, _CONNECT_SECONDS, is_watched=False)
        except errors.ClusterLost as error:
            if time_left() == 0 or connecting.is_refusal(error):
                raise
        time.sleep(0.2)


def _lost_worker_timeout() -> float:
    config = sys.modules.get("dask.config")
    timeout = seconds(config.get("distributed.deploy.lost-worker-timeout", None)) if config else None
    return _LOST_WORKER_SECONDS if timeout is None else timeout
