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
class ArrowCopy:
    """Some fields of a persisted frame, as Arrow partitions on the workers."""

    source: str
    """The name of the frame's expression."""
    fields: Sequence[Field]
    futures: Sequence[Future]
    nbytes: int
    """An estimate, which assumes that all fields of the frame have the same size."""
    last_use: int
    """A value of `_use_counter`."""

    def has_fields(self, fields: Sequence[Field]) -> bool:
        return set(map(repr, fields)) <= set(map(repr, self.fields))

    def is_reusable(self) -> bool:
        """True once the copy's tasks have finished, and the computation that submitted them has ended.

        Until then, a failure of that computation would cancel the tasks.
        """
        return all(future.status == "finished" and future._task.owner is None for future in self.futures)


_copies: Final[weakref.WeakKeyDictionary[Future, list[ArrowCopy]]] = weakref.WeakKeyDictionary()
"""The copies of each frame. The key is the frame's first partition, so they are released with the frame."""
_use_counter: Final = itertools.count()
_lock: Final = threading.Lock()


def find_copy(client: Client, table: PersistedTable, fields: Sequence[Field]) -> ArrowCopy | None:
    """Returns a copy of the table that has at least these fields."""
    with _lock:
        first_partition = persisted_futures(table.expr)[0]
        for copy in _copies.get(first_partition, ()):
            is_same_table = copy.source == table.expr._name and copy.futures[0].client is client
            if is_same_table and copy.has_fields(fields) and copy.is_reusable():
                copy.last_use = next(_use_counter)
                return copy
    return None


def keep_copy(
    client: Client, costs: CostModel, table: PersistedTable, fields: Sequence[Field], futures: Sequence[Future]
) -> None:
    """Keeps the futures of these converted fields, if they fit in the cluster's spare memory.

    Older copies are evicted, so that a frame's copies are no larger than the frame, and all copies fit together.
    """
    partitions = persisted_futures(table.expr)
    # The codes of a categorical depend on the categories that one computation has found.
    has_categoricals = any(kind_of(field.dtype) is Kind.CATEGORY for field in fields)
    # The frame's size is estimated from its finished partitions.
    is_size_known = any(future.done() for future in partitions)
    # Reusing a copy would change the tasks of a job, which its journal must recognize.
    if has_categoricals or not is_size_known or has_journal():
        return

    frame_bytes = costs.input_bytes([table.expr])
    total_bytes_max = spare_bytes(client)
    copy_bytes = frame_bytes * len(fields) // len(table.fields)
    new_copy = ArrowCopy(table.expr._name, fields, futures, copy_bytes, last_use=next(_use_counter))
    if copy_bytes > total_bytes_max:
        return
    with _lock:
        frame_copies = _copies.setdefault(partitions[0], [])
        frame_copies[:] = [copy for copy in frame_copies if not new_copy.has_fields(copy.fields)]
        _evict([frame_copies], frame_bytes - copy_bytes)
        _evict(list(_copies.values()), total_bytes_max - copy_bytes)
        frame_copies.append(new_copy)
    client._session.cancel_listeners.add(_drop_cancelled)


def _drop_cancelled() -> None:
    """Drops the copies of cancelled frames.

    Their entries in `_copies` do not disappear by themselves as long as the program still refers to the frames.
    """
    with _lock:
        for partition in list(_copies):
            if partition.cancelled():
                _copies.pop(partition, None)


def _evict(copy_lists: list[list[ArrowCopy]], nbytes_max: int) -> None:
    """Removes the least recently used copies from these lists, until the rest take at most `nbytes_max` together."""
    list_by_copy: dict[ArrowCopy, list[ArrowCopy]] = {}
    for copies in copy_lists:
        for copy in copies:
            list_by_copy[copy] = copies
    nbytes = sum(copy.nbytes for copy in list_by_copy)
    for copy in sorted(list_by_copy, key=lambda candidate: candidate.last_use):
        if nbytes <= nbytes_max:
            break
        list_by_copy[copy].remove(copy)
        nbytes -= copy.nbytes
