"""The agent in each of Dask's workers. It runs a node with the worker's size, as the scheduler's agent orders."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import os
import socket
import sys
import time
from typing import Any, Final

from distributed.comm import get_address_host
from distributed.core import Status
from distributed.diagnostics.plugin import WorkerPlugin

from starling._clusters.deploy.shared_imports import SharedImports
from starling._clusters.takeover.agents.comms import (
    CONNECTION_ERRORS,
    Changes,
    NoTakeoverError,
    Route,
    TakeoverError,
    ask,
    first_of,
    logger,
    spawn,
)
from starling._clusters.takeover.agents.file_store import download
from starling._clusters.takeover.agents.installation import Installation, Release, install
from starling._clusters.takeover.agents.node_host import NodeHost
from starling._clusters.takeover.agents.variables import VariableChanges

_HEADROOM_BYTES: Final = 72 << 20
"""What a node needs above its limit, and its keeper."""
_RETRY_SECONDS: Final = 1.0
_RETRY_SECONDS_MAX: Final = 30.0
_SETUP_POLL_SECONDS: Final = 0.05
_DIAL_SECONDS: Final = 3.0
_NANNY_SECONDS: Final = 3.0
"""How long a closing worker waits for its node. Its nanny kills it after 4 s, and the node then continues alone."""


def create(sources: dict[str, str]) -> WorkerAgent:
    """The plugin that Dask's workers unpickle."""
    return WorkerAgent(sources["keeper"])


class WorkerAgent(WorkerPlugin):  # type: ignore[misc]
    def __init__(self, keeper_source: str) -> None:
        self._keeper_source = keeper_source
        self._status: dict[str, Any] = {}
        """The last answer of the scheduler's agent."""
        self._problem: str | None = None
        self._tunnel: asyncio.Server | None = None
        self._is_torn_down = False

    def setup(self, worker: Any) -> None:
        """Called by Dask, which waits for it before it lets the worker run."""
        self._worker, self._changes = worker, Changes()
        self._route = Route(worker.scheduler.address, worker.connection_args)
        self._host = NodeHost(self._keeper_source, worker.local_directory, self._install)
        self._own_memory = worker.monitor.get_process_memory
        self._task = spawn(self._run())

    async def teardown(self, worker: Any) -> None:
        """Called by Dask when the worker closes, and when the takeover has ended."""
        self._is_torn_down = True
        self._changes.notify()
        await asyncio.wait([self._task], timeout=_NANNY_SECONDS if worker.nanny else None)

    async def _run(self) -> None:
        monitor, comms = self._worker.monitor, contextlib.ExitStack()
        previous = vars(monitor).get("get_process_memory")
        monitor.get_process_memory = self._shared_memory
        try:
            await first_of(self._poll(comms), self._run_nodes(), self._changes.until(lambda: self._is_torn_down))
        finally:
            del monitor.get_process_memory
            vars(monitor).update({"get_process_memory": previous} if previous else {})
            # The scheduler's agent takes the end of the conversation as the end of the node.
            with comms:
                hands_over = self._status.get("order") in ("run", "retire") and self._status["has_recipient"]
                await self._host.close(hands_over)
                if self._tunnel is not None:
                    self._tunnel.close()

    def _shared_memory(self) -> int:
        """Makes Dask count the node's memory while it has work too, so that it spills and pauses in time."""
        memory: int = self._own_memory()
        return memory + (self._status.get("memory", 0) if self._worker.state.tasks else 0)

    async def _poll(self, comms: contextlib.ExitStack) -> None:
        """Follows the scheduler's agent, until the takeover ends."""
        while True:
            try:
                comm = await self._route.open("worker")
                comms.callback(comm.abort)
                while self._status.get("order") != "end":
                    report = {"id": self._worker.id, "name": str(self._worker.name), "problem": self._problem}
                    status = await ask(comm, report)
                    is_same = status["takeover"] == self._status.get("takeover", status["takeover"])
                    self._status = status if is_same else {"order": "end"}
                    self._problem = None if status["has_joined"] else self._problem
                    self._changes.notify()
                return
            except (NoTakeoverError, TakeoverError):
                self._status = {"order": "end"}
                return
            except CONNECTION_ERRORS:
                comms.close()
                await asyncio.sleep(_RETRY_SECONDS)

    async def _run_nodes(self) -> None:
        # A new worker sets up all its plugins together, and its status is `running` meanwhile. Its heartbeats begin
        # afterwards, with its tasks.
        while not self._worker.periodic_callbacks["heartbeat"].is_running():
            await asyncio.sleep(_SETUP_POLL_SECONDS)
        pause = _RETRY_SECONDS
        while True:
            await self._changes.until(self._may_start)
            began = time.monotonic()
            try:
                await self._run_node()
            except CONNECTION_ERRORS as error:
                logger.warning("Starling's worker will start again: %r", error)
            except TakeoverError as error:
                self._report(f"cannot start: {error}")
                pause = _RETRY_SECONDS_MAX
            if time.monotonic() - began > _RETRY_SECONDS_MAX:
                pause = _RETRY_SECONDS
            await asyncio.sleep(pause)
            pause = min(2 * pause, _RETRY_SECONDS_MAX)

    def _may_start(self) -> bool:
        # The order to retire is withdrawn before the worker tears this agent down.
        is_leaving = self._status.get("is_removed") or self._worker.status == Status.closing
        return self._status.get("order") == "run" and not is_leaving

    def _report(self, problem: str) -> None:
        if problem != self._problem:
            logger.warning("Starling's worker %s", problem)
        self._problem = problem

    async def _install(self, folder: str) -> Installation:
        release, open_comm = Release(*self._status["release"]), functools.partial(self._route.open, "download")
        return await install(release, folder, functools.partial(download, open_comm, release, socket.gethostname()))

    async def _run_node(self) -> None:
        (program, packages), folder = await self._host.prepare()
        port, join = self._status["port"], await self._scheduler_address()
        if not self._may_start():
            return
        variable_changes = VariableChanges(folder)
        variables = {
            "STARLING_HOST_VARIABLES": variable_changes.path,
            "STARLING_SECRET": self._status["secret"],
            "STARLING_PROGRAM": program,
            "STARLING_LOG": os.environ.get("STARLING_LOG", "warn"),
            "STARLING_PACKAGES": "\n".join([packages, *_added_paths()]),
            "STARLING_LOCAL_DIRECTORY": folder,
        }
        variables |= SharedImports(**self._status["imports"]).node_variables(os.environ, self._worker.state.nthreads)
        command = [program, f"--join={join}", f"--spill-directory={folder}", *self._options()]
        has_joined = False

        async def follow_orders() -> None:
            nonlocal has_joined
            last = "run"
            while True:
                has_joined |= self._status["has_joined"]
                order = self._status["order"] if self._status["port"] == port else "stop"
                if order != last and order != "run":
                    self._host.tell(**({"signal": "SIGUSR1"} if order == "retire" else {"stop": True}))
                last, status = order, self._status
                await self._changes.until(lambda: self._status is not status)  # noqa: B023

        node = self._host.run(command, variables, lambda _: None)
        ended = await first_of(node, follow_orders(), variable_changes.follow(self._worker.handlers))
        if ended.code > 0 and not has_joined and self._status["order"] == "run":
            self._report(str(ended))
        elif self._may_start():
            logger.warning("Starling's worker has ended with exit code %s, and will start again", ended.code)

    def _options(self) -> list[str]:
        worker = self._worker
        listen = _local_ip(worker.ip)
        options = [
            *("--role=worker", "--attached", f"--config={os.devnull}", "--death-timeout=60s"),
            f"--name={worker.name}",
            f"--listen=/ip{6 if ':' in listen else 4}/{listen}/tcp/0",
            f"--threads={worker.state.nthreads}",
            f"--python={sys.executable}",
        ]
        if resources := worker.state.total_resources:
            options.append("--resources=" + ",".join(f"{name}={amount:.3f}" for name, amount in resources.items()))
        if limit := worker.memory_manager.memory_limit:
            options.append(f"--memory-limit={max(limit - self._reserved_memory(), limit // 4):.0f}")
        return options

    def _reserved_memory(self) -> int:
        """The memory of Dask's processes. It includes the worker's results, since a node can grow faster than they
        are spilled."""
        import psutil

        nanny = 0
        if self._worker.nanny:
            with contextlib.suppress(psutil.Error):
                # The nannies of one command share a process, whose children are also multiprocessing's helpers.
                parent = psutil.Process(os.getppid())
                nanny = min(parent.memory_info().rss // max(len(parent.children()) - 1, 1), self._own_memory())
        return int(self._own_memory() + nanny + _HEADROOM_BYTES)

    async def _scheduler_address(self) -> str:
        """Where the node joins: the scheduler's own port if that is reachable, or else a tunnel."""
        port = self._status["port"]
        for host in dict.fromkeys([self._status["host"], get_address_host(self._route.address)]):
            with contextlib.suppress(*CONNECTION_ERRORS):
                _, writer = await asyncio.wait_for(asyncio.open_connection(host, port), _DIAL_SECONDS)
                peer = writer.get_extra_info("peername")
                writer.close()
                if peer:
                    return f"/ip{6 if ':' in peer[0] else 4}/{peer[0]}/tcp/{port}"
        if self._tunnel is None:
            logger.info("Starling's worker reaches its scheduler through Dask's connection")
            forward = functools.partial(self._route.forward, "scheduler")
            self._tunnel = await asyncio.start_server(forward, "127.0.0.1", 0, limit=1 << 20)
        return f"/ip4/127.0.0.1/tcp/{self._tunnel.sockets[0].getsockname()[1]}"


def _local_ip(ip: str) -> str:
    """The worker's address, unless it belongs to a NAT or a proxy."""
    with contextlib.suppress(OSError), socket.socket(socket.AF_INET6 if ":" in ip else socket.AF_INET) as probe:
        probe.bind((ip, 0))
        return str(probe.getsockname()[0])
    return "0.0.0.0"


def _added_paths() -> list[str]:
    """The entries of `sys.path` that a new interpreter may lack, such as the folder of uploaded files."""
    prefixes = tuple(os.path.join(prefix, "") for prefix in (sys.prefix, sys.base_prefix))
    paths = (os.path.abspath(entry) for entry in sys.path if isinstance(entry, str))
    return [path for path in paths if not path.startswith(prefixes)]
