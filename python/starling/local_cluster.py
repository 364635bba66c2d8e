"""`LocalCluster`: a cluster on this machine. Its nodes run in the companion, a `starling client` subprocess."""

from __future__ import annotations

import importlib
import os
import platform
import re
import shutil
import socket
import sys
import tempfile
import uuid
import warnings
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from starling import _os
from starling._clusters.deploy import connecting, program
from starling._clusters.deploy.companion import Companion
from starling._clusters.deploy.devices import Devices, device_arguments
from starling._clusters.deploy.program import LOCAL_DIRECTORY, ClientProgram
from starling._clusters.deploy.program_watch import ProgramWatch
from starling._clusters.deploy.shared_imports import SharedImports
from starling._core import open_clients, retirement
from starling._core.event_loop import awaitable, blocking
from starling._dask_hooks import dask_config
from starling._settings import config, keywords
from starling.cluster import Cluster, Job
from starling.plugins._preload import Preload, Scripts

if TYPE_CHECKING:
    from starling._worker.threads import ThreadHost

_IGNORED_OPTIONS: Final = {
    "dashboard",
    "dashboard_address",
    "death_timeout",
    "direct_to_workers",
    "heartbeat_interval",
    "loop",
    "name",
    "protocol",
    "scheduler_port",
    "scheduler_sync_interval",
    "silence_logs",
    "worker_dashboard_address",
}
"""Options of Dask that every client accepts, since no result depends on them."""
_PREFIX: Final = "worker"
_WORKER_NAME: Final = rf"{_PREFIX}-(\d+)"
_DEFAULT_WORKERS_MAX: Final = 8
"""More workers would exchange more data, and run no more tasks."""

_MEMORY_LIMIT: Final = re.compile(r"\s*(auto|none|\+?[\d._]+(e[+-]?\d+)?([kmgtpe]i?)?b?)\s*", re.IGNORECASE)
"""All that the program may accept. It refuses a few of these."""


class LocalCluster(Cluster):
    """A cluster on this machine. It shuts down on :meth:`close`, or when the program exits.

    Parameters
    ----------
    n_workers
        The initial number of workers. With 0, call :meth:`scale` or :meth:`adapt`. By default there are as many as in
        Dask, but at most 8, and they share the machine: one task may use all of its memory, and ask for all of its
        `cores`. With `threads_per_worker`, `memory_limit`, `resources`, `devices` or `processes=False` the default
        is 1.
    threads_per_worker
        The number of tasks that each worker runs concurrently, each in its own process. By default the initial workers
        divide the available cores among themselves. With `n_workers=0` the default is 1.
    processes
        False to run tasks in threads of this program, so that they share its modules and their state. Then a timeout
        or a cancellation cannot stop a task, a crash in a task kills the program, and `memory_limit` covers only
        results.
    memory_limit
        The memory limit of each worker, including its processes. By default `n_workers` divide memory equally.
    resources
        The abstract resources of each worker, such as `{"gpu": 1}`.
    devices
        The GPUs that the workers divide among themselves: a list of indices or UUIDs, or `"auto"` for all that are
        visible. A task with the resource `GPU` then sees only its own.
    local_directory
        The directory for temporary files, and for results that spill beyond `memory_limit`.
    env
        Additional environment variables for the worker processes.
    preload, preload_argv
        Scripts or modules that each process runs before its first task, and their arguments.
    name, host, interface, scheduler_port, dashboard_address, secret_file, timeout, asynchronous
        As for :class:`Cluster`.
    scheduler_kwargs
        `allowed_failures`, `idle_timeout` and `scheduler_file`. Also an alternative way to pass `host`, `interface`,
        `port` and `dashboard_address`; or `{"dashboard": False}`.
    ip
        Another name for `host`.
    **others
        As for Dask's workers: `lifetime`, `lifetime_stagger`, `lifetime_restart`, `plugins`, and `config` with further
        settings. Dask's other arguments for workers warn, unless they cannot matter.
        `dashboard=False` disables the dashboard. `death_timeout`, `direct_to_workers`, `heartbeat_interval`, `loop`,
        `protocol`, `scheduler_sync_interval`, `security=None` or `True`, `silence_logs` and `worker_dashboard_address`
        are accepted for compatibility with Dask, and ignored.

    Examples
    --------
    >>> cluster = LocalCluster(n_workers=2, threads_per_worker=1, memory_limit="2 GB")
    >>> [worker["nthreads"] for worker in cluster.scheduler_info["workers"].values()]
    [1, 1]
    >>> cluster.close()
    """

    _replaces_jobs = False
    _checked_policy: object = None
    _threads: ThreadHost | None = None
    _expects_other_workers = False
    """True if the options suggest that the user starts workers, which may lack this program's modules."""

    _has_devices: bool | None = None
    """`None` if the workers are started from specifications."""

    def __new__(cls, *args: Any, worker_class: Any = None, **options: Any) -> LocalCluster:
        """With a custom `worker_class`, or for a subclass that has `new_worker_spec`, also a :class:`SpecCluster`."""
        if hasattr(cls, "new_worker_spec") or not (
            worker_class is None or keywords.is_plain_worker_class(worker_class)
        ):
            # That module derives a class from this one.
            cls = importlib.import_module("starling._clusters.spec.local").variant_of(cls)
        return super().__new__(cls)

    def __init__(
        self,
        n_workers: int | None = None,
        threads_per_worker: int | None = None,
        memory_limit: str | float | None = "auto",
        resources: Mapping[str, float] | None = None,
        timeout: float | str | None = 60,
        local_directory: str | os.PathLike[str] | None = None,
        env: Mapping[str, str] | None = None,
        *,
        name: str | None = None,
        processes: bool | None = True,
        host: str | None = None,
        ip: str | None = None,
        interface: str | None = None,
        scheduler_port: int | None = 0,
        dashboard_address: str | int | None = ":8787",
        scheduler_kwargs: Mapping[str, Any] | None = None,
        secret_file: str | os.PathLike[str] | None = None,
        asynchronous: bool = False,
        devices: Devices = None,
        preload: Scripts | None = None,
        preload_argv: Iterable[Any] | None = None,
        **others: Any,
    ) -> None:
        scheduler: dict[str, Any] = {
            "host": ip if host is None else host,
            "interface": interface,
            "port": scheduler_port,
            "contact_address": None,
            "scheduler_file": None,
        }
        scheduler |= {"dashboard_address": dashboard_address, "dashboard": others.get("dashboard") is not False}
        _check_options(others, (scheduler_kwargs or {}).keys() - scheduler.keys())
        scheduler.update(scheduler_kwargs or {})
        settings = keywords.worker_settings(others) | keywords.scheduler_settings(scheduler)
        if local_directory is not None:
            settings["temporary-directory"] = None
        if program.is_importing_script:
            raise RuntimeError(
                "each process for tasks would start a cluster: make it below `if __name__ == '__main__':`"
            )
        workers = 1 if n_workers is None else n_workers
        if workers < 0:
            raise ValueError(f"n_workers is {n_workers}: pass at least 0")
        if threads_per_worker is not None and threads_per_worker < 1:
            raise ValueError(f"threads_per_worker is {threads_per_worker}: a worker needs at least one")
        arguments = ["--threads", str(threads_per_worker or 0)]
        arguments += ["--python", sys.executable, "--python-version", platform.python_version()]
        if memory_limit != "auto":
            arguments += _memory_option(memory_limit)
        if resources:
            arguments += ["--resources", ",".join(f"{name}={amount}" for name, amount in resources.items())]
        env = {name: str(value) for name, value in (env or {}).items()}
        self.processes = processes is None or bool(processes)
        self._runs_in_threads = not self.processes
        device_options = device_arguments(devices, self.processes)
        self._has_devices = bool(device_options)
        describes_worker = threads_per_worker or memory_limit != "auto" or device_options or not self.processes
        has_resources = resources or config.user_settings(settings).get("distributed.worker.resources")
        if n_workers is None and not describes_worker and not has_resources:
            workers = _default_workers(_os.cpu_count())
            arguments.append("--shared")
        arguments += ["--workers", str(workers), *device_options]
        self._preload = Preload.of(preload, preload_argv)
        self._program = ClientProgram.of_this_process(env.get("PYTHONPATH", "")) if self.processes else None
        environment = self._preload.environment() | dask_config.worker_environment(settings)
        if self._program is not None:
            environment |= self._program.environment()
        elif env:
            warnings.warn("env has no effect on tasks in threads: set os.environ, or leave out processes", stacklevel=2)
        if local_directory is not None:
            os.makedirs(local_directory, exist_ok=True)
            environment["TMPDIR"] = os.path.abspath(local_directory)
        # Created lazily, by the first task that accesses `local_directory`.
        parent = environment.get(LOCAL_DIRECTORY) or environment.get("TMPDIR") or tempfile.gettempdir()
        self._folder = os.path.join(parent, f"starling-{uuid.uuid4().hex}")
        environment |= {**env, LOCAL_DIRECTORY: self._folder}
        if self._program is not None and not self._preload.scripts and not device_options:
            # Without both numbers, the workers divide the cores, or are added later.
            slots = workers * (threads_per_worker or 0) or max(workers, _os.cpu_count())
            environment |= SharedImports.of_this_program(slots).node_variables(os.environ | environment, slots)
        self._first_workers, self._arguments, self._environment = workers, arguments, environment
        self._shares_memory = "--shared" in arguments
        is_loopback = scheduler["host"] in (None, "127.0.0.1", "localhost") and not scheduler["interface"]
        is_published = bool(scheduler["port"] or scheduler["scheduler_file"])
        self._expects_other_workers = not is_loopback or is_published or workers == 0
        super().__init__(
            name=name,
            host=scheduler["host"],
            interface=scheduler["interface"],
            scheduler_port=_port_if_free(int(scheduler["port"] or 0)),
            dashboard_address=scheduler["dashboard_address"] if scheduler["dashboard"] else None,
            secret_file=secret_file,
            timeout=timeout,
            asynchronous=asynchronous,
            settings=settings,
        )
        self._import_script()
        if others.get("plugins") or scheduler["scheduler_file"]:
            self._set_up(others.get("plugins") or (), scheduler["scheduler_file"])

    def _set_up(self, plugins: Iterable[Any], scheduler_file: str | None) -> None:
        try:
            with blocking(), open_clients.client_class._without_subscriptions(self._companion.session, self) as client:
                for plugin in plugins:
                    client.register_plugin(plugin)
                if scheduler_file:
                    client.write_scheduler_file(scheduler_file)
        except BaseException:
            self.__exit__()
            raise

    def _start_companion(self, arguments: list[str], timeout: float | None) -> Companion:
        arguments = [*self._arguments, *arguments]
        serves_debugger = False
        if self.processes:
            environment = self._environment
            if "coverage" in sys.modules or "debugpy" in sys.modules:
                from starling._tools import Tools

                tools = Tools.of_this_program()
                environment, serves_debugger = environment | tools.environment(), tools.debug_adapter is not None
            companion = Companion(arguments, timeout, environment)
        else:
            # Only such a client runs tasks, and needs the modules of a worker.
            from starling._worker.threads import ThreadHost

            self._threads = ThreadHost(self._folder, self._preload)
            companion = self._companion = self._threads.start_companion(arguments, timeout, self._environment)
            self._threads.start(companion.session, self)
        companion.session.program_watch = ProgramWatch(companion.session, self.processes, serves_debugger)
        if serves_debugger:
            # A breakpoint at the top of the script stops a process while it starts.
            companion.session.program_watch.check_debugger()
        hosted = companion.hello["hosted"]
        self._threads_per_worker, self._memory_per_worker = hosted["threads"], hosted["memory_limit"]
        return companion

    def _directory_of(self, worker_id: str) -> str:
        return os.path.join(self._folder, f"starling-worker-{worker_id}")

    def _first_jobs(self) -> tuple[str, int]:
        return _PREFIX, self._first_workers

    def _default_maximum(self) -> int:
        return max(_os.cpu_count() // (self._threads_per_worker or 1), self._first_workers, 1)

    def _declares_devices(self) -> bool | None:
        return self._has_devices

    def _start_job(self, name: str) -> None:
        self._companion.session.rpc("start_worker", name=name)

    def _stop_job(self, name: str) -> None:
        """Does nothing: a worker stops once it has retired, or with the companion."""

    def _ended_jobs(self, names: Sequence[str]) -> Iterable[str]:
        # Check only once per new size, to find manually retired workers. At other times an absent worker is more likely
        # starved of CPU time, and a replacement would make that worse.
        if self._checked_policy is self._scaler.policy:
            return ()
        self._checked_policy = self._scaler.policy
        return set(names) - {worker["name"] for worker in self._joined()}

    @property
    def workers(self) -> Mapping[int, Job]:
        """The workers by their numbers."""
        jobs = (Job(worker["name"], (worker["address"],)) for worker in self._joined())
        return {int(found[1]): job for job in jobs if (found := re.fullmatch(_WORKER_NAME, job.name))}

    @awaitable
    def scale_down(self, workers: Iterable[int | str]) -> None:
        """Retires some workers, and lowers a fixed size accordingly.

        Parameters
        ----------
        workers
            Their keys in :attr:`workers`, their names or their addresses. Unknown ones are skipped.

        Examples
        --------
        >>> with LocalCluster(n_workers=2) as cluster:
        ...     cluster.scale_down([0])
        ...     len(cluster.observed)
        1
        """
        names = set(workers)
        policy = self._scaler.policy
        leaving = [
            job.address
            for key, job in self.workers.items()
            if job.address is not None and names & {key, job.name, job.address}
        ]
        if not leaving:
            return
        retirement.retire(self._companion.session, leaving)
        if policy.minimum == policy.maximum:
            self.scale(max(0, policy.minimum - len(leaving)))

    def _may_have_other_workers(self) -> bool:
        """True if a worker that this cluster has not started has joined, or is expected."""
        return self._expects_other_workers or any(not re.fullmatch(_WORKER_NAME, it["name"]) for it in self._joined())

    def _import_script(self) -> None:
        """Makes the processes import the script now, since its top level may clear a directory that tasks will fill."""
        if (self._program is not None and self._program.script is not None) or self._preload.scripts:
            self._companion.session.rpc("start_processes")

    def _shut_down(self) -> None:
        if self._threads is not None:
            self._threads.close_workers()
        super()._shut_down()
        if self._threads is not None:
            self._threads.close()
        shutil.rmtree(self._folder, ignore_errors=True)


def _default_workers(cores: int) -> int:
    """One for each of up to 4 cores, and else the smallest divisor that gives no more threads than workers."""
    divisors = (count for count in range(1, cores + 1) if cores % count == 0 and count * count >= cores)
    return min(cores if cores <= 4 else next(divisors), _DEFAULT_WORKERS_MAX)


def _check_options(others: dict[str, Any], scheduler_options: Iterable[str]) -> None:
    connecting.refuse_certificates(others.get("security"))
    names = connecting.cluster_options(others).keys() - _IGNORED_OPTIONS - keywords.WORKER_KEYWORDS.keys()
    if unknown := sorted({*names, *(set(scheduler_options) - keywords.SCHEDULER_KEYWORDS.keys())}):
        raise TypeError(
            f"a local cluster has no option {', '.join(unknown)}: help(LocalCluster) lists its options; start "
            "`starling` for a cluster with others"
        )


def _port_if_free(port: int) -> int:
    """Returns the port if it is free, or else 0, so that a program with a fixed port can run twice on one machine."""
    if 0 < port < 2**16:
        try:
            socket.create_server(("127.0.0.1", port)).close()
        except OSError as error:
            warnings.warn(f"the scheduler takes another port than {port}: {error.strerror}", stacklevel=3)
            return 0
    return port


def _memory_option(limit: str | float | None) -> list[str]:
    if isinstance(limit, float) and 0 < limit <= 1:
        return ["--memory-fraction", str(limit)]
    if limit is None or limit == 0:
        return ["--memory-limit", "none"]
    if isinstance(limit, str) and not _MEMORY_LIMIT.fullmatch(limit.replace(" ", "")):
        raise ValueError(
            f"memory_limit={limit!r} is not a size: write it as '2GB' or '512MiB', as a number of bytes, or as a "
            "fraction of the machine's memory such as 0.5"
        )
    return ["--memory-limit", str(int(limit)) if isinstance(limit, (int, float)) else limit.replace(" ", "")]
