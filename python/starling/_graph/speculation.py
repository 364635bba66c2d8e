"""Finds the tasks of which a worker may start a second copy if they stall. `crates/pyhost/src/speculation.rs` does so.

By default these are the tasks that read with one of Dask's functions, and call only functions that are known to be
pure. A task that only computes never waits, and a copy of one with resources would exceed them. The annotation
`speculative` decides for any task that does not write.
"""

from __future__ import annotations

from typing import Any

from starling._dask_compat.effects import Effect, EffectFinder
from starling._dask_compat.graphs import TASK_CLASSES
from starling._graph.graph import Key, TaskGraph
from starling._graph.target import Target


def find_speculative(graph: TaskGraph, target: Target) -> None:
    """Sets `graph.speculative`."""
    annotations = {graph.resolve(key): it for key, it in (graph.annotations.get("speculative") or {}).items()}
    with_resources = (graph.resolve(key) for key in graph.annotations.get("resources") or ())
    default, finder = graph.options.get("speculative"), EffectFinder()
    if default is None:
        default = False if graph.options.get("resources") else None
        annotations = dict.fromkeys(with_resources, False) | annotations
    inner_steps = {step for steps in graph.groups.values() for step in steps[:-1]}
    # The first task of a layer that does not qualify spares the examination of the others.
    skipped_layers: set[Any] = set()

    def effect_of(key: Key) -> Effect:
        return max([finder.of_task(graph.nodes[step]) for step in graph.groups.get(key) or (key,)])

    for key, node in graph.nodes.items():
        is_allowed = annotations.get(key, default) if annotations else default
        # Delayed calls of one function count as a layer.
        layer = key[0] if type(key) is tuple and key else id(getattr(node, "func", None))
        if is_allowed is None and layer in skipped_layers:
            continue
        if key in inner_steps or key in graph.actors or not isinstance(node, TASK_CLASSES):
            continue
        if is_allowed is None and effect_of(key) is not Effect.READS:
            skipped_layers.add(layer)
        elif is_allowed is None or (is_allowed and effect_of(key) is not Effect.WRITES):
            graph.speculative.add(graph.task_key(key))
