"""The pipeline of passes that a graph goes through before it is submitted."""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import NamedTuple, TypeAlias

from starling._core.garbage_collection import paused_gc
from starling._graph.bag_partitions import mark_partitions
from starling._graph.culling import cull_tasks
from starling._graph.fusion import fuse_tasks
from starling._graph.graph import Key, TaskGraph
from starling._graph.lookup import bind_inputs, look_up_futures
from starling._graph.order import order_tasks
from starling._graph.pickling import Runners, pickle_tasks
from starling._graph.speculation import find_speculative
from starling._graph.splitting import split_outputs
from starling._graph.submitting import submit_steps
from starling._graph.target import Target
from starling._graph.templates import find_wide_layers
from starling.future import Future

Pass: TypeAlias = Callable[[TaskGraph, Target], None]
"""Updates the graph in place. It may query the cluster, but submits no task."""


class FeaturePasses(NamedTuple):
    """The passes that a feature adds, around the one that splits outputs into parts."""

    before_splitting: tuple[Pass, ...] = ()
    after_splitting: tuple[Pass, ...] = ()


def find_updates_in_place(graph: TaskGraph, target: Target) -> None:
    if "zarr" in sys.modules:
        from starling._graph.in_place import updates_remote_array

        graph.keeps_slots = updates_remote_array(graph)


def all_passes(graph: TaskGraph, added: FeaturePasses) -> tuple[Pass, ...]:
    return (
        look_up_futures,
        cull_tasks,
        find_updates_in_place,
        graph.saver.mark_checkpoints,
        *added.before_splitting,
        split_outputs,
        *added.after_splitting,
        order_tasks,
        bind_inputs,
        fuse_tasks,
        find_speculative,
        mark_partitions,
        find_wide_layers,
    )


def submit_graph(graph: TaskGraph, target: Target, runners: Runners, added: FeaturePasses) -> dict[Key, Future]:
    """Submits what the wanted keys need, and returns their futures."""
    with paused_gc():
        for run_pass in all_passes(graph, added):
            run_pass(graph, target)
    return submit_steps(graph, target, pickle_tasks(graph, runners))
