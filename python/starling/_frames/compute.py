"""Entry points: computes and persists collections on the SQL engine, with a fallback to Python tasks."""

from __future__ import annotations

import contextlib
import itertools
import logging
import warnings
from collections import Counter
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Final

import dask

from starling._dask_compat.expressions import (
    ExprSequence,
    FinalizeCompute,
    FrameBase,
    InternalsChanged,
    Repartition,
    new_collection,
)
from starling._frames import fallback, self_checks
from starling._frames.compare import difference, difference_of_partitions, tolerance_for
from starling._frames.costs import CostModel
from starling._frames.decline import Decline
from starling._frames.execution import local_result, run_plan
from starling._frames.explanation import describe
from starling._frames.expressions import Expr, is_expr, ndim_of, operation_of, walk
from starling._frames.planner import Plan, PlanRequest, make_plan
from starling._frames.settings import Mode, Settings, engine_status, read_settings
from starling._frames.writing import PartlyWritten
from starling.errors import ClusterLost, FutureCancelledError, NativeError, NativeWarning

if TYPE_CHECKING:
    from starling.client import Client

logger: Final = logging.getLogger("starling.native")
outcomes: Final[Counter[str]] = Counter()
"""The numbers of computations that were `native` at least in part, were `declined`, or `failed` and fell back."""

_NEUTRAL_OPTIONS: Final = {"sync", "asynchronous", "optimize_graph", "traverse", "scheduler", "fuse"}


def compute(
    client: Client, roots: list[Expr], options: Mapping[str, Any], by_tasks: Callable[[list[Expr]], list[Any]]
) -> list[Any]:
    """The values of the roots. `by_tasks` computes expressions as Dask does."""
    settings = read_settings()
    written = [expr.frame for expr in walk(roots) if operation_of(expr) == "ToParquet"]
    if settings.mode is Mode.COMPARE and written:
        rewrite(client, list(map(new_collection, written)), options, is_persisted=True)
    rest = _run(client, _for_result(roots, settings), settings, options)
    if rest is None:
        return by_tasks(roots)
    missing = list(filter(is_expr, rest))
    computed = iter(by_tasks(missing) if missing else ())
    results = [next(computed) if is_expr(each) else each for each in rest]
    if settings.mode is Mode.COMPARE and not written:
        _compare(difference, results, by_tasks(roots), roots)
    return results


def rewrite(client: Client, collections: list[Any], options: Mapping[str, Any], is_persisted: bool) -> list[Any]:
    """Runs the native fragments, and returns equivalent collections for a caller that submits them as futures."""
    settings = read_settings()
    is_default, roots = settings.mode is Mode.ON, [each.expr for each in collections]
    if is_default and not is_persisted:
        # `Client.compute` must not block, and running the fragments would.
        return collections
    if not is_persisted:
        roots = [Repartition(root, 1) if ndim_of(root) else root for root in roots]
    request = PlanRequest(roots, CostModel(settings.nbytes_min), is_persisted=is_persisted, may_wait=not is_default)
    rest = _run(client, request, settings, options)
    if rest is not None and settings.mode is Mode.COMPARE:
        _compare_partitions(client, rest, roots)
    return collections if rest is None else list(map(new_collection, rest))


def _compare_partitions(client: Client, native: list[Expr], roots: list[Expr]) -> None:
    def partitions(exprs: list[Expr]) -> list[list[Any]]:
        graph = ExprSequence(*exprs).optimize()
        return client.get(graph, graph.__dask_keys__())  # type: ignore[no-any-return]

    _compare(difference_of_partitions, partitions(native), partitions(roots), roots)


def _compare(check: Callable[..., str | None], native: list[Any], expected: list[Any], roots: list[Expr]) -> None:
    for problem in filter(None, map(check, native, expected, itertools.repeat(tolerance_for(roots)))):
        raise NativeError(f"the engine and Python's tasks disagree: {problem}")


def explain(collections: list[Any], has_client: bool) -> str:
    if not collections or not all(isinstance(each, FrameBase) for each in collections):
        raise TypeError("explain takes frames, series and scalars of dask.dataframe")
    try:
        with contextlib.nullcontext() if has_client else self_checks.assuming_wrappers():
            return describe(make_plan(_for_result([each.expr for each in collections], read_settings())))
    except InternalsChanged as change:
        return f"Python: everything\n  reason: {change}"


def report_unavailable(roots: list[Expr], reason: str) -> None:
    """For a computation that cannot reach the engine. Warns if it is one that the engine is meant for.

    Raises `NativeError` if the engine is required. This works with every supported release of Dask.
    """
    settings = read_settings()
    if settings.mode is Mode.OFF:
        return
    outcomes["declined"] += 1
    if settings.mode is Mode.REQUIRE:
        raise NativeError(f"starling.native is require, but nothing runs on the engine:\n{reason}")
    if not fallback.has_warned(reason) and _is_meant_for_engine(roots, settings):
        fallback.warn_unavailable(reason)


def _is_meant_for_engine(roots: list[Expr], settings: Settings) -> bool:
    try:
        CostModel(settings.nbytes_min).check_inputs(roots)
    except Decline:
        return False
    except Exception as error:
        # The estimate reads Dask's internals, which may be the reason why the engine is off.
        logger.debug("cannot estimate the size of the inputs: %s", error)
    return True


def _for_result(roots: list[Expr], settings: Settings) -> PlanRequest:
    return PlanRequest(roots, CostModel(settings.nbytes_min), is_result=True)


def _run(client: Client, request: PlanRequest, settings: Settings, options: Mapping[str, Any]) -> list[Expr] | None:
    """Runs the native fragments. Returns the remaining expressions, or None if tasks must run everything."""
    if reason := engine_status() or client._session.no_sql_reason:
        report_unavailable(request.roots, reason)
        return None
    try:
        plan = make_plan(request)
        uses_engine = bool(plan.fragments or plan.write)
        obstacle = _find_obstacle(client, request, options) if uses_engine else describe(plan)
        rest = None if obstacle else _execute(client, plan)
    except (ClusterLost, FutureCancelledError, PartlyWritten):
        raise
    except Exception as error:
        outcomes["failed"] += 1
        if settings.mode is Mode.REQUIRE:
            raise NativeError(f"starling.native is require, but the engine failed: {error}") from error
        logger.info("Python's tasks take over, since the engine failed: %s", error)
        if isinstance(error, InternalsChanged):
            fallback.warn_changed([str(error)])
        else:
            fallback.warn_failed(error)
        return None
    outcomes["declined" if obstacle else "native"] += 1
    if obstacle and settings.mode is Mode.REQUIRE:
        if uses_engine or not plan.lacks_layout:
            raise NativeError(f"starling.native is require, but nothing runs on the engine:\n{obstacle}")
        # Released programs rely on `require` accepting these computations.
        message = f"starling.native is require, but only Python's tasks give this order:\n{obstacle}"
        warnings.warn(message, NativeWarning, stacklevel=1)
    fallback.warn_changed(request.changes)
    return rest


def _execute(client: Client, plan: Plan) -> list[Expr]:
    rest = [local_result(root) if plan.request.is_result else root for root in run_plan(client, plan)]
    _check_rest(list(filter(is_expr, rest)), plan.request)
    return rest


def _check_rest(rest: list[Expr], request: PlanRequest) -> None:
    """Raises if Dask's optimizer rejects the rewritten expressions, while a fallback is still possible."""
    if rest:
        together = ExprSequence(*rest)
        (together if request.is_persisted else FinalizeCompute(together)).optimize().__dask_keys__()


def _find_obstacle(client: Client, request: PlanRequest, options: Mapping[str, Any]) -> str | None:
    given = {name for name, value in options.items() if value} - _NEUTRAL_OPTIONS
    if given := given | set(dask.get_annotations()):
        return f"queries have no {', '.join(sorted(given))}"
    if not request.may_wait and not client.nthreads():
        return "the call would wait for workers"
    return None
