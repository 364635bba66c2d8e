"""Summarizes a computation for the dashboard: how many of its steps run on the engine, and why the others do not."""

from __future__ import annotations

from typing import Final, NamedTuple

from starling._frames.decline import Code, Reason
from starling._frames.explain.explanation import explain_reason, printable
from starling._frames.expressions import Expr, walk
from starling._frames.plan.nodes import Plan, TaskNode
from starling._frames.translate.step_names import step_name
from starling._frames.translate.translator import PythonTable

_DEFAULT_NAME: Final = "data frame"
"""For a computation in which no step has a name."""


class PlanSummary(NamedTuple):
    name: str
    """The name of the last step, such as `groupby(...).sum`."""
    steps: int
    engine_steps: int
    reason: str | None
    """The first step that runs in Python, and why, such as `.dt.to_period: the engine lacks this step`."""


class _DeclinedPart(NamedTuple):
    reason: Reason
    exprs: list[Expr]
    """The last one is the expression that was declined. Any others are its inputs."""


def summarize(plan: Plan, obstacle: str | None = None) -> PlanSummary:
    """Counts the steps of a plan, in time linear in its expressions.

    `obstacle` says why nothing has run on the engine, whatever the plan says. An input that Python computes for a query
    counts as Python's with all its steps, even if the engine runs some of them.
    """
    step_names = {expr._name: name for expr in walk(plan.roots) if (name := step_name(expr))}
    title = printable(_choose_title(list(step_names.values())))
    if obstacle:
        return PlanSummary(title, steps=len(step_names), engine_steps=0, reason=printable(obstacle))

    python_inputs = {table.expr._name: table for table in plan.python_tables.values()}
    engine_steps = _find_engine_exprs(plan, python_inputs) & step_names.keys()
    reason = _explain_first_python_step(plan, python_inputs)
    if reason is not None:
        reason = printable(reason)
    return PlanSummary(title, steps=len(step_names), engine_steps=len(engine_steps), reason=reason)


def _choose_title(step_names: list[str]) -> str:
    """Returns the last step that does not just select columns, since Dask's optimizer often ends a plan with that."""
    for name in reversed(step_names):
        if name != "[columns]":
            return name
    return step_names[-1] if step_names else _DEFAULT_NAME


def _find_engine_exprs(plan: Plan, python_inputs: dict[str, PythonTable]) -> set[str]:
    """Returns the `_name` of each expression that the engine computes."""
    query_roots = [node.expr for node in plan.nodes.values() if not isinstance(node, TaskNode)]
    in_queries = {expr._name for expr in walk(query_roots, stop_at=python_inputs)}
    computed_by_pandas = {step.expr._name for step in plan.python_steps}
    return in_queries - python_inputs.keys() - computed_by_pandas


def _explain_first_python_step(plan: Plan, python_inputs: dict[str, PythonTable]) -> str | None:
    """Returns None if the engine runs all steps."""
    parts = []
    for table in python_inputs.values():
        parts.append(_DeclinedPart(table.reason, list(walk([table.expr]))))
    for node in plan.task_nodes:
        parts.append(_DeclinedPart(node.reason, [node.expr]))

    # If a join or grouping is declined, the steps before it are then declined as too light for the engine. That is only
    # a consequence, so any other reason tells the user more.
    for part in parts:
        if part.reason.code is not Code.NO_HEAVY_WORK:
            return _explain_part(part)
    if parts:
        return _explain_part(parts[0])
    if python_steps := plan.python_steps:
        return f"{python_steps[0].title}: {python_steps[0].reason}"
    return None


def _explain_part(part: _DeclinedPart) -> str:
    """Returns `STEP: REASON`. If the reason begins with the name of a step, that is the step to blame. Otherwise it is
    the last step of the part."""
    text = explain_reason(part.reason, part.exprs)
    step_names = [name for expr in walk(part.exprs[-1:]) if (name := step_name(expr))]
    if not step_names:
        step_names = [_DEFAULT_NAME]
    blamed_step = next((name for name in step_names if text.startswith(name)), step_names[-1])
    if text == blamed_step:
        return f"{blamed_step}: the engine lacks this step"
    return f"{blamed_step}: {text}"
