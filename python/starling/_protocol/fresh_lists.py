"""Passes lists of records, such as the partitions of a bag, from one task to the next without a pickle.

A list is *fresh* if it has only built-in data, and nothing else refers to any list or dict in it. No task can tell
such a list from its own copy. The node still stores each task's result, so a retry gets an unchanged input, and the
crash of a consumer never repeats the producer.
"""

from __future__ import annotations

import gc
import itertools
import marshal
import os
import pickle
import sys
from collections.abc import Sequence
from typing import Any, Final

from starling import _fallbacks
from starling._protocol import custom_serializers, full_collections, serialization
from starling._protocol.reducers import LoadsAs
from starling._protocol.wire import Buffer

_LENGTH_MIN: Final = 64
"""A shorter list is pickled about as fast as it is examined."""
_DEFERRING_LENGTH_MIN: Final = 2048
"""A shorter list seldom sets off a full garbage collection."""
_BATCH_LENGTH: Final = 256
"""So many records stay in the CPU's cache while they are examined."""
_DEPTH_MAX: Final = 32
_CONTAINERS: Final = frozenset((dict, list, tuple))
_BUILT_IN: Final = _CONTAINERS | serialization.PLAIN
_MARSHAL_VERSION: Final = 4
_PACKED_HEAD_BYTES_MAX: Final = 128

kept: Final[dict[bytes, list[Any]]] = {}
"""The last result of this process, by its token. The slot drops it unless the next task takes it."""


class Intermediate:
    """A task's result that only other tasks load. Unlike a client or a journal, they accept the packed form."""

    __slots__ = ("items",)

    def __init__(self, items: list[Any]) -> None:
        self.items = items

    def pack(self) -> object:
        """What to pickle in its place. The task's inputs must have been dropped, since it may have their records."""
        self.items = self.items.copy()
        is_fresh = False
        with _fallbacks.optional("the packing of lists"):
            is_fresh = has_fresh_items(self.items)
        if not is_fresh:
            return self.items
        try:
            # Unlike pickle, marshal keeps no table of the objects that have a single reference.
            encoded = marshal.dumps(self.items, _MARSHAL_VERSION)
        except ValueError:
            # A string has more than 2 GiB.
            return self.items
        token = os.urandom(16)
        kept.clear()
        kept[token] = self.items
        return LoadsAs(unpack, token, pickle.PickleBuffer(encoded))


def mark_intermediate(result: Any) -> object:
    """The pickles of tasks name this function."""
    return Intermediate(result) if is_long_list(result) else result


def unpack(token: bytes, encoded: Buffer) -> object:
    """The pickles of results name this function."""
    items = kept.pop(token, None)
    if items is not None:
        return items
    kept.clear()
    # The collector would scan the growing list again and again, although it has no cycle.
    was_collecting = gc.isenabled()
    gc.disable()
    try:
        return marshal.loads(encoded)
    finally:
        if was_collecting:
            gc.enable()


def is_packed(pieces: Sequence[Buffer]) -> bool:
    return len(pieces[0]) <= _PACKED_HEAD_BYTES_MAX and __name__.encode() in bytes(pieces[0])


def is_long_list(value: object) -> bool:
    return type(value) is list and len(value) >= _LENGTH_MIN and not custom_serializers.is_used


def has_fresh_items(items: list[Any]) -> bool:
    """The caller passes a shallow copy, and drops the original. If something else keeps that, its items show it."""
    # Reference counts vary between Python versions, so compare with a list that has exactly one parent.
    parent: list[object] = [[]]
    unshared_count = max(map(sys.getrefcount, parent.copy()))
    is_fresh = all(_is_fresh_batch(items, start, unshared_count) for start in range(0, len(items), _BATCH_LENGTH))
    if is_fresh and len(items) >= _DEFERRING_LENGTH_MIN and type(items[0]) in _CONTAINERS:
        full_collections.defer()
    return is_fresh


def _is_fresh_batch(items: list[Any], start: int, unshared_count: int) -> bool:
    """Goes through the records level by level, so that all loops run in C."""
    level = items[start : start + _BATCH_LENGTH]
    for _ in range(_DEPTH_MAX):
        types = list(map(type, level))
        distinct_types = set(types)
        if distinct_types <= serialization.PLAIN:
            return True
        if not distinct_types <= _BUILT_IN:
            return False
        if not distinct_types <= _CONTAINERS:
            level = list(itertools.compress(level, map(_CONTAINERS.__contains__, types)))
        if max(map(sys.getrefcount, level)) > unshared_count:
            is_shared = [count > unshared_count for count in map(sys.getrefcount, level)]
            if not _are_constants(list(itertools.compress(level, is_shared))):
                return False
            level = list(itertools.compress(level, [not shared for shared in is_shared]))
        level = gc.get_referents(*level)
    return False


def _are_constants(containers: list[Any]) -> bool:
    """True for tuples of numbers and strings, which tasks may share."""
    for container in dict(zip(map(id, containers), containers, strict=True)).values():
        if type(container) is not tuple or not serialization.PLAIN.issuperset(map(type, container)):
            return False
    return True
