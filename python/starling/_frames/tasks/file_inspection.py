"""Inspects the files of a table while a computation is planned: a few in the client, and many on the workers."""

from __future__ import annotations

import contextlib
import os
import sys
from collections.abc import Callable, Hashable, Sequence
from typing import TYPE_CHECKING, Any, Final, TypeVar

from starling._core import addresses
from starling._diagnostics import versions
from starling._frames.decline import require
from starling._protocol.portable_functions import PortableFunction

if TYPE_CHECKING:
    from starling.client import Client

_Item = TypeVar("_Item")

CLIENT_FILES_MAX: Final = 256
"""For fewer files, the client is faster than a round of tasks."""
_FILES_PER_TASK: Final = 512
_PRIORITY: Final = 2**20
"""Planning waits for these tasks, so they run ahead of queued ones."""
_COMPARISON_TIMEOUT_S: Final = 5.0


def split_files(files: Sequence[_Item]) -> list[Sequence[_Item]]:
    """The files of each task."""
    return [files[start : start + _FILES_PER_TASK] for start in range(0, len(files), _FILES_PER_TASK)]


class FileInspector:
    """Serves one computation. Without a client, it reads all files itself."""

    def __init__(self, client: Client | None = None) -> None:
        self._client = client
        self._results: dict[Hashable, list[Any]] = {}

    @property
    def may_run_tasks(self) -> bool:
        """False if planning must not wait for workers."""
        return self._client is not None

    def inspect(self, key: Hashable, function: Callable[..., Any], calls: Sequence[tuple[Any, ...]]) -> list[Any]:
        """The result of each call, whose first argument is a list of files. Later requests with this key get the same.

        The function returns None for files that it cannot read. Declines if the client cannot read them either.
        """
        if key not in self._results:
            results = self._call_on_workers(function, calls) or [None] * len(calls)
            self._results[key] = [
                function(*call) if it is None else it for it, call in zip(results, calls, strict=True)
            ]
        require(all(result is not None for result in self._results[key]), "a file that the client cannot read")
        return self._results[key]

    def require_same_copies(self, paths: Sequence[str]) -> None:
        """Declines if a machine's copy of a file has another size than the client's. The engine would read it as it is,
        whereas Python's tasks fail or warn."""
        key = ("copies", *paths)
        if key not in self._results:
            self._results[key] = self._compare_copies(paths)
        require(not any(self._results[key]), "files whose copies differ between machines")

    def _compare_copies(self, paths: Sequence[str]) -> list[bool]:
        """For each machine that answers in time, whether a size differs there."""
        if (client := self._client) is None:
            return []
        workers = [it["address"] for it in client._select_workers(None) if versions.has_same_python(it)]
        by_host = {addresses.get_address_host(address): address for address in workers}
        asked = [address for host, address in by_host.items() if host not in ("127.0.0.1", "::1")]
        if not asked:
            return []
        files = []
        for path in paths:
            with contextlib.suppress(OSError):
                stat = os.stat(path)
                files.append((path, stat.st_size, (stat.st_ino, stat.st_ctime_ns)))
        return client._ask_workers(asked, _has_other_size, files, timeout=_COMPARISON_TIMEOUT_S)

    def can_run_tasks(self) -> bool:
        """False if tasks would wait for a worker with this version of Python, which queries do not need."""
        version, client = [str(number) for number in sys.version_info[:2]], self._client
        return client is None or any(
            str(it.get("python")).split(".")[:2] == version for it in client._select_workers(None)
        )

    def _call_on_workers(self, function: Callable[..., Any], calls: Sequence[tuple[Any, ...]]) -> list[Any] | None:
        client = self._client
        if client is None or sum(len(call[0]) for call in calls) <= CLIENT_FILES_MAX or not self.can_run_tasks():
            return None
        futures = [client.submit(function, *call, pure=False, priority=_PRIORITY) for call in calls]
        # Workers that run only queries may lack a package.
        return [None if future.exception() else future.result() for future in futures]


@PortableFunction
def _has_other_size(files: Sequence[tuple[str, int, tuple[int, int]]]) -> bool:
    """Each file comes with its size, inode and ctime in the client. One file shows that its folder is shared."""
    shared_folders = set()
    for path, size, identity in files:
        if (folder := os.path.dirname(path)) in shared_folders:
            continue
        try:
            stat = os.stat(path)
        except OSError:
            continue
        if stat.st_size != size:
            return True
        if (stat.st_ino, stat.st_ctime_ns) == identity:
            shared_folders.add(folder)
    return False
