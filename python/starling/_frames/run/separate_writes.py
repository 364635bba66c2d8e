"""Finds out whether the engine can run several calls of `to_parquet` one by one."""

from __future__ import annotations

import os
from dataclasses import replace

from starling._dask_compat.staged_names import table_folder
from starling._frames.expressions import Expr, operation_of, walk
from starling._frames.plan.costs import HEAVY_OPERATIONS
from starling._frames.plan.nodes import Plan, PlanRequest
from starling._frames.run.loop import make_plan
from starling._frames.translate.python_steps import Findings
from starling._frames.translate.translator import FileTable
from starling._frames.write.writing import WritePlan


def plan_separate_writes(request: PlanRequest) -> list[Plan] | None:
    """Returns a plan for each root of the request, all of which are a `ToParquet`.

    Returns None unless the engine runs each write and reads its inputs itself, the writes share no costly step, and
    none of them writes into a folder from which one of them reads.
    """
    if _share_heavy_step(request.roots):
        return None
    plans = []
    output_folders = []
    input_folders: set[str] = set()
    for root in request.roots:
        plan = make_plan(replace(request, roots=[root], is_result=True, findings=Findings()))
        input_paths = _find_input_paths(plan)
        if not plan.write or input_paths is None:
            return None
        plans.append(plan)
        output_folders.append(_resolve_folder(table_folder(plan.write.target.folder)))
        input_folders.update(map(os.path.dirname, input_paths))

    for folder in input_folders:
        if _resolve_folder(folder).startswith(tuple(output_folders)):
            return None
    return plans


def _share_heavy_step(roots: list[Expr]) -> bool:
    """True if two roots need the same join, grouping, reduction or sort, which separate plans would compute twice."""
    heavy_steps = []
    for root in roots:
        heavy_steps += [expr._name for expr in walk([root]) if operation_of(expr) in HEAVY_OPERATIONS]
    return len(set(heavy_steps)) < len(heavy_steps)


def _find_input_paths(plan: Plan) -> list[str] | None:
    """Returns the files that the plan reads, or None if tasks provide one of its tables."""
    tables = plan.translator.tables
    if isinstance(plan.write, WritePlan):
        used_names = plan.write.statement.names
        tables = {name: table for name, table in tables.items() if name in used_names}
    paths = []
    for table in tables.values():
        if not isinstance(table, FileTable):
            return None
        paths += table.paths
    return paths


def _resolve_folder(folder: str) -> str:
    """Returns the real path with a final separator, so that `out` is not a prefix of `output`."""
    return os.path.join(os.path.realpath(folder), "")
