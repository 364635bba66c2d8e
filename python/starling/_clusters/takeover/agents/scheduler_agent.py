"""The agent in Dask's scheduler. It runs Starling's scheduler, and answers clients and the workers' agents.

    waiting for a client --> starting --> running --> ending: no client, no task, and no published data set

Clients and workers poll. Each answer is the whole state that they need, so a lost connection loses nothing.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import json
import pickle
import secrets
import socket
import sys
from collections.abc import Callable
from typing import Any, Final

import dask.config
from dask.utils import parse_timedelta
from distributed.comm import get_address_host
from distributed.core import Status
from distributed.diagnostics.plugin import SchedulerPlugin

from starling._clusters.takeover.agents.closing import CloseWatcher
from starling._clusters.takeover.agents.comms import (
    ANSWER_SECONDS,
    CONNECTION_ERRORS,
    HANDLER,
    POLL_SECONDS,
    PROTOCOL,
    Changes,
    TakeoverError,
    first_of,
    logger,
    spawn,
    tunnel,
)
from starling._clusters.takeover.agents.dashboard_proxy import mount
from starling._clusters.takeover.agents.file_store import FileStore
from starling._clusters.takeover.agents.installation import Installation, Release, install
from starling._clusters.takeover.agents.loader import Loaded
from starling._clusters.takeover.agents.node_host import NodeHost
from starling._clusters.takeover.agents.scaling import Load, NodeLoad, Scaling

_TICK_SECONDS: Final = 0.25
_FIRST_CLIENT_SECONDS: Final = 60.0
_STOP_SECONDS: Final = 10.0
"""How long the end of a takeover waits for workers."""
_LEAVE_SECONDS: Final = 3.0
"""How long the last client waits for the cluster to become idle. Tasks that run for longer are meant to outlive it."""
_REPORT_SECONDS: Final = 60.0
"""After this time without a report, the last one no longer keeps a takeover without clients alive."""
_RESTART_SECONDS: Final = 1.0
_PROBLEMS_MAX: Final = 8
_MEMORY_STEP_BYTES: Final = 16 << 20
_HEAD: Final = (
    "import sys;sys.path[0]=sys.argv[1];from starling._clusters.takeover import head;head.main(*sys.argv[2:])"
)


def create(sources: dict[str, str]) -> Callable[[Any], None]:
    """The function that a client runs on the scheduler."""

    def start_starling(dask_scheduler: Any) -> None:
        if HANDLER not in dask_scheduler.handlers and dask_scheduler.status not in (Status.closing, Status.closed):
            SchedulerAgent(dask_scheduler, sources)

    return start_starling


class SchedulerAgent(SchedulerPlugin):  # type: ignore[misc]
    def __init__(self, scheduler: Any, sources: dict[str, str]) -> None:
        self._scheduler, self._sources, self._changes = scheduler, sources, Changes()
        self._id = secrets.token_hex(8)
        self._secret = self._dashboard_token = ""
        self._files: FileStore | None = None
        """Set by the first client, together with the secret."""
        self._imports: dict[str, list[str]] = {}
        """The fields of the first client's `SharedImports`."""
        self._leases: dict[str, float] = {"": _FIRST_CLIENT_SECONDS}
        """The seconds until each client counts as dead. The first entry waits for the client that has sent this."""
        self._workers: dict[object, dict[str, Any]] = {}
        """The last report in each conversation with a worker."""
        self._conversations: set[Any] = set()
        self._ports: dict[str, int] = {}
        """The ports of the `scheduler` and the `dashboard`, once they have started for the first time."""
        self._reports = self._reports_at_departure = 0
        self._seconds_without_report = 0.0
        self._plugin_added: asyncio.Future[None] | None = None
        self._failure: str | None = None
        self._end_reason: str | None = None
        """Set when Dask's scheduler closes for good."""
        self._target_duration = parse_timedelta(dask.config.get("distributed.adaptive.target-duration"))
        self._is_ending = self._is_closing = False
        self._listen_host = _listen_host(scheduler)
        self._host = NodeHost(sources["keeper"], getattr(scheduler, "local_directory", None), self._install)
        with contextlib.ExitStack() as undo:
            self._scaling = Scaling(scheduler, self._changes, self._set_target_duration)
            undo.callback(self._scaling.close)
            self._close_watcher = CloseWatcher(scheduler, undo)
            undo.callback(mount(scheduler, lambda: self._ports.get("dashboard")))
            scheduler.add_plugin(self, name=HANDLER)
            undo.callback(scheduler.plugins.pop, HANDLER, None)
            scheduler.handlers[HANDLER] = self.converse
            undo.callback(scheduler.handlers.pop, HANDLER, None)
            self._undo = undo.pop_all()
        self._task = spawn(self._run())

    async def before_close(self) -> None:
        """Called by Dask. Unless the end is deliberate, the clients only lose their connections, and so wait for a
        scheduler that restarts."""
        self._end_reason = self._close_watcher.deliberate_reason()
        if self._end_reason:
            self._changes.notify()
            await self._changes.until(lambda: not self._leases, _LEAVE_SECONDS)
        self._is_closing = True
        self._changes.notify()
        await asyncio.wait([self._task])

    def add_worker(self, scheduler: Any, worker: str) -> None:
        """Called by Dask. The clients should know the worker's address before their programs do."""
        self._changes.notify()

    # The life of the takeover.

    async def _run(self) -> None:
        try:
            await first_of(self._run_head(), self._wait_until_unused(), self._changes.until(lambda: self._is_closing))
        finally:
            await self._end()

    async def _wait_until_unused(self) -> None:
        while self._leases or self._may_be_needed():
            # Leases count ticks and not time, so that a stall of this process expires none.
            await asyncio.sleep(_TICK_SECONDS)
            self._seconds_without_report += _TICK_SECONDS
            for client in list(self._leases):
                self._leases[client] -= _TICK_SECONDS
                if self._leases[client] <= 0:
                    self._remove_client(client)
            if self._scaling.load is None or self._scaling.load.is_busy:
                self._scaling.note_activity()

    def _remove_client(self, client: str) -> None:
        self._leases.pop(client, None)
        self._reports_at_departure = self._reports

    def _may_be_needed(self) -> bool:
        load = self._scaling.load
        if load is None or self._seconds_without_report > _REPORT_SECONDS:
            return False
        # The first report after a departure may have been taken before it.
        return load.is_busy or load.has_datasets or self._reports < self._reports_at_departure + 2

    async def _end(self) -> None:
        self._is_ending = True
        self._changes.notify()
        self._scheduler.worker_plugins.pop(HANDLER, None)
        try:
            await self._changes.until(lambda: not self._workers, _STOP_SECONDS)
            if self._is_closing:
                for comm in list(self._conversations):
                    comm.abort()
            elif self._plugin_added is not None:
                await asyncio.wait([self._plugin_added], timeout=_STOP_SECONDS)
                with contextlib.suppress(asyncio.TimeoutError):
                    await asyncio.wait_for(self._broadcast(op="plugin-remove"), _STOP_SECONDS)
        finally:
            try:
                await self._host.close(hands_over=False)
            finally:
                self._undo.close()
                self._changes.notify()
                logger.info("Starling has left the cluster")

    async def _broadcast(self, **message: Any) -> None:
        await self._scheduler.broadcast(msg={**message, "name": HANDLER}, on_error="ignore")

    # Starling's scheduler.

    async def _run_head(self) -> None:
        await self._changes.until(lambda: self._files)
        port = 0
        while True:
            try:
                (program, packages), folder = await self._host.prepare()
                command = [sys.executable, "-c", _HEAD, packages, folder, self._listen_host, str(port)]
                variables = {"STARLING_PROGRAM": program, "STARLING_SECRET": self._secret}
                problem = f"Starling's scheduler {await self._host.run(command, variables, self._on_report)}"
            except (OSError, TakeoverError) as error:
                problem = f"Starling's scheduler cannot start: {error}"
            logger.warning("%s", problem)
            self._scaling.update(None)
            if not self._ports:
                self._failure = problem
                self._changes.notify()
                await asyncio.Event().wait()
            await asyncio.sleep(_RESTART_SECONDS)
            # Workers keep their results if it returns on the same port, but another process may have taken that.
            port = self._ports["scheduler"] if _is_free(self._listen_host, self._ports["scheduler"]) else 0

    async def _install(self, folder: str) -> Installation:
        files = self._files
        assert files is not None
        files.folder = folder

        async def fetch(name: str, _: str) -> None:
            await files.provide(name)

        return await install(files.release, folder, fetch)

    def _on_report(self, report: dict[str, Any]) -> None:
        if "ports" in report:
            if not self._ports:
                logger.info("Starling runs in the cluster")
                plugin = self._scheduler.worker_plugins[HANDLER] = pickle.dumps(Loaded(self._sources, "worker_agent"))
                self._plugin_added = spawn(self._broadcast(op="plugin-add", plugin=plugin))
            self._ports, self._dashboard_token = report["ports"], report["token"]
            self._host.tell(send=json.dumps(self._target_duration))
            self._changes.notify()
        else:
            self._reports, self._seconds_without_report = self._reports + 1, 0
            nodes = {name: NodeLoad(**node) for name, node in report.pop("nodes").items()}
            self._scaling.update(Load(nodes=nodes, **report))

    def _set_target_duration(self, seconds: float) -> None:
        if seconds != self._target_duration:
            self._target_duration = seconds
            self._host.tell(send=json.dumps(seconds))

    # Conversations.

    async def converse(self, comm: Any, subject: str, protocol: int) -> Any:
        """The handler of Dask's scheduler."""
        if protocol != PROTOCOL:
            return {"problem": "another release of Starling runs in this cluster: use that, or close its clients"}
        if self._is_ending and subject != "leave":
            return None
        self._conversations.add(comm)
        try:
            with contextlib.suppress(*CONNECTION_ERRORS):
                await comm.write({})
                await self._serve(comm, subject)
                await asyncio.wait_for(comm.close(), ANSWER_SECONDS)
        finally:
            self._conversations.discard(comm)
            comm.abort()
        return Status.dont_reply

    async def _serve(self, comm: Any, subject: str) -> None:
        handlers = {"client": self._serve_client, "worker": self._serve_worker, "leave": self._serve_leave}
        if subject in handlers:
            await handlers[subject](comm)
        elif subject in ("upload", "download") and self._files is not None:
            serve = self._files.serve_upload if subject == "upload" else self._files.serve_download
            await first_of(serve(comm), self._changes.until(lambda: self._is_ending))
        elif subject in self._ports:
            is_local = subject == "dashboard" or self._listen_host == "0.0.0.0"
            host = "127.0.0.1" if is_local else "::1" if self._listen_host == "::" else self._listen_host
            await tunnel(comm, *await asyncio.open_connection(host, self._ports[subject], limit=1 << 20))

    async def _answer(self, comm: Any, describe: Callable[[], object], previous: object) -> object:
        """Answers a poll, and returns the answer."""
        await self._changes.until(lambda: describe() != previous, POLL_SECONDS)
        await comm.write(answer := describe())
        return answer

    async def _serve_client(self, comm: Any) -> None:
        hello = await comm.read()
        client, release = hello["id"], Release(*hello["release"])
        if self._is_ending:
            return
        if self._files is None:
            # A client that has lost its scheduler brings the secret, since its companion cannot take another.
            self._secret = hello["secret"] or secrets.token_hex(32)
            self._files = FileStore(release, self._changes)
            self._leases.pop("", None)
            self._changes.notify()
        if problem := self._why_refused(release, hello["secret"]):
            await comm.write({"failure": problem})
            return
        self._imports = self._imports or hello.get("imports", {})
        self._leases[client], answer = hello["lease"], None
        while client in self._leases and not self._is_ending:
            self._leases[client] = hello["lease"]
            answer = await self._answer(comm, lambda: self._describe_for_client(release), answer)
            await asyncio.wait_for(comm.read(), hello["lease"])
            if isinstance(answer, dict) and answer["ended"]:
                self._remove_client(client)
                self._changes.notify()

    def _why_refused(self, release: Release, secret: str | None) -> str | None:
        assert self._files is not None
        if release.version != (version := self._files.release.version):
            return f"Starling {version} runs in this cluster, and this is {release.version}: use the same release"
        if secret and not secrets.compare_digest(secret, self._secret):
            return "another client has started Starling again while this client was disconnected"
        return None

    def _describe_for_client(self, release: Release) -> dict[str, Any]:
        assert self._files is not None
        load = self._scaling.load
        worker_names = {address: str(worker.name) for address, worker in self._scheduler.workers.items()}
        names = set(worker_names.values())
        problems = {report["name"]: report["problem"] for report in self._workers.values() if report["problem"]}
        joined = names & load.nodes.keys() if load else set()
        return {
            "failure": self._failure,
            "ended": self._end_reason,
            "worker_names": {address: name for address, name in worker_names.items() if name != address},
            "secret": self._secret,
            "dashboard_token": self._dashboard_token,
            "is_ready": load is not None,
            "wanted": sorted(self._files.wanted) if release.digest == self._files.release.digest else [],
            "chunks": self._files.chunks,
            "joined": len(joined),
            "pending": sorted(names - joined - problems.keys() - self._scaling.orders.keys()),
            "problems": sorted(set(problems.values()))[:_PROBLEMS_MAX],
        }

    async def _serve_leave(self, comm: Any) -> None:
        self._remove_client(await comm.read())
        if await self._changes.until(lambda: self._leases or self._is_ending, _LEAVE_SECONDS) and self._is_ending:
            await asyncio.wait([self._task])
        await comm.write(None)

    async def _serve_worker(self, comm: Any) -> None:
        answer = worker = None
        try:
            while True:
                report = await asyncio.wait_for(comm.read(), 10 * ANSWER_SECONDS)
                if report != self._workers.get(comm):
                    self._workers[comm] = report
                    self._changes.notify()
                worker = worker or self._find_worker(report["id"])
                describe = functools.partial(self._describe_for_worker, report["name"], worker)
                answer = await self._answer(comm, describe, answer)
        finally:
            self._workers.pop(comm, None)
            self._changes.notify()

    def _find_worker(self, server_id: str) -> Any:
        """Dask's record of a worker, or `None` once it is removed. Dask sends plugins only to registered workers."""
        return next((worker for worker in self._scheduler.workers.values() if worker.server_id == server_id), None)

    def _describe_for_worker(self, name: str, worker: Any) -> dict[str, Any]:
        assert self._files is not None
        orders, nodes = self._scaling.orders, self._scaling.load.nodes if self._scaling.load else {}
        memory = nodes[name].memory if name in nodes else 0
        return {
            "takeover": self._id,
            "order": "end" if self._is_ending else orders.get(name) or "run",
            "release": list(self._files.release),
            "secret": self._secret,
            "host": self._scheduler.ip if self._listen_host in ("0.0.0.0", "::") else self._listen_host,
            "port": self._ports["scheduler"],
            "imports": self._imports,
            "memory": memory - memory % _MEMORY_STEP_BYTES,
            "is_removed": worker is None or self._scheduler.workers.get(worker.address) is not worker,
            "has_joined": name in nodes,
            "has_recipient": any(other != name and other not in orders for other in nodes),
        }


def _is_free(host: str, port: int) -> bool:
    try:
        socket.create_server((host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET).close()
    except OSError:
        return False
    return True


def _listen_host(scheduler: Any) -> str:
    """The address on which Dask's scheduler listens. Starling's is open to no more networks than that."""
    with contextlib.suppress(AttributeError, LookupError, TypeError, ValueError):
        return str(scheduler.listener.get_host_port()[0])
    return str(get_address_host(scheduler.address))
