"""Plans which tasks of arrays are fused, and which run as programs. The graph itself is not changed.

`plan_fusion` builds the table of tasks, hoists repeated calls, and groups the tasks into regions. `rewriting.py` then
applies the plan.

Fusion must not change what a failure or a retry does. So tasks are fused only if the same futures need them, and if
`may_join` allows them in a region.
"""

from __future__ import annotations

import dataclasses

import numpy as np

from starling._blocks.graph.forms import Compiler, Form
from starling._blocks.graph.hoisting import hoist_invariants
from starling._blocks.graph.outcomes import number_outcomes
from starling._blocks.graph.regions import Readers, find_regions
from starling._blocks.graph.table import Edges, Mask, Numbers, TaskTable
from starling._blocks.graph.task_facts import TaskFacts
from starling._dask_compat.joins import Join, Reads
from starling._graph.graph import Key, TaskGraph


@dataclasses.dataclass(frozen=True)
class FusionPlan:
    table: TaskTable
    hoisted_count: int
    """The number of tasks that hoisting has appended to the table."""
    regions: list[list[int]]
    """The tasks of each region, which are fused into one task."""
    owners: Numbers
    """For each task, the number of its region, or its own number if it is in no region."""
    crossings: Edges
    """The dependencies between different owners."""
    is_kept: Mask
    """For each task, whether its result must remain available under its own key."""
    is_exported: Mask
    """For each task, whether its result is kept, or is used outside of the task's region."""
    is_merged: Mask
    is_program: Mask
    """For each task, whether it runs as a program. The other tasks stay as Dask has built them."""


def plan_fusion(graph: TaskGraph, fusible: set[Key], compiler: Compiler) -> FusionPlan:
    """Plans the fusion of a graph. Only the `fusible` tasks may run as a part of another task."""
    table = TaskTable(graph, compiler)
    given_count = len(table)
    facts = TaskFacts(table, graph.has_retries)
    hoist_invariants(table, fusible, facts, graph.has_separate_outcomes)
    forms = table.distinct_forms()
    edges = Edges.of(table.sources)

    is_kept = table.select_keys(graph.kept_keys())
    # A hoisted task exists to be shared, so it must not be fused back into a dependent.
    is_kept[given_count:] = True
    is_end = is_kept | _find_borders(table, edges) if graph.has_separate_outcomes else is_kept
    is_mergeable = _find_mergeable(table, fusible, facts)
    is_reader = table.select_forms(form for form in forms if form.code.reads)
    readers = _describe_readers(np.flatnonzero(is_mergeable & is_reader).tolist(), facts)
    regions = find_regions(table, edges, is_mergeable, is_end, readers, graph.block_bytes // 4)

    owners = _number_owners(len(table), regions)
    crosses = owners[edges.sources] != owners[edges.readers]
    crossings = Edges(edges.sources[crosses], edges.readers[crosses])
    is_exported = is_kept.copy()
    is_exported[crossings.sources] = True
    is_merged = owners >= len(table)
    # Interpreting a program has an overhead, so an unfused task needs a native rule that outweighs it.
    is_program = is_merged | table.select_forms(form for form in forms if form.code.is_worthwhile)
    # The hoisted tasks and their dependents have new code, which exists only as a program.
    is_program[given_count:] = True
    is_program[edges.readers[edges.sources >= given_count]] = True
    hoisted_count = len(table) - given_count
    return FusionPlan(table, hoisted_count, regions, owners, crossings, is_kept, is_exported, is_merged, is_program)


def _describe_readers(tasks: list[int], facts: TaskFacts) -> Readers:
    not_local = [task for task in tasks if facts.of(task).reads > Reads.LOCAL]
    of_unknown_cost = [task for task in not_local if facts.has_unknown_cost(task)]
    remote_count = len(not_local) - len(of_unknown_cost)
    return Readers(of_unknown_cost, are_mostly_remote=2 * remote_count > len(tasks))


def _find_mergeable(table: TaskTable, fusible: set[Key], facts: TaskFacts) -> Mask:
    is_mergeable = table.select_keys(fusible)
    verdicts: dict[Form | None, bool] = {None: False}
    for task in np.flatnonzero(is_mergeable).tolist():
        form = table.forms[task]
        verdict = verdicts.get(form)
        if verdict is None:
            verdict = bool(facts.may_join_any(task, Join.REGION))
            # The tasks of a form differ only in their sources, which matter only to a retry.
            if not (facts.has_retries and table.form_of(task).code.reads):
                verdicts[form] = verdict
        if not verdict:
            is_mergeable[task] = False
    return is_mergeable


def _find_borders(table: TaskTable, edges: Edges) -> Mask:
    """Marks each task that has a dependent which is not needed by the same futures as the task itself."""
    is_border = np.zeros(len(table), np.bool_)
    outcomes = np.array(number_outcomes(table.sources, table.traverse().order, set(table.wanted)))
    is_border[edges.sources[outcomes[edges.sources] != outcomes[edges.readers]]] = True
    return is_border


def _number_owners(task_count: int, regions: list[list[int]]) -> Numbers:
    """Returns `FusionPlan.owners`. Regions are numbered from `task_count`, so that they differ from all tasks."""
    owners = list(range(task_count))
    for owner, members in enumerate(regions, task_count):
        for task in members:
            owners[task] = owner
    return np.array(owners, np.intp)
