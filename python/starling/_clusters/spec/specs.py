"""Specifications: dicts with a class under `cls`, and its arguments under `options`."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Any, TypeAlias

from starling import _distributed
from starling._distributed.names import NAMES
from starling._distributed.utils import import_term

Spec: TypeAlias = dict[str, Any]


def class_of(name: Any) -> Any:
    """Resolves a class or its dotted name. The names of `distributed` always mean Starling's classes."""
    if isinstance(name, str):
        shim_name = name.removeprefix("dask.")
        return _distributed.resolve(shim_name) if shim_name in NAMES else import_term(name)
    if isinstance(name, type) and any(base.__module__.startswith("distributed.") for base in name.__mro__):
        raise TypeError(f"{name.__qualname__} needs Dask's own cluster: call starling.as_distributed() before imports")
    return name


def worker_names(name: Any, spec: Spec) -> list[Any]:
    """The names of the workers of an entry. An entry with a `group` has one for each suffix."""
    name = (spec.get("options") or {}).get("name", name)
    return [f"{name}{suffix}" for suffix in spec["group"]] if "group" in spec else [name]


def init_spec(spec: Mapping[Any, Spec], *args: Any) -> dict[Any, Any]:
    """Constructs the server of each entry, with `args` and the entry's `opts`."""
    return {name: class_of(entry["cls"])(*args, **entry.get("opts", {})) for name, entry in spec.items()}


async def run_spec(spec: Mapping[Any, Spec], *args: Any) -> dict[Any, Any]:
    """Like :func:`init_spec`, and starts the servers."""
    servers = init_spec(spec, *args)
    await asyncio.gather(*servers.values())
    return servers
