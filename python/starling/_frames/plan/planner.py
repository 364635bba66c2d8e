"""The planner: splits expressions into maximal SQL fragments and a remainder for Python tasks. It executes nothing."""

from __future__ import annotations

import os
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from typing import Final

from starling._frames.checks.self_checks import find_change, postponing
from starling._frames.convert import Field
from starling._frames.decline import Code, Decline, Reason, no_rule, require
from starling._frames.expressions import (
    Expr,
    is_frame_expr,
    is_sampled,
    operation_of,
    optimize_logical,
    pin_reads,
    substitute,
    walk,
)
from starling._frames.plan.costs import HEAVY_OPERATIONS, CostModel
from starling._frames.plan.fragment import Fragment, make_fragment
from starling._frames.tasks.file_inspection import FileInspector
from starling._frames.translate.group_layout import (
    SHUFFLES_AGAIN,
    has_labels_of_partitions,
    is_tree_reduction_in,
    likely_tree_reduction,
    uncertain_shuffles,
)
from starling._frames.translate.python_steps import Evaluation, Findings, Step
from starling._frames.translate.rules.persisted import persisted_futures
from starling._frames.translate.rules.python_calls import MAY_CALL_USERS
from starling._frames.translate.translator import (
    DEPENDS_ON_SAMPLE,
    NEEDS_OPTIMIZER,
    RULES,
    FileTable,
    PythonTable,
    Translator,
)
from starling._frames.write.broadcast_writing import plan_broadcast_write
from starling._frames.write.join_writing import JoinWritePlan, plan_join_write
from starling._frames.write.writing import WritePlan, plan_write, write_target

_ROUNDS_MAX: Final = 32
"""The limit on planning rounds, each of which rejects conflicting fragments. Beyond it, Python tasks run everything."""
_REPEATABLE: Final = {*RULES, "FromPandas"} - HEAVY_OPERATIONS - {"FromMapProjectable", *MAY_CALL_USERS}
"""Cheap operations without side effects."""
_USER_FUNCTIONS: Final = Reason("futures of rows that come from the program's functions", Code.FUTURES_OF_FUNCTIONS)


@dataclass(frozen=True)
class PlanRequest:
    """The expressions to compute, and how the caller consumes them."""

    roots: list[Expr]
    costs: CostModel
    is_result: bool = False
    """True for `compute`, where the caller gets the final values. False if it gets futures of the partitions."""
    is_persisted: bool = False
    may_wait: bool = True
    """False if the plan runs in the background. It must then have no function of the user, which would be pickled late,
    and run again if tasks take over."""
    is_optimized: bool = False
    """True if the roots have been through Dask's logical optimizer."""
    upstream_changes: set[str] = field(default_factory=set)
    """Filled during planning: the changes in Dask or pandas that forced operations to fall back to Python tasks."""
    inspector: FileInspector = field(default_factory=FileInspector)
    findings: Findings = field(default_factory=Findings)


@dataclass
class Plan:
    request: PlanRequest
    translator: Translator
    fragments: dict[str, Fragment] = field(default_factory=dict)
    reasons: dict[str, Reason] = field(default_factory=dict)
    """The reason why each expression falls back to Python tasks, by expression name."""
    write: WritePlan | JoinWritePlan | None = None
    """Set instead of `fragments` if the only root is a `to_parquet` that the engine runs."""
    postponed_checks: list[str] = field(default_factory=list)
    """The self-checks that must pass before the result of the only fragment is used. They run beside its query."""

    @property
    def roots(self) -> list[Expr]:
        return self.request.roots

    @property
    def python_tables(self) -> dict[str, PythonTable]:
        if isinstance(self.write, JoinWritePlan):
            return {name: table for name, table in self.write.tables.items() if isinstance(table, PythonTable)}
        return {name: table for fragment in self.fragments.values() for name, table in fragment.python_tables.items()}

    @property
    def python_steps(self) -> list[Step]:
        """The steps that pandas computes within the queries."""
        names = {name for fragment in self.fragments.values() for name in fragment.names}
        return self.translator.python_steps.steps_for(names)

    def is_repeatable(self) -> bool:
        """True if the engine's part takes no rows from the user's functions."""
        if any(step.evaluation is Evaluation.USER_FUNCTION for step in self.python_steps):
            return False
        return all(map(_is_repeatable, walk(table.expr for table in self.python_tables.values())))

    def is_client_query(self) -> bool:
        """True for one query without side effects, whose result the client can discard."""
        goes_to_client = [fragment.goes_to_client for fragment in self.fragments.values()]
        return goes_to_client == [True] and not (self.python_tables or self.python_steps)

    def agrees_with_optimizer(self) -> bool:
        """Runs Dask's optimizer if the plan has assumed its choice. If that was wrong, the next plan starts from it."""
        if (groups := self.translator.assumed_tree_reduction) is None:
            return True
        optimized = _optimize(self.request)
        if not (agrees := is_tree_reduction_in(optimized.roots, groups)):
            self.request = optimized
        return agrees

    def python_sources(self, names: set[str]) -> tuple[dict[str, list[Field]], PlanRequest]:
        """Returns the needed fields of each Python-computed table, given the `names` in use, and a request that
        computes the tables."""
        tables = self.python_tables
        # Even `count(*)` needs at least one column.
        fields = {
            name: [item for item in source.fields if item.name in names] or source.fields[-1:]
            for name, source in tables.items()
        }
        sources = {table.expr._name for table in tables.values()}
        pinned = pin_reads(item for item in walk(self.roots, sources) if item._name not in sources)
        roots = substitute([table.expr for table in tables.values()], pinned)
        return fields, PlanRequest(
            roots,
            self.request.costs,
            is_optimized=True,
            upstream_changes=self.request.upstream_changes,
            inspector=self.request.inspector,
        )

    def remainder(self, results: dict[str, Expr]) -> list[Expr]:
        """The expressions left for Python tasks: the roots, with each fragment replaced by its result."""
        # Unless the optimizer has run, it has yet to choose how files are fused.
        shared = walk(fragment.expr for fragment in self.fragments.values()) if self.request.is_optimized else ()
        return substitute(self.roots, pin_reads(shared) | results)


def make_plan(request: PlanRequest) -> Plan:
    plan = _empty_plan(request)
    if not (request.is_result and len(plan.roots) == 1 and operation_of(plan.roots[0]) == "ToParquet"):
        return _find_fragments(plan)
    try:
        request.costs.check_size(plan.roots)
        return _plan_write(plan)
    except (Decline, RecursionError) as decline:
        plan = _find_fragments(plan)
        plan.reasons[plan.roots[0]._name] = _reason_of(decline)
    return plan


def make_optimistic_plan(request: PlanRequest) -> Plan:
    """:func:`make_plan`, which postpones new self-checks, and perhaps Dask's optimizer, for a query of the client."""
    checks: list[str] = []
    try:
        with postponing(checks):
            plan = _plan_ahead_of_optimizer(request) or make_plan(request)
    except Exception:
        if not any(map(find_change, checks)):
            raise
        return make_plan(request)
    if plan.is_client_query():
        return replace(plan, postponed_checks=checks)
    # Tasks rely on none of these checks.
    return make_plan(request) if (plan.fragments or plan.write) and any(map(find_change, checks)) else plan


def _plan_ahead_of_optimizer(request: PlanRequest) -> Plan | None:
    """A plan for a result whose labels are all that the optimizer would decide, if its choice is predictable."""
    root, *others = request.roots
    if others or (groups := likely_tree_reduction(root)) is None or not _shows_optimizer(request):
        return None
    plan = _empty_plan(request)
    plan.translator.assumed_tree_reduction = groups
    _Planner(plan).run()
    return plan if root._name in plan.fragments and plan.is_client_query() else None


def are_independent_writes(requests: Iterable[PlanRequest]) -> bool:
    """True if the engine runs each `to_parquet`, they share no costly step, and none writes where another reads."""
    seen, folders, paths = set[str](), list[str](), list[str]()
    for request in requests:
        plan = make_plan(request)
        names = plan.write.statement.names if isinstance(plan.write, WritePlan) else plan.translator.tables
        tables = [table for name, table in plan.translator.tables.items() if name in names]
        costly = {expr._name for expr in walk(request.roots) if operation_of(expr) in HEAVY_OPERATIONS}
        if not plan.write or not seen.isdisjoint(costly) or not all(isinstance(it, FileTable) for it in tables):
            return False
        seen |= costly
        folders.append(os.path.join(os.path.realpath(plan.write.target.folder), ""))
        paths += {os.path.dirname(path) for it in tables if isinstance(it, FileTable) for path in it.paths}
    return not any(os.path.join(os.path.realpath(path), "").startswith(tuple(folders)) for path in paths)


def _empty_plan(request: PlanRequest) -> Plan:
    changes = request.upstream_changes
    return Plan(request, Translator(request.roots, request.is_optimized, changes, request.inspector, request.findings))


def _optimize(request: PlanRequest) -> PlanRequest:
    return replace(request, roots=optimize_logical(request.roots, request.is_result), is_optimized=True)


def _plan_write(plan: Plan) -> Plan:
    (root,) = plan.roots
    write_target(plan.translator, root)
    origin = plan.translator(root.frame).origin
    is_join = any(expr._name == origin and operation_of(expr) == "Merge" for expr in walk([root]))
    if not is_join:
        write = plan_write(plan.translator, root)
        plan.request.costs.check_write(write, plan.translator)
        return replace(plan, write=write)
    if origin in plan.translator.broadcast_joins:
        plan.request.costs.check_broadcast_write(root)
    # The fragments must not inherit the inputs that this plan leaves to Python.
    plan = _empty_plan(plan.request if plan.request.is_optimized else _optimize(plan.request))
    translate, (optimized,) = plan.translator, plan.roots

    def plan_join() -> JoinWritePlan:
        if translate(optimized.frame).origin not in translate.broadcast_joins:
            return plan_join_write(translate, optimized)
        plan.request.costs.check_broadcast_write(root)
        return plan_broadcast_write(translate, optimized)

    plan.write = translate.with_fallbacks(plan_join)
    require(plan.request.may_wait or plan.is_repeatable(), _USER_FUNCTIONS)
    return plan


def _find_fragments(plan: Plan) -> Plan:
    """Dask's optimizer is slower than many queries, so it runs only if it affects the result. Unless that is plain from
    the expressions, they are first planned as they are."""
    request = plan.request
    if request.is_optimized or not _shows_optimizer(request):
        _Planner(plan).run()
        if request.is_optimized or not _needs_optimizer(plan):
            return plan
    return _Planner(_empty_plan(_optimize(request))).run()


def _shows_optimizer(request: PlanRequest) -> bool:
    """True if the engine may be worth using, and a result has labels that restart in partitions of Dask's choice."""
    if not (request.is_result and any(map(has_labels_of_partitions, request.roots))):
        return False
    try:
        request.costs.check_plan(request.roots)
    except (Decline, RecursionError):
        return False
    return True


def _needs_optimizer(plan: Plan) -> bool:
    """True if an operation depends on the optimizer's decisions, or if both Python tasks and the engine read
    sources."""
    tables = [table for table in plan.translator.tables.values() if isinstance(table, PythonTable)]
    if NEEDS_OPTIMIZER.reason in (*plan.reasons.values(), *(table.reason for table in tables)):
        return True
    remainder = (expr for expr in walk(plan.roots, plan.fragments) if expr._name not in plan.fragments)
    has_sources = any(is_frame_expr(expr) and not expr.dependencies() for expr in remainder)
    return any(has_sources or fragment.python_tables for fragment in plan.fragments.values())


class _Planner:
    def __init__(self, plan: Plan) -> None:
        self._plan, self._request = plan, plan.request
        self._rejected: dict[str, Reason] = {}

    def run(self) -> Plan:
        plan = self._plan
        try:
            self._request.costs.check_plan(plan.roots)
            for _ in range(_ROUNDS_MAX):
                self._choose_fragments()
                if not (
                    self._reject_duplicated_work() or self._reject_sample_changes() or self._reject_shuffle_changes()
                ):
                    self._request.costs.check_scans(plan.fragments.values(), plan.translator)
                    return plan
            raise Decline("too many steps that Python and the engine would share")
        except (Decline, RecursionError) as decline:
            plan.fragments, plan.reasons = {}, {root._name: _reason_of(decline) for root in plan.roots}
            return plan

    def _choose_fragments(self) -> None:
        plan = self._plan
        plan.fragments, plan.reasons = {}, {}
        roots, read_by_python = {root._name for root in plan.roots}, set[str]()
        for expr in reversed(list(walk(plan.roots))):
            if expr._name not in roots and expr._name not in read_by_python:
                continue
            try:
                is_result = self._request.is_result and expr._name not in read_by_python
                plan.fragments[expr._name] = self._fragment(expr, is_result)
            except Decline as decline:
                plan.reasons[expr._name] = decline.reason
                if decline.reason.code is Code.NEEDS_OPTIMIZER and not self._request.is_optimized:
                    return
                read_by_python.update(item._name for item in expr.dependencies())

    def _fragment(self, expr: Expr, is_result: bool) -> Fragment:
        require(expr._name not in self._rejected, self._rejected.get(expr._name, ""))
        require(is_frame_expr(expr), no_rule(operation_of(expr)))
        self._request.costs.check_result_width(expr)
        translate = self._plan.translator
        fragment = translate.with_fallbacks(lambda: make_fragment(translate, expr, is_result))
        self._request.costs.check(fragment, translate)
        self._check_steps(fragment)
        if not all(map(_is_repeatable, walk(table.expr for table in fragment.python_tables.values()))):
            require(self._request.may_wait, _USER_FUNCTIONS)
            require(
                fragment.names.isdisjoint(translate.unmatched_checks), "integers after an outer join of Python's rows"
            )
        return fragment

    def _check_steps(self, fragment: Fragment) -> None:
        steps = self._plan.translator.python_steps
        if not self._request.is_optimized and any(step.needs_layout for step in steps.steps_for(fragment.names)):
            raise Decline(NEEDS_OPTIMIZER)
        fragments = [fragment, *self._plan.fragments.values()]
        names = {name for item in fragments for name in item.names}
        if calls := steps.steps_for(names, Evaluation.USER_FUNCTION):
            require(self._request.may_wait, _USER_FUNCTIONS)
            # If a check failed, the functions would run again.
            require(names.isdisjoint(self._plan.translator.unmatched_checks), "integers that may be missing")
            sources = {expr._name for expr in walk(it.expr for item in fragments for it in item.python_tables.values())}
            runs_once = len({step.key for step in calls}) == len(calls) and sources.isdisjoint(
                it.expr._name for it in calls
            )
            require(runs_once, Reason("Python computes the same input", Code.SHARED_INPUT))

    def _reject_duplicated_work(self) -> bool:
        """Rejects fragments that share an input with Python tasks. That input would run twice, possibly with different
        results."""
        plan = self._plan
        # Dask's optimizer drops the `astype` of a mask that only one filter uses, so its filters must stay together.
        masks = (expr.predicate for expr in walk(plan.roots) if operation_of(expr) == "Filter")
        cast_masks = {mask._name for mask in masks if operation_of(mask) == "AsType"}
        conflicts = [
            name
            for name, fragment in plan.fragments.items()
            for expr in walk([fragment.expr])
            if expr._name in plan.reasons and (expr._name in cast_masks or not _is_repeatable(expr))
        ]
        self._rejected.update(dict.fromkeys(conflicts, Reason("Python computes the same input", Code.SHARED_INPUT)))
        return bool(conflicts)

    def _reject_sample_changes(self) -> bool:
        """Rejects fragments that would change the sample from which Dask chooses a sort's divisions.

        To sample one column, Dask fuses the input files differently, which it cannot do for files that a fragment
        reads. If the sample's seed is not fixed, any fragment below a sort changes the sample.
        """
        plan = self._plan
        sorts = [expr for expr in walk(plan.roots, plan.fragments) if expr._name in plan.reasons and is_sampled(expr)]
        reads = pin_reads(walk(sorts)) if self._request.is_optimized else {}
        conflicts = [
            name for name, it in plan.fragments.items() if any(item._name in reads for item in walk([it.expr]))
        ]
        reason = DEPENDS_ON_SAMPLE.reason
        input_fragments = [expr._name for expr in walk(sorts, plan.fragments) if expr._name in plan.fragments]
        if input_fragments and (change := plan.translator.find_change("seeded sample")):
            conflicts, reason = input_fragments, change
        self._rejected.update(dict.fromkeys(conflicts, reason))
        plan.translator.lacks_layout |= bool(conflicts)
        return bool(conflicts)

    def _reject_shuffle_changes(self) -> bool:
        """Rejects fragments that would change whether Dask shuffles the groups of an `agg`."""
        plan = self._plan
        remainder = (expr for expr in walk(plan.roots, plan.fragments) if plan.fragments and expr._name in plan.reasons)
        conflicts = [
            step._name for expr in remainder for step in uncertain_shuffles(expr) if step._name in plan.fragments
        ]
        self._rejected.update(dict.fromkeys(conflicts, SHUFFLES_AGAIN.reason))
        plan.translator.lacks_layout |= bool(conflicts)
        return bool(conflicts)


def _reason_of(error: Decline | RecursionError) -> Reason:
    return error.reason if isinstance(error, Decline) else Reason(str(error))


def _is_repeatable(expr: Expr) -> bool:
    operation = operation_of(expr)
    if operation == "_DelayedExpr":
        return all(hasattr(node, "value") for node in expr.obj.dask.values())
    if operation == "FromGraph":
        return bool(persisted_futures(expr))
    return operation in _REPEATABLE
