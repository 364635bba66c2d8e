"""Keeps Starling's client as Dask's scheduler when a client of the real `distributed` closes.

That client restores the setting `scheduler` to what it was at its start. It also closes by itself after an outage, so
`compute` would move to the user's own machine without a sign.
"""

from __future__ import annotations

import functools
import sys
import types
import weakref
from collections.abc import Callable
from typing import Any, Final

from starling._dask_compat import import_hooks

_SETTING_OF_DASK: Final = "dask.distributed"

_setting: object = None
"""The value that selects Starling's default client, while there is one."""
_earlier: Final[weakref.WeakSet[Any]] = weakref.WeakSet()
"""Dask's open default clients that are older than Starling's."""
_postponed: Final[dict[str, object]] = {}
"""The settings that the last of those would have restored."""


def keep_scheduler(setting: object) -> None:
    """Call this when Starling has set the scheduler."""
    global _setting
    _setting = setting
    import_hooks.after_import("distributed", _wrap_closing)
    _earlier.update(_default_clients())


def release_scheduler(previous: object) -> object:
    """Ends :func:`keep_scheduler`. Returns the value to restore, given the one that Starling had replaced."""
    global _setting
    _setting = None
    _earlier.clear()
    postponed = _postponed.pop("scheduler", previous)
    return postponed if previous == _SETTING_OF_DASK else previous


def _default_clients() -> list[object]:
    if hasattr(sys.modules.get("distributed"), "__starling__"):
        return []
    return list(getattr(sys.modules.get("distributed.client"), "_global_clients", {}).values())


@functools.cache
def _wrap_closing(package: types.ModuleType) -> None:
    if not hasattr(package, "__starling__") and hasattr(getattr(package, "client", None), "_del_global_client"):
        package.client._del_global_client = functools.partial(_forget_client, package.client._del_global_client)


def _forget_client(forget: Callable[[object], None], client: object) -> None:
    """A closing client calls this right before it restores the setting."""
    import dask.config

    forget(client)
    setting = _setting
    # Without this attribute, the client restores nothing.
    if setting is None or (change := vars(client).pop("_set_config", None)) is None:
        return
    if client in _earlier:
        _earlier.discard(client)
        if not _earlier:
            change.config = _postponed
            change.__exit__(None, None, None)
            _postponed.setdefault("scheduler", None)
    has_newer = any(other not in _earlier for other in _default_clients())
    if not has_newer and dask.config.get("scheduler", None) == _SETTING_OF_DASK:
        dask.config.set(scheduler=setting)
