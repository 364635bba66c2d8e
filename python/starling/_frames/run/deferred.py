"""Runs a plan in the background, for `client.compute` and `persist`.

The caller at once gets a *placeholder* for each partition of each fragment: a future whose task a background thread
submits later (see `_core/deferral.py`). The caller submits the steps that stay in Python on top of these futures as
usual, so the user's functions are pickled at the call, and run once. If the engine fails or is interrupted, Dask's
tasks compute the fragments instead, and the steps on top of them are unaffected.
"""

from __future__ import annotations

import functools
import itertools
from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from dask.base import tokenize
from dask.utils import key_split

from starling._core.deferral import Deferral
from starling._core.task import Task
from starling._dask_compat.expressions import ExprSequence
from starling._dask_compat.graphs import Alias
from starling._frames.expressions import Expr, in_one_partition, walk
from starling._frames.plan.nodes import Plan
from starling._frames.plan.outcomes import FinishedPlan, UseTasks
from starling._frames.run.execution import run_once
from starling._frames.run.handover import FragmentResult, ResultTables
from starling._frames.run.loop import run_loop
from starling._frames.translate.rules.persisted import persisted_futures
from starling._graph.deferred_tasks import defer
from starling.errors import FutureCancelledError, StarlingError
from starling.future import Future

if TYPE_CHECKING:
    from starling.client import Client


class FromFutures(FragmentResult):
    """A Dask expression whose partitions are futures of pandas objects."""

    @functools.cached_property
    def _name(self) -> str:
        prefix = key_split(self.tables.items[0].key)
        return f"{prefix}-{self.deterministic_token}"

    def _layer(self) -> dict[Any, Any]:
        futures = self.tables.items
        layer = {future.key: future for future in futures}
        for index, future in enumerate(futures):
            key = (self._name, index)
            layer[key] = Alias(key, future.key)
        return layer


def defer_plan(client: Client, plan: Plan, on_failure: Callable[[UseTasks], None], is_optional: bool) -> list[Expr]:
    """Starts the plan in the background, and returns its roots with the engine's parts replaced by futures.

    If the engine fails, `on_failure` is called with the outcome. Tasks take over unless it raises. With `is_optional`,
    they also take over if a later request needs the futures' tasks on the cluster at once.
    """
    if plan.write:
        return [_defer_write(client, plan, on_failure, is_optional)]

    fragments = list(plan.fragments.values())
    request = replace(plan.request, roots=[fragment.expr for fragment in fragments], is_result=False)
    engine_plan = replace(plan, request=request)
    partition_counts = [1 if fragment.goes_to_client else fragment.frame.npartitions for fragment in fragments]
    fallbacks = engine_plan.remainder({})
    run = _BackgroundRun(client, engine_plan, fallbacks, partition_counts, on_failure)

    results = {}
    for fragment, futures in zip(fragments, run.start(is_optional), strict=True):
        partitions = _wrap_futures(futures, fragment.expr)
        results[fragment.expr._name] = FromFutures(partitions, fragment.expr._meta, fragment.divisions)
    return plan.remainder(results)


def placeholders_of(remainder: list[Expr]) -> list[Task]:
    """Returns the placeholders in the expressions that :func:`defer_plan` has returned."""
    placeholders = []
    for expr in walk(remainder):
        if isinstance(expr, FromFutures):
            placeholders += [future._task for future in expr.tables.items]
    return placeholders


def _defer_write(client: Client, plan: Plan, on_failure: Callable[[UseTasks], None], is_optional: bool) -> Expr:
    """A write has a single future, whose result is None."""
    (write,) = plan.roots
    fallback = _freeze_file_names(write)
    run = _BackgroundRun(client, plan, [fallback], partition_counts=[1], on_failure=on_failure)
    (futures,) = run.start(is_optional)
    return FromFutures(_wrap_futures(futures, write), None, None)


def _freeze_file_names(write: Expr) -> Expr:
    """Calls the `name_function` now, since it may read variables that the program changes later."""
    name_function = write.operand("name_function")
    if name_function is None:
        return write
    offset = write.operand("offset")
    numbers = range(offset, offset + write.frame.npartitions)
    names = {number: name_function(number) for number in numbers}
    return write.substitute_parameters({"name_function": names.__getitem__})


def _wrap_futures(futures: list[Future], replaced: Expr) -> ResultTables:
    # The keys of the futures differ only in their index, so the first and the last identify them all.
    return ResultTables(futures, replaced, token=tokenize(futures[0], futures[-1]))


class _BackgroundRun:
    """Runs a plan on a deferral's thread, and submits a task for each partition of each of its roots.

    `fallbacks` has, for each root, the expression that Dask's tasks compute if the engine does not.
    """

    def __init__(
        self,
        client: Client,
        plan: Plan,
        fallbacks: list[Expr],
        partition_counts: list[int],
        on_failure: Callable[[UseTasks], None],
    ) -> None:
        self._client = client
        self._plan = plan
        self._fallbacks = fallbacks
        self._partition_counts = partition_counts
        self._on_failure = on_failure
        self._inputs: list[Task] = []
        """The partitions of persisted inputs. They are held here, since the program may release their futures."""
        for expr in walk(plan.roots):
            self._inputs += [future._task for future in persisted_futures(expr)]

    def start(self, is_optional: bool) -> list[list[Future]]:
        """Returns the futures of each root. As on Dask, an equal computation that still has futures is not repeated."""
        session = self._client._session
        keys_by_root = self._make_keys()
        all_keys = list(itertools.chain.from_iterable(keys_by_root))
        tasks = session.usable(session.find_all(all_keys))
        if len(tasks) < len(all_keys):
            is_write = self._plan.write is not None
            placeholders = defer(self._client, all_keys, self._run_and_submit, is_optional, is_write, held=self._inputs)
            tasks = dict(zip(all_keys, placeholders, strict=True))
            for key, task in tasks.items():
                session.name(key, task)

        futures_by_root = []
        for keys in keys_by_root:
            futures_by_root.append([Future(tasks[key], self._client) for key in keys])
        return futures_by_root

    def _make_keys(self) -> list[list[tuple[str, int]]]:
        """Returns the keys of each root's partitions. Equal computations get equal keys."""
        roots = self._plan.roots
        plan_token = tokenize([root._name for root in roots], self._partition_counts)
        keys_by_root = []
        for root, count in zip(roots, self._partition_counts, strict=True):
            name = f"{key_split(root._name)}-{tokenize(plan_token, root._name)}"
            keys_by_root.append([(name, index) for index in range(count)])
        return keys_by_root

    def _run_and_submit(self, deferral: Deferral) -> list[Task]:
        """Runs on the deferral's thread. Returns the real task for each placeholder."""
        # An interruption leaves the block silently, without an outcome.
        outcome = None
        with deferral.interruptible():
            outcome = run_loop(self._plan, functools.partial(run_once, self._client))

        results = self._fallbacks
        if isinstance(outcome, FinishedPlan):
            results = self._choose_results(outcome)
        elif outcome and outcome.error:
            # If an input has failed, the tasks that take over will fail too, and the other inputs are then dropped.
            # The mark lets their running calls finish.
            deferral.mark_tasks()
            self._raise_if_input_cancelled()
            self._on_failure(outcome)
        if deferral.is_abandoned:
            return []
        self._raise_if_input_cancelled()

        if results[0] is None:
            # The engine has written the files, but the placeholder still needs a task with the result of `to_parquet`.
            # Calling `NoneType` returns that None, and `pure=False` keeps the task from being shared.
            return [self._client.submit(type(None), pure=False)._task]
        return self._submit_partitions(results)

    def _choose_results(self, outcome: FinishedPlan) -> list[Expr]:
        """A root comes back unchanged if a later plan has left it wholly to tasks. Its fallback is then used."""
        results = []
        for result, root, fallback in zip(outcome.roots, self._plan.roots, self._fallbacks, strict=True):
            results.append(fallback if result is root else result)
        return results

    def _raise_if_input_cancelled(self) -> None:
        for task in self._inputs:
            if task.status == "cancelled":
                raise FutureCancelledError(f"{task.key} was cancelled")

    def _submit_partitions(self, results: list[Expr]) -> list[Task]:
        exprs = []
        for result, count in zip(results, self._partition_counts, strict=True):
            exprs.append(in_one_partition(result) if count == 1 else result)
        tasks_by_root = self._client._submit_unlisted(ExprSequence(*exprs).optimize())
        if [len(tasks) for tasks in tasks_by_root] != self._partition_counts:
            raise StarlingError("Dask's tasks have other partitions than the SQL engine: set starling.native to off")
        return list(itertools.chain.from_iterable(tasks_by_root))
