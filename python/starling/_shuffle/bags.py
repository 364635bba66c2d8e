"""A bag's `groupby` as one exchange. Each key gets the same partition as with the method of Dask that it replaces."""

from __future__ import annotations

import itertools
import math
from collections.abc import Callable, Iterable
from typing import Any

from dask.base import tokenize
from tlz import groupby  # type: ignore[import-untyped]
from toolz.itertoolz import getter  # type: ignore[import-untyped]

from starling._dask_compat.exchange import exchange_tasks
from starling._dask_compat.graphs import Task, TaskRef
from starling._protocol.portable_functions import PortableFunction
from starling._shuffle.layers import add_layer


def group_like_tasks(bag: Any, grouper: Any, hash_key: Callable[[Any], int], max_branch: int | None) -> Any:
    """Dask's stages each split by the same factor, so the number of partitions is rounded up to a power."""
    count, max_branch = bag.npartitions, max_branch or 32
    stages = math.ceil(math.log(count) / math.log(max_branch))
    if stages > 1:
        count = math.ceil(count ** (1 / stages)) ** stages
    return _group(bag, grouper, hash_key, count, tokenize(bag, grouper, hash_key, max_branch))


def group_like_disk(bag: Any, grouper: Any, count: int | None) -> Any:
    """This method accepts any number of partitions, and an index as the grouper."""
    count = count or bag.npartitions
    token = tokenize(bag, grouper, count, "disk")
    return _group(bag, grouper if callable(grouper) else getter(grouper), hash_token, count, token)


def _group(bag: Any, grouper: Any, hash_key: Callable[[Any], int], count: int, token: str) -> Any:
    name = f"shuffle-{token}"
    keys = [(f"shuffle-write-{token}", number) for number in range(bag.npartitions)]
    tasks, bundles = exchange_tasks(f"shuffle-exchange-{token}", keys, count)
    tasks |= {key: Task(key, write_items, grouper, hash_key, count, TaskRef((bag.name, key[1]))) for key in keys}
    tasks |= {(name, at): Task((name, at), read_items, grouper, TaskRef(key)) for at, key in enumerate(bundles)}
    return type(bag)(add_layer(bag, name, tasks), name, count)


@PortableFunction
def hash_token(key: Any) -> int:
    # Unlike `hash`, this gives a string the same number in every process.
    return int(tokenize(key), 16)


@PortableFunction
def write_items(grouper: Any, hash_key: Callable[[Any], int], count: int, items: Iterable[Any]) -> list[list[Any]]:
    pieces: list[list[Any]] = [[] for _ in range(count)]
    # Tokens are slow, so they are cached. Equal keys of other types, such as 1, 1.0 and True, have different ones.
    cache: dict[Any, list[Any]] = {}
    is_plain = {str, int, bytes}.issuperset
    for item in items:
        key = grouper(item)
        if not is_plain(map(type, key) if type(key) is tuple else (type(key),)):
            piece = pieces[hash_key(key) % count]
        elif key in cache:
            piece = cache[key]
        else:
            piece = cache[key] = pieces[hash_key(key) % count]
        piece.append(item)
    return pieces


@PortableFunction
def read_items(grouper: Any, pieces: list[list[Any]]) -> list[tuple[Any, list[Any]]]:
    return list(groupby(grouper, itertools.chain.from_iterable(pieces)).items())
