"""Finds out whether the engine can run several calls of `to_parquet` one by one."""

from __future__ import annotations

import os
from dataclasses import replace

from starling._frames.expressions import operation_of, walk
from starling._frames.plan.costs import HEAVY_OPERATIONS
from starling._frames.plan.nodes import Plan, PlanRequest
from starling._frames.run.loop import make_plan
from starling._frames.translate.python_steps import Findings
from starling._frames.translate.translator import FileTable
from starling._frames.write.writing import WritePlan


def plan_separate_writes(request: PlanRequest) -> list[Plan] | None:
    """A plan for each root, if the engine runs each, they share no costly step, and none writes where another reads."""
    costly = [it._name for root in request.roots for it in walk([root]) if operation_of(it) in HEAVY_OPERATIONS]
    if len(set(costly)) < len(costly):
        return None
    plans, folders, paths = list[Plan](), list[str](), list[str]()
    for root in request.roots:
        plans.append(plan := make_plan(replace(request, roots=[root], is_result=True, findings=Findings())))
        names = plan.write.statement.names if isinstance(plan.write, WritePlan) else plan.translator.tables
        tables = [table for name, table in plan.translator.tables.items() if name in names]
        if not plan.write or not all(isinstance(it, FileTable) for it in tables):
            return None
        folders.append(os.path.join(os.path.realpath(plan.write.target.folder), ""))
        paths += {os.path.dirname(path) for it in tables if isinstance(it, FileTable) for path in it.paths}
    is_read = any(os.path.join(os.path.realpath(path), "").startswith(tuple(folders)) for path in paths)
    return None if is_read else plans
