"""Computes and persists collections with the engine's help, and falls back to Python's tasks."""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Final

import dask
from dask._expr import FinalizeCompute, _ExprSequence
from dask.dataframe.dask_expr._collection import FrameBase, new_collection
from dask.dataframe.dask_expr._repartition import Repartition

from starling._frames.compare import difference
from starling._frames.costs import Costs
from starling._frames.decline import Decline
from starling._frames.dtypes import index_dtypes, kind_of
from starling._frames.execution import local_result, run_plan
from starling._frames.explanation import describe
from starling._frames.exposure import Exposure
from starling._frames.expressions import Expr, is_expr, ndim_of, operation_of, options_of, walk
from starling._frames.planner import Request, make_plan
from starling._frames.settings import Mode, Settings, read_settings
from starling._frames.writing import PartlyWritten
from starling.errors import ClusterLost, FutureCancelledError, NativeError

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
    rest = _run(client, _for_result(roots, settings), settings, options)
    if rest is None:
        return by_tasks(roots)
    missing = list(filter(is_expr, rest))
    computed = iter(by_tasks(missing) if missing else ())
    results = [next(computed) if is_expr(each) else each for each in rest]
    if settings.mode is Mode.COMPARE and not any(operation_of(expr) == "ToParquet" for expr in walk(roots)):
        for problem in filter(None, map(difference, results, by_tasks(roots))):
            raise NativeError(f"the engine and Python's tasks disagree: {problem}")
    return results


def rewrite(client: Client, collections: list[Any], options: Mapping[str, Any], is_persisted: bool) -> list[Any]:
    """Equal collections for a caller that returns futures. Their native pieces have run."""
    settings = read_settings()
    is_default, roots = settings.mode is Mode.ON, [each.expr for each in collections]
    if is_default and not is_persisted:
        # A program asks for a future so that it need not wait.
        return collections
    if not is_persisted:
        roots = [Repartition(root, 1) if ndim_of(root) else root for root in roots]
    # A program may pair persisted partitions with those that Python's tasks compute later.
    exposure = Exposure.PARTITIONS if is_default else Exposure.PERSISTED if is_persisted else Exposure.HIDDEN
    request = Request(roots, exposure, Costs(settings.nbytes_min), is_persisted=is_persisted, may_wait=not is_default)
    rest = _run(client, request, settings, options)
    return collections if rest is None else list(map(new_collection, rest))


def sorts_groups(grouping: Expr) -> bool:
    """True if the engine may compute these groups at another time, so that Python's tasks should sort them, too."""
    if options_of(grouping).get("sort", False) is not None or grouping.should_shuffle:
        return False
    try:
        Costs(read_settings().nbytes_min).check_size([grouping])
    except Decline:
        return False
    return all(map(kind_of, index_dtypes(grouping._meta.index)))


def explain(collections: list[Any]) -> str:
    if not collections or not all(isinstance(each, FrameBase) for each in collections):
        raise TypeError("explain takes frames, series and scalars of dask.dataframe")
    return describe(make_plan(_for_result([each.expr for each in collections], read_settings())))


def _for_result(roots: list[Expr], settings: Settings) -> Request:
    # Who asks for the engine by name accepts its order of rows.
    exposure = Exposure.ROWS if settings.mode is Mode.ON else Exposure.HIDDEN
    return Request(roots, exposure, Costs(settings.nbytes_min), is_result=True)


def _run(client: Client, request: Request, settings: Settings, options: Mapping[str, Any]) -> list[Expr] | None:
    """What is left for Python after the native pieces, or None if it has to do everything."""
    try:
        if (obstacle := client._session.no_sql_reason) is None:
            plan = make_plan(request)
            obstacle = _obstacle(client, request, options) if plan.pieces or plan.write else describe(plan)
        if obstacle is None:
            rest = [local_result(root) if request.is_result else root for root in run_plan(client, plan)]
            _check_rest(list(filter(is_expr, rest)), request)
            outcomes["native"] += 1
            return rest
    except (ClusterLost, FutureCancelledError, PartlyWritten):
        raise
    except Exception as error:
        outcomes["failed"] += 1
        if settings.mode is Mode.REQUIRE:
            raise NativeError(f"starling.native is require, but the engine failed: {error}") from error
        logger.info("Python's tasks take over, since the engine failed: %s", error)
        return None
    outcomes["declined"] += 1
    if settings.mode is Mode.REQUIRE:
        raise NativeError(f"starling.native is require, but nothing runs on the engine:\n{obstacle}")
    return None


def _check_rest(rest: list[Expr], request: Request) -> None:
    """Raises if Dask's optimizer cannot cope with the pieces, while it is not too late to fall back."""
    if rest:
        together = _ExprSequence(*rest)
        (together if request.is_persisted else FinalizeCompute(together)).optimize().__dask_keys__()


def _obstacle(client: Client, request: Request, options: Mapping[str, Any]) -> str | None:
    given = {name for name, value in options.items() if value} - _NEUTRAL_OPTIONS
    if given := given | set(dask.get_annotations()):
        return f"queries have no {', '.join(sorted(given))}"
    if not request.may_wait and not client.nthreads():
        return "the call would wait for workers"
    return None
