"""The pipeline of passes that a graph goes through before it is submitted."""

from __future__ import annotations

import dataclasses
import sys
from collections.abc import Callable, Collection, Sequence
from typing import NamedTuple

from starling._core.garbage_collection import paused_gc
from starling._fallbacks import DELIBERATE, Failure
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


@dataclasses.dataclass(frozen=True)
class Pass:
    run: Callable[[TaskGraph, Target], None]
    """Updates the graph in place. It may query the cluster, but submits no task."""
    is_optional: bool = False
    """True if it only gains speed, so that its failure does not fail the computation."""
    if_skipped: Callable[[TaskGraph], None] | None = None
    """Gives the safe answer, unless the graph's default is that."""

    @property
    def name(self) -> str:
        return self.run.__name__

    def __call__(self, graph: TaskGraph, target: Target) -> None:
        self.run(graph, target)


class FeaturePasses(NamedTuple):
    """The passes that a feature adds, around the one that splits outputs into parts."""

    before_splitting: tuple[Pass, ...] = ()
    after_splitting: tuple[Pass, ...] = ()


def find_updates_in_place(graph: TaskGraph, target: Target) -> None:
    if "zarr" in sys.modules:
        from starling._graph.in_place import updates_remote_array

        graph.keeps_slots = updates_remote_array(graph)


def _assume_update_in_place(graph: TaskGraph) -> None:
    graph.keeps_slots = True


def all_passes(graph: TaskGraph, added: FeaturePasses) -> tuple[Pass, ...]:
    return (
        Pass(look_up_futures),
        Pass(cull_tasks),
        Pass(find_updates_in_place, is_optional=True, if_skipped=_assume_update_in_place),
        Pass(graph.saver.mark_checkpoints),
        *added.before_splitting,
        # Shuffles need it, and all their stages must agree on the parts.
        Pass(split_outputs),
        *added.after_splitting,
        Pass(order_tasks),
        Pass(bind_inputs),
        Pass(fuse_tasks, is_optional=True),
        Pass(find_speculative, is_optional=True),
        Pass(mark_partitions, is_optional=True),
        Pass(find_wide_layers, is_optional=True),
    )


def run_passes(graph: TaskGraph, target: Target, passes: Sequence[Pass]) -> None:
    """An optional pass that fails may have done half of its work, so all start again without it."""
    given = graph.save()
    failures: dict[Pass, Failure] = {}
    while failed := _run_until_failure(graph, target, passes, skipped=failures):
        failures[failed.graph_pass] = failed.failure
        graph.restore(given)
    # A fault of the graph itself, such as a cycle, has been raised by a required pass, and needs no warning.
    for failure in failures.values():
        failure.report()


class _FailedPass(NamedTuple):
    graph_pass: Pass
    failure: Failure


def _run_until_failure(
    graph: TaskGraph, target: Target, passes: Sequence[Pass], skipped: Collection[Pass]
) -> _FailedPass | None:
    for graph_pass in passes:
        if skipped and graph_pass in skipped:
            if graph_pass.if_skipped is not None:
                graph_pass.if_skipped(graph)
            continue
        try:
            graph_pass.run(graph, target)
        except Exception as error:
            if not graph_pass.is_optional or isinstance(error, DELIBERATE):
                raise
            return _FailedPass(graph_pass, Failure.of(f"the pass {graph_pass.name}", error))
    return None


def submit_graph(graph: TaskGraph, target: Target, runners: Runners, added: FeaturePasses) -> dict[Key, Future]:
    """Submits what the wanted keys need, and returns their futures."""
    with paused_gc():
        run_passes(graph, target, all_passes(graph, added))
    return submit_steps(graph, target, pickle_tasks(graph, runners))
