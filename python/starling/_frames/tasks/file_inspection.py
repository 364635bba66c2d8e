"""Inspects the files of a table while a computation is planned: a few in the client, and many on the workers."""

from __future__ import annotations

import sys
from collections.abc import Callable, Hashable, Sequence
from typing import TYPE_CHECKING, Any, Final, TypeAlias, TypeVar

from starling._core.computation_context import as_chore
from starling._frames.decline import require

if TYPE_CHECKING:
    from starling.client import Client
    from starling.future import Future

_Item = TypeVar("_Item")
_Arguments: TypeAlias = tuple[Any, ...]
"""The arguments of one call of an inspecting function. The first is a list of files."""

CLIENT_FILES_MAX: Final = 256
"""For fewer files, the client is faster than a round of tasks."""
_FILES_PER_TASK: Final = 512
_PRIORITY: Final = 2**20
"""Planning waits for these tasks, so they run ahead of queued ones."""


def split_files(files: Sequence[_Item]) -> list[Sequence[_Item]]:
    """Splits the files into batches, one for each task."""
    starts = range(0, len(files), _FILES_PER_TASK)
    return [files[start : start + _FILES_PER_TASK] for start in starts]


class FileInspector:
    """Runs the inspections of one computation, and caches their results. Without a client, it reads all files in this
    process."""

    def __init__(self, client: Client | None = None) -> None:
        self._client = client
        self._results: dict[Hashable, list[Any]] = {}

    @property
    def may_run_tasks(self) -> bool:
        """False if planning must not wait for workers."""
        return self._client is not None

    def inspect(self, key: Hashable, function: Callable[..., Any], calls: Sequence[_Arguments]) -> list[Any]:
        """Returns the function's result for each call. A later request with the same key gets the same list.

        The function returns None for files that it cannot read. If that happens on a worker, the client repeats the
        call. Raises `Decline` if the client cannot read the files either.
        """
        if key not in self._results:
            self._results[key] = self._run_calls(function, calls)
        results = self._results[key]
        require(all(result is not None for result in results), "a file that the client cannot read")
        return results

    def can_run_tasks(self) -> bool:
        """False if no worker has the client's version of Python. Tasks would wait for one, but queries need none."""
        if self._client is None:
            return True
        client_version = [str(number) for number in sys.version_info[:2]]
        for worker in self._client._select_workers(None):
            worker_version = str(worker.get("python")).split(".")[:2]
            if worker_version == client_version:
                return True
        return False

    def _run_calls(self, function: Callable[..., Any], calls: Sequence[_Arguments]) -> list[Any]:
        results = self._try_on_workers(function, calls)
        for index, arguments in enumerate(calls):
            if results[index] is None:
                results[index] = function(*arguments)
        return results

    def _try_on_workers(self, function: Callable[..., Any], calls: Sequence[_Arguments]) -> list[Any]:
        """Returns the result of each call, or None for a call that the client has to make itself."""
        client = self._client
        file_count = sum(len(arguments[0]) for arguments in calls)
        if client is None or file_count <= CLIENT_FILES_MAX or not self.can_run_tasks():
            return [None] * len(calls)

        def submit_calls() -> list[Future]:
            return [client.submit(function, *arguments, pure=False, priority=_PRIORITY) for arguments in calls]

        futures = as_chore(submit_calls)
        # Workers that run only queries may lack a package.
        return [None if future.exception() else future.result() for future in futures]
