"""Formats a plan for `starling.explain`."""

from __future__ import annotations

import textwrap
from collections.abc import Iterable

from starling._frames.decline import Reason
from starling._frames.explain.advice import find_advice
from starling._frames.expressions import Expr, operation_of, walk
from starling._frames.plan.fragment import Fragment
from starling._frames.plan.nodes import Plan
from starling._frames.run.loop import make_plan
from starling._frames.translate.sql import Statement
from starling._frames.translate.step_names import step_name
from starling._frames.translate.translator import FileTable, PythonTable
from starling._frames.write.broadcast_writing import BroadcastWritePlan
from starling._frames.write.join_writing import JoinWritePlan
from starling._frames.write.writing import WritePlan


def describe(plan: Plan) -> str:
    """Lists the operations from the result down to the sources, and says where each one runs."""
    lines = _format_python_steps(plan)
    write = plan.write
    if isinstance(write, JoinWritePlan):
        lines += _format_join_write(plan, write)
    elif write:
        lines += _format_write(write)
    for fragment in plan.fragments.values():
        lines += _format_fragment(plan, fragment)

    # The inputs that Python computes for the queries have a plan of their own.
    fields_by_table, input_request = plan.python_sources(set())
    if fields_by_table:
        lines.append(describe(make_plan(input_request)))
    return printable("\n".join(lines))


def explain_reason(reason: Reason, exprs: list[Expr]) -> str:
    """Says why these expressions were declined. If the reason names a class of Dask's expressions, the text has the
    method that the user called instead."""
    if reason.operation:
        for expr in walk(exprs):
            if operation_of(expr) == reason.operation:
                name = step_name(expr) or "an internal step of Dask"
                return name + reason.text
    return reason.operation + reason.text


def printable(text: str) -> str:
    """Escapes control characters other than newlines. Column names and strings come from users' files, and the text
    goes to a terminal."""
    characters = []
    for character in text:
        if character.isprintable() or character == "\n":
            characters.append(character)
        else:
            characters.append(repr(character)[1:-1])  # The slice drops the quotes.
    return "".join(characters)


def _format_python_steps(plan: Plan) -> list[str]:
    """Lists the steps that stay in Dask's tasks, grouped by reason, and then those that pandas computes in a query."""
    exprs_by_reason: dict[Reason, list[Expr]] = {}
    for node in plan.task_nodes:
        exprs_by_reason.setdefault(node.reason, []).append(node.expr)

    lines = []
    for reason, exprs in reversed(exprs_by_reason.items()):
        lines.append(f"Python: {_format_step_names(exprs)}")
        lines += _format_reason("reason:", reason, exprs)

    # A method of a frame may be one step for each column, but is listed once.
    distinct_steps = dict.fromkeys((step.title, step.reason) for step in reversed(plan.python_steps))
    for title, reason_text in distinct_steps:
        lines.append(f"Python: {title}")
        lines.append(f"  reason: {reason_text}")
    return lines


def _format_write(write: WritePlan) -> list[str]:
    return [
        f"engine: {_format_step_names(walk([write.expr]))}",
        f"  {write.table_name}: each of {_format_paths(write.table)}",
        _format_sql(write.statement.sql),
    ]


def _format_join_write(plan: Plan, write: JoinWritePlan) -> list[str]:
    lines = _format_steps_and_tables(plan, write.expr, write.used_names)
    for name, join_input in write.inputs.items():
        lines.append(f"  {name}: partitioned by {join_input.partition}")
        lines.append(_format_sql(join_input.sql))
    if isinstance(write, BroadcastWritePlan):
        lines += [_format_stored_table(statement) for statement in write.small_inputs]
    lines.append(f"  each of {len(write.file_names)} partitions:")
    lines.append(_format_sql(write.statement.sql))
    return lines


def _format_fragment(plan: Plan, fragment: Fragment) -> list[str]:
    lines = _format_steps_and_tables(plan, fragment.expr, fragment.names)
    python_steps = plan.translator.python_steps
    for name in python_steps.needed_for(fragment.names):
        lines.append(f"  {name}: {python_steps.steps[name].title} by pandas")
    stored_tables, (query,) = plan.translator.ctes.statements([fragment.select])
    lines += [_format_stored_table(statement) for statement in stored_tables]
    lines.append(_format_sql(query.sql.rstrip()))
    return lines


def _format_steps_and_tables(plan: Plan, root: Expr, used_names: set[str]) -> list[str]:
    """Lists the steps that the engine computes for `root`, and the tables that it reads for them. `used_names` has the
    generated names in the query's SQL."""
    tables = {name: table for name, table in plan.translator.tables.items() if name in used_names}
    python_inputs = {table.expr._name for table in tables.values() if isinstance(table, PythonTable)}
    in_python = python_inputs | {step.expr._name for step in plan.python_steps}
    on_engine = [expr for expr in walk([root], stop_at=python_inputs) if expr._name not in in_python]

    lines = [f"engine: {_format_step_names(on_engine)}"]
    for name, table in tables.items():
        if isinstance(table, PythonTable):
            lines += _format_reason(f"{name}: from Python, for", table.reason, [table.expr])
        elif isinstance(table, FileTable):
            lines.append(f"  {name}: {_format_paths(table)}")
        else:
            lines.append(f"  {name}: {table.description}")
    if not used_names.isdisjoint(plan.translator.category_checks):
        lines.append("  the codes of unknown categories are provisional until the query has found them")
    return lines


def _format_reason(prefix: str, reason: Reason, exprs: list[Expr]) -> list[str]:
    lines = [f"  {prefix} {explain_reason(reason, exprs)}"]
    if advice := find_advice(reason):
        lines.append(f"  advice: {advice}")
    return lines


def _format_stored_table(statement: Statement) -> str:
    return _format_sql(f"CREATE TABLE {statement.stored_as} AS {statement.sql}")


def _format_sql(sql: str) -> str:
    return textwrap.indent(f"{sql};", "    ")


def _format_paths(table: FileTable) -> str:
    first = repr(table.paths[0])
    if len(table.paths) == 1:
        return first
    return f"{first} and {len(table.paths) - 1} more"


def _format_step_names(exprs: Iterable[Expr]) -> str:
    """Names each kind of step once. Expressions that Dask has added on its own have no name."""
    names = [name for expr in exprs if (name := step_name(expr))]
    return ", ".join(dict.fromkeys(names)) or "internal steps of Dask"
