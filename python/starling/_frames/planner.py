"""Cuts expressions into the largest pieces that the engine can run, and the rest for Python. Nothing runs here."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Final

from dask.dataframe.dask_expr._expr import Projection

from starling._frames.convert import Field
from starling._frames.costs import HEAVY, Costs, persisted_futures
from starling._frames.decline import Decline, require
from starling._frames.exposure import Exposure, exposure_of_inputs
from starling._frames.expressions import Expr, is_frame_expr, ndim_of, operation_of, simplify, walk
from starling._frames.piece import Delivery, Piece, make_piece
from starling._frames.translator import RULES, Translator
from starling._frames.writing import Write, plan_write

_ROUNDS_MAX: Final = 32
"""Each round moves the cuts that conflict. After this many, Python runs everything."""
_REPEATABLE: Final = {*RULES, "FromPandas"} - HEAVY - {"FromMapProjectable"}
"""Cheap operations without side effects."""


@dataclass(frozen=True)
class Request:
    """What is to be computed, and for whom."""

    roots: list[Expr]
    exposure: Exposure
    costs: Costs
    is_result: bool = False
    """True if the program gets the values of the roots, and not their partitions."""
    is_persisted: bool = False
    may_wait: bool = True
    """False if the caller expects futures, and so must not wait for the program's functions."""


@dataclass
class Plan:
    request: Request
    translator: Translator
    roots: list[Expr]
    pieces: dict[str, Piece] = field(default_factory=dict)
    reasons: dict[str, str] = field(default_factory=dict)
    """Why Python runs an expression, by its name."""
    write: Write | None = None
    """In place of pieces, if the engine writes the files of the only root."""

    def python_sources(self, names: set[str]) -> tuple[dict[str, list[Field]], Request]:
        """The fields of each of Python's tables among these names, and the request that computes the tables."""
        tables = {name: table for piece in self.pieces.values() for name, table in piece.python_tables.items()}
        fields = {name: [it for it in table.fields if it.name in names] for name, table in tables.items()}
        roots = []
        for name, table in tables.items():
            labels = [it.key for it in fields[name] if it.source == "column"]
            is_narrower = table.expr.ndim == 2 and 0 < len(labels) < len(table.expr._meta.columns)
            roots.append(Projection(table.expr, labels) if is_narrower else table.expr)
        sees_order = any(it.source == "position" for each in fields.values() for it in each)
        request = Request(roots, Exposure.ROWS if sees_order else Exposure.HIDDEN, self.request.costs)
        # A table needs a column, also to be counted.
        return {name: each or tables[name].fields[-1:] for name, each in fields.items()}, request


def make_plan(request: Request, without_gaps: Collection[str] = ()) -> Plan:
    """`without_gaps` is as for :class:`Translator`."""
    plan, roots = Plan(request, Translator(without_gaps), request.roots), request.roots
    if not (request.is_result and len(roots) == 1 and operation_of(roots[0]) == "ToParquet"):
        return _find_pieces(plan)
    try:
        request.costs.check_size(roots)
        plan.write = plan_write(plan.translator, roots[0])
    except (Decline, RecursionError) as decline:
        plan = _find_pieces(plan)
        plan.reasons[plan.roots[0]._name] = str(decline)
    return plan


def _find_pieces(plan: Plan) -> Plan:
    request = plan.request
    _Planner(plan).run()
    hands_rows_over = any(piece.delivery is Delivery.HASHED for piece in plan.pieces.values())
    if hands_rows_over and not request.is_persisted:
        # Dask's optimizer knows which columns Python needs. It is too slow to run for every plan.
        return _Planner(Plan(request, plan.translator, simplify(request.roots))).run()
    return plan


class _Planner:
    def __init__(self, plan: Plan) -> None:
        self._plan, self._request = plan, plan.request
        self._forbidden: dict[str, str] = {}
        self._shared_origins: set[str] = set()
        """Python reads several columns of these rows, so a piece may end only where they are made."""

    def run(self) -> Plan:
        plan = self._plan
        try:
            self._request.costs.check_inputs(plan.roots)
            for _ in range(_ROUNDS_MAX):
                self._cut()
                if not (plan.pieces and (self._forbid_pairing() or self._forbid_repeated_work())):
                    self._request.costs.check_scans(plan.pieces.values(), plan.translator)
                    return plan
            raise Decline("too many steps that Python and the engine would share")
        except (Decline, RecursionError) as decline:
            plan.pieces, plan.reasons = {}, {root._name: str(decline) for root in plan.roots}
            return plan

    def _cut(self) -> None:
        plan = self._plan
        plan.pieces, plan.reasons = {}, {}
        exposures = {root._name: self._request.exposure for root in plan.roots}
        read_by_python: set[str] = set()
        for expr in reversed(list(walk(plan.roots))):
            if (exposure := exposures.get(expr._name)) is None:
                continue
            try:
                is_result = self._request.is_result and expr._name not in read_by_python
                plan.pieces[expr._name] = self._piece(expr, exposure, is_result)
            except Decline as decline:
                plan.reasons[expr._name] = str(decline)
                below = exposure_of_inputs(expr, exposure)
                for name in (each._name for each in expr.dependencies()):
                    read_by_python.add(name)
                    exposures[name] = max(below, exposures.get(name, below))

    def _piece(self, expr: Expr, exposure: Exposure, is_result: bool) -> Piece:
        require(expr._name not in self._forbidden, self._forbidden.get(expr._name, ""))
        require(is_frame_expr(expr), operation_of(expr))
        translate = self._plan.translator
        while True:
            try:
                piece = make_piece(translate, expr, exposure, is_result)
                break
            except Decline as decline:
                if not translate.try_remedy(decline.hole):
                    raise
        origin = piece.frame.origin
        require(origin == expr._name or origin not in self._shared_origins, "Python pairs these rows with others")
        self._request.costs.check(piece, translate)
        if not all(map(_is_repeatable, walk(table.expr for table in piece.python_tables.values()))):
            require(self._request.may_wait, "the call would wait for Python's tasks")
            require(piece.names.isdisjoint(translate.gap_checks), "integers after an outer join of Python's rows")
        return piece

    def _forbid_pairing(self) -> bool:
        """Dask pairs partitions by number and rows by label, which fails for rows from different runs."""
        plan, conflicts = self._plan, dict[str, Piece]()
        leaves: dict[str, frozenset[str]] = {}

        def pair(inputs: set[frozenset[str]]) -> None:
            pieces = [plan.pieces.get(name) for names in inputs for name in names]
            if len(inputs - {frozenset()}) > 1 and not all(piece and piece.is_reproducible for piece in pieces):
                conflicts.update({piece.expr._name: piece for piece in pieces if piece})

        for expr in walk(plan.roots, plan.pieces):
            piece = plan.pieces.get(expr._name)
            inputs = set() if piece else {leaves[each._name] for each in expr.dependencies()}
            if _pairs_inputs(expr):
                pair(inputs)
            has_rows = not piece.is_reduction if piece else ndim_of(expr)
            leaves[expr._name] = frozenset((set().union(*inputs) or {expr._name}) if has_rows else ())
        if self._request.is_persisted:
            pair({leaves[root._name] for root in plan.roots})
        derived = {piece.frame.origin for name, piece in conflicts.items() if piece.frame.origin != name}
        self._shared_origins |= derived
        if not derived:
            self._forbidden.update(dict.fromkeys(conflicts, "Python pairs these rows with others"))
        return bool(conflicts)

    def _forbid_repeated_work(self) -> bool:
        """A piece runs before Python's rest, so what both need would run twice, perhaps with other results."""
        plan = self._plan
        conflicts = [
            name
            for name, piece in plan.pieces.items()
            if any(expr._name in plan.reasons and not _is_repeatable(expr) for expr in walk([piece.expr]))
        ]
        self._forbidden.update(dict.fromkeys(conflicts, "Python computes the same input"))
        return bool(conflicts)


def _is_repeatable(expr: Expr) -> bool:
    operation = operation_of(expr)
    if operation == "_DelayedExpr":
        return all(hasattr(node, "value") for node in expr.obj.dask.values())
    if operation == "FromGraph":
        futures = persisted_futures(expr)
        return bool(futures) and all(future.done() for future in futures)
    return operation in _REPEATABLE


def _pairs_inputs(expr: Expr) -> bool:
    operation = operation_of(expr)
    if operation == "Merge":
        return bool(expr.left_index or expr.right_index)
    return operation != "Isin" and not (operation == "Concat" and expr.axis == 0)
