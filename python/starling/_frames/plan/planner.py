"""The planner: splits expressions into maximal SQL fragments and nodes for Python tasks. It executes nothing."""

from __future__ import annotations

import contextlib
from typing import Final

from starling._dask_compat.expressions import Elemwise
from starling._frames.checks.self_checks import postponing
from starling._frames.decline import Code, Decline, Reason, no_rule, require
from starling._frames.expressions import Expr, is_frame_expr, is_sampled, operation_of, partition_bound, pin_reads, walk
from starling._frames.plan.fragment import Fragment, make_fragment
from starling._frames.plan.nodes import Plan, PlanRequest, TaskNode, is_repeatable
from starling._frames.plan.outcomes import PlanOutdated, ReplanReason
from starling._frames.translate.group_layout import (
    SHUFFLES_AGAIN,
    has_labels_of_partitions,
    likely_tree_reduction,
    uncertain_shuffles,
)
from starling._frames.translate.translator import DEPENDS_ON_SAMPLE, NEEDS_OPTIMIZER, PythonTable, Translator
from starling._frames.write.broadcast_writing import plan_broadcast_write
from starling._frames.write.join_writing import JoinWritePlan, plan_join_write
from starling._frames.write.writing import WritePlan, plan_write, write_target

_ROUNDS_MAX: Final = 32
"""The limit on planning rounds, each of which rejects conflicting fragments. Beyond it, Python tasks run everything."""
_USER_FUNCTIONS: Final = Reason("futures of rows that come from the program's functions", Code.FUTURES_OF_FUNCTIONS)


def choose_nodes(plan: Plan) -> None:
    """Fills an empty plan. Raises `PlanOutdated` if the expressions must be optimized or translated anew."""
    request, findings = plan.request, plan.request.findings
    is_write = request.is_result and [operation_of(root) for root in plan.roots] == ["ToParquet"]
    with postponing(plan.postponed_checks) if request.is_optimistic else contextlib.nullcontext():
        if is_write and findings.declined_write is None:
            _choose_write(plan, plan.roots[0])
        if not plan.nodes:
            _choose_fragments(plan)
    if is_write and findings.declined_write is not None:
        plan.nodes[plan.roots[0]._name] = TaskNode(plan.roots[0], findings.declined_write)


def _choose_write(plan: Plan, root: Expr) -> None:
    translate = plan.translator
    try:
        plan.nodes[root._name] = _plan_write(plan, root)
        require(plan.request.may_wait or plan.is_repeatable(), _USER_FUNCTIONS)
    except (Decline, RecursionError) as decline:
        plan.request.findings.declined_write = _reason_of(decline)
        plan.nodes, translate.lacks_layout = {}, False
        # The fragments must not inherit the inputs that the write has left to Python.
        if translate.has_python_inputs():
            raise PlanOutdated(ReplanReason.WRITE_DECLINED) from None


def _plan_write(plan: Plan, root: Expr) -> WritePlan | JoinWritePlan:
    """A join is written from optimized expressions, and anything else from the original ones."""
    translate, costs, (original,) = plan.translator, plan.request.costs, plan.original_roots

    def plan_join() -> JoinWritePlan:
        if translate(root.frame).origin not in translate.broadcast_joins:
            return plan_join_write(translate, root)
        costs.check_broadcast_write(original)
        return plan_broadcast_write(translate, root)

    if plan.request.is_optimized:
        return translate.with_fallbacks(plan_join)
    costs.check_size([root])
    write_target(translate, root)
    if (join := _join_before(translate, root.frame)) is None:
        costs.check_write(write := plan_write(translate, root), translate)
        return write
    if join.how in ("inner", "left") and partition_bound(join.right) == 1:
        # The usual broadcast is declined without the optimizer.
        costs.check_broadcast_write(root)
    raise PlanOutdated(ReplanReason.NEEDS_OPTIMIZER)


def _join_before(translate: Translator, expr: Expr) -> Expr | None:
    """The join that the expression's rows come from. Only row-wise steps are skipped without a translation."""
    step = expr
    while (isinstance(step, Elemwise) or operation_of(step) == "Filter") and step.dependencies():
        step = step.dependencies()[0]
    origin = step._name if operation_of(step) == "Merge" else translate(expr).origin
    return next((it for it in walk([expr]) if it._name == origin and operation_of(it) == "Merge"), None)


def _choose_fragments(plan: Plan) -> None:
    """Dask's optimizer is slower than many queries, so it runs only if it affects the result. Unless that is plain from
    the expressions, they are first planned as they are."""
    request = plan.request
    if request.is_optimized or not _shows_optimizer(request):
        _Planner(plan).run()
        is_complete = request.is_optimized or not _needs_optimizer(plan)
    else:
        is_complete = request.is_optimistic and _plan_ahead_of_optimizer(plan)
    if not is_complete:
        raise PlanOutdated(ReplanReason.NEEDS_OPTIMIZER)


def _plan_ahead_of_optimizer(plan: Plan) -> bool:
    """Plans a result whose labels are all that the optimizer would decide, if its choice is predictable."""
    root, *others = plan.roots
    if others or (groups := likely_tree_reduction(root)) is None:
        return False
    plan.translator.assumed_tree_reduction = groups
    _Planner(plan).run()
    return root._name in plan.fragments and plan.is_client_query()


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
    tables, tasks = [it for it in plan.translator.tables.values() if isinstance(it, PythonTable)], plan.task_nodes
    if NEEDS_OPTIMIZER.reason in (*(node.reason for node in tasks), *(table.reason for table in tables)):
        return True
    has_sources = any(is_frame_expr(node.expr) and not node.expr.dependencies() for node in tasks)
    return any(has_sources or fragment.python_tables for fragment in plan.fragments.values())


class _Planner:
    def __init__(self, plan: Plan) -> None:
        self._plan, self._request = plan, plan.request
        self._rejected: dict[str, Reason] = {}

    def run(self) -> None:
        plan = self._plan
        try:
            self._request.costs.check_plan(plan.roots)
            for _ in range(_ROUNDS_MAX):
                self._choose_fragments()
                if not (
                    self._reject_duplicated_work() or self._reject_sample_changes() or self._reject_shuffle_changes()
                ):
                    self._request.costs.check_scans(plan.fragments.values(), plan.translator)
                    return
            raise Decline("too many steps that Python and the engine would share")
        except (Decline, RecursionError) as decline:
            names = {root._name for root in plan.roots}
            roots = [expr for expr in walk(plan.roots) if expr._name in names]
            plan.nodes = {root._name: TaskNode(root, _reason_of(decline)) for root in reversed(roots)}

    def _choose_fragments(self) -> None:
        plan = self._plan
        plan.nodes = {}
        roots, read_by_python = {root._name for root in plan.roots}, set[str]()
        for expr in reversed(list(walk(plan.roots))):
            if expr._name not in roots and expr._name not in read_by_python:
                continue
            try:
                is_result = self._request.is_result and expr._name not in read_by_python
                plan.nodes[expr._name] = self._fragment(expr, is_result)
            except Decline as decline:
                plan.nodes[expr._name] = TaskNode(expr, decline.reason)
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
        if not all(map(is_repeatable, walk(table.expr for table in fragment.python_tables.values()))):
            require(self._request.may_wait, _USER_FUNCTIONS)
            require(
                fragment.names.isdisjoint(translate.unmatched_checks), "integers after an outer join of Python's rows"
            )
        return fragment

    def _check_steps(self, fragment: Fragment) -> None:
        steps = self._plan.translator.python_steps
        if not self._request.is_optimized and any(step.needs_layout for step in steps.steps_for(fragment.names)):
            raise Decline(NEEDS_OPTIMIZER)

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
            if isinstance(plan.nodes.get(expr._name), TaskNode)
            and (expr._name in cast_masks or not is_repeatable(expr))
        ]
        self._rejected.update(dict.fromkeys(conflicts, Reason("Python computes the same input", Code.SHARED_INPUT)))
        return bool(conflicts)

    def _reject_sample_changes(self) -> bool:
        """Rejects fragments that would change the sample from which Dask chooses a sort's divisions.

        To sample one column, Dask fuses the input files differently, which it cannot do for files that a fragment
        reads. If the sample's seed is not fixed, any fragment below a sort changes the sample.
        """
        plan, fragments = self._plan, self._plan.fragments
        sorts = [node.expr for node in plan.task_nodes if is_sampled(node.expr)]
        reads = pin_reads(walk(sorts)) if self._request.is_optimized else {}
        conflicts = [name for name, it in fragments.items() if any(item._name in reads for item in walk([it.expr]))]
        reason = DEPENDS_ON_SAMPLE.reason
        input_fragments = [expr._name for expr in walk(sorts, fragments) if expr._name in fragments]
        if input_fragments and (change := plan.translator.find_change("seeded sample")):
            conflicts, reason = input_fragments, change
        self._rejected.update(dict.fromkeys(conflicts, reason))
        plan.translator.lacks_layout |= bool(conflicts)
        return bool(conflicts)

    def _reject_shuffle_changes(self) -> bool:
        """Rejects fragments that would change whether Dask shuffles the groups of an `agg`."""
        plan, fragments = self._plan, self._plan.fragments
        steps = (step for node in plan.task_nodes if fragments for step in uncertain_shuffles(node.expr))
        conflicts = [step._name for step in steps if step._name in fragments]
        self._rejected.update(dict.fromkeys(conflicts, SHUFFLES_AGAIN.reason))
        plan.translator.lacks_layout |= bool(conflicts)
        return bool(conflicts)


def _reason_of(error: Decline | RecursionError) -> Reason:
    return error.reason if isinstance(error, Decline) else Reason(str(error))
