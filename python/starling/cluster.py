"""The base class of cluster managers, which start and stop workers.

The scheduler, or the connection to it, lives in the companion: a `starling client` subprocess.
"""

from __future__ import annotations

import atexit
import contextlib
import functools
import importlib
import math
import os
import re
import socket
import threading
import time
import uuid
import warnings
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

from starling import errors
from starling._adaptive import Adaptive as Adaptive
from starling._clusters.deploy.companion import Companion
from starling._clusters.deploy.scaler import UNBOUNDED, JobScaler, Policy
from starling._core import closing, event_loop, open_clients, thread_context
from starling._core.addresses import ip_to_listen_on
from starling._core.durations import deadline, seconds
from starling._core.event_loop import awaitable
from starling._core.sizes import parse_bytes
from starling._diagnostics import dashboard, displays, node_logs, scheduler_info, stalls
from starling._distributed.refused import no_attribute
from starling._settings import config, nodes

if TYPE_CHECKING:
    from starling.client import Client

_Cluster = TypeVar("_Cluster", bound="Cluster")

_POLL_SECONDS: Final = 0.1


class Job(NamedTuple):
    """Workers that are started and stopped together."""

    name: str
    addresses: tuple[str, ...]
    """The addresses of the job's workers that have joined."""

    @property
    def address(self) -> str | None:
        """The address of the first worker; `None` while the job is pending."""
        return self.addresses[0] if self.addresses else None

    @property
    def worker_address(self) -> str | None:
        """The same as :attr:`address`."""
        return self.address


class Cluster(event_loop.LoopOwner):
    """The base class of cluster managers: a local scheduler, and jobs that run workers. The cluster shuts down on
    :meth:`close`, or when the program exits.

    A subclass implements `_start_job`, `_stop_job` and, if it can, `_ended_jobs`. They may block, and are called by one
    thread at a time.

    Parameters
    ----------
    workers_per_job, threads_per_worker, memory_per_worker
        The size of a job, if known. Memory is in bytes.
    name
        The cluster's name, which is also the prefix of its job names.
    host, interface, scheduler_port
        Where the scheduler listens. The default is loopback and a free port.
    dashboard_address
        The dashboard's address, by default on the scheduler's host; `None` for no dashboard.
    secret_file
        The file with the cluster's secret, created if missing. By default a new secret is generated.
    join
        The address of a running scheduler, to use in place of a new one.
    settings
        Dask's settings by dotted key, which replace those of this process for the scheduler.
    timeout
        How long to wait for the scheduler.
    asynchronous
        True if :meth:`close` and :meth:`wait_for_workers` are awaited.
    loop, quiet, scheduler_sync_interval
        Accepted for compatibility with Dask, and ignored.

    Examples
    --------
    >>> cluster = LocalCluster(n_workers=0)
    >>> _ = cluster.scale(2)
    >>> cluster.wait_for_workers(2)
    >>> with cluster.get_client() as client:
    ...     len(client.nthreads())
    2
    >>> cluster.close()
    """

    _jobs_max = UNBOUNDED
    """The maximum number of jobs, including those that are retiring."""
    _replaces_jobs = True
    """False if jobs end only on request. Ended jobs are then not replaced once the target size is reached."""
    _runs_in_threads = False
    """True if the tasks run in threads of this program."""
    _started: float | None = None
    """The Unix time at which the scheduler started, if that is known."""

    def __init__(
        self,
        *,
        workers_per_job: int = 1,
        threads_per_worker: int | None = None,
        memory_per_worker: int | None = None,
        name: str | None = None,
        host: str | None = None,
        interface: str | None = None,
        scheduler_port: int = 0,
        dashboard_address: str | int | None = ":8787",
        secret_file: str | os.PathLike[str] | None = None,
        join: str | None = None,
        timeout: float | str | None = 60,
        asynchronous: bool = False,
        loop: object = None,
        quiet: bool = False,
        scheduler_sync_interval: object = None,
        settings: Mapping[str, Any] | None = None,
    ) -> None:
        self._dask_settings = config.user_settings(settings)
        config.warn_of_unsupported(self._dask_settings)
        idle_timeout_ms = nodes.idle_timeout_ms(self._dask_settings)
        self.name = f"starling-{uuid.uuid4().hex[:8]}" if name is None else str(name)
        self._is_async, self._started = asynchronous, None if join else time.time()
        self._workers_per_job = workers_per_job
        self._threads_per_worker = threads_per_worker
        self._memory_per_worker = memory_per_worker
        arguments = ["--join", join] if join else _listen_options(host, interface, scheduler_port, dashboard_address)
        arguments += ["--secret-file", os.fspath(secret_file)] if secret_file else []
        self._companion = self._start_companion(arguments, seconds(timeout))
        hosted = self._companion.hello["hosted"] or {}
        self._join_address: str = join or self._companion.session.rpc("scheduler")["address"].removeprefix("tcp://")
        self._secret_file: str = os.fspath(secret_file or hosted.get("secret_file") or "")
        threads = self._threads_per_worker
        self._scaler = JobScaler(self, *self._first_jobs(), threads and threads * workers_per_job)
        _open.add(self)
        if self._started is not None:
            scheduler_info.announce_start(self._companion.session, self._started)
        stalls.watch(self._companion.session, self)
        if idle_timeout_ms:
            close = self._close_when_idle
            threading.Thread(target=close, args=(idle_timeout_ms,), name="starling-idle", daemon=True).start()

    def _close_when_idle(self, timeout_ms: int) -> None:
        session = self._companion.session
        with contextlib.suppress(errors.StarlingError):
            session.rpc_in_slot("wait_until_idle", timeout_ms=timeout_ms)
            session.lose(
                f"the cluster has shut down after its idle timeout of {timeout_ms / 1000:g} s: create a new one"
            )
            self.__exit__()

    # What subclasses implement.

    def _start_job(self, name: str) -> None:
        """Starts or submits a job. Its workers are named `name` or `name-SUFFIX`, and join `_join_address` with the
        secret in `_secret_file`. After an exception, another job is tried later."""
        raise NotImplementedError

    def _stop_job(self, name: str) -> None:
        """Frees a job's resources: after its workers have retired, while it is pending, or when the cluster closes."""
        raise NotImplementedError

    def _ended_jobs(self, names: Sequence[str]) -> Iterable[str]:
        """Returns the jobs among `names` that have exited on their own. Called before each scaling decision."""
        return ()

    def _start_companion(self, arguments: list[str], timeout: float | None) -> Companion:
        arguments = arguments if arguments[0] == "--join" else ["--workers", "0", *arguments]
        return Companion(arguments, timeout, nodes.scheduler_environment(self._dask_settings))

    def _first_jobs(self) -> tuple[str, int]:
        """The prefix of the jobs' names, and the number of jobs that the companion has started itself."""
        return self.name, 0

    def _default_maximum(self) -> int:
        """The number of jobs to which :meth:`adapt` grows if it is given no maximum."""
        return self._jobs_max

    def _declares_devices(self) -> bool | None:
        """True if the workers that this cluster starts declare devices; `None` if that is unknown."""
        return None

    def _import_script(self) -> None:
        """Makes new worker processes import the main script, if they are on this machine."""

    # Scaling.

    def scale(
        self,
        n: int | None = None,
        memory: str | int | None = None,
        cores: int | None = None,
        *,
        jobs: int | None = None,
    ) -> _ScaleResult:
        """Sets the cluster's target size, and stops adaptive scaling. Does not wait.

        Retiring workers finish their tasks and hand over their results first. The last worker therefore stays while it
        holds results, and so does a worker with an actor or an unpicklable result.

        Parameters
        ----------
        n, memory, cores, jobs
            The number of workers, their total memory such as `"100 GB"`, their total number of threads, or the number
            of jobs. The largest of these applies, rounded up to whole jobs.
        """
        count = max(self._to_job_counts(math.ceil, n, jobs, cores, memory), default=0)
        self._check_capacity(count)
        self._scaler.set_policy(Policy(count, count))
        return _ScaleResult()

    def scale_up(self, n: int | None = None, memory: str | int | None = None, cores: int | None = None) -> Any:
        """Another name for :meth:`scale`.

        Parameters
        ----------
        n, memory, cores
            As for :meth:`scale`.

        Examples
        --------
        >>> _ = cluster.scale_up(2)
        """
        return self.scale(n, memory=memory, cores=cores)

    def adapt(self, minimum: int | None = None, maximum: float | None = None, **options: Any) -> Adaptive:
        """Turns on adaptive scaling, so that the number of workers follows the load.

        Parameters
        ----------
        minimum, maximum, **options
            As for :class:`Adaptive`. The option `Adaptive` names a subclass to use.

        Examples
        --------
        >>> with LocalCluster(n_workers=0) as cluster:
        ...     cluster.adapt(minimum=0, maximum=8)
        <Adaptive: 0 to 8 workers>
        """
        kind: type[Adaptive] = options.pop("Adaptive", Adaptive)
        return kind(self, minimum=minimum, maximum=maximum, **options)

    def _to_job_counts(
        self,
        rounded: Callable[[float], int],
        workers: float | None,
        jobs: float | None,
        cores: float | None,
        memory: str | float | None,
    ) -> list[int]:
        """Converts each given size to a number of jobs."""
        worker_threads, worker_memory = self._worker_size()
        sizes = {
            "workers": (workers, 1),
            "jobs": (jobs and jobs * self._workers_per_job, 1),
            "cores": (cores, worker_threads),
            "memory": (parse_bytes(memory) if isinstance(memory, str) else memory, worker_memory),
        }
        counts = []
        for unit, (size, per_worker) in sizes.items():
            if size is None:
                continue
            if not size >= 0:
                raise ValueError(f"the size in {unit} is {size}: pass at least 0")
            if not per_worker:
                raise ValueError(f"this cluster does not know the {unit} of a worker: pass a number of workers")
            counts.append(rounded(min(size / (per_worker * self._workers_per_job), UNBOUNDED)))
        return counts

    def _worker_size(self) -> tuple[int | None, int | None]:
        """The threads and the bytes of memory of a new worker, if they are known."""
        return self._threads_per_worker, self._memory_per_worker

    def _stop_adapting(self, jobs: int) -> None:
        self.scale(jobs=jobs)

    def _planned_workers(self) -> int:
        """The number of workers that have joined or will join, without a change of the load."""
        return max(self._scaler.policy.minimum, self._scaler.size) * self._workers_per_job

    def _check_capacity(self, jobs: int) -> None:
        if jobs >= UNBOUNDED:
            raise ValueError("this size is too large: pass a finite number")
        if jobs > self._jobs_max:
            raise ValueError(
                f"this cluster has room for {self._jobs_max * self._workers_per_job} workers: request fewer"
            )

    @awaitable
    def wait_for_workers(self, n_workers: int, timeout: float | str | None = None) -> None:
        """Waits until enough workers have joined.

        Parameters
        ----------
        n_workers
            The minimum number of workers.
        timeout
            How long to wait, in seconds or as a string like `"10s"`. `None` waits forever.

        Raises
        ------
        TimeoutError
            The wait has timed out.
        Exception
            The error that prevented a job from starting.
        """
        request, time_left = stalls.workers_request(self._companion.session, n_workers, timeout), deadline(timeout)
        try:
            request.send()
            while not request.arrived.wait(_POLL_SECONDS):
                if (error := self._scaler.start_error) is not None:
                    raise error
                if time_left() == 0:
                    raise TimeoutError(f"{len(self._joined())} of {n_workers} workers have joined after {timeout}")
        except BaseException:
            request.cancel()
            raise
        request.result()

    # State.

    @property
    def scheduler_address(self) -> str:
        """The address for `Client`. This user's programs on this machine need no secret for it."""
        return f"tcp://{self._join_address}"

    @functools.cached_property
    def scheduler(self) -> Any:
        """A :class:`Scheduler` with the `address` and the `workers`. Its plugins run in this program."""
        # That module needs the client, which imports this one.
        return importlib.import_module("starling._clusters.servers.scheduler").of_cluster(self)

    @functools.cached_property
    def scheduler_comm(self) -> Any:
        """The same as :attr:`Client.scheduler`."""
        return (
            importlib.import_module("starling._clusters.servers.node")
            .internal_client(self._companion.session)
            .scheduler
        )

    @property
    def dashboard_link(self) -> str | None:
        """The link to the dashboard; `None` without one."""
        return dashboard.link(self._companion.session)

    @property
    def scheduler_info(self) -> dict[str, Any]:
        """The same as :meth:`Client.scheduler_info`. A closed cluster has no `workers`."""
        session = self._companion.session
        info: dict[str, Any] = (
            {"type": "Scheduler", "workers": {}} if session.is_over else scheduler_info.describe(session, self)
        )
        workers = {address: {**worker, "address": address} for address, worker in info["workers"].items()}
        return {**info, "address": self.scheduler_address, "workers": workers}

    def _directory_of(self, worker_id: str) -> str | None:
        """The `local_directory` of a worker, if this program knows it."""
        return None

    @property
    def workers(self) -> Mapping[Any, Job]:
        """The jobs that are pending or running, by name."""
        names = {worker["address"]: f"{worker['name']}-" for worker in self._joined()}
        return {
            job: Job(job, tuple(address for address, name in names.items() if name.startswith(f"{job}-")))
            for job in list(self._scaler.jobs)
        }

    @property
    def plan(self) -> set[Any]:
        """The names of the workers that the cluster is to have, as far as their jobs have been started."""
        return self.requested

    @property
    def requested(self) -> set[Any]:
        """The names of the workers whose jobs have been started."""
        return self._worker_names(list(self._scaler.jobs))

    @property
    def observed(self) -> set[Any]:
        """The names of the workers that have joined."""
        return {worker["name"] for worker in self._joined()}

    def _worker_names(self, jobs: Iterable[str]) -> set[str]:
        suffixes = [f"-{number + 1}" for number in range(self._workers_per_job)] if self._workers_per_job > 1 else [""]
        return {job + suffix for job in jobs for suffix in suffixes}

    @awaitable
    def get_logs(
        self, cluster: bool = True, scheduler: bool = True, workers: bool | Iterable[str] = True
    ) -> dict[str, str]:
        """Returns the logs as strings, with the newest line last.

        Parameters
        ----------
        cluster
            True to include failures to start or stop jobs, under `"Cluster"`.
        scheduler
            True for :meth:`Client.get_scheduler_logs`, under `"Scheduler"`.
        workers
            True to include :meth:`Client.get_worker_logs` under each worker's address, or a list of worker names or
            addresses.

        Examples
        --------
        >>> list(cluster.get_logs(workers=False))
        ['Cluster', 'Scheduler']
        """
        from starling._distributed.utils import Log, Logs

        session = self._companion.session
        logs = {"Scheduler": node_logs.of_scheduler(session)} if scheduler else {}
        if workers:
            logs |= node_logs.of_workers(session, None if workers is True else workers)
        cluster_log = {"Cluster": "\n".join(self._scaler.warnings)} if cluster else {}
        texts = cluster_log | {name: "\n".join(text for _, text in reversed(log)) for name, log in logs.items()}
        return Logs({name: Log(text) for name, text in texts.items()})

    def _joined(self) -> list[dict[str, Any]]:
        session = self._companion.session
        return [] if session.is_over else list(session.rpc("workers"))

    def _recall_workers(self) -> list[dict[str, Any]] | None:
        """Like :meth:`_joined`, but it does not depend on an answer. `None` if there has never been one."""
        return scheduler_info.recall(self._companion.session).get("workers")

    @property
    def status(self) -> str:
        """`running` or `closed`."""
        return "closed" if self._companion.session.is_over else "running"

    @property
    def asynchronous(self) -> bool:
        """True if methods return awaitables here."""
        return self._is_async and not event_loop.this_thread.is_blocking

    @property
    def loop(self) -> Any:
        """The event loop of this cluster's coroutines."""
        return event_loop.shared_loop()

    def get_client(self) -> Client:
        """A client of this cluster."""
        return open_clients.client_class(self, asynchronous=self._is_async)

    def __getattr__(self, name: str) -> Any:
        raise no_attribute("Cluster", name, self)

    def _repr_html_(self) -> str:
        title = f"{type(self).__name__} {self.name}"
        if self.status == "closed":
            return displays.closed_html(title)
        pending = sum(not job.addresses for job in self.workers.values())
        rows = {"Pending jobs": pending, "Last error": self._scaler.start_error}
        rows = {name: value for name, value in rows.items() if value}
        return displays.overview_html(title, self.scheduler_info, self.dashboard_link, rows)

    def __repr__(self) -> str:
        if self.status == "closed":
            return f"<{type(self).__name__}: closed>"
        if (workers := self._recall_workers()) is None:
            return f"<{type(self).__name__}: {self.scheduler_address}>"
        threads = [worker["nthreads"] for worker in workers]
        return f"<{type(self).__name__}: {self.scheduler_address}, {len(threads)} workers, {sum(threads)} threads>"

    # Shutdown.

    @awaitable
    def close(self, timeout: float | str | None = None) -> None:
        """Lets the running calls finish, and then stops all jobs and shuts down the cluster. Ctrl-C ends the wait.

        Parameters
        ----------
        timeout
            How long to wait before the calls are killed, in seconds or as a string like `"10s"`. The default is Dask's
            setting `starling.close-timeout`, or 30 s.
        """
        try:
            closing.let_calls_finish(self._companion.session, timeout, bool(self._companion.hello.get("hosted")))
        finally:
            self._shut_down()

    def _shut_down(self) -> None:
        self._scaler.close()
        self._companion.close()
        _open.discard(self)

    def __enter__(self: _Cluster) -> _Cluster:
        return self

    def __exit__(self, *error: object) -> None:
        with event_loop.blocking():
            self.close()

    def __await__(self: _Cluster) -> Generator[Any, None, _Cluster]:
        return self.__aenter__().__await__()

    async def __aenter__(self: _Cluster) -> _Cluster:
        return self

    async def __aexit__(self, *error: object) -> None:
        await event_loop.in_thread(self.close)


_open: set[Cluster] = set()


# This is registered at import, so that the program's own handlers run first and can use their clusters.
@atexit.register
def _close_all() -> None:
    try:
        # A client that has connected by address releases its tasks, so that its cluster waits for their calls.
        open_clients.close_all(lambda client: client.cluster is None)
        for cluster in list(_open):
            if not cluster._companion.session._is_forked:
                # Ctrl-C only ends the wait for the calls.
                with contextlib.suppress(KeyboardInterrupt):
                    cluster.__exit__()
    finally:
        thread_context.stop_threads()


class _ScaleResult:
    """The return value of `scale`: awaitable for asynchronous programs, and not displayed in notebooks."""

    def __await__(self) -> Generator[Any, None, None]:
        yield from ()

    def _ipython_display_(self) -> None:
        pass


def _listen_options(host: str | None, interface: str | None, port: int, dashboard: str | int | None) -> list[str]:
    """The companion's options for its addresses. As in Dask, `host` may have a scheme and a port."""
    if host and interface:
        raise ValueError("both a host and an interface are given: leave out one")
    host = "127.0.0.1" if host is None else host.rpartition("://")[2]
    if with_port := re.fullmatch(r"([^:]*|\[.*\]):(\d+)", host):
        host, port = with_port[1], int(with_port[2])
    if not 0 <= port < 2**16:
        raise ValueError(f"the scheduler's port is {port}: pass a number up to 65535, or 0 for any free port")
    host = host.strip("[]") or "0.0.0.0"
    options = [f"--port={port}", f"--interface={interface}" if interface else f"--host={ip_to_listen_on(host)}"]
    if dashboard is None or dashboard is False:
        return options
    return [*options, f"--dashboard-address={_dashboard_address(str(dashboard))}"]


def _dashboard_address(address: str) -> str:
    """Normalizes Dask's `dashboard_address`: takes the first address, drops the scheme, and resolves the host name."""
    address = address.partition(",")[0].rpartition("://")[2] or ":8787"
    if not (named := re.fullmatch(r"([A-Za-z][\w.-]*)(:\d+)?", address)):
        return address
    port = named[2] or ":8787"
    try:
        return socket.gethostbyname(named[1]) + port
    except (OSError, UnicodeError):
        warnings.warn(f"the host {named[1]} is unknown: the dashboard listens where the scheduler does", stacklevel=2)
        return port
