"""The `plugins` of a `Worker` or `Nanny`. Unlike registered plugins they belong to one worker, so a preload sets them
up."""

from __future__ import annotations

import os
import uuid
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import cloudpickle

from starling._protocol.reducers import LoadsAs
from starling._settings import config
from starling._settings.support import warns
from starling.plugins import _host
from starling.plugins._preload import Preload
from starling.plugins.base import observes_tasks


def check(plugins: Iterable[Any]) -> list[Any]:
    """Lists the plugins, and warns about those that need the keys of tasks."""
    listed = list(plugins or ())
    for plugin in filter(observes_tasks, listed):
        config.warn(f"{type(plugin).__name__}.transition", warns("Pass the plugin to `Client.register_plugin`."))
    return listed


def add_to(preload: Preload, plugins: list[Any], folder: str | None) -> Preload:
    """Appends a script that sets the plugins up. Processes read them from a file in `folder`. With `None`, the worker
    runs in this process, and uses the objects themselves."""
    if not plugins:
        return preload
    path = None
    if folder is not None:
        Path(path := os.path.join(folder, ".plugins.pickle")).write_bytes(cloudpickle.dumps(plugins))
    script = f"import {__name__} as plugins\ndef dask_setup(worker): plugins.set_up(worker, {path!r})"
    is_nested = bool(preload.argv) and not isinstance(preload.argv[0], str)
    return Preload([*preload.scripts, script], [*preload.argv, []] if is_nested else preload.argv)


def set_up(worker: Any, path: str | None) -> None:
    """Sets up the plugins in the file, or else those of the worker's node."""
    plugins = worker._node._plugins if path is None else cloudpickle.loads(Path(path).read_bytes())
    for index, plugin in enumerate(plugins):
        id, token = f"{worker.id}-{index}", uuid.uuid4().hex
        _objects[token] = plugin
        name = getattr(plugin, "name", None) or f"{type(plugin).__name__}-{index}"
        _host.install(name, id, [cloudpickle.dumps(LoadsAs(_take, token))], worker)
        _host.check(id)


_objects: dict[str, Any] = {}


def _take(token: str) -> Any:
    return _objects.pop(token)
