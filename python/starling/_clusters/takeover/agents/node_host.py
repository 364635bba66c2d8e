"""Runs one process at a time beside a process of Dask, through a keeper, and with Starling installed for it."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
from collections.abc import Awaitable, Callable
from typing import Any, Final, NamedTuple

from starling._clusters.takeover.agents.comms import TakeoverError, spawn
from starling._clusters.takeover.agents.installation import Installation
from starling._clusters.takeover.agents.variables import inherited_variables

_BOOTSTRAP: Final = "import sys;sys.path[:]=filter(None,sys.path);exec(eval(input()))"
"""Reads the keeper's source from standard input, so that no file exists before the process that removes it."""
_LINE_BYTES_MAX: Final = 16 << 20


class Exit(NamedTuple):
    code: int
    log: str
    """The end of the process's standard error."""

    def __str__(self) -> str:
        return f"has ended with exit code {self.code}: " + " ".join(self.log.strip().splitlines()[-3:])


class NodeHost:
    """A keeper with its folders. Both are replaced if the keeper is killed."""

    def __init__(
        self, keeper_source: str, directory: str | None, install: Callable[[str], Awaitable[Installation]]
    ) -> None:
        # Dask removes its own directory when it closes, and the node needs its files for longer.
        parents = [directory and os.path.dirname(directory), _temporary_directory(), os.path.expanduser("~")]
        self._parents = list(dict.fromkeys(filter(None, parents)))
        self._keeper_source, self._install = keeper_source, install
        self._keeper: _Keeper | None = None
        self._installation: Installation | None = None

    async def prepare(self) -> tuple[Installation, str]:
        """Returns the installation, and a folder for the process's data."""
        if self._keeper is None or self._keeper.is_lost:
            await self.close(hands_over=False)
            self._keeper, self._installation = _Keeper(), None
            await self._keeper.start(self._keeper_source, self._parents)
        scratch, executable = self._keeper.folders
        self._installation = self._installation or await self._install(executable)
        return self._installation, scratch

    async def run(self, command: list[str], variables: dict[str, str], on_line: Callable[[Any], None]) -> Exit:
        """Runs a process to its end, after :meth:`prepare`. `on_line` gets what it writes to its standard input."""
        assert self._keeper is not None
        self.tell(start=command, environment=inherited_variables() | variables)
        while message := await self._keeper.receive():
            if "exited" in message:
                return Exit(message["exited"], message["log"])
            on_line(json.loads(message["line"]))
        return Exit(-9, "its keeper was killed")

    def tell(self, **order: Any) -> None:
        """Sends an order to the keeper."""
        if self._keeper is not None:
            self._keeper.send(json.dumps(order))

    async def close(self, hands_over: bool) -> None:
        """Ends the process, and waits until the folders are gone. That happens even if this is cancelled."""
        if not hands_over:
            self.tell(stop=True)
        keeper, self._keeper = self._keeper, None
        if keeper is not None:
            await asyncio.shield(spawn(keeper.close()))


class _Keeper:
    def __init__(self) -> None:
        self.folders: list[str] = []
        self._writer: asyncio.StreamWriter | None = None
        self._socket, other_end = socket.socketpair()
        # In a session of its own, it survives the signals with which platforms end Dask's process group.
        with other_end:
            command = [sys.executable, "-S", "-c", _BOOTSTRAP, "starling-keeper"]
            self._process = subprocess.Popen(command, stdin=other_end.fileno(), start_new_session=True)

    @property
    def is_lost(self) -> bool:
        return not self.folders or self._reader.at_eof() or self._process.poll() is not None

    async def start(self, source: str, parents: list[str]) -> None:
        self._reader, self._writer = await asyncio.open_connection(sock=self._socket, limit=_LINE_BYTES_MAX)
        self.send(ascii(f"{source}\nmain({parents!a})"))
        answer = await self.receive()
        if answer is None:
            raise OSError(f"{sys.executable} has ended at its start")
        if "problem" in answer:
            raise TakeoverError(answer["problem"])
        self.folders = answer["folders"]

    def send(self, line: str) -> None:
        if self._writer is not None and not self._writer.is_closing():
            self._writer.write(line.encode() + b"\n")

    async def receive(self) -> Any:
        with contextlib.suppress(OSError, ValueError):
            return json.loads(await self._reader.readline())
        return None

    async def close(self) -> None:
        # Unlike `close`, this also works if a forked child has a copy of the socket.
        with contextlib.suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)
        (self._writer or self._socket).close()
        while self._process.poll() is None:
            await asyncio.sleep(0.02)
        for folder in filter(os.path.exists, self.folders):
            await asyncio.to_thread(shutil.rmtree, folder, ignore_errors=True)


def _temporary_directory() -> str | None:
    try:
        return tempfile.gettempdir()
    except OSError:
        return None
