"""`SSHCluster`: deploys a cluster over SSH."""

from __future__ import annotations

import contextlib
import ipaddress
import json
import shlex
import socket
import sys
from collections.abc import Iterable, Mapping, Sequence
from itertools import starmap
from pathlib import Path
from typing import Any, Final

from starling._clusters.deploy.command_line import WORKER_ENVIRONMENT, format_options
from starling._clusters.deploy.remote_clusters import SchedulerOptions, refuse_certificates, write_secret
from starling._clusters.deploy.shared_imports import SharedImports
from starling._clusters.deploy.ssh import Host, RemoteNode, logger
from starling._core.addresses import unparse_host_port
from starling._core.durations import deadline, seconds
from starling._core.event_loop import awaitable, blocking
from starling._core.sizes import parse_bytes
from starling._settings import export, keywords
from starling.cluster import Cluster

_CONNECT_SECONDS: Final = 5
_LOGINS_MAX: Final = 8
"""The maximum number of concurrent logins per host. By default, sshd drops connections beyond 10 unauthenticated
ones."""
_SETTINGS: Final = {"config", "max_spill", "memory_pause_fraction", "memory_spill_fraction", "memory_target_fraction"}


class SSHCluster(Cluster):
    """A scheduler on the first host, and workers on the others. It returns once all have started.

    :meth:`scale` and :meth:`adapt` choose how many of the hosts run workers. All nodes exit with this program.

    Parameters
    ----------
    hosts
        The machines, in any form that `ssh` accepts. A host may be listed several times.
    connect_options
        A dict, or one dict per host, with `username`, `port`, `client_keys`, `known_hosts`, `config`, `tunnel`,
        `proxy_command`, `connect_timeout` or `keepalive_interval`. `~/.ssh/config` also applies.
    worker_options
        `n_workers` for each host, and their `nthreads`, `memory_limit`, `resources`, `local_directory`, `host`,
        `interface`, `env`, `config`, `preload` or `preload_argv`. Any other key is an option of `starling worker`, such
        as `lifetime` or `spill_limit`. The nodes also get the Dask settings that this program has changed.
    scheduler_options
        A dict with `host`, `interface`, `port`, `contact_address`, `dashboard`, `dashboard_address`,
        `allowed_failures` or `idle_timeout`.
    remote_python
        The command that starts Python on the hosts, or one command per host; by default `sys.executable`.
    name, asynchronous
        As for :class:`starling.cluster.Cluster`.
    timeout
        How long to wait for the scheduler, and then for the workers.
    worker_class, loop, security, silence_logs
        Accepted for compatibility with Dask, and ignored. Custom worker classes and certificates raise an error.

    Raises
    ------
    RuntimeError, TimeoutError
        A node did not start. The message includes its last output, and the other nodes are stopped.

    Examples
    --------
    >>> here = {"host": "127.0.0.1"}  # with other machines, leave out both options
    >>> cluster = SSHCluster(["localhost", "localhost"], scheduler_options=here, worker_options=here)
    >>> len(cluster.workers)
    1
    >>> cluster.close()
    """

    def __init__(
        self,
        hosts: Sequence[str] | None = None,
        connect_options: Mapping[str, Any] | Sequence[Mapping[str, Any]] | None = None,
        worker_options: Mapping[str, Any] | None = None,
        scheduler_options: Mapping[str, Any] | None = None,
        worker_class: str = "distributed.Nanny",
        remote_python: str | Sequence[str] | None = None,
        *,
        name: str | None = None,
        asynchronous: bool = False,
        timeout: float | str | None = 120,
        loop: object = None,
        security: object = None,
        silence_logs: object = None,
    ) -> None:
        if not hosts or isinstance(hosts, str):
            raise ValueError(f"hosts is {hosts!r}: pass a list, with the scheduler's machine first")
        if worker_class.removeprefix("dask.") not in ("distributed.Nanny", "distributed.Worker"):
            raise ValueError(f"there is no worker class {worker_class}: set workers up with a WorkerPlugin")
        refuse_certificates(security)
        connections = _for_each_host("connect_options", connect_options or {}, len(hosts))
        pythons = _for_each_host("remote_python", remote_python or shlex.quote(sys.executable), len(hosts))
        first, *self._hosts = map(Host, hosts, connections, pythons)
        self._jobs_max = len(self._hosts)
        self._nodes: dict[str, list[RemoteNode]] = {}
        self._failure: str | None = None
        scheduler = SchedulerOptions.parse(scheduler_options or {})
        workers = dict(worker_options or {})
        count = workers.pop("n_workers", 1)
        if not isinstance(count, int) or count < 1:
            raise ValueError(f"n_workers is {count!r}: pass an integer of at least 1")
        # The arguments that no option stands for travel as settings, which other users cannot read.
        overrides = keywords.worker_settings({name: workers.pop(name) for name in _SETTINGS & workers.keys()})
        env = {name: str(value) for name, value in (workers.pop("env", None) or {}).items()}
        if argv := workers.pop("preload_argv", None):
            overrides["distributed.worker.preload-argv"] = list(argv)
        self._worker_arguments, self._worker_environment = _arguments(workers), export(overrides)
        self._worker_environment |= SharedImports.of_this_program().proposal()
        if env:
            self._worker_environment[WORKER_ENVIRONMENT] = json.dumps(env)
        limit = workers.get("memory_limit")
        with contextlib.ExitStack() as undo:
            self.secret_file = write_secret(None)
            """The file for `Client(cluster.scheduler_address, secret_file=...)` in other programs."""
            undo.callback(Path(self.secret_file).unlink, missing_ok=True)
            node = RemoteNode(first, _scheduler_arguments(scheduler), self._read_secret(), export(scheduler.settings))
            undo.callback(node.stop)
            node.wait_until_ready(seconds(timeout))
            contacts = [unparse_host_port(*address) for address in _external_addresses(node)]
            contacts = [scheduler.contact_address] if scheduler.contact_address else contacts
            self._worker_arguments += [f"--join={address}" for address in contacts]
            super().__init__(
                workers_per_job=count,
                threads_per_worker=workers.get("nthreads"),
                memory_per_worker=None if limit in (None, "auto") else parse_bytes(str(limit)),
                name=name,
                secret_file=self.secret_file,
                join=_reachable_address(node),
                timeout=timeout,
                asynchronous=asynchronous,
                settings=scheduler.settings,
            )
            self._end_scheduler = undo.pop_all().close
        self._start_workers(timeout)

    def _start_workers(self, timeout: float | str | None) -> None:
        time_left = deadline(timeout)
        try:
            self.scale(jobs=self._jobs_max)
            while not self._has_all_workers():
                if self._failure is not None:
                    raise RuntimeError(self._failure)
                if time_left() == 0:
                    pending = [self._nodes.get(job.name, []) for job in self.workers.values() if not job.addresses]
                    details = [node.describe("has not joined") for nodes in pending for node in nodes]
                    raise TimeoutError("\n".join([f"not all workers have started after {timeout}", *details]))
        except BaseException:
            self.__exit__()
            raise

    def _has_all_workers(self) -> bool:
        with contextlib.suppress(TimeoutError), blocking():
            self.wait_for_workers(self._jobs_max * self._workers_per_job, timeout=0.5)
            return True
        return False

    @awaitable
    def close(self, timeout: float | str | None = None) -> None:
        """Shuts down the workers, and then the scheduler.

        Parameters
        ----------
        timeout
            How long to wait for running calls, as in :meth:`starling.Cluster.close`.
        """
        try:
            super().close(timeout)
        finally:
            self._end_scheduler()

    def _start_job(self, name: str) -> None:
        count = self._workers_per_job
        names = [name] if count == 1 else [f"{name}-{number}" for number in range(1, count + 1)]
        used = [nodes[0].host for nodes in self._nodes.values()]
        host = next(host for host in self._hosts if host not in used)
        # A host that fails gets its next turn after all others.
        self._hosts.sort(key=lambda other: other is host)
        neighbours = [node for nodes in self._nodes.values() for node in nodes if node.host.name == host.name]
        for worker in names:
            if len(neighbours) >= _LOGINS_MAX:
                with contextlib.suppress(RuntimeError, TimeoutError):
                    neighbours[-_LOGINS_MAX].wait_until_ready(_CONNECT_SECONDS)
            arguments = [*self._worker_arguments, f"--name={worker}"]
            neighbours.append(RemoteNode(host, arguments, self._read_secret(), self._worker_environment))
        self._nodes[name] = neighbours[-count:]

    def _read_secret(self) -> str:
        """Reads the current secret. The `starling client` subprocess replaces the file after a rotation."""
        return Path(self.secret_file).read_text().strip()

    def _stop_job(self, name: str) -> None:
        for node in self._nodes.pop(name):
            node.stop()

    def _ended_jobs(self, names: Sequence[str]) -> Iterable[str]:
        for node in (node for name in names for node in self._nodes[name]):
            if node.exit_code and not node.is_reported:
                node.is_reported = True
                self._failure = node.describe("has ended")
                logger.warning("%s", self._failure)
        return [name for name in names if all(node.is_reported or node.exit_code == 0 for node in self._nodes[name])]


def _for_each_host(option: str, value: Any, count: int) -> Sequence[Any]:
    if not isinstance(value, (list, tuple)):
        return [value] * count
    if len(value) != count:
        raise ValueError(
            f"{option} has {len(value)} entries for {count} hosts: pass one for each host, or a single value"
        )
    return value


def _arguments(options: Mapping[str, Any]) -> list[str]:
    """Converts keyword arguments to command line options."""
    return format_options({"--" + name.replace("_", "-"): _join_amounts(value) for name, value in options.items()})


def _join_amounts(value: Any) -> Any:
    return ",".join(f"{key}={amount}" for key, amount in value.items()) if isinstance(value, Mapping) else value


def _scheduler_arguments(options: SchedulerOptions) -> list[str]:
    if options.interface and (options.host or options.port):
        raise ValueError("scheduler_options has an interface with a host or port: pass its IP address as the host")
    binding = {"interface": options.interface} if options.interface else {"host": options.host or "0.0.0.0"}
    dashboard = {"dashboard_address": options.dashboard_address, "no_dashboard": options.dashboard_address is None}
    return _arguments({"role": "scheduler", "no_data_dir": True, "port": options.port, **binding, **dashboard})


def _external_addresses(node: RemoteNode) -> list[tuple[str, int]]:
    """A node's addresses that are not loopback, or else all."""
    return [(ip, port) for ip, port in node.addresses if not ipaddress.ip_address(ip).is_loopback] or node.addresses


def _reachable_address(scheduler: RemoteNode) -> str:
    """The address by which this machine reaches the scheduler. Behind NAT, that is none of the scheduler's own."""
    addresses = _external_addresses(scheduler)
    candidates = [(scheduler.host.real_name(), addresses[0][1]), *addresses]
    for candidate in candidates:
        with contextlib.suppress(OSError), socket.create_connection(candidate, _CONNECT_SECONDS) as connection:
            return unparse_host_port(*connection.getpeername()[:2])
    raise RuntimeError(
        f"the scheduler does not answer at {', '.join(starmap(unparse_host_port, candidates))}: "
        "set an open port in scheduler_options"
    )
