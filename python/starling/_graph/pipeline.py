"""Runs the passes that `_passes.py` lists, each with its switch, its log line, its validation and its fallback."""

from __future__ import annotations

import dataclasses
import functools
import logging
import os
from collections.abc import Callable, Collection, Sequence
from typing import Final, NamedTuple, TypeAlias

import dask

from starling._core.garbage_collection import paused_gc
from starling._dask_compat.lowered import Graph, Laziness, Lowered
from starling._dask_compat.switches import SKIP_SETTING, split_names
from starling._fallbacks import DELIBERATE, STRICT_VARIABLE, Failure
from starling._graph.graph import Key, TaskGraph
from starling._graph.pickling import Runners, pickle_tasks
from starling._graph.submitting import submit_steps
from starling._graph.target import TargetCluster
from starling.future import Future

LAZY_LOWERING: Final = "lower_lazily"
"""The name of the first pass. It takes the place of Dask's expansion of a large graph, so lowering itself calls it."""

LoweringPass: TypeAlias = Callable[[Lowered], Graph]
"""Returns a graph with other functions, but the same keys and dependencies. It leaves the given one unchanged."""

logger: Final = logging.getLogger("starling.passes")


@dataclasses.dataclass(frozen=True)
class Pass:
    run: Callable[[TaskGraph, TargetCluster], None]
    """Updates the graph in place. It may query the cluster, but submits no task."""
    is_optional: bool = False
    """True if it only gains speed, so that it has a switch, and its failure does not fail the computation."""
    if_skipped: Callable[[TaskGraph], None] | None = None
    """Gives the safe answer, unless the graph's default is that."""

    @property
    def name(self) -> str:
        return self.run.__name__


class PassSettings(NamedTuple):
    skipped: frozenset[str]
    """The names of the optional passes that are switched off."""
    logs: bool
    validates: bool
    laziness: Laziness


def read_pass_settings(optional_names: Sequence[str], has_journal: bool) -> PassSettings:
    """Raises `ValueError` unless Dask's setting names only these passes."""
    setting = dask.config.get(SKIP_SETTING, None)
    return PassSettings(
        skipped=_parse_skipped(setting, optional_names) if setting else frozenset(),
        logs=logger.isEnabledFor(logging.DEBUG),
        validates=os.environ.get(STRICT_VARIABLE) == "1",
        laziness=Laziness.LARGE if has_journal else Laziness.LARGE_OR_FAST_BLOCKS,
    )


def _parse_skipped(setting: object, optional_names: Sequence[str]) -> frozenset[str]:
    names = split_names(setting)
    for name in names:
        if name != "all" and name not in optional_names:
            raise ValueError(
                f"the setting {SKIP_SETTING} has {name!r}, which is not an optional pass: "
                f"use all, or some of {', '.join(optional_names)}"
            )
    return frozenset(name for name in optional_names if name in names or "all" in names)


def run_lowering(
    lower: Callable[[Laziness], Lowered], passes: Sequence[LoweringPass], settings: PassSettings
) -> Lowered:
    """Calls `lower` with how lazy it may be, and applies the passes to its result."""
    if LAZY_LOWERING in settings.skipped:
        _log_skipped(LAZY_LOWERING)
        lowered = lower(Laziness.NONE)
    elif settings.logs:
        from starling._graph.pass_log import describe_lazy_tasks, run_logged

        lowered = run_logged(logger, LAZY_LOWERING, functools.partial(lower, settings.laziness), describe_lazy_tasks)
    else:
        lowered = lower(settings.laziness)
    for lowering_pass in passes:
        if lowering_pass.__name__ in settings.skipped:
            _log_skipped(lowering_pass.__name__)
        else:
            lowered = _run_lowering_pass(lowering_pass, lowered, settings)
    return lowered


def _run_lowering_pass(lowering_pass: LoweringPass, lowered: Lowered, settings: PassSettings) -> Lowered:
    name = lowering_pass.__name__
    try:
        if settings.logs:
            from starling._graph.pass_log import describe_nodes, run_logged

            describe = functools.partial(describe_nodes, lowered.graph)
            nodes = run_logged(logger, name, functools.partial(lowering_pass, lowered), describe)
        else:
            nodes = lowering_pass(lowered)
    except DELIBERATE:
        raise
    except Exception as error:
        Failure.of(f"the pass {name}", error).report()
        return lowered
    if nodes is lowered.graph:
        return lowered
    if settings.validates:
        from starling._graph.validation import validate_lowering

        validate_lowering(name, lowered.graph, nodes)
    return lowered._replace(graph=nodes)


def submit_graph(
    graph: TaskGraph, target: TargetCluster, runners: Runners, passes: Sequence[Pass], settings: PassSettings
) -> dict[Key, Future]:
    """Submits what the wanted keys need, and returns their futures."""
    with paused_gc():
        run_passes(graph, target, passes, settings)
    return submit_steps(graph, target, pickle_tasks(graph, runners))


def run_passes(graph: TaskGraph, target: TargetCluster, passes: Sequence[Pass], settings: PassSettings) -> None:
    """An optional pass that fails may have done half of its work, so all start again without it."""
    given = graph.mark()
    failures: dict[Pass, Failure] = {}
    while failed := _run_until_failure(graph, target, passes, settings, failed_passes=failures):
        failures[failed.graph_pass] = failed.failure
        graph.restore(given)
    # A fault of the graph itself, such as a cycle, has been raised by a required pass, and needs no warning.
    for failure in failures.values():
        failure.report()


class _FailedPass(NamedTuple):
    graph_pass: Pass
    failure: Failure


def _run_until_failure(
    graph: TaskGraph,
    target: TargetCluster,
    passes: Sequence[Pass],
    settings: PassSettings,
    failed_passes: Collection[Pass],
) -> _FailedPass | None:
    validator = None
    if settings.validates:
        from starling._graph.validation import Validator

        validator = Validator(graph)
    may_skip, logs = bool(settings.skipped or failed_passes), settings.logs
    for graph_pass in passes:
        if may_skip and (graph_pass.name in settings.skipped or graph_pass in failed_passes):
            if graph_pass.name in settings.skipped:
                _log_skipped(graph_pass.name)
            if graph_pass.if_skipped is not None:
                graph_pass.if_skipped(graph)
            continue
        try:
            if logs:
                _run_logged(graph_pass, graph, target)
            else:
                graph_pass.run(graph, target)
        except Exception as error:
            if not graph_pass.is_optional or isinstance(error, DELIBERATE):
                raise
            return _FailedPass(graph_pass, Failure.of(f"the pass {graph_pass.name}", error))
        if validator is not None:
            validator.check_after(graph_pass.name)
    return None


def _run_logged(graph_pass: Pass, graph: TaskGraph, target: TargetCluster) -> None:
    from starling._graph.pass_log import describe_graph, run_logged

    before = graph.save()
    run_logged(logger, graph_pass.name, lambda: graph_pass.run(graph, target), lambda _: describe_graph(before, graph))


def _log_skipped(name: str) -> None:
    logger.debug("%s: switched off by %s", name, SKIP_SETTING)
