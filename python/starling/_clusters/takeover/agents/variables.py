"""Passes the environment variables of Dask's process to a node, and their later changes to its tasks."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import json
import os
from collections.abc import Awaitable, Callable
from typing import Any, Final

from starling._clusters.takeover.agents.wrapping import replaced

_POLL_SECONDS: Final = 0.5
_CHANGING_HANDLERS: Final = ("plugin-add", "plugin-remove", "run")
"""The requests by which platforms set variables. A task that is submitted after their answer must see the change."""
_DASK_ONLY_VARIABLES: Final = {
    # A client in a task would dial Dask's scheduler.
    "DASK_SCHEDULER_ADDRESS": None,
    # The nanny's default, which makes arrays slow to allocate. Starling's processes release memory by themselves.
    "MALLOC_TRIM_THRESHOLD_": "65536",
}
"""The variables that a node does not inherit, each with the only value for which that holds."""


def inherited_variables() -> dict[str, str]:
    return {
        name: value
        for name, value in os.environ.items()
        if name not in _DASK_ONLY_VARIABLES or _DASK_ONLY_VARIABLES[name] not in (None, value)
    }


class VariableChanges:
    """A private file with the variables that have changed since a node's start, for `_worker/host_variables.py`."""

    def __init__(self, folder: str) -> None:
        self.path = os.path.join(folder, "variables.json")
        self._variables = inherited_variables()
        self._changed_names: set[str] = set()
        with contextlib.suppress(FileNotFoundError):
            os.remove(self.path)

    async def follow(self, handlers: dict[str, Any]) -> None:
        """Keeps the file current until it is cancelled. `handlers` are those of Dask's worker."""
        with contextlib.ExitStack() as undo:
            for name in handlers.keys() & _CHANGING_HANDLERS:
                undo.enter_context(replaced(handlers, name, self._write_after(handlers[name])))
            while True:
                self._write()
                await asyncio.sleep(_POLL_SECONDS)

    def _write_after(self, handler: Callable[..., Awaitable[object]]) -> Callable[..., Awaitable[object]]:
        @functools.wraps(handler)
        async def handle(*args: object, **kwargs: object) -> object:
            try:
                return await handler(*args, **kwargs)
            finally:
                self._write()

        return handle

    def _write(self) -> None:
        # The disk may be full, or another thread may remove a variable meanwhile. The next poll tries again.
        with contextlib.suppress(KeyError, OSError):
            variables = inherited_variables()
            if variables == self._variables:
                return
            self._changed_names.update(name for name, _ in variables.items() ^ self._variables.items())
            with open(f"{self.path}.part", "w", opener=functools.partial(os.open, mode=0o600)) as file:
                json.dump({name: variables.get(name) for name in self._changed_names}, file)
            os.replace(file.name, self.path)
            self._variables = variables
