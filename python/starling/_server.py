"""The life cycle that `Scheduler`, `Worker` and `Nanny` share. `_clusters/servers/` has the nodes that they control."""

from __future__ import annotations

import atexit
import os
import pkgutil
from collections.abc import Awaitable, Generator
from typing import TYPE_CHECKING, Any, Final, TypeVar

from starling._core import event_loop

if TYPE_CHECKING:
    from starling._clusters.servers.node import Node

_Server = TypeVar("_Server", bound="Server")

running_nodes: Final[set[Node]] = set()


class Server:
    """A node in a child process, which starts when this object is awaited and never outlives this program."""

    status: str = "running"
    """`created`, `starting`, `running`, `closing`, `closed` or `failed`."""
    _node: Node | None = None
    """`None` in an object that a task or plugin gets, which only describes a node."""
    _startup: Awaitable[Any] | None = None

    def _create_node(self, kind: str, options: dict[str, Any]) -> None:
        """`kind` is the name of a class of node, within `_clusters/servers/`."""
        # The nodes need the client, which imports this module. The processes of tasks never need them.
        self._node = pkgutil.resolve_name(f"starling._clusters.servers.{kind}")(self, **options)

    def _require_node(self) -> Node:
        if self._node is None:
            kind = type(self).__name__
            raise RuntimeError(f"another process owns this {kind}: use the client's retire_workers or shutdown")
        return self._node

    async def start(self: _Server) -> _Server:
        """Starts the node, unless it runs. `await server` and `async with server` call this.

        Examples
        --------
        >>> import asyncio
        >>> async def main():
        ...     scheduler = await Scheduler(host="127.0.0.1").start()
        ...     await scheduler.close()
        ...     await scheduler.finished()
        ...     return scheduler.status == "closed"
        >>> asyncio.run(main())
        True
        """
        import asyncio

        # An object that only describes a node must stay picklable.
        if self._node is not None or type(self).start_unsafe is not Server.start_unsafe:
            self._startup = self._startup or asyncio.ensure_future(self.start_unsafe())
            await self._startup
        return self

    async def start_unsafe(self: _Server) -> _Server:
        """The part of :meth:`start` that runs once. Subclasses extend it.

        Examples
        --------
        >>> class AnnouncedWorker(Worker):
        ...     async def start_unsafe(self):
        ...         await super().start_unsafe()
        ...         print(self.address)
        """
        node = self._require_node()
        node.loop = event_loop.running_loop()
        try:
            await event_loop.in_thread(node.start)
            await self._after_start()
        except BaseException:
            node.close_soon()
            raise
        return self

    async def _after_start(self) -> None:
        pass

    async def _before_close(self) -> None:
        pass

    async def close(self, timeout: float | str | None = None, **options: Any) -> str:
        """Stops the node at once. Other workers rerun the tasks of a worker, and recompute its results.

        Parameters
        ----------
        timeout, **options
            Accepted for compatibility with Dask, and ignored.

        Examples
        --------
        >>> import asyncio
        >>> asyncio.run(Scheduler().close())
        'OK'
        """
        node = self._require_node()
        await self._before_close()
        await event_loop.in_thread(node.close)
        return "OK"

    async def finished(self) -> None:
        """Waits until the node has stopped, for whatever reason.

        Examples
        --------
        >>> import asyncio
        >>> async def main():
        ...     async with Scheduler(host="127.0.0.1") as scheduler, Worker(scheduler.address) as worker:
        ...         await scheduler.close()
        ...         await worker.finished()
        >>> asyncio.run(main())
        """
        import asyncio

        await asyncio.shield(asyncio.wrap_future(self._require_node().finished))

    def __await__(self: _Server) -> Generator[Any, None, _Server]:
        return self.__aenter__().__await__()

    async def __aenter__(self: _Server) -> _Server:
        await (self.start() if self._startup is None else self._startup)
        return self

    async def __aexit__(self, *error: object) -> None:
        await self.close()


# This is registered at import, so that the program's own handlers run first and can use their servers.
@atexit.register
def _close_all() -> None:
    for node in list(running_nodes):
        node.close()


os.register_at_fork(after_in_child=running_nodes.clear)
