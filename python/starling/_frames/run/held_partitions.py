"""Holds the partitions that the user's functions return, until the computation that needs them has ended.

If the engine fails, or a new plan is made, the computation continues from these partitions, and so calls no function a
second time. They must fit in memory, so Python tasks run a computation whose inputs are too large for that.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import numpy as np
import pandas as pd

from starling._dask_compat.expressions import PACKAGE, ExprSequence
from starling._frames.expressions import Expr, is_expr, walk
from starling._frames.plan.costs import spare_bytes
from starling._frames.plan.nodes import Plan, is_repeatable
from starling._frames.run.finishing import is_plain
from starling._frames.run.handover import FromTasks, ResultTables

if TYPE_CHECKING:
    from starling.client import Client


def needs_holding(plan: Plan) -> bool:
    """True if tasks may take over from this plan, and it may take rows from a function of the user."""
    return plan.request.held is not None and any(map(_may_call_user, walk(_table_exprs(plan))))


def find_obstacle(client: Client, plan: Plan) -> str | None:
    """Returns the reason why running this plan might call a function twice, if there is one."""
    held, exprs = plan.request.held, _table_exprs(plan)
    if held is not None and held.tables:
        is_same = held.tables.keys() == {expr._name for expr in exprs}
        return None if is_same else "another plan would call the program's functions again"
    if needs_holding(plan) and plan.request.costs.held_bytes(exprs) > spare_bytes(client):
        return "the rows from the program's functions are too large to hold until the queries have ended"
    return None


def hold(client: Client, plan: Plan, roots: list[Expr]) -> None:
    """Submits the tasks of `roots`, which compute the plan's Python tables, and records their partitions."""
    held = plan.request.held
    assert held is not None
    graph = ExprSequence(*roots).optimize()
    futures_by_table = client.get(graph, graph.__dask_keys__(), sync=False)
    for expr, root, futures in zip(_table_exprs(plan), roots, futures_by_table, strict=True):
        divisions = root.divisions if root.npartitions == len(futures) else None
        held.tables[expr._name] = FromTasks(ResultTables(futures, expr), root._meta, divisions)
    held.remainder = plan.remainder(held.tables)


def _table_exprs(plan: Plan) -> list[Expr]:
    return [table.expr for table in plan.python_tables.values()]


def _may_call_user(expr: Expr) -> bool:
    """Judges this step without its inputs. In doubt it is true, which costs only time and memory."""
    if not expr.dependencies():
        return not is_repeatable(expr)
    is_from_dask = type(expr).__module__.startswith(f"{PACKAGE}.")
    return not (is_from_dask and all(map(_is_data, expr.operands)))


def _is_data(operand: object) -> bool:
    return is_expr(operand) or is_plain(operand) or isinstance(operand, (pd.DataFrame, pd.Series, pd.Index, np.ndarray))
