"""The options of each task of a graph: its annotations, and otherwise the options of the call."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from dask.utils import key_split

from starling._core.task_options import _options, _timeout_ms
from starling._graph.graph import TASK_OPTIONS, Key, TaskGraph, layer_of


class OptionEncoder:
    """Encodes the options of a graph's tasks. Those that most tasks have are encoded once for each label."""

    def __init__(self, graph: TaskGraph) -> None:
        self._common = {name: graph.options[name] for name in TASK_OPTIONS if graph.options.get(name) is not None}
        self._by_key: dict[Key, dict[str, Any]] = {}
        for name in TASK_OPTIONS:
            for key, value in (graph.annotations.get(name) or {}).items():
                self._by_key.setdefault(key, {})[name] = value
        self._by_label: dict[str, bytes] = {}

    def encode(self, key: Key, part: list[int] | None = None) -> bytes:
        """`part` has the number of the part that the task reads, the number of parts, and that of split inputs."""
        # Dask's own dashboard groups tasks in the same way. The function has a cache, which layers hit.
        label = key_split(layer_of(key))
        if part is not None or key in self._by_key:
            return _encode({**self._common, **self._by_key.get(key, {})}, label, part)
        if label not in self._by_label:
            self._by_label[label] = _encode(self._common, label, None)
        return self._by_label[label]


def _encode(given: Mapping[str, Any], label: str, part: list[int] | None) -> bytes:
    return _options(
        given.get("workers"),
        given.get("resources"),
        given.get("retries"),
        given.get("priority") or 0,
        given.get("allow_other_workers") or False,
        label,
        timeout_ms=_timeout_ms(given.get("task_timeout")),
        part=part,
    )
