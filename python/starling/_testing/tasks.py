"""The functions that tests submit. Workers import this module, so it needs neither Dask nor pytest."""

from __future__ import annotations

import random
import time
import uuid
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, NoReturn

_DELAY_SECONDS: Final = 0.02


def inc(x: Any) -> Any:
    return x + 1


def dec(x: Any) -> Any:
    return x - 1


def double(x: Any) -> Any:
    return x * 2


def mul(x: Any, y: Any) -> Any:
    return x * y


def div(x: Any, y: Any) -> Any:
    return x / y


def throws(x: object) -> NoReturn:
    raise RuntimeError("hello!")


def _after(delay: float, value: Any) -> Any:
    time.sleep(delay)
    return value


def slowinc(x: Any, delay: float = _DELAY_SECONDS) -> Any:
    return inc(_after(delay, x))


def slowdec(x: Any, delay: float = _DELAY_SECONDS) -> Any:
    return dec(_after(delay, x))


def slowdouble(x: Any, delay: float = _DELAY_SECONDS) -> Any:
    return double(_after(delay, x))


def slowadd(x: Any, y: Any, delay: float = _DELAY_SECONDS) -> Any:
    return _after(delay, x) + y


def slowsum(seq: Iterable[Any], delay: float = _DELAY_SECONDS) -> Any:
    return sum(_after(delay, seq))


def slowidentity(*args: Any, delay: float = _DELAY_SECONDS, **ignored: Any) -> Any:
    return _after(delay, args[0] if len(args) == 1 else args)


def randominc(x: Any, scale: float = 1) -> Any:
    return slowinc(x, random.uniform(0, scale))


async def asyncinc(x: Any, delay: float = _DELAY_SECONDS) -> Any:
    import asyncio

    await asyncio.sleep(delay)
    return inc(x)


def lock_inc(x: Any, lock: Any) -> Any:
    with lock:
        return inc(x)


def block_on_event(event: Any) -> None:
    event.wait()


class _UnhashableCallable:
    """Like :func:`inc`. Defining `__eq__` removes the hash."""

    def __eq__(self, other: object) -> bool:
        return self is other

    def __call__(self, x: Any) -> Any:
        return inc(x)


_call_counts: Final[Counter[str]] = Counter()


class varying:  # noqa: N801 - Dask's name
    """A function that returns the next item at each call, or raises it if it is an exception. As in Dask, each process
    counts its own calls."""

    def __init__(self, items: Sequence[Any]) -> None:
        self._items, self._id = items, uuid.uuid4().hex

    def __call__(self) -> Any:
        item = self._items[_call_counts[self._id]]
        _call_counts[self._id] += 1
        if isinstance(item, Exception):
            raise item
        return item


def map_varying(itemslists: Iterable[Sequence[Any]]) -> tuple[Callable[..., Any], list[varying]]:
    """The arguments of a `Client.map` that calls one :class:`varying` for each list."""
    return varying.__call__, [varying(items) for items in itemslists]
