"""A bag's `groupby` as one exchange. Each key gets the same partition as with the method of Dask that it replaces."""

from __future__ import annotations

import itertools
import math
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from dask.base import tokenize
from tlz import groupby  # type: ignore[import-untyped]
from toolz.itertoolz import getter  # type: ignore[import-untyped]

from starling._dask_compat.exchange import exchange_tasks
from starling._dask_compat.graphs import Task, TaskRef
from starling._protocol.portable_functions import PortableFunction
from starling._shuffle.layers import add_layer

if TYPE_CHECKING:
    from dask.bag import Bag

_GetKey: TypeAlias = Callable[[Any], Any]
_HashKey: TypeAlias = Callable[[Any], int]

_DASK_MAX_BRANCH: Final = 32
"""Dask's default for `max_branch`: the most partitions into which one stage of its shuffle splits a partition."""


def group_like_tasks(bag: Bag, grouper: _GetKey, hash_key: _HashKey, max_branch: int | None) -> Bag:
    """Returns the same partitions as `bag.groupby(grouper, shuffle="tasks")`."""
    target_count = bag.npartitions
    max_branch = max_branch or _DASK_MAX_BRANCH
    stage_count = math.ceil(math.log(target_count) / math.log(max_branch))
    if stage_count > 1:
        # Each of Dask's stages splits by the same factor, so the number of partitions is rounded up to a power of it.
        factor = math.ceil(target_count ** (1 / stage_count))
        target_count = factor**stage_count
    token = tokenize(bag, grouper, hash_key, max_branch)
    return _build_grouped_bag(bag, grouper, hash_key, target_count, token)


def group_like_disk(bag: Bag, grouper: Any, npartitions: int | None) -> Bag:
    """Returns the same partitions as `bag.groupby(grouper, shuffle="disk")`. There, `grouper` may also be an index."""
    target_count = npartitions or bag.npartitions
    token = tokenize(bag, grouper, target_count, "disk")
    if not callable(grouper):
        grouper = getter(grouper)
    return _build_grouped_bag(bag, grouper, hash_token, target_count, token)


def _build_grouped_bag(bag: Bag, grouper: _GetKey, hash_key: _HashKey, target_count: int, token: str) -> Bag:
    name = f"shuffle-{token}"
    write_keys = [(f"shuffle-write-{token}", source) for source in range(bag.npartitions)]
    tasks, bundle_keys = exchange_tasks(f"shuffle-exchange-{token}", write_keys, target_count)
    for source, key in enumerate(write_keys):
        tasks[key] = Task(key, write_items, grouper, hash_key, target_count, TaskRef((bag.name, source)))
    for target, bundle_key in enumerate(bundle_keys):
        key = (name, target)
        tasks[key] = Task(key, read_items, grouper, TaskRef(bundle_key))
    return type(bag)(add_layer(bag, name, tasks), name, target_count)


@PortableFunction
def hash_token(key: Any) -> int:
    # Unlike `hash`, this gives a string the same number in every process.
    return int(tokenize(key), 16)


@PortableFunction
def write_items(grouper: _GetKey, hash_key: _HashKey, count: int, items: Iterable[Any]) -> list[list[Any]]:
    # The shuffle write: distributes the items of a partition among `count` pieces, by the hashes of their keys.
    pieces: list[list[Any]] = [[] for _ in range(count)]
    # Tokens are slow to compute, so each key's piece is cached. That is safe only for keys of these types, and tuples
    # of them: 1, 1.0 and True are the same key in a dict, but have different tokens.
    piece_by_key: dict[Any, list[Any]] = {}
    are_cacheable = {str, int, bytes}.issuperset
    for item in items:
        key = grouper(item)
        key_types = map(type, key) if type(key) is tuple else (type(key),)
        if not are_cacheable(key_types):
            piece = pieces[hash_key(key) % count]
        elif key in piece_by_key:
            piece = piece_by_key[key]
        else:
            piece = pieces[hash_key(key) % count]
            piece_by_key[key] = piece
        piece.append(item)
    return pieces


@PortableFunction
def read_items(grouper: _GetKey, pieces: list[list[Any]]) -> list[tuple[Any, list[Any]]]:
    # The shuffle read: returns each key of a target with its items.
    items = itertools.chain.from_iterable(pieces)
    return list(groupby(grouper, items).items())
