"""Makes workers run a bag's `map` by the built-in iterator. Dask's own is slower than most functions."""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

from starling._dask_compat import patching


def install() -> None:
    patching.attach("bag_map", map_items)


def map_items(
    original: Callable[..., Iterator[Any]],
    f: Callable[..., Any],
    iters: Sequence[Iterable[Any]],
    iter_kwarg_keys: Sequence[str] | None = None,
    kwargs: Mapping[str, Any] | None = None,
) -> Iterator[Any]:
    # With several bags, Dask also checks that their lengths agree.
    if len(iters) != 1 or iter_kwarg_keys:
        return original(f, iters, iter_kwarg_keys, kwargs)
    return map(functools.partial(f, **kwargs) if kwargs else f, iters[0])
