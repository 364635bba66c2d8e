"""Entry points: computes and persists collections on the SQL engine, with a fallback to Python tasks."""

from __future__ import annotations

import contextlib
import itertools
import logging
import warnings
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final

import dask

from starling._core import event_loop, task_context
from starling._dask_compat.expressions import (
    ExprSequence,
    FinalizeCompute,
    FrameBase,
    InternalsChanged,
    new_collection,
)
from starling._diagnostics import summaries
from starling._frames.checks import self_checks
from starling._frames.decline import Decline
from starling._frames.explain import fallback
from starling._frames.explain.explanation import describe
from starling._frames.explain.summary import summarize
from starling._frames.expressions import Expr, in_one_partition, is_expr, operation_of, walk, without_gathering
from starling._frames.plan.costs import CostModel
from starling._frames.plan.planner import Plan, PlanRequest, are_independent_writes, make_optimistic_plan, make_plan
from starling._frames.run.compare import difference, difference_of_partitions, tolerance_for
from starling._frames.run.deferred import defer_plan, placeholders_of
from starling._frames.run.finishing import Remainder
from starling._frames.run.handover import is_in_client, local_result
from starling._frames.run.loop import run_plan
from starling._frames.run.outcomes import Done, UseTasks
from starling._frames.settings import engine_status
from starling._frames.tasks.file_inspection import FileInspector
from starling._frames.write.writing import PartlyWritten, ReadError
from starling._graph.deferred_tasks import can_defer
from starling._protocol.failure_kinds import FailureKind, classify
from starling._settings.native import Mode, Settings, read_settings
from starling.errors import ClusterLost, FutureCancelledError, NativeError, NativeWarning

if TYPE_CHECKING:
    from starling.client import Client

logger: Final = logging.getLogger("starling.native")
outcomes: Final[Counter[str]] = Counter()
"""Counts computations by outcome: `native` (at least in part), `declined`, or `failed` (and fell back to tasks)."""

_NEUTRAL_OPTIONS: Final = {"sync", "asynchronous", "optimize_graph", "traverse", "scheduler", "fuse"}


def prepare() -> None:
    """Runs the self-checks that almost every program needs. They do not depend on a client."""
    if not engine_status():
        for name in ("Projection", "ReadParquetFSSpec", "FromMapProjectable"):
            self_checks.find_change(name)


def compute(
    client: Client, roots: list[Expr], options: Mapping[str, Any], compute_with_tasks: Callable[[list[Expr]], list[Any]]
) -> list[Any]:
    """Computes the root expressions. `compute_with_tasks` is the fallback, which runs them as ordinary Dask tasks."""
    settings = read_settings()
    if _are_separate_writes(client, roots, settings, options):
        return [result for root in roots for result in compute(client, [root], options, compute_with_tasks)]
    written_frames = [expr.frame for expr in walk(roots) if operation_of(expr) == "ToParquet"]
    if settings.mode is Mode.COMPARE and written_frames:
        rewrite(client, list(map(new_collection, written_frames)), options, is_persisted=True)
    remainder = _run(client, _result_request(roots, settings), settings, options)
    if remainder is None:
        return compute_with_tasks(roots)
    assert isinstance(remainder, Remainder)
    results = remainder.compute(client, options)
    if settings.mode is Mode.COMPARE and not written_frames:
        _compare(difference, results, compute_with_tasks(roots), roots)
    return results


def rewrite(client: Client, collections: list[Any], options: Mapping[str, Any], is_persisted: bool) -> list[Any]:
    """Starts the native fragments, and returns equivalent collections for a caller that submits them as futures."""
    settings, roots = read_settings(), [item.expr for item in collections]
    if client.asynchronous:
        # The other modes may wait, or raise in released programs.
        settings = settings._replace(mode=Mode.ON)
    is_default, is_deferred = settings.mode is Mode.ON, settings.mode is not Mode.COMPARE and can_defer(client)
    if is_default and not is_deferred and not (is_persisted and task_context.current_slot()):
        return collections
    if is_deferred and _are_separate_writes(client, roots, settings, options):
        return [each for item in collections for each in rewrite(client, [item], options, is_persisted)]
    is_write = is_deferred and [operation_of(root) for root in roots] == ["ToParquet"]
    if not is_persisted:
        roots = list(map(in_one_partition, roots))
    request = PlanRequest(roots, CostModel(settings.nbytes_min), is_write, is_persisted, may_wait=not is_default)
    with event_loop.blocking():
        remainder = _run(client, request, settings, options, is_deferred)
    if remainder is None:
        return collections
    if settings.mode is Mode.COMPARE:
        _compare_partitions(client, remainder, roots)
    return list(map(new_collection, remainder if is_persisted else without_gathering(remainder)))


def _are_separate_writes(client: Client, roots: list[Expr], settings: Settings, options: Mapping[str, Any]) -> bool:
    """True for several calls of `to_parquet` that the engine can run one by one."""
    if len(roots) < 2 or any(operation_of(root) != "ToParquet" for root in roots):
        return False
    if engine_status() or client._session.no_sql_reason or _find_obstacle(options):
        return False
    # The ordinary path reports errors.
    with contextlib.suppress(Exception):
        return are_independent_writes(_result_request([root], settings) for root in roots)
    return False


def _compare_partitions(client: Client, native: list[Expr], roots: list[Expr]) -> None:
    def partitions(exprs: list[Expr]) -> list[list[Any]]:
        graph = ExprSequence(*exprs).optimize()
        return client.get(graph, graph.__dask_keys__())  # type: ignore[no-any-return]

    _compare(difference_of_partitions, partitions(native), partitions(roots), roots)


def _compare(check: Callable[..., str | None], native: list[Any], expected: list[Any], roots: list[Expr]) -> None:
    for problem in filter(None, map(check, native, expected, itertools.repeat(tolerance_for(roots)))):
        raise NativeError(f"the engine and Python's tasks disagree: {problem}")


def explain(collections: list[Any], client: Client | None) -> str:
    if not collections or not all(isinstance(item, FrameBase) for item in collections):
        raise TypeError("explain takes frames, series and scalars of dask.dataframe, or else arrays and xarray objects")
    try:
        with contextlib.nullcontext() if client else self_checks.assuming_wrappers():
            request = _result_request([item.expr for item in collections], read_settings())
            inspector = FileInspector(None if client is None or client.asynchronous else client)
            return describe(make_plan(replace(request, inspector=inspector)))
    except InternalsChanged as change:
        return f"Python: everything\n  reason: {change}"


def report_unavailable(roots: list[Expr], reason: str) -> None:
    """Reports that the engine is unavailable, with a warning if the computation would have benefited from it.

    Raises `NativeError` if the engine is required. This works with every supported release of Dask.
    """
    settings = read_settings()
    if settings.mode is Mode.OFF:
        return
    outcomes["declined"] += 1
    if settings.mode is Mode.REQUIRE:
        raise NativeError(f"starling.native is require, but nothing runs on the engine:\n{reason}")
    if not fallback.has_warned(reason) and _would_benefit_from_engine(roots, settings):
        fallback.warn_unavailable(reason)


def _would_benefit_from_engine(roots: list[Expr], settings: Settings) -> bool:
    try:
        CostModel(settings.nbytes_min).check_inputs(roots)
    except Decline:
        return False
    except Exception as error:
        # The estimate reads Dask's internals, which may be the reason why the engine is off.
        logger.debug("cannot estimate the size of the inputs: %s", error)
    return True


def _result_request(roots: list[Expr], settings: Settings) -> PlanRequest:
    return PlanRequest(roots, CostModel(settings.nbytes_min), is_result=True)


def _run(
    client: Client, request: PlanRequest, settings: Settings, options: Mapping[str, Any], is_deferred: bool = False
) -> list[Expr] | None:
    """Runs or defers the native fragments. Returns the remaining expressions, or None if tasks must run everything."""
    if reason := engine_status() or client._session.no_sql_reason:
        report_unavailable(request.roots, reason)
        return None
    plan = None
    try:
        # A call that returns futures must not wait for workers.
        planner = make_optimistic_plan if settings.mode is Mode.ON and not is_deferred else make_plan
        plan = planner(replace(request, inspector=FileInspector(None if is_deferred else client)))
        uses_engine = bool(plan.fragments or plan.write)
        obstacle = _find_obstacle(options) if uses_engine else None
        outcome = remainder = None
        if uses_engine and not obstacle:
            outcome = Done(_defer(client, plan, settings)) if is_deferred else run_plan(client, plan)
            roots = outcome.roots if isinstance(outcome, Done) else plan.roots
            remainder = _check_remainder(roots, request, is_deferred)
        elif settings.mode is Mode.REQUIRE and not obstacle:
            obstacle = describe(plan)
    except (ClusterLost, FutureCancelledError):
        raise
    except Exception as error:
        _handle_failure(client, request.roots, plan, settings, error)
        return None
    if isinstance(outcome, UseTasks):
        _record(client, "declined", plan.roots, plan, outcome.reason and f"tasks took over: {outcome.reason.value}")
    else:
        _record(client, "native" if outcome else "declined", plan.roots, plan, obstacle if uses_engine else None)
    if obstacle and settings.mode is Mode.REQUIRE:
        if uses_engine or not plan.translator.lacks_layout:
            raise NativeError(f"starling.native is require, but nothing runs on the engine:\n{obstacle}")
        # Released programs rely on `require` accepting these computations.
        message = f"starling.native is require, but only Python's tasks give this order:\n{obstacle}"
        warnings.warn(message, NativeWarning, stacklevel=1)
    fallback.warn_changed(request.upstream_changes)
    return remainder


def _record(client: Client, outcome: str, roots: list[Expr], plan: Plan | None, obstacle: str | None) -> None:
    """Records the outcome of a computation for which the engine is available. The dashboard shows it, unless the
    computation was too small or too simple to be translated."""
    outcomes[outcome] += 1
    if plan is None or plan.translator.tables:
        summaries.publish_computation(client._session, *summarize(roots, plan, obstacle))


def _handle_failure(client: Client, roots: list[Expr], plan: Plan | None, settings: Settings, error: Exception) -> None:
    """Reports an error of the engine. Raises unless tasks may take over."""
    if isinstance(error, PartlyWritten):
        raise error
    _record(client, "failed", roots, plan, f"the engine failed: {type(error).__name__}")
    if isinstance(error, ReadError):
        raise error.error from None
    if settings.mode is Mode.REQUIRE:
        raise NativeError(f"starling.native is require, but the engine failed: {error}") from error
    logger.info("Python's tasks take over, since the engine failed: %s", error)
    if isinstance(error, InternalsChanged):
        fallback.warn_changed([str(error)])
    # Dask's own `meta` is often wrong. A program notices that only if its functions run again.
    elif not (classify(error).kind is FailureKind.META_MISMATCH and plan and plan.is_repeatable()):
        fallback.warn_failed(error)


def _defer(client: Client, plan: Plan, settings: Settings) -> list[Expr]:
    """The computation counts as native from now on, unless the engine fails later."""

    def on_failure(error: Exception) -> None:
        if (count := outcomes.pop("native", 0)) > 1:
            outcomes["native"] += count - 1
        # Dask's own task raises a `ReadError`'s exception again, and can be retried.
        with contextlib.suppress(type(error.error)) if isinstance(error, ReadError) else contextlib.nullcontext():
            _handle_failure(client, plan.roots, plan, settings, error)

    remainder = defer_plan(client, plan, on_failure, is_optional=settings.mode is Mode.ON)
    if not plan.is_repeatable():
        # Only `require` has such a plan, and its functions must be pickled before the call returns.
        client._session.deferrals.wait_until_sent(placeholders_of(remainder))
    return remainder


def _check_remainder(roots: list[Expr], request: PlanRequest, is_deferred: bool) -> list[Expr]:
    """Raises if Dask's optimizer rejects the rewritten expressions, while a fallback is still possible."""
    if request.is_result and not is_deferred:
        local_names = {expr._name for expr in walk(filter(is_expr, roots)) if is_in_client(expr)}
        return Remainder(list(map(local_result, roots)), local_names)
    if any(root.dependencies() for root in roots):
        sequence = ExprSequence(*roots)
        (sequence if request.is_persisted else FinalizeCompute(sequence)).optimize().__dask_keys__()
    return roots


def _find_obstacle(options: Mapping[str, Any]) -> str | None:
    unsupported_options = {name for name, value in options.items() if value} - _NEUTRAL_OPTIONS
    if unsupported_options := unsupported_options | set(dask.get_annotations()):
        return f"queries have no {', '.join(sorted(unsupported_options))}"
    return None
