"""The pipeline of passes that a graph goes through before it is submitted."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypeAlias

from starling._core.garbage_collection import paused_gc
from starling._dask_hooks import p2p
from starling._graph.culling import cull_tasks
from starling._graph.exchanges import find_exchanges
from starling._graph.fusion import fuse_tasks
from starling._graph.graph import Key, TaskGraph
from starling._graph.joins import inline_joins
from starling._graph.lookup import bind_inputs, look_up_futures
from starling._graph.order import order_tasks
from starling._graph.pickling import Runners, pickle_tasks
from starling._graph.splitting import split_outputs
from starling._graph.submitting import submit_steps
from starling._graph.target import Target
from starling._graph.templates import find_wide_layers
from starling.future import Future

Pass: TypeAlias = Callable[[TaskGraph, Target], None]
"""Updates the graph in place. It may query the cluster, but submits no task."""


def warn_of_disk_shuffles(graph: TaskGraph, target: Target) -> None:
    """A shuffle through local files loses data if the workers are on several machines."""
    if not target.is_local:
        p2p.check_disk_shuffles(graph.nodes)


def find_checkpoints(graph: TaskGraph, target: Target) -> None:
    if graph.resume_plan is not None:
        graph.checkpoints = graph.resume_plan.find_checkpoints(graph)


PASSES: Final[tuple[Pass, ...]] = (
    look_up_futures,
    cull_tasks,
    warn_of_disk_shuffles,
    find_checkpoints,
    inline_joins,
    split_outputs,
    find_exchanges,
    order_tasks,
    bind_inputs,
    fuse_tasks,
    find_wide_layers,
)


def submit_graph(graph: TaskGraph, target: Target, runners: Runners) -> dict[Key, Future]:
    """Submits what the wanted keys need, and returns their futures."""
    with paused_gc():
        for run_pass in PASSES:
            run_pass(graph, target)
    return submit_steps(graph, target, pickle_tasks(graph, runners))
