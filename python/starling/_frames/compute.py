"""Entry points: computes and persists collections on the SQL engine, with a fallback to Python tasks."""

from __future__ import annotations

import contextlib
import functools
import importlib
import itertools
import warnings
from collections import Counter
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Final

import dask
import dask.core

from starling import _fallbacks
from starling._computations.entry_points import earlier_stage
from starling._core import event_loop, task_context
from starling._core.journal_hooks import PlanVersion, has_plan
from starling._dask_compat.expressions import (
    ExprSequence,
    FinalizeCompute,
    FrameBase,
    InternalsChanged,
    new_collection,
)
from starling._dask_compat.switches import Switch
from starling._diagnostics import summaries
from starling._frames import held_results
from starling._frames.checks import self_checks
from starling._frames.decline import Decline
from starling._frames.explain import fallback
from starling._frames.explain.explanation import describe
from starling._frames.explain.summary import summarize
from starling._frames.expressions import Expr, in_one_partition, is_expr, operation_of, walk, without_gathering
from starling._frames.plan.costs import CostModel
from starling._frames.plan.feeding import may_feed, may_feed_filters
from starling._frames.plan.nodes import HeldPartitions, Plan, PlanRequest
from starling._frames.plan.outcomes import FinishedPlan, TasksReason, UseTasks
from starling._frames.run import held_partitions
from starling._frames.run.execution import run_once
from starling._frames.run.finishing import Remainder
from starling._frames.run.handover import is_in_client, local_result
from starling._frames.run.loop import logger, make_plan, run_loop
from starling._frames.settings import engine_status
from starling._frames.tasks.file_inspection import FileInspector
from starling._frames.write.writing import ReadError
from starling._graph.deferred_tasks import can_defer
from starling._protocol.failure_kinds import FailureKind, classify
from starling._settings.native import Mode, NativeSettings, read_settings
from starling.errors import NativeError, NativeWarning, StarlingError
from starling.future import Future

if TYPE_CHECKING:
    from starling._frames.run.fed_reads import ReadFeeder
    from starling.client import Client

outcomes: Final[Counter[str]] = Counter()
"""Counts computations by outcome: `native` (at least in part), `declined`, or `failed` (and fell back to tasks)."""

_NEUTRAL_OPTIONS: Final = {"sync", "asynchronous", "optimize_graph", "traverse", "scheduler", "fuse"}
_SPLITTING: Final = "the separate planning of several calls of to_parquet"


def prepare() -> None:
    """Does the imports and the self-checks that almost every program needs. They do not depend on a client."""
    importlib.import_module("starling._protocol.fused_steps")
    if not engine_status():
        for name in ("Projection", "ReadParquetFSSpec", "FromMapProjectable"):
            self_checks.find_change(name)


def compute(
    client: Client, roots: list[Expr], options: Mapping[str, Any], compute_with_tasks: Callable[[list[Expr]], list[Any]]
) -> list[Any]:
    """Computes the root expressions. `compute_with_tasks` is the fallback, which runs them as ordinary Dask tasks."""
    held = [held_results.find_finished(client, root) for root in roots]
    missing = [root for root, found in zip(roots, held, strict=True) if found is None]
    computed = iter(_compute_anew(client, missing, options, compute_with_tasks) if missing else ())
    results = []
    for found in held:
        if found is None:
            results.append(next(computed))
        elif isinstance(found, Future):
            results.append(client.gather(found, asynchronous=False))
        else:
            results += compute_with_tasks([found.expr])
    return results


def _compute_anew(
    client: Client, roots: list[Expr], options: Mapping[str, Any], compute_with_tasks: Callable[[list[Expr]], list[Any]]
) -> list[Any]:
    settings = read_settings()
    if _is_unavailable(client, roots):
        return compute_with_tasks(roots)
    written_frames = [expr.frame for expr in walk(roots) if operation_of(expr) == "ToParquet"]
    if settings.mode is Mode.COMPARE and written_frames:
        rewrite(client, list(map(new_collection, written_frames)), options, is_persisted=True)
    is_default = settings.mode is Mode.ON
    request = PlanRequest(
        roots,
        _cost_model(roots),
        is_result=True,
        held=HeldPartitions() if is_default else None,
        is_optimistic=is_default,
        inspector=FileInspector(client),
    )
    results = []
    splitting = _fallbacks.Attempt(_SPLITTING)
    for plan in _split_writes(request, options, splitting):
        held = plan.request.held or HeldPartitions()
        try:
            remainder = _run(client, plan, settings, options)
            if not isinstance(remainder, Remainder):
                results += compute_with_tasks(held.remainder or plan.original_roots)
                continue
        finally:
            held.release()
        results += remainder.compute(client, options)
        if settings.mode is Mode.COMPARE and not written_frames:
            from starling._frames.run.compare import difference

            _compare(difference, results, compute_with_tasks(roots), roots)
    splitting.report_failure()
    return results


def rewrite(client: Client, collections: list[Any], options: Mapping[str, Any], is_persisted: bool) -> list[Any]:
    """Starts the native fragments, and returns equivalent collections for a caller that submits them as futures."""
    settings, roots = read_settings(), [item.expr for item in collections]
    if client.asynchronous:
        # The other modes may wait, or raise in released programs.
        settings = settings._replace(mode=Mode.ON)
    is_default, is_deferred = settings.mode is Mode.ON, settings.mode is not Mode.COMPARE and can_defer(client)
    may_start = not is_default or is_deferred or (is_persisted and task_context.current_slot())
    if not may_start or _is_unavailable(client, roots):
        return collections
    if not is_persisted:
        roots = list(map(in_one_partition, roots))
    request = PlanRequest(
        roots,
        _cost_model(roots),
        is_result=is_deferred and [operation_of(root) for root in roots] == ["ToParquet"],
        is_persisted=is_persisted,
        may_wait=not is_default,
        is_optimistic=is_default and not is_deferred,
        # A call that returns futures must not wait for workers.
        inspector=FileInspector(None if is_deferred else client),
    )
    results: list[Any] = []
    splitting = _fallbacks.Attempt(_SPLITTING)
    for plan in _split_writes(request, options, splitting) if is_deferred else [Plan.empty(request)]:
        with event_loop.blocking():
            remainder = _run(client, plan, settings, options, is_deferred)
        if remainder is None:
            results += collections[len(results) :][: len(plan.roots)]
            continue
        if settings.mode is Mode.COMPARE:
            _compare_partitions(client, remainder, roots)
        results += map(new_collection, remainder if is_persisted else without_gathering(remainder))
    splitting.report_failure()
    return results


def prepare_csv_write(client: Client, frame: Any) -> Any:
    """Runs the native fragments of a frame that `to_csv` will write, and returns an equivalent collection.

    They have ended when this returns, and call no function of the user. So a failure repeats no write and no call.
    """
    # `require` does not concern `to_csv`, which released programs call whatever their frames are.
    settings, roots = read_settings()._replace(mode=Mode.ON), [frame.expr]
    inspector = FileInspector(client)
    request = PlanRequest(roots, _cost_model(roots), is_persisted=True, may_wait=False, inspector=inspector)
    remainder = _run(client, Plan.empty(request), settings, {})
    return frame if remainder is None else new_collection(remainder[0])


def make_feeder(client: Client, roots: list[Expr], options: Mapping[str, Any]) -> ReadFeeder | None:
    """For a blocking computation. None unless it has CSV that the engine may read for its tasks."""
    settings = read_settings()
    if settings.mode is Mode.COMPARE or engine_status() or client._session.no_sql_reason or _find_obstacle(options):
        return None
    with _fallbacks.optional("the SQL engine's reads for tasks"):
        if any(operation_of(expr) == "FromMapProjectable" for expr in walk(roots)) and may_feed(roots):
            from starling._frames.run.fed_reads import ReadFeeder

            return ReadFeeder(client, CostModel(settings.nbytes_min), fallback.warn_changed)
    return None


def optimize_for_tasks(roots: list[Expr]) -> tuple[Expr, list[Any]]:
    """What `dask.compute` gives to a scheduler, except that a `head` may read less."""
    from starling._dask_compat.lowering import optimize_results

    graph, keys = optimize_results(roots)
    settings = read_settings()
    has_head = any(operation_of(root) == "Head" for root in roots)
    may_shorten = has_head and settings.mode is Mode.ON and not Switch.SHORTEN_HEAD_READS.is_off()
    if may_shorten and not engine_status() and has_plan(PlanVersion.V1):
        with _fallbacks.optional("the short reads of head"):
            from starling._frames.head_reads import shorten_reads

            shortened = shorten_reads(graph, settings.nbytes_min)
            return shortened, list(dask.core.flatten(shortened.__dask_keys__()))
    return graph, keys


def _cost_model(roots: list[Expr]) -> CostModel:
    return CostModel(read_settings().nbytes_min, functools.cache(functools.partial(may_feed_filters, roots)))


def _is_unavailable(client: Client, roots: list[Expr]) -> bool:
    if reason := engine_status() or client._session.no_sql_reason:
        report_unavailable(roots, reason)
    return bool(reason)


def _split_writes(request: PlanRequest, options: Mapping[str, Any], attempt: _fallbacks.Attempt) -> list[Plan]:
    """The plans of several calls of `to_parquet` that the engine can run one by one, or else one empty plan.

    `attempt` gets any failure, which the caller reports once the empty plan has succeeded.
    """
    are_writes = len(request.roots) > 1 and all(operation_of(root) == "ToParquet" for root in request.roots)
    if are_writes:
        from starling._frames.run.separate_writes import plan_separate_writes

        # Planning reads files, also by tasks. The empty plan meets an unreadable one again, and reports it.
        with attempt, contextlib.suppress(OSError, ReadError, StarlingError):
            if not _find_obstacle(options) and (plans := plan_separate_writes(request)):
                return plans
    return [Plan.empty(request)]


def _compare_partitions(client: Client, native: list[Expr], roots: list[Expr]) -> None:
    def partitions(exprs: list[Expr]) -> list[list[Any]]:
        graph = ExprSequence(*exprs).optimize()
        return client.get(graph, graph.__dask_keys__())  # type: ignore[no-any-return]

    from starling._frames.run.compare import difference_of_partitions

    _compare(difference_of_partitions, partitions(native), partitions(roots), roots)


def _compare(check: Callable[..., str | None], native: list[Any], expected: list[Any], roots: list[Expr]) -> None:
    from starling._frames.run.compare import tolerance_for

    for problem in filter(None, map(check, native, expected, itertools.repeat(tolerance_for(roots)))):
        raise NativeError(f"the SQL engine and the Python tasks disagree: {problem}")


def explain(collections: list[Any], client: Client | None) -> str:
    if not collections or not all(isinstance(item, FrameBase) for item in collections):
        raise TypeError("explain takes frames, series and scalars of dask.dataframe, or else arrays and xarray objects")
    try:
        with contextlib.nullcontext() if client else self_checks.assuming_wrappers():
            roots = [item.expr for item in collections]
            inspector = FileInspector(None if client is None or client.asynchronous else client)
            return describe(make_plan(PlanRequest(roots, _cost_model(roots), is_result=True, inspector=inspector)))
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
        raise NativeError(f"starling.native is require, but nothing runs on the SQL engine:\n{reason}")
    if not fallback.has_warned(reason) and _would_benefit_from_engine(roots, settings):
        fallback.warn_unavailable(reason)


def _would_benefit_from_engine(roots: list[Expr], settings: NativeSettings) -> bool:
    try:
        CostModel(settings.nbytes_min).check_inputs(roots)
    except Decline:
        return False
    except Exception as error:
        # The estimate reads Dask's internals, which may be the reason why the engine is off.
        logger.debug("cannot estimate the size of the inputs: %s", error)
    return True


def _run(
    client: Client, first: Plan, settings: NativeSettings, options: Mapping[str, Any], is_deferred: bool = False
) -> list[Expr] | None:
    """Runs or defers the native fragments. Returns the remaining expressions, or None if tasks must run everything."""

    has_run = False

    def execute(plan: Plan) -> FinishedPlan | UseTasks:
        nonlocal has_run
        if obstacle := _find_obstacle(options):
            return UseTasks(plan, TasksReason.OPTIONS, obstacle)
        if obstacle := held_partitions.find_obstacle(client, plan):
            return UseTasks(plan, TasksReason.FINDING, obstacle)
        if has_run:
            client._session.finishing.wait_for_own()
        has_run = not is_deferred
        roots = _defer(client, plan, settings) if is_deferred else run_once(client, plan).roots
        return FinishedPlan(plan, _check_remainder(roots, plan.request, is_deferred))

    outcome = run_loop(first, execute)
    _report(client, outcome, settings)
    if has_run and isinstance(outcome, UseTasks):
        client._session.finishing.wait_for_own()
    return outcome.roots if isinstance(outcome, FinishedPlan) else None


def _report(client: Client, outcome: FinishedPlan | UseTasks, settings: NativeSettings) -> None:
    """Counts the outcome, shows it on the dashboard, and warns. Raises if the mode does not let tasks take over."""
    plan = outcome.plan
    _, reason, detail, error = outcome if isinstance(outcome, UseTasks) else (None, None, None, None)
    outcomes["failed" if error else "declined" if reason else "native"] += 1
    # Without tables, the computation was too small or too simple to be translated.
    if error or plan.translator.tables:
        with _fallbacks.optional("the dashboard's summary of a computation"):
            summaries.publish_computation(client._session, *summarize(plan, detail))
    if error:
        return _report_failure(plan, error, settings)
    if settings.mode is Mode.REQUIRE and reason in (TasksReason.DECLINED, TasksReason.OPTIONS):
        obstacle = detail or describe(plan)
        if detail or not plan.translator.lacks_layout:
            raise NativeError(f"starling.native is require, but nothing runs on the SQL engine:\n{obstacle}")
        # Released programs rely on `require` accepting these computations.
        message = f"starling.native is require, but only Python's tasks give this order:\n{obstacle}"
        warnings.warn(message, NativeWarning, stacklevel=1)
    fallback.warn_changed(plan.request.upstream_changes)


def _report_failure(plan: Plan, error: Exception, settings: NativeSettings) -> None:
    if isinstance(error, ReadError):
        raise error.error from None
    if settings.mode is Mode.REQUIRE:
        raise NativeError(f"starling.native is require, but the engine failed: {error}") from error
    logger.info("Python's tasks take over, since the engine failed: %s", error)
    if isinstance(error, InternalsChanged):
        fallback.warn_changed([str(error)])
    # Dask's own `meta` is often wrong. Only that of its own functions concerns a program.
    elif not (classify(error).kind is FailureKind.META_MISMATCH and plan.is_repeatable()):
        fallback.warn_failed(error)
    # The traceback leads to the frames that hold the outcome. That cycle would keep the program's variables alive.
    error.__traceback__ = None


def _defer(client: Client, plan: Plan, settings: NativeSettings) -> list[Expr]:
    """The computation counts as native from now on, unless the engine fails later."""

    def on_failure(outcome: UseTasks) -> None:
        if (count := outcomes.pop("native", 0)) > 1:
            outcomes["native"] += count - 1
        error = outcome.error
        # Dask's own task raises a `ReadError`'s exception again, and can be retried.
        with contextlib.suppress(type(error.error)) if isinstance(error, ReadError) else contextlib.nullcontext():
            _report(client, outcome._replace(plan=plan), settings)

    from starling._frames.run.deferred import defer_plan, placeholders_of

    remainder = defer_plan(client, plan, on_failure, is_optional=settings.mode is Mode.ON)
    if not plan.is_repeatable():
        # Only `require` has such a plan, and its functions must be pickled before the call returns.
        client._session.deferrals.wait_until_sent(placeholders_of(remainder))
    return remainder


@earlier_stage()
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
