"""`MemorySampler`: records the memory of a cluster over time."""

from __future__ import annotations

import contextlib
import threading
import time
import uuid
from collections import deque
from typing import TYPE_CHECKING, Any, Final

from starling._core import event_loop, open_clients
from starling._core.durations import seconds
from starling._core.session import Session
from starling.errors import StarlingError

if TYPE_CHECKING:
    from starling.client import Client

_MEASURES: Final = (
    "process",
    "managed",
    "spilled",
    "managed_total",
    "unmanaged",
    "unmanaged_old",
    "unmanaged_recent",
    "optimistic",
)
_RECENT_SECONDS: Final = 30
"""Unmanaged memory counts as old once it has been in use for this long."""


class MemorySampler:
    """Records the total memory of all workers during `with` blocks, for comparing several runs."""

    def __init__(self) -> None:
        self.samples: dict[str, list[tuple[float, int]]] = {}
        """By label, pairs of a Unix time and bytes."""

    def sample(
        self,
        label: str | None = None,
        *,
        client: Client | None = None,
        measure: str = "process",
        interval: float | str = 0.5,
    ) -> _Recording:
        """Returns a context manager, for `with` or `async with`, that records a measure at this interval."""
        if measure not in _MEASURES:
            raise ValueError(f"measure is {measure!r}: pass one of {', '.join(_MEASURES)}")
        if not (period := seconds(interval) or 0) > 0:
            raise ValueError(f"interval is {interval!r}: pass a duration above 0")
        session = (client or open_clients.get())._session
        return _Recording(self, label or str(uuid.uuid4()), session, measure, period)

    def to_pandas(self, *, align: bool = False) -> Any:
        """A data frame with a column for each label. With `align`, the index is the time since each block began."""
        import pandas as pd

        columns = {}
        for label, samples in self.samples.items():
            nbytes = dict(samples)
            times = pd.to_datetime(list(nbytes), unit="s")
            columns[label] = pd.Series(list(nbytes.values()), times - times[0] if align else times)
        frame = pd.DataFrame(columns).sort_index()
        # A label has no samples at the times of the others. It stays empty only outside its own block.
        return frame.ffill().where(frame.bfill().notna())

    def plot(self, *, align: bool = False, **kwargs: Any) -> Any:
        """Plots :meth:`to_pandas` in GiB, with the options of `DataFrame.plot`. It needs Matplotlib."""
        frame = self.to_pandas(align=align) / 2**30
        if align:
            frame.index = frame.index.total_seconds()
        return frame.plot(**{"xlabel": "seconds" if align else "time", "ylabel": "Cluster memory (GiB)", **kwargs})


class _Recording:
    """One block of a sampler. It samples at both ends, and on a thread in between."""

    def __init__(self, sampler: MemorySampler, label: str, session: Session, measure: str, interval: float) -> None:
        self._sampler, self._label, self._session = sampler, label, session
        self._measure, self._interval = measure, interval
        self._samples: list[tuple[float, int]] = []
        self._unmanaged: deque[tuple[float, int]] = deque()
        self._has_ended = threading.Event()
        self._thread = threading.Thread(target=self._run, name="starling-memory-sampler", daemon=True)

    def __enter__(self) -> None:
        self._sample()
        self._thread.start()

    def __exit__(self, *error: object) -> None:
        self._has_ended.set()
        self._thread.join()
        self._sampler.samples[self._label] = self._samples

    async def __aenter__(self) -> None:
        await event_loop.in_thread(self.__enter__)

    async def __aexit__(self, *error: object) -> None:
        await event_loop.in_thread(self.__exit__)

    def _run(self) -> None:
        is_last = False
        while not is_last and not self._session.is_over:
            is_last = self._has_ended.wait(self._interval)
            with contextlib.suppress(StarlingError):
                self._sample()

    def _sample(self) -> None:
        workers = self._session.rpc_in_slot("metrics").values()
        now, process = time.time(), sum(worker["process_bytes"] for worker in workers)
        managed = min(process, sum(worker["managed_bytes"] for worker in workers))
        spilled, unmanaged = sum(worker["spilled_bytes"] for worker in workers), process - managed
        self._unmanaged.append((now, unmanaged))
        while self._unmanaged[0][0] < now - _RECENT_SECONDS:
            self._unmanaged.popleft()
        old = min(nbytes for _, nbytes in self._unmanaged)
        values = process, managed, spilled, managed + spilled, unmanaged, old, unmanaged - old, managed + old
        self._samples.append((now, values[_MEASURES.index(self._measure)]))
