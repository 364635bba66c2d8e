"""Keeps Starling's client as Dask's scheduler when a client of the real `distributed` closes.

That client restores the setting `scheduler` to what it was at its start. It also closes by itself after an outage, so
`compute` would move to the user's own machine without a sign.
"""

from __future__ import annotations

import copy
import functools
import sys
import weakref
from collections.abc import Callable
from typing import Any, Final

from starling._dask_compat import patching

_SETTING_OF_DASK: Final = "dask.distributed"

_setting: object = None
"""The value that selects Starling's default client, while there is one."""
_own_settings: Final[weakref.WeakSet[object]] = weakref.WeakSet()
"""All values that `_setting` has had. A client of Dask must not restore them, since their clients may be closed."""
_earlier: Final[weakref.WeakSet[Any]] = weakref.WeakSet()
"""Dask's open default clients that are older than Starling's."""
_postponed: Final[dict[str, object]] = {}
"""The setting from before all clients, once the one that would have restored it has closed."""


def keep_scheduler(setting: object) -> None:
    """Call this when Starling has set the scheduler."""
    global _setting
    _setting = setting
    _own_settings.add(setting)
    _wrap_closing()
    _earlier.update(_default_clients())


def release_scheduler(previous: object) -> object:
    """Ends :func:`keep_scheduler`. Returns the value to restore, given the one that Starling had replaced."""
    global _setting
    _setting = None
    _earlier.clear()
    postponed = _postponed.pop("scheduler", previous)
    original = postponed if previous == _SETTING_OF_DASK else previous
    for client in _default_clients():
        change = vars(client).get("_set_config")
        if change is not None and not _is_original(_saved_by(change)):
            vars(client)["_set_config"] = _change_that_restores(original)
    return previous if _default_clients() else original


def has_default() -> bool:
    """True if the real `distributed` has a default client."""
    return bool(_default_clients())


def _is_original(setting: object) -> bool:
    """True for a value that no client has set."""
    return setting != _SETTING_OF_DASK and not any(setting is own for own in _own_settings)


def _saved_by(change: Any) -> object:
    """The scheduler that this `dask.config.set` would restore."""
    trial = copy.copy(change)
    trial.config = {}
    trial.__exit__(None, None, None)
    return trial.config.get("scheduler")


def _change_that_restores(setting: object) -> object:
    import dask.config

    change = dask.config.set(scheduler=_SETTING_OF_DASK, config={} if setting is None else {"scheduler": setting})
    change.config = dask.config.config
    return change


def _default_clients() -> list[object]:
    if hasattr(sys.modules.get("distributed"), "__starling__"):
        return []
    return list(getattr(sys.modules.get("distributed.client"), "_global_clients", {}).values())


@functools.cache
def _wrap_closing() -> None:
    patching.attach("closing_dask_clients", _forget_client)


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
        saved = _saved_by(change)
        if _is_original(saved):
            _postponed["scheduler"] = saved
    has_newer = any(other not in _earlier for other in _default_clients())
    if not has_newer and dask.config.get("scheduler", None) == _SETTING_OF_DASK:
        dask.config.set(scheduler=setting)
