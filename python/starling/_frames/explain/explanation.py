"""Formats a plan for `starling.explain`."""

from __future__ import annotations

import textwrap
from collections.abc import Iterable

from starling._frames.decline import Reason
from starling._frames.explain.advice import advice_for
from starling._frames.expressions import Expr, operation_of, walk
from starling._frames.plan.nodes import Plan
from starling._frames.run.loop import make_plan
from starling._frames.translate.sql import Statement
from starling._frames.translate.step_names import step_name
from starling._frames.translate.translator import FileTable, PythonTable
from starling._frames.write.broadcast_writing import BroadcastWritePlan
from starling._frames.write.join_writing import JoinWritePlan


def describe(plan: Plan) -> str:
    """Lists the operations from the result down to the sources, with where each runs."""
    by_reason: dict[Reason, list[Expr]] = {}
    for expr, reason in plan.task_nodes:
        by_reason.setdefault(reason, []).append(expr)
    lines = []
    for reason, exprs in reversed(by_reason.items()):
        lines += [f"Python: {_operations(exprs)}", *_reason_lines("reason:", reason, exprs)]
    for title, text in dict.fromkeys((step.title, step.reason) for step in reversed(plan.python_steps)):
        lines += [f"Python: {title}", f"  reason: {text}"]
    if isinstance(write := plan.write, JoinWritePlan):
        lines += _source_lines(plan, write.expr, write.used_names)
        for name, item in write.inputs.items():
            lines += [f"  {name}: partitioned by {item.partition}", textwrap.indent(f"{item.sql};", "    ")]
        if isinstance(write, BroadcastWritePlan):
            lines += map(_create_table, write.small_inputs)
        lines += [f"  each of {len(write.names)} partitions:", textwrap.indent(f"{write.statement.sql};", "    ")]
    elif write:
        lines += [f"engine: {_operations(walk([write.expr]))}", f"  {write.table_name}: each of {_files(write.table)}"]
        lines.append(textwrap.indent(f"{write.statement.sql};", "    "))
    for fragment in plan.fragments.values():
        lines += _source_lines(plan, fragment.expr, fragment.names)
        steps = plan.translator.python_steps
        lines += [f"  {name}: {steps.steps[name].title} by pandas" for name in steps.needed_for(fragment.names)]
        shared, (last,) = plan.translator.ctes.statements([fragment.select])
        lines += map(_create_table, shared)
        lines.append(textwrap.indent(f"{last.sql.rstrip()};", "    "))
    fields, request = plan.python_sources(set())
    return printable("\n".join([*lines, describe(make_plan(request))] if fields else lines))


def _create_table(statement: Statement) -> str:
    return textwrap.indent(f"CREATE TABLE {statement.stored_as} AS {statement.sql};", "    ")


def _source_lines(plan: Plan, root: Expr, names: set[str]) -> list[str]:
    """The steps of a query that has these generated names, and its tables."""
    tables = {name: table for name, table in plan.translator.tables.items() if name in names}
    sources = {table.expr._name for table in tables.values() if isinstance(table, PythonTable)}
    in_python = sources | {step.expr._name for step in plan.python_steps}
    lines = [f"engine: {_operations(item for item in walk([root], sources) if item._name not in in_python)}"]
    for name, table in tables.items():
        if isinstance(table, PythonTable):
            lines += _reason_lines(f"{name}: from Python, for", table.reason, [table.expr])
        else:
            lines.append(f"  {name}: {_files(table) if isinstance(table, FileTable) else table.description}")
    if not names.isdisjoint(plan.translator.category_checks):
        lines.append("  the codes of unknown categories are provisional until the query has found them")
    return lines


def explain_reason(reason: Reason, exprs: list[Expr]) -> str:
    """The reason why these expressions are declined, in the user's terms."""
    steps = (expr for expr in walk(exprs if reason.operation else ()) if operation_of(expr) == reason.operation)
    return next((step_name(step) or "an internal step of Dask" for step in steps), reason.operation) + reason.text


def _reason_lines(prefix: str, reason: Reason, exprs: list[Expr]) -> list[str]:
    advice = advice_for(reason)
    return [f"  {prefix} {explain_reason(reason, exprs)}", *([f"  advice: {advice}"] if advice else [])]


def printable(text: str) -> str:
    """Names and strings come from users' files, and the text goes to a terminal."""
    return "".join(item if item.isprintable() or item == "\n" else repr(item)[1:-1] for item in text)


def _files(table: FileTable) -> str:
    return repr(table.paths[0]) + (f" and {len(table.paths) - 1} more" if len(table.paths) > 1 else "")


def _operations(exprs: Iterable[Expr]) -> str:
    return ", ".join(dict.fromkeys(filter(None, map(step_name, exprs)))) or "internal steps of Dask"
