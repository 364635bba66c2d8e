"""The scheduler's copies of the program and the package. A client uploads each once, when it is first needed."""

from __future__ import annotations

import asyncio
import collections
import contextlib
import os
import weakref
from collections.abc import Awaitable, Callable
from typing import Any, Final

from starling._clusters.takeover.agents.comms import Changes, TakeoverError, ask, logger
from starling._clusters.takeover.agents.installation import (
    PACKAGE,
    PROGRAM,
    Release,
    copy_local,
    digest_of,
    receive_file,
    send_file,
)

_DOWNLOADS_MAX: Final = 4
_DOWNLOAD_SECONDS: Final = 600.0
"""The time after which a worker's download gives way to others."""
_COPIES_MAX: Final = 4


class FileStore:
    def __init__(self, release: Release, changes: Changes) -> None:
        self.release, self._changes = release, changes
        self.folder = ""
        """Where the files are. Empty until the scheduler's keeper has started."""
        self.wanted: set[str] = set()
        """The files that a client should upload."""
        self.chunks = 0
        """The number of chunks that have been uploaded, by which clients see progress."""
        self._problem: str | None = None
        self._is_receiving = asyncio.Lock()
        self._is_providing = asyncio.Lock()
        self._downloads = asyncio.Semaphore(_DOWNLOADS_MAX)
        self._host_locks: weakref.WeakValueDictionary[str, asyncio.Lock] = weakref.WeakValueDictionary()
        """A host's lock exists while a download holds it or waits for it."""
        self._copies: collections.deque[tuple[str, str]] = collections.deque(maxlen=1024)
        """The hosts and paths of the latest copies of the program."""

    async def provide(self, name: str) -> str:
        """Returns the path of a file, once it is here."""
        async with self._is_providing:
            release = self.release
            if name == PROGRAM and not os.path.exists(self._path(name)):
                await asyncio.to_thread(copy_local, [release.program], release.digest, self._path(name))
            if not os.path.exists(self._path(name)):
                self._problem = None
                self.wanted.add(name)
                self._changes.notify()
                await self._changes.until(lambda: name not in self.wanted)
                if self._problem:
                    raise TakeoverError(self._problem)
            return self._path(name)

    def _path(self, name: str) -> str:
        return os.path.join(self.folder, {PROGRAM: "starling", PACKAGE: PACKAGE}[name])

    async def serve_upload(self, comm: Any) -> None:
        name = await comm.read()
        async with self._is_receiving:
            await comm.write(name in self.wanted)
            if name not in self.wanted:
                return
            logger.debug("A client uploads %s", name)
            path = f"{self._path(name)}.new"
            try:
                await receive_file(comm, path, self._count_chunk)
                if name == PROGRAM and await asyncio.to_thread(digest_of, path) != self.release.digest:
                    raise TakeoverError("the client's binary has changed since the client started: restart it")
                os.replace(path, self._path(name))
            except TakeoverError as error:
                self._problem = str(error)
            self.wanted.discard(name)
            self._changes.notify()

    def _count_chunk(self) -> None:
        self.chunks += 1
        self._changes.notify()

    async def serve_download(self, comm: Any) -> None:
        """Serves :func:`download`. The workers of a host take turns, so that all but the first find a local copy."""
        request = await comm.read()
        host = request["host"]
        try:
            async with self._host_locks.setdefault(host, asyncio.Lock()):
                await self._send(comm, request["name"], host, request["path"])
        except TakeoverError as error:
            await comm.write(str(error))

    async def _send(self, comm: Any, name: str, host: str, destination: str) -> None:
        copies = [path for at, path in reversed(self._copies) if at == host][:_COPIES_MAX]
        candidates = [*copies, self._path(PROGRAM), self.release.program] if name == PROGRAM else []
        if not await ask(comm, candidates, _DOWNLOAD_SECONDS):
            path = await self.provide(name)
            async with self._downloads:
                await comm.write(None)
                with open(path, "rb") as file:
                    await asyncio.wait_for(send_file(comm, file, compresses=False), _DOWNLOAD_SECONDS)
        if name == PROGRAM:
            self._copies.append((host, destination))


async def download(open_comm: Callable[[], Awaitable[Any]], release: Release, host: str, name: str, path: str) -> None:
    """On a worker: creates a file, from a copy on this machine or else from the scheduler."""

    def checked(answer: Any) -> Any:
        if isinstance(answer, str):
            raise TakeoverError(answer)
        return answer

    comm = await open_comm()
    with contextlib.ExitStack() as stack:
        stack.callback(comm.abort)
        candidates = checked(await ask(comm, {"name": name, "host": host, "path": path}, timeout=None))
        is_copied = await asyncio.to_thread(copy_local, candidates, release.digest, path)
        await comm.write(is_copied)
        if not is_copied:
            checked(await comm.read())
            await receive_file(comm, path)
        await comm.close()
