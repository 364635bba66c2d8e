"""A plan, whose nodes are the queries, the write and the Python steps of a computation."""

from __future__ import annotations

import functools
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from starling._core.journal_hooks import PlanVersion, has_plan
from starling._frames.convert import Field
from starling._frames.decline import Reason
from starling._frames.expressions import Expr, operation_of, optimize_logical, pin_reads, substitute, walk
from starling._frames.plan.costs import HEAVY_OPERATIONS, CostModel
from starling._frames.plan.fragment import Fragment
from starling._frames.read_fusion import keep_apart
from starling._frames.tasks.file_inspection import FileInspector
from starling._frames.translate.python_steps import Findings, PythonStep
from starling._frames.translate.rules.persisted import persisted_futures
from starling._frames.translate.rules.python_calls import MAY_CALL_USERS
from starling._frames.translate.translator import RULES, PythonTable, Translator
from starling._frames.write.join_writing import JoinWritePlan
from starling._frames.write.writing import WritePlan

_REPEATABLE: Final = {*RULES, "FromPandas"} - HEAVY_OPERATIONS - {"FromMapProjectable", *MAY_CALL_USERS}
"""Cheap operations without side effects."""


@dataclass
class HeldPartitions:
    """What the user's functions have returned for the plans of one request. `run/held_partitions.py` fills it."""

    tables: dict[str, Expr] = field(default_factory=dict)
    """By the name of each Python table's expression, one that reads the futures of its partitions."""
    remainder: list[Expr] = field(default_factory=list)
    """The roots with those replacements, which tasks compute if they take over. Empty while nothing is held."""

    def release(self) -> None:
        self.tables, self.remainder = {}, []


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
    held: HeldPartitions | None = None
    """Set if tasks may take over from a plan that calls functions of the user."""
    is_optimistic: bool = False
    """True if new self-checks, and perhaps Dask's optimizer, may run beside a query whose result can be discarded."""
    is_optimized: bool = False
    """True if the roots have been through Dask's logical optimizer."""
    unoptimized_roots: list[Expr] | None = None
    upstream_changes: set[str] = field(default_factory=set)
    """Filled during planning: the changes in Dask or pandas that forced operations to fall back to Python tasks."""
    inspector: FileInspector = field(default_factory=FileInspector)
    findings: Findings = field(default_factory=Findings)

    @functools.cached_property
    def optimized(self) -> PlanRequest:
        """The same request after Dask's logical optimizer."""
        roots = optimize_logical(self.roots, self.is_result)
        return replace(self, roots=roots, is_optimized=True, unoptimized_roots=self.roots)


class TaskNode(NamedTuple):
    """A step that stays in Python."""

    expr: Expr
    reason: Reason


@dataclass
class Plan:
    """The inputs of a task node are nodes too. Those of a query or a write are part of it, down to its tables."""

    request: PlanRequest
    translator: Translator
    nodes: dict[str, Fragment | WritePlan | JoinWritePlan | TaskNode] = field(default_factory=dict)
    """By the names of their expressions, from the roots toward the sources. A write is the only node of its plan, and a
    plan that is declined as a whole has only those of its roots."""
    postponed_checks: list[str] = field(default_factory=list)
    """The self-checks that must pass before a result of the engine is used."""

    @classmethod
    def empty(cls, request: PlanRequest) -> Plan:
        changes = request.upstream_changes
        return cls(
            request, Translator(request.roots, request.is_optimized, changes, request.inspector, request.findings)
        )

    @property
    def roots(self) -> list[Expr]:
        return self.request.roots

    @property
    def original_roots(self) -> list[Expr]:
        """The roots as the program has written them."""
        return self.request.unoptimized_roots or self.roots

    @property
    def fragments(self) -> dict[str, Fragment]:
        return {name: node for name, node in self.nodes.items() if isinstance(node, Fragment)}

    @property
    def task_nodes(self) -> list[TaskNode]:
        """In an order in which they can run."""
        return [node for node in reversed(self.nodes.values()) if isinstance(node, TaskNode)]

    @property
    def write(self) -> WritePlan | JoinWritePlan | None:
        return next((node for node in self.nodes.values() if isinstance(node, (WritePlan, JoinWritePlan))), None)

    @property
    def uses_engine(self) -> bool:
        return len(self.task_nodes) < len(self.nodes)

    @property
    def python_tables(self) -> dict[str, PythonTable]:
        if isinstance(write := self.write, JoinWritePlan):
            return {name: table for name, table in write.tables.items() if isinstance(table, PythonTable)}
        return {name: table for fragment in self.fragments.values() for name, table in fragment.python_tables.items()}

    @property
    def python_steps(self) -> list[PythonStep]:
        """The steps that pandas computes within the queries."""
        names = {name for fragment in self.fragments.values() for name in fragment.names}
        return self.translator.python_steps.steps_for(names)

    def is_repeatable(self) -> bool:
        """True if the engine's part takes no rows from the user's functions."""
        return all(map(is_repeatable, walk(table.expr for table in self.python_tables.values())))

    def is_client_query(self) -> bool:
        """True for one query without side effects, whose result the client can discard."""
        goes_to_client = [fragment.goes_to_client for fragment in self.fragments.values()]
        return goes_to_client == [True] and not (self.python_tables or self.python_steps)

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
        roots = substitute([table.expr for table in tables.values()], pinned | self._unfused_reads())
        return fields, PlanRequest(
            roots,
            self.request.costs,
            held=None if self.request.held is None else HeldPartitions(),
            is_optimized=True,
            upstream_changes=self.request.upstream_changes,
            inspector=self.request.inspector,
        )

    def remainder(self, results: dict[str, Expr]) -> list[Expr]:
        """The task nodes as Dask's expressions: the roots, with each fragment replaced by its result."""
        # Unless the optimizer has run, it has yet to choose how files are fused.
        shared = walk(fragment.expr for fragment in self.fragments.values()) if self.request.is_optimized else ()
        return substitute(self.roots, pin_reads(shared) | self._unfused_reads() | results)

    def _unfused_reads(self) -> dict[str, Expr]:
        return keep_apart(walk(self.roots)) if self.request.is_optimized and has_plan(PlanVersion.V1) else {}


def is_repeatable(expr: Expr) -> bool:
    """True if this step, without its inputs, may run twice."""
    operation = operation_of(expr)
    if operation == "_DelayedExpr":
        return all(hasattr(node, "value") for node in expr.obj.dask.values())
    if operation == "FromGraph":
        return bool(persisted_futures(expr))
    return operation in _REPEATABLE
