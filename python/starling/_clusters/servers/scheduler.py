"""The node behind `Scheduler`."""

from __future__ import annotations

import contextlib
import ipaddress
import json
import os
import shutil
import sys
import tempfile
import threading
import time
import uuid
from pathlib import Path
from typing import Any, Final

from starling import errors
from starling._clusters.deploy.companion import Companion
from starling._clusters.servers import options as server_options
from starling._clusters.servers.node import SCHEDULER_CLOSING, Node, internal_client
from starling._core import addresses, event_loop
from starling._core.assignable import assignable_property
from starling._core.durations import deadline
from starling._core.rpc_request import RpcRequest
from starling._diagnostics import scheduler_info
from starling._distributed.utils import Status
from starling._settings import config, nodes
from starling.cluster import Cluster, _listen_options
from starling.plugins._preload import Preload
from starling.scheduler import Scheduler

SHUTDOWN_VARIABLE: Final = "starling.shutdown.scheduler"
"""`wait_for_request` in `crates/pyhost/src/cluster_shutdown.rs` sets it."""
_LATE_RANKS_SECONDS: Final = 20.0
"""For this time after its start, a scheduler of dask-mpi waits for all workers before it shuts down."""
_START_SECONDS: Final = 60.0
_WORKERS_EXIT_SECONDS: Final = 2.0
"""How long a closing scheduler waits for its workers to leave."""


class _ClusterScheduler(Scheduler):
    """A scheduler that ends with its cluster manager."""

    @assignable_property
    def status(self) -> str:  # type: ignore[override]
        return Status.closed if self._client._session.is_over else Status.running


def of_cluster(cluster: Cluster) -> Scheduler:
    """The `scheduler` of a cluster manager that has started its own."""
    scheduler = _ClusterScheduler.__new__(_ClusterScheduler)
    Scheduler.__init__(scheduler, host="127.0.0.1")
    scheduler._node, scheduler._address = None, cluster.scheduler_address
    del scheduler.status
    scheduler._attach(internal_client(cluster._companion.session), event_loop.shared_loop())
    return scheduler


class SchedulerNode(Node):
    """A scheduler in a companion."""

    owner: Scheduler

    def __init__(
        self,
        owner: Scheduler,
        *,
        host: str | None = None,
        port: int | None = 0,
        interface: str | None = None,
        dashboard: bool | None = None,
        dashboard_address: str | int | None = None,
        scheduler_file: str | os.PathLike[str] | None = None,
        secret_file: str | os.PathLike[str] | None = None,
        preload: Any = None,
        preload_argv: Any = (),
        **others: Any,
    ) -> None:
        settings = config.user_settings(server_options.scheduler_settings(others))
        config.warn_of_unsupported(settings)
        self._environment, self._idle_timeout_ms = (
            nodes.scheduler_environment(settings),
            nodes.idle_timeout_ms(settings),
        )
        super().__init__(owner)
        has_dashboard = dashboard_address is not None if dashboard is None else dashboard
        dashboard_address = (":8787" if dashboard_address is None else dashboard_address) if has_dashboard else None
        if port is None:
            port = server_options.first_free_port([addresses.DEFAULT_PORT])
        host = "0.0.0.0" if host is None and not interface else host
        self._arguments = ["--workers", "0", *_listen_options(host, interface, int(port or 0), dashboard_address)]
        self._scheduler_file = Path(scheduler_file) if scheduler_file else None
        self._secret_file = secret_file
        self._preload = Preload.of(preload or (), preload_argv or ())
        self._file_text: str | None = None
        parent = nodes.absolute_path(settings.get("temporary-directory") or "") or tempfile.gettempdir()
        self.folder = os.path.join(parent, f"starling-scheduler-{uuid.uuid4().hex}")

    def _start(self) -> None:
        with contextlib.ExitStack() as stack:
            secret_file = self._secret_file or (None if self._is_private() else _user_secret_file(stack))
            secret = ["--secret-file", os.fspath(secret_file)] if secret_file else []
            self.companion = Companion([*self._arguments, *secret], _START_SECONDS, self._environment)
        scheduler_info.announce_start(self.session, time.time()).arrived.wait(_START_SECONDS)
        self.owner._address = self.rpc("scheduler")["address"]
        self.owner._attach(self.client, self.loop)
        self._accept_shutdown()
        self._preload.run(self.owner)
        if self._scheduler_file is not None:
            self._write_file(self._scheduler_file)

    def _accept_shutdown(self) -> None:
        """Returns once clients can shut the scheduler down, since they may do that as soon as they have its address."""
        self._shutdown = RpcRequest(self.session, "shared", {"request": {"await_shutdown": None}})
        self._shutdown.send()
        announcement = {"get_variable": {"name": SHUTDOWN_VARIABLE, "wait_ms": 100}}
        while self.rpc("shared", request=announcement) is None:
            if self._shutdown.arrived.is_set():
                self._shutdown.result()

    def is_scheduler_at(self, address: str) -> bool:
        return self.owner._address == address

    def _is_private(self) -> bool:
        """True if all others find this scheduler by its address on this machine, and thereby its secret too."""
        hosts = [argument.removeprefix("--host=") for argument in self._arguments if argument.startswith("--host=")]
        return self._scheduler_file is None and any(ipaddress.ip_address(host).is_loopback for host in hosts)

    def _write_file(self, path: Path) -> None:
        identity = self.rpc("scheduler")
        content = {"type": "Scheduler", "id": identity["id"], "address": identity["address"]}
        self._file_text = json.dumps({**content, "addresses": [addresses.to_join(identity["address"])]})
        # Readers must never see a part of it.
        draft = path.with_name(f".{path.name}.{uuid.uuid4().hex}")
        draft.write_text(self._file_text)
        draft.replace(path)

    def _supervise(self) -> None:
        if self._idle_timeout_ms:
            threading.Thread(target=self._close_when_idle, name="starling-idle", daemon=True).start()
        time_left = deadline(_LATE_RANKS_SECONDS)
        self._shutdown.arrived.wait()
        if self.closing.is_set():
            return
        # A worker needs long to give up on a scheduler that leaves while it joins.
        if "dask_mpi" in sys.modules and (mpi := sys.modules.get("mpi4py.MPI")) and (seconds := time_left()):
            with contextlib.suppress(errors.StarlingError, TimeoutError):
                self.rpc("wait_for_workers", seconds, count=max(1, mpi.COMM_WORLD.Get_size() - 2))

    def _close_when_idle(self) -> None:
        with contextlib.suppress(errors.StarlingError):
            self.rpc("wait_until_idle", timeout_ms=self._idle_timeout_ms)
            self.close()

    def _stop(self) -> None:
        if self._scheduler_file is not None:
            with contextlib.suppress(OSError, ValueError):
                if self._scheduler_file.read_text() == self._file_text:
                    self._scheduler_file.unlink()
        if hasattr(self, "companion"):
            with contextlib.suppress(errors.StarlingError, TimeoutError):
                self._dismiss_workers()
            self.companion.close()
        shutil.rmtree(self.folder, ignore_errors=True)

    def _dismiss_workers(self) -> None:
        self.rpc("shared", _WORKERS_EXIT_SECONDS, request={"set_event": {"name": SCHEDULER_CLOSING}})
        if workers := self.rpc("workers", _WORKERS_EXIT_SECONDS):
            self.rpc("retire_workers", _WORKERS_EXIT_SECONDS, workers=[worker["id"] for worker in workers])


def _user_secret_file(stack: contextlib.ExitStack) -> str | None:
    """The secret that this user's workers and clients find on other machines, as with `starling --role scheduler`.
    `None` if the user has none, and no home directory to create it in."""
    if secret := os.environ.get("STARLING_SECRET"):
        path = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="starling-")), "secret")
        path.touch(0o600)
        path.write_text(secret)
        return str(path)
    path = Path(os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config"), "starling", "secret")
    nearest = next(each for each in (path, *path.parents) if os.path.exists(each))
    return str(path) if nearest == path or os.access(nearest, os.W_OK) else None
