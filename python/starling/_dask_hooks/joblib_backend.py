"""Makes joblib's `backend="dask"` use Starling's client, in a program that has changed only its import of `Client`."""

from __future__ import annotations

import functools
import pkgutil
from collections.abc import Callable
from typing import Any

from starling._core import open_clients
from starling._dask_compat import patching
from starling._dask_hooks import dask_clients
from starling._protocol.call_format import StandIn


def install() -> None:
    """Registers the backend, now or when joblib is imported."""
    patching.modify("joblib_backend", _register)


def _register(backends: dict[str, Callable[..., Any]]) -> None:
    backends["dask"] = functools.partial(_create_backend, backends.get("dask"))


def _create_backend(earlier_factory: Callable[..., Any] | None, /, **options: Any) -> Any:
    if _is_meant_for_starling(options):
        return pkgutil.resolve_name("starling.joblib:_create_like_dask")(**options)
    from starling._dask_compat.joblib_backends import load_dask_backend

    return (earlier_factory or load_dask_backend())(**options)


def _is_meant_for_starling(options: dict[str, Any]) -> bool:
    # After `as_distributed`, joblib's own backend finds Starling's client.
    if StandIn.is_used:
        return False
    if (client := options.get("client")) is not None:
        return isinstance(client, open_clients.client_class)
    return not options.get("scheduler_host") and not dask_clients.has_default() and open_clients.find() is not None
