"""The task stream: the scheduler's records of completed tasks, in Dask's format."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Any, Final

from starling._core import event_loop, open_clients
from starling._core.session import Session
from starling._protocol.task_keys import HIDDEN, NATIVE_SUFFIX, TEMPLATE_LABEL

if TYPE_CHECKING:
    from starling.client import Client

_RECORDS_MAX: Final = 100_000
"""The number of records that the scheduler keeps once a client has asked for them."""


class TaskStreamReader:
    """Reads the records of tasks that complete from now on, and with `with_history` also the retained ones."""

    def __init__(self, session: Session, with_history: bool = False) -> None:
        self._session = session
        if session.keys.recent.maxlen != _RECORDS_MAX:
            session.keys.recent = deque(session.keys.recent, _RECORDS_MAX)
        page = session.rpc("task_stream", since=None)
        self._term, self._next = page["term"], 0 if with_history else page["end"]

    def read(self) -> list[dict[str, Any]]:
        """The records since the last call, in order of completion."""
        records: list[dict[str, Any]] = []
        end = None
        while end is None or self._next < end:
            page = self._session.rpc("task_stream", since=self._next)
            if page["term"] != self._term:
                # Another scheduler has taken over, and restarts its count.
                self._term, self._next, end = page["term"], 0, None
                continue
            end = page["end"] if end is None else min(end, page["end"])
            self._next = page["first"] + len(page["records"])
            records += (record for record in page["records"] if record["label"] not in (HIDDEN, TEMPLATE_LABEL))
        if not records:
            return []
        keys = dict(self._session.keys.recent.copy())
        addresses = {worker["id"]: worker["address"] for worker in self._session.rpc("workers")}
        return [
            {
                "key": keys.get(record["number"], f"{record['label'].removesuffix(NATIVE_SUFFIX)}-{record['task']}"),
                "worker": addresses.get(record["worker"], record["worker"]),
                "status": "OK" if record["is_finished"] else "error",
                "nbytes": record["nbytes"],
                "startstops": ({"action": "compute", "start": record["start"], "stop": record["stop"]},),
            }
            for record in records
        ]


def refuse_plot(plot: object) -> None:
    """Raises an error if a Bokeh plot is requested."""
    if plot:
        raise ValueError("the task stream has no plot: `with performance_report('tasks.html'):` draws the tasks")


class get_task_stream:  # noqa: N801
    """A context manager (`with` or `async with`) that collects the tasks completed within the block.

    Parameters
    ----------
    client
        The client to use; by default the one from :func:`starling.get_client`.
    plot
        Must be false. Use :class:`starling.performance_report` for a plot.
    filename
        Accepted for compatibility with Dask, and ignored.

    Attributes
    ----------
    data
        After the block, the records as :meth:`starling.Client.get_task_stream` returns them.

    Examples
    --------
    >>> with get_task_stream() as stream:
    ...     _ = wait(client.submit(sum, [1, 2], key="subtotal"))
    >>> "subtotal" in [task["key"] for task in stream.data]
    True
    """

    def __init__(self, client: Client | None = None, plot: bool | str = False, filename: str | None = None) -> None:
        refuse_plot(plot)
        self.client = client or open_clients.get()
        self.data: list[dict[str, Any]] = []

    def __enter__(self) -> get_task_stream:
        self._reader = TaskStreamReader(self.client._session)
        return self

    def __exit__(self, *error: object) -> None:
        self.data += self._reader.read()

    async def __aenter__(self) -> get_task_stream:
        await event_loop.in_thread(self.__enter__)
        return self

    async def __aexit__(self, *error: object) -> None:
        await event_loop.in_thread(self.__exit__)
