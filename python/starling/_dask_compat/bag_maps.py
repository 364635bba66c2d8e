"""Makes workers run a bag's `map` by the built-in iterator. Dask's own is slower than most functions."""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

from starling._dask_compat import import_hooks


def install() -> None:
    import_hooks.optimize_after_import("dask.bag.core", _replace_map)


def _replace_map(module: Any) -> None:
    original: Any = getattr(module, "map_chunk", None)
    code = getattr(original, "__code__", None)
    if code is None or code.co_varnames[: code.co_argcount] != ("f", "iters", "iter_kwarg_keys", "kwargs"):
        return

    # It has the original's name, since a task may pickle it for another.
    @functools.wraps(original)
    def map_chunk(*args: Any, **kwargs: Any) -> Iterator[Any]:
        return map_items(original, *args, **kwargs)

    module.map_chunk = map_chunk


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
