"""The bridge: a subprocess of the client that speaks to Dask's scheduler, and tunnels the companion's connections.

A thread could not do this: a program that holds the GIL would stop the heartbeats, and so lose its place in the
cluster. Standard input is a socket to the client. The bridge reads its :class:`BridgeSettings` there, writes the
takeover's state as lines of JSON, and leaves the takeover when the socket closes.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import importlib.util
import io
import json
import logging
import os
import pickle
import socket
import tarfile
import time
from pathlib import Path
from typing import Any, Final

import dask.config
from distributed.security import Security

from starling._clusters.deploy import shared_imports
from starling._clusters.takeover.agents import installation
from starling._clusters.takeover.agents.comms import (
    CONNECTION_ERRORS,
    NoTakeoverError,
    Route,
    TakeoverError,
    ask,
    first_of,
)
from starling._clusters.takeover.agents.loader import Loaded
from starling._clusters.takeover.registration import stay_registered
from starling._clusters.takeover.target import BridgeSettings

_RETRY_SECONDS: Final = 0.5
_RETRY_SECONDS_AFTER_FAILURE: Final = 5.0
_DRAIN_SECONDS: Final = 75.0
"""How long the companion of a program that has died may take to hand its fire-and-forget tasks over."""
_LEAVE_SECONDS: Final = 30.0


def main(settings: BridgeSettings) -> None:
    # Dask logs each failed attempt to connect.
    logging.getLogger("distributed").setLevel(logging.ERROR)
    dask.config.update(dask.config.config, {"distributed": {"comm": settings.comm_config}})
    asyncio.run(_Bridge(settings).run())


class _Bridge:
    def __init__(self, settings: BridgeSettings) -> None:
        self._settings, self._secret = settings, settings.secret
        self._has_answered = settings.secret is not None
        """True once Dask's scheduler has answered. From then on, a lost connection is made again."""
        self._is_connected = False
        self._upload: asyncio.Future[None] | None = None
        digest = installation.digest_of(settings.program)
        self._release = installation.Release(settings.version, installation.this_platform(), digest, settings.program)

    async def run(self) -> None:
        reader, self._client = await asyncio.open_connection(sock=socket.socket(fileno=0))
        try:
            self._route = _route_of(self._settings)
        except Exception as error:
            return self._tell({"no_dask": f"the settings of its connection cannot be used: {error!r}"})
        servers = []
        for service, descriptor in self._settings.listeners.items():
            forward = functools.partial(self._forward, service)
            servers.append(await asyncio.start_server(forward, sock=socket.socket(fileno=descriptor), limit=1 << 20))
        order = await first_of(self._stay(), self._register(), self._wait_for_client(reader))
        await self._leave()
        if order == b"terminate":
            with contextlib.suppress(*CONNECTION_ERRORS):
                await self._call({"op": "terminate"})
        # Open tunnels and uploads need no orderly end.
        os._exit(0)

    def _tell(self, message: dict[str, Any]) -> None:
        # The client reads on a thread, which may be stopped. Each message replaces all earlier ones.
        if not self._client.is_closing() and not self._client.transport.get_write_buffer_size():
            self._client.write(json.dumps(message).encode() + b"\n")

    async def _register(self) -> None:
        while not self._has_answered:
            await asyncio.sleep(0.05)
        await stay_registered(self._route)

    async def _wait_for_client(self, reader: asyncio.StreamReader) -> bytes | None:
        """Returns the order with which the client closes, or `None` if it has died."""
        with contextlib.suppress(OSError):
            if order := await reader.readline():
                return order.strip()
        deadline = time.monotonic() + _DRAIN_SECONDS
        while self._route.tunnels["scheduler"] and time.monotonic() < deadline:
            await asyncio.sleep(0.05)
        return None

    async def _forward(self, service: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self._is_connected:
            await self._route.forward(service, reader, writer)
        writer.close()

    async def _stay(self) -> None:
        """Holds the client's lease. If the scheduler has lost the takeover, as by a restart, begins it again.

        No failure is final here: the client decides when to give up.
        """
        while True:
            try:
                if not self._has_answered:
                    await self._identify()
                try:
                    comm = await self._route.open("client") if self._is_connected else await self._begin()
                except NoTakeoverError:
                    comm = await self._begin()
                with contextlib.ExitStack() as stack:
                    stack.callback(comm.abort)
                    await self._poll(comm)
            except CONNECTION_ERRORS as error:
                if not self._has_answered:
                    return self._tell({"no_dask": str(error.__cause__ or error) or "it is silent"})
                self._is_connected = False
                self._tell({"is_ready": False, "failure": None})
            except TakeoverError as error:
                await self._leave()
                self._tell({"is_ready": False, "failure": str(error)})
                await asyncio.sleep(_RETRY_SECONDS_AFTER_FAILURE)
            await asyncio.sleep(_RETRY_SECONDS)

    async def _call(self, request: object, subject: str | None = None) -> Any:
        """Asks once on a new connection: Dask's scheduler, or with a subject its agent."""
        comm = await (self._route.connect() if subject is None else self._route.open(subject))
        try:
            return await ask(comm, request)
        finally:
            comm.abort()

    async def _identify(self) -> None:
        identity = await self._call({"op": "identity"})
        if not isinstance(identity, dict) or "workers" not in identity:
            raise OSError("a Dask server answers there, but it is not the scheduler")
        self._has_answered = True

    async def _begin(self) -> Any:
        """Starts the scheduler's agent unless it runs, and opens the conversation with it."""
        sources = {path.stem: path.read_text("utf-8") for path in Path(installation.__file__).parent.glob("*.py")}
        sources["shared_imports"] = Path(shared_imports.__file__).read_text("utf-8")
        answer = await self._call({"op": "run_function", "function": pickle.dumps(Loaded(sources, "scheduler_agent"))})
        if answer["status"] != "OK":
            raise TakeoverError(
                f"Dask's scheduler does not run Starling's agent ({answer.get('exception_text')}): "
                "it must allow `run_on_scheduler`, and have distributed 2025.1 or later"
            )
        return await self._route.open("client")

    async def _poll(self, comm: Any) -> None:
        settings = self._settings
        hello = {
            "id": settings.id,
            "release": list(self._release),
            "secret": self._secret,
            "lease": settings.lease,
            "imports": settings.imports._asdict(),
        }
        self._is_connected = True
        status = await ask(comm, hello)
        while not status["failure"]:
            self._secret = status["secret"]
            self._tell(status)
            if status["ended"]:
                # There is no takeover to leave, or to begin again.
                self._is_connected = False
                await comm.write(None)
                await asyncio.Event().wait()
            if self._upload is not None and self._upload.done():
                upload, self._upload = self._upload, None
                upload.result()
            if status["wanted"] and self._upload is None:
                self._upload = asyncio.ensure_future(self._send(status["wanted"][0]))
            status = await ask(comm, None)
        raise TakeoverError(status["failure"])

    async def _send(self, name: str) -> None:
        is_program = name == installation.PROGRAM
        try:
            file = open(self._settings.program, "rb") if is_program else await asyncio.to_thread(_archive)  # noqa: SIM115
        except OSError as error:
            raise TakeoverError(f"the cluster needs Starling's files, which cannot be read: {error}") from error
        with contextlib.ExitStack() as stack, file, contextlib.suppress(*CONNECTION_ERRORS):
            comm = await self._route.open("upload")
            stack.callback(comm.abort)
            if await ask(comm, name, timeout=None):
                await installation.send_file(comm, file, compresses=is_program)

    async def _leave(self) -> None:
        if self._is_connected:
            with contextlib.suppress(*CONNECTION_ERRORS, TakeoverError):
                await asyncio.wait_for(self._call(self._settings.id, subject="leave"), _LEAVE_SECONDS)
            self._is_connected = False


def _route_of(settings: BridgeSettings) -> Route:
    if settings.backend_module:
        importlib.import_module(settings.backend_module)
    security = pickle.loads(settings.security)
    security = Security(**security) if isinstance(security, dict) else security or Security()
    return Route(settings.address, security.get_connection_args("client"), settings.timeout)


def _archive() -> io.BytesIO:
    """The package, with the bytecode that this version of Python has cached."""
    package, archive = Path(__file__).parents[2], io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w:gz", compresslevel=1, dereference=True) as tar:
        for source in sorted(package.rglob("*")):
            if source.is_file() and source.suffix != ".pyc":
                cached = [Path(importlib.util.cache_from_source(str(source)))] if source.suffix == ".py" else []
                for path in [source, *(it for it in cached if it.is_relative_to(package) and it.exists())]:
                    tar.add(path, str("starling" / path.relative_to(package)))
    archive.seek(0)
    return archive
