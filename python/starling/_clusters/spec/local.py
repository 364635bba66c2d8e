"""Local clusters that are built on `SpecCluster`: `SubprocessCluster`, and `LocalCluster` with custom workers."""

from __future__ import annotations

import functools
from collections.abc import Mapping
from typing import Any

from starling import _os
from starling._clusters.servers.nanny import Nanny
from starling._clusters.spec.cluster import SpecCluster
from starling._clusters.spec.specs import class_of
from starling._worker.worker_info import Worker
from starling.local_cluster import LocalCluster
from starling.scheduler import Scheduler

_CLUSTER_OPTIONS = (
    "asynchronous",
    "loop",
    "name",
    "scheduler_sync_interval",
    "security",
    "shutdown_on_close",
    "shutdown_scheduler",
    "silence_logs",
)


class SpecLocalCluster(SpecCluster, LocalCluster):  # type: ignore[misc]
    """A `LocalCluster` that has a `worker_class`, or whose subclass overrides `new_worker_spec`. Each worker has a
    node process of its own."""

    def __init__(
        self,
        n_workers: int | None = None,
        threads_per_worker: int | None = None,
        *,
        processes: bool | None = None,
        host: str | None = None,
        ip: str | None = None,
        interface: str | None = None,
        scheduler_port: int | None = 0,
        dashboard_address: str | int | None = ":8787",
        scheduler_kwargs: Mapping[str, Any] | None = None,
        worker_class: Any = None,
        timeout: object = None,
        worker_dashboard_address: object = None,
        worker_services: object = None,
        **options: Any,
    ) -> None:
        worker_class = class_of(worker_class or (Worker if processes is False else Nanny))
        self.processes = not (isinstance(worker_class, type) and issubclass(worker_class, Worker))
        cores = _os.cpu_count()
        count = n_workers if n_workers is not None else max(1, cores // (threads_per_worker or cores))
        threads = threads_per_worker or (max(1, cores // count) if count else 1)
        host = host or ip or "127.0.0.1"
        network = {"interface": interface} if interface else {"host": host}
        scheduler = {**network, "port": scheduler_port or 0, "dashboard_address": dashboard_address}
        scheduler |= {name: options[name] for name in ("dashboard", "secret_file") if name in options}
        options.pop("dashboard", None)
        cluster_options = {name: options.pop(name) for name in _CLUSTER_OPTIONS if name in options}
        if count and options.get("memory_limit", "auto") == "auto":
            options["memory_limit"] = min(1 / count, threads / cores, 1.0)
        worker_options = {"nthreads": threads, "services": worker_services, "interface": interface, **options}
        worker = {
            "cls": worker_class,
            "options": {name: value for name, value in worker_options.items() if _is_set(name, value)},
        }
        super().__init__(
            workers=dict.fromkeys(range(count), worker),
            scheduler={"cls": Scheduler, "options": scheduler | dict(scheduler_kwargs or {})},
            worker=worker,
            **cluster_options,
        )

    def _default_maximum(self) -> int:
        return max(_os.cpu_count() // (self._spec_size("threads") or 1), len(self.worker_spec), 1)

    def _directory_of(self, worker_id: str) -> Any:
        return None

    def _import_script(self) -> None:
        """Does nothing, since each `Nanny` makes its own processes import the user's script when it starts."""


def _is_set(name: str, value: object) -> bool:
    """True if a worker option has a value. `None` means the default, except for `memory_limit`: there, no limit."""
    return value is not None or name == "memory_limit"


@functools.cache
def variant_of(kind: type[LocalCluster]) -> type[LocalCluster]:
    """Returns a subclass of `kind` that is also a `SpecLocalCluster`.

    If `kind` is a library's subclass of `LocalCluster`, it is the first base class, so its methods take precedence.
    """
    if issubclass(kind, SpecLocalCluster):
        return kind
    return type(kind.__name__, (SpecLocalCluster,) if kind is LocalCluster else (kind, SpecLocalCluster), {})


def SubprocessCluster(  # noqa: N802
    host: str | None = None,
    scheduler_port: int = 0,
    scheduler_kwargs: Mapping[str, Any] | None = None,
    dashboard_address: str | None = ":8787",
    worker_class: Any = "distributed.Nanny",
    n_workers: int | None = None,
    threads_per_worker: int | None = None,
    worker_kwargs: Mapping[str, Any] | None = None,
    **options: Any,
) -> SpecCluster:
    """Starts a :class:`SpecCluster` on this machine, with one process for the scheduler and one for each worker.

    Parameters
    ----------
    host, scheduler_port, dashboard_address, n_workers, threads_per_worker
        As for :class:`LocalCluster`.
    scheduler_kwargs, worker_kwargs
        Further options of the :class:`Scheduler`, and of each worker.
    worker_class
        :class:`Nanny` or a subclass, or its dotted name. :class:`Worker` means the same here.
    **options
        As for :class:`SpecCluster`.

    Examples
    --------
    >>> with SubprocessCluster(n_workers=1, dashboard_address=None) as cluster:
    ...     list(cluster.workers)
    [0]
    """
    worker_class = class_of(worker_class)
    return SpecLocalCluster(
        n_workers,
        threads_per_worker,
        host=host,
        scheduler_port=scheduler_port,
        dashboard_address=dashboard_address,
        scheduler_kwargs=scheduler_kwargs,
        worker_class=Nanny if worker_class is Worker else worker_class,
        **{"name": "SubprocessCluster", **options, **(worker_kwargs or {})},
    )
