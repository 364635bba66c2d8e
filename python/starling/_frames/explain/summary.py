"""Summarizes a computation in one line: how many of its steps run on the engine, and what stops the others."""

from __future__ import annotations

from typing import NamedTuple

from starling._frames.decline import Code, Reason
from starling._frames.explain.explanation import explain_reason, printable
from starling._frames.expressions import Expr, walk
from starling._frames.plan.nodes import Plan, TaskNode
from starling._frames.translate.step_names import step_name


class Summary(NamedTuple):
    name: str
    """The last step, such as `groupby(...).sum`."""
    steps: int
    engine_steps: int
    reason: str | None
    """The first step in Python with its reason, such as `.dt.to_period: the engine lacks this step`."""


def summarize(plan: Plan, obstacle: str | None = None) -> Summary:
    """With an `obstacle`, nothing runs on the engine. This takes one pass over the expressions.

    A step that feeds the engine from Python counts as Python's, even if some of its own inputs are native.
    """
    names = {expr._name: name for expr in walk(plan.roots) if (name := step_name(expr))}
    # Dask's optimizer often ends a plan with a selection of columns.
    name = max(reversed(names.values()), key=lambda name: name != "[columns]", default="data frame")
    if obstacle:
        return Summary(printable(name), len(names), 0, printable(obstacle))
    tables = {table.expr._name: table for table in plan.python_tables.values()}
    native_roots = [node.expr for node in plan.nodes.values() if not isinstance(node, TaskNode)]
    native = {expr._name for expr in walk(native_roots, tables)} - tables.keys()
    native -= {step.expr._name for step in plan.python_steps}
    causes = [(table.reason, list(walk([table.expr]))) for table in tables.values()]
    causes += [(node.reason, [node.expr]) for node in plan.task_nodes]
    # A step has no heavy work because a later one stays in Python, unless no step has another reason.
    cause = min(causes, key=lambda cause: cause[0].code is Code.NO_HEAVY_WORK, default=None)
    reason = cause and printable(_describe_cause(*cause))
    reason = reason or next((printable(f"{step.title}: {step.reason}") for step in plan.python_steps), None)
    return Summary(printable(name), len(names), len(native & names.keys()), reason)


def _describe_cause(reason: Reason, exprs: list[Expr]) -> str:
    """The step is the first one that the reason names, or else the last one."""
    text = explain_reason(reason, exprs)
    names = list(filter(None, map(step_name, walk(exprs[-1:])))) or ["data frame"]
    name = next((name for name in names if text.startswith(name)), names[-1])
    return f"{name}: {'the engine lacks this step' if text == name else text}"
