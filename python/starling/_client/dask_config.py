"""Dask's settings while there are clients. They are made once the program has imported Dask, which is slow."""

from __future__ import annotations

import json
import sys
import threading
import types
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final, cast

if TYPE_CHECKING:
    from importlib.machinery import ModuleSpec

    from starling.client import Client

_BY_TASKS: Final = {"dataframe.shuffle.method": "tasks", "array.rechunk.method": "tasks"}
"""Without these, Dask shuffles through files of one machine, or with a plugin of its own scheduler. It chooses before
it hands a graph to a client, so they hold for all clients."""
_THRESHOLD: Final = "array.rechunk.threshold"
_THRESHOLD_OF_DASK: Final = 4
_THRESHOLD_WANTED: Final = 16
"""Dask rechunks in several steps if one would cut more pieces than this for each block. Here the pieces are no tasks,
while each step copies the whole array. A program's own threshold stays."""
_HIDDEN: Final = "admin.traceback.shorten"
_OWN_FRAMES: Final = r"starling[\\/](client|dask|_client[\\/]dask_config)\.py"
"""Dask leaves the frames of these files out of the tracebacks of tasks, as it does with its own."""
_VARIABLE_BYTES_MAX: Final = 120 * 1024
"""Linux starts no program with a variable that is much longer."""

_lock = threading.Lock()
_wanted: dict[str, Any] = {}
_made: dict[str, tuple[Any, Any]] = {}
"""The settings that were made, each with the value that it had before."""


def want(scheduler: Client | None, has_clients: bool) -> None:
    """Has Dask compute with this client, if there is one, and shuffle as clusters need it. Settings that are not wanted
    any more get their earlier values."""
    with _lock:
        _wanted.clear()
        _wanted.update({**_BY_TASKS, _THRESHOLD: _THRESHOLD_WANTED} if has_clients else {})
        _wanted.update({} if scheduler is None else {"scheduler": scheduler})
        if _finder not in sys.meta_path:
            sys.meta_path.insert(0, _finder)
    if sys.modules.get("dask") is not None:
        _make()


def for_tasks() -> dict[str, str]:
    """The environment variables that give other processes the program's settings of Dask, if it has imported that."""
    config = sys.modules.get("dask.config")
    if config is None:
        return {}
    # A task that computes a collection does so by itself, and objects such as clients cannot be sent.
    settings = {name: value for name, value in config.config.items() if name != "scheduler" and _is_json(value)}
    text = config.serialize(settings)
    return {"DASK_INTERNAL_INHERIT_CONFIG": text} if len(text) <= _VARIABLE_BYTES_MAX else {}


def _is_json(value: Any) -> bool:
    try:
        json.dumps(value)
    except (TypeError, ValueError):
        return False
    return True


def _make() -> None:
    import dask.base

    dask.base.named_schedulers.setdefault("starling", _Scheduler())
    with _lock:
        if (hidden := dask.config.get(_HIDDEN, None)) and _OWN_FRAMES not in hidden:
            dask.config.set({_HIDDEN: [*hidden, _OWN_FRAMES]})
        for name in _made.keys() - _wanted.keys():
            made, before = _made.pop(name)
            if dask.config.get(name, None) == made:
                dask.config.set({name: before})
        for name, value in _wanted.items():
            made, before = _made.get(name) or (None, dask.config.get(name, None))
            # What the program has set since then stays.
            if made != value and (name != _THRESHOLD or before == _THRESHOLD_OF_DASK):
                dask.config.set({name: value})
                _made[name] = value, before


class _Scheduler:
    """What Dask uses for `scheduler="starling"`: the client of :func:`starling.get_client`."""

    def __call__(self, dsk: Any, keys: Any, **options: Any) -> Any:
        from starling.client import Client, get_client

        return Client.get(get_client(), dsk, keys, **options)

    def persist(self, collections: Any, **options: Any) -> Any:
        from starling.client import get_client

        return get_client().persist(collections, **options)


class _Finder:
    """Finds Dask where the other finders do, and gives it a :class:`_Loader`."""

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: types.ModuleType | None = None
    ) -> ModuleSpec | None:
        if name != "dask":
            return None
        for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
            spec = finder.find_spec(name, path, target) if hasattr(finder, "find_spec") else None
            if spec is not None:
                spec.loader = spec.loader and cast(Any, _Loader(spec.loader))
                return spec
        return None


class _Loader:
    """Loads Dask by its own loader, and then makes the settings."""

    def __init__(self, own: Any) -> None:
        self._own = own

    def exec_module(self, module: types.ModuleType) -> None:
        assert module.__spec__ is not None
        module.__loader__ = module.__spec__.loader = self._own
        self._own.exec_module(module)
        _make()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._own, name)


_finder: Final = _Finder()
