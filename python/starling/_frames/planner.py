"""The planner: splits expressions into maximal SQL fragments and a remainder for Python tasks. It executes nothing."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field, replace
from typing import Final

from starling._frames.convert import Field
from starling._frames.costs import HEAVY, CostModel, persisted_futures
from starling._frames.decline import Decline, require
from starling._frames.expressions import (
    Expr,
    is_frame_expr,
    is_sampled,
    operation_of,
    pin_reads,
    substitute,
    tune,
    walk,
)
from starling._frames.fragment import Fragment, make_fragment
from starling._frames.translator import RULES, SAMPLED, UNTUNED, PythonTable, Translator
from starling._frames.writing import WritePlan, plan_write

_ROUNDS_MAX: Final = 32
"""Each round moves the cuts that conflict. After this many, Python runs everything."""
_REPEATABLE: Final = {*RULES, "FromPandas"} - HEAVY - {"FromMapProjectable"}
"""Cheap operations without side effects."""


@dataclass(frozen=True)
class PlanRequest:
    """The expressions to compute, and how the caller consumes them."""

    roots: list[Expr]
    costs: CostModel
    is_result: bool = False
    """True if the program gets the values of the roots, and not their partitions."""
    is_persisted: bool = False
    may_wait: bool = True
    """False if the caller expects futures, and so must not wait for the program's functions."""
    is_tuned: bool = False
    """True if the roots have been through Dask's logical optimizer."""
    changes: set[str] = field(default_factory=set)
    """Filled by planning: the changes in Dask or pandas that have kept steps off the engine."""


@dataclass
class Plan:
    request: PlanRequest
    translator: Translator
    fragments: dict[str, Fragment] = field(default_factory=dict)
    reasons: dict[str, str] = field(default_factory=dict)
    """Why Python runs an expression, by its name."""
    write: WritePlan | None = None
    """In place of fragments, if the engine writes the files of the only root."""
    lacks_layout: bool = False
    """True if a step was left to Python because the engine could not reproduce its order or partitions."""

    @property
    def roots(self) -> list[Expr]:
        return self.request.roots

    def python_sources(self, names: set[str]) -> tuple[dict[str, list[Field]], PlanRequest]:
        """The fields of each of Python's tables among these names, and the request that computes the tables."""
        tables = {name: table for fragment in self.fragments.values() for name, table in fragment.python_tables.items()}
        # A table needs a column, also to be counted.
        fields = {name: [it for it in of.fields if it.name in names] or of.fields[-1:] for name, of in tables.items()}
        sources = {table.expr._name for table in tables.values()}
        pinned = pin_reads(it for it in walk(self.roots, sources) if it._name not in sources)
        roots = substitute([table.expr for table in tables.values()], pinned)
        return fields, PlanRequest(roots, self.request.costs, is_tuned=True, changes=self.request.changes)

    def rest(self, results: dict[str, Expr]) -> list[Expr]:
        """The roots, with these results in place of the fragments."""
        return substitute(self.roots, pin_reads(walk(fragment.expr for fragment in self.fragments.values())) | results)


def make_plan(request: PlanRequest, fully_matched: Collection[str] = ()) -> Plan:
    """`fully_matched` is as for :class:`Translator`."""
    plan = Plan(request, Translator(request.roots, request.is_tuned, request.changes, fully_matched))
    if not (request.is_result and len(plan.roots) == 1 and operation_of(plan.roots[0]) == "ToParquet"):
        return _find_fragments(plan)
    try:
        request.costs.check_size(plan.roots)
        plan.write = plan_write(plan.translator, plan.roots[0])
    except (Decline, RecursionError) as decline:
        plan = _find_fragments(plan)
        plan.reasons[plan.roots[0]._name] = str(decline)
    return plan


def _find_fragments(plan: Plan) -> Plan:
    """Dask's optimizer takes longer than many queries, so it runs only if its decisions affect the result."""
    request = _Planner(plan).run().request
    if request.is_tuned or not _needs_tuning(plan):
        return plan
    request = replace(request, roots=tune(request.roots, request.is_result), is_tuned=True)
    translator = Translator(request.roots, True, request.changes, plan.translator.fully_matched)
    return _Planner(Plan(request, translator)).run()


def _needs_tuning(plan: Plan) -> bool:
    """True if a step depends on the optimizer's decisions, or if Python reads sources beside the engine."""
    tables = [table for table in plan.translator.tables.values() if isinstance(table, PythonTable)]
    if UNTUNED.reason in (*plan.reasons.values(), *(table.reason for table in tables)):
        return True
    rest = (expr for expr in walk(plan.roots, plan.fragments) if expr._name not in plan.fragments)
    has_sources = any(is_frame_expr(expr) and not expr.dependencies() for expr in rest)
    return any(has_sources or fragment.python_tables for fragment in plan.fragments.values())


class _Planner:
    def __init__(self, plan: Plan) -> None:
        self._plan, self._request = plan, plan.request
        self._forbidden: dict[str, str] = {}

    def run(self) -> Plan:
        plan = self._plan
        try:
            self._request.costs.check_inputs(plan.roots)
            for _ in range(_ROUNDS_MAX):
                self._cut()
                if not (self._forbid_repeated_work() or self._forbid_other_samples()):
                    self._request.costs.check_scans(plan.fragments.values(), plan.translator)
                    return plan
            raise Decline("too many steps that Python and the engine would share")
        except (Decline, RecursionError) as decline:
            plan.fragments, plan.reasons = {}, {root._name: str(decline) for root in plan.roots}
            return plan

    def _cut(self) -> None:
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
                plan.reasons[expr._name] = str(decline)
                read_by_python.update(each._name for each in expr.dependencies())

    def _fragment(self, expr: Expr, is_result: bool) -> Fragment:
        require(expr._name not in self._forbidden, self._forbidden.get(expr._name, ""))
        require(is_frame_expr(expr), operation_of(expr))
        translate = self._plan.translator
        while True:
            try:
                fragment = make_fragment(translate, expr, is_result)
                break
            except Decline as decline:
                self._plan.lacks_layout |= decline.hole.is_layout
                if not translate.try_remedy(decline.hole):
                    raise
        self._request.costs.check(fragment, translate)
        if not all(map(_is_repeatable, walk(table.expr for table in fragment.python_tables.values()))):
            require(self._request.may_wait, "the call would wait for Python's tasks")
            require(
                fragment.names.isdisjoint(translate.unmatched_checks), "integers after an outer join of Python's rows"
            )
        return fragment

    def _forbid_repeated_work(self) -> bool:
        """A fragment runs before Python's rest, so what both need would run twice, perhaps with other results."""
        plan = self._plan
        conflicts = [
            name
            for name, fragment in plan.fragments.items()
            if any(expr._name in plan.reasons and not _is_repeatable(expr) for expr in walk([fragment.expr]))
        ]
        self._forbidden.update(dict.fromkeys(conflicts, "Python computes the same input"))
        return bool(conflicts)

    def _forbid_other_samples(self) -> bool:
        """To sample one column for a sort, Dask fuses files anew. It could not do so for those of a fragment.

        Without the fixed seed, every fragment below a sort would change its sample.
        """
        plan = self._plan
        sorts = [expr for expr in walk(plan.roots, plan.fragments) if expr._name in plan.reasons and is_sampled(expr)]
        reads = pin_reads(walk(sorts)) if self._request.is_tuned else {}
        conflicts = [
            name for name, it in plan.fragments.items() if any(each._name in reads for each in walk([it.expr]))
        ]
        reason = SAMPLED.reason
        below = [expr._name for expr in walk(sorts, plan.fragments) if expr._name in plan.fragments]
        if below and (change := plan.translator.find_change("seeded sample")):
            conflicts, reason = below, change
        self._forbidden.update(dict.fromkeys(conflicts, reason))
        plan.lacks_layout |= bool(conflicts)
        return bool(conflicts)


def _is_repeatable(expr: Expr) -> bool:
    operation = operation_of(expr)
    if operation == "_DelayedExpr":
        return all(hasattr(node, "value") for node in expr.obj.dask.values())
    if operation == "FromGraph":
        futures = persisted_futures(expr)
        return bool(futures) and all(future.done() for future in futures)
    return operation in _REPEATABLE
