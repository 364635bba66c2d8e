"""Inspects the files of a table while a computation is planned: a few in the client, and many on the workers."""

from __future__ import annotations

import sys
from collections.abc import Callable, Hashable, Sequence
from typing import TYPE_CHECKING, Any, Final, TypeVar

from starling._core.computation_context import as_chore
from starling._frames.decline import require

if TYPE_CHECKING:
    from starling.client import Client

_Item = TypeVar("_Item")

CLIENT_FILES_MAX: Final = 256
"""For fewer files, the client is faster than a round of tasks."""
_FILES_PER_TASK: Final = 512
_PRIORITY: Final = 2**20
"""Planning waits for these tasks, so they run ahead of queued ones."""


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
        futures = as_chore(lambda: [client.submit(function, *call, pure=False, priority=_PRIORITY) for call in calls])
        # Workers that run only queries may lack a package.
        return [None if future.exception() else future.result() for future in futures]
