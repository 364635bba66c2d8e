"""The options of each task of a graph: its annotations, and otherwise the options of the call."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from dask import get_annotations
from dask.utils import key_split

from starling._core import computation_context
from starling._core.task_options import _PRIORITY_MAX, _options, _timeout_ms, with_cores
from starling._graph.graph import TASK_OPTIONS, Key, TaskGraph, layer_of
from starling._protocol.task_keys import NATIVE_SUFFIX, TEMPLATE_LABEL, FlaggedOptions


def with_annotations(options: Mapping[str, Any]) -> Mapping[str, Any]:
    """Adds the constant values of an enclosing `dask.annotate` to the options of a call, which take precedence."""
    if not (enclosing := get_annotations()):
        return options
    names = (name for name in TASK_OPTIONS if name in enclosing and not options.get(name))
    return {**options, **{name: enclosing[name] for name in names if not callable(enclosing[name])}}


class OptionEncoder:
    """Encodes the options of a graph's tasks. The encoding for tasks without annotations is cached by label."""

    def __init__(self, graph: TaskGraph) -> None:
        given = graph.options.items()
        self._common = {name: value for name, value in given if name in TASK_OPTIONS and value is not None}
        self._common["keeps_slot"] = graph.keeps_slots
        self._by_key: dict[Key, dict[str, Any]] = {}
        for name in TASK_OPTIONS if graph.annotations else ():
            for key, value in (graph.annotations.get(name) or {}).items():
                self._by_key.setdefault(key, {})[name] = value
        fused = (key for key, steps in graph.groups.items() if not graph.native.isdisjoint(steps))
        self._native = graph.native.union(map(graph.task_key, fused)) if graph.native else graph.native
        self._function_names = graph.function_names
        self._users_calls, self._reads = graph.users_calls, graph.reads
        computation = computation_context.computation.get()
        self._users_labels = set() if computation is None else computation.users_labels
        self._speculative = graph.speculative
        self._by_label: dict[tuple[str, bool], bytes] = {}

    def encode(self, key: Key, part: list[int] | None = None) -> bytes:
        """For a task that reads split outputs, `part` is `[part number, number of parts, number of split inputs]`. If
        the last of these inputs are sets, their number and that of their members follow."""
        label = self._function_names.get(key)
        is_users = label is not None or key in self._users_calls
        if label is None:
            # Dask's dashboard groups tasks in the same way. Passing the layer name lets `key_split` hit its cache.
            label = key_split(layer_of(key)) + (NATIVE_SUFFIX if key in self._native else "")
            if key in self._reads and not label.startswith("read"):
                label = f"read-{label}"
        if is_users:
            self._users_labels.add(label)
        entry = label, key in self._speculative
        if part is not None or key in self._by_key:
            return _encode({**self._common, **self._by_key.get(key, {})}, *entry, part)
        if entry not in self._by_label:
            self._by_label[entry] = _encode(self._common, *entry, None)
        return self._by_label[entry]

    def encode_for_template(self) -> bytes:
        """The options of a template's task, for which many others wait."""
        placement = {name: self._common.get(name) for name in ("workers", "allow_other_workers")}
        return _encode({**placement, "priority": _PRIORITY_MAX}, TEMPLATE_LABEL, False, None)


def _encode(options: Mapping[str, Any], label: str, is_speculative: bool, part: list[int] | None) -> bytes:
    encoded = _options(
        options.get("workers"),
        with_cores(options.get("resources"), options.get("task_cores", options.get("cores"))),
        options.get("retries"),
        options.get("priority") or 0,
        options.get("allow_other_workers") or False,
        label,
        timeout_ms=_timeout_ms(options.get("task_timeout")),
        part=part and part[:3],
        sets=part and part[3:],
    )
    counts_steps = bool(options.get("retries") or options.get("task_timeout"))
    keeps_slot = bool(options.get("keeps_slot"))
    if is_speculative or options.get("speculative") is False:
        return FlaggedOptions(encoded, label, counts_steps, is_speculative, keeps_slot)
    return FlaggedOptions(encoded, label, counts_steps, None, keeps_slot) if counts_steps or keeps_slot else encoded
