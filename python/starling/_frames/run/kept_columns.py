"""Keeps the columns of persisted frames that tasks have converted for the engine, so that later queries reuse them.

A copy is an ordinary result on the workers: it counts against their memory limit, and is spilled or recomputed like any
other. It is released with its frame, or to make room for a newer one.
"""

from __future__ import annotations

import itertools
import threading
import weakref
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from starling._frames.convert import Field
from starling._frames.dtypes import Kind, kind_of
from starling._frames.plan.costs import CostModel, spare_bytes
from starling._frames.settings import has_journal
from starling._frames.translate.rules.persisted import PersistedTable, persisted_futures
from starling.future import Future

if TYPE_CHECKING:
    from starling.client import Client


@dataclass(eq=False)
class Copy:
    source: str
    """The name of the frame's expression."""
    fields: Sequence[Field]
    futures: Sequence[Future]
    nbytes: int
    """An estimate."""
    last_use: int

    def has_fields(self, fields: Sequence[Field]) -> bool:
        return set(map(repr, fields)) <= set(map(repr, self.fields))

    def is_settled(self) -> bool:
        """False while a computation owns the tasks, since its failure would cancel them."""
        return all(future.status == "finished" and future._task.owner is None for future in self.futures)


_copies: Final[weakref.WeakKeyDictionary[Future, list[Copy]]] = weakref.WeakKeyDictionary()
"""By a frame's first partition, whose lifetime bounds the entry."""
_uses: Final = itertools.count()
_lock: Final = threading.Lock()


def find_copy(client: Client, table: PersistedTable, fields: Sequence[Field]) -> Copy | None:
    """A copy that has these fields, and perhaps more."""
    with _lock:
        for copy in _copies.get(persisted_futures(table.expr)[0], ()):
            is_same = copy.source == table.expr._name and copy.futures[0].client is client
            if is_same and copy.has_fields(fields) and copy.is_settled():
                copy.last_use = next(_uses)
                return copy
    return None


def keep_copy(
    client: Client, costs: CostModel, table: PersistedTable, fields: Sequence[Field], futures: Sequence[Future]
) -> None:
    """Unless it is large. A frame's copies have at most as many columns as the frame."""
    partitions = persisted_futures(table.expr)
    # The codes of categories depend on what a computation has found out.
    has_codes = any(kind_of(field.dtype) is Kind.CATEGORY for field in fields)
    has_size = any(future.done() for future in partitions)
    if has_codes or not has_size or has_journal():
        return
    frame_bytes, nbytes_max = costs.input_bytes([table.expr]), spare_bytes(client)
    new = Copy(table.expr._name, fields, futures, frame_bytes * len(fields) // len(table.fields), next(_uses))
    if new.nbytes > nbytes_max:
        return
    with _lock:
        own = _copies.setdefault(partitions[0], [])
        own[:] = [copy for copy in own if not new.has_fields(copy.fields)]
        _evict([own], frame_bytes - new.nbytes)
        _evict(list(_copies.values()), nbytes_max - new.nbytes)
        own.append(new)
    client._session.cancel_listeners.add(_drop_cancelled)


def _drop_cancelled() -> None:
    """A program may cancel a frame to which it still refers."""
    with _lock:
        for partition in list(_copies):
            if partition.cancelled():
                _copies.pop(partition, None)


def _evict(groups: list[list[Copy]], nbytes_max: int) -> None:
    """Removes the copies that were used least recently, until the others have this size."""
    pairs = [(copy, group) for group in groups for copy in group]
    nbytes = sum(copy.nbytes for copy, _ in pairs)
    for copy, group in sorted(pairs, key=lambda pair: pair[0].last_use):
        if nbytes > nbytes_max:
            group.remove(copy)
            nbytes -= copy.nbytes
