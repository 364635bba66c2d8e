"""The loop that plans a computation and runs the plan, until it is done or tasks must take over."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

from starling._frames.checks.self_checks import find_change
from starling._frames.plan.nodes import Plan, PlanRequest
from starling._frames.plan.outcomes import FinishedPlan, PlanOutdated, Replan, ReplanReason, TasksReason, UseTasks
from starling._frames.plan.planner import choose_nodes
from starling._frames.write.writing import PartlyWritten
from starling.errors import ClusterLost, FutureCancelledError

logger: Final = logging.getLogger("starling.native")

_UNRELATED_TO_DATA: Final = (ReplanReason.NEEDS_OPTIMIZER, ReplanReason.WRITE_DECLINED, ReplanReason.SELF_CHECK)
"""The reasons that say nothing about the data. If the next plan has no queries, the computation counts as declined."""


def run_loop(plan: Plan, execute: Callable[[Plan], FinishedPlan | UseTasks]) -> FinishedPlan | UseTasks:
    """Begins with this plan, which may be empty. `execute` gets each plan that uses the engine, and may raise
    `PlanOutdated`. An exception leaves the loop only if tasks cannot take over."""
    finding = reason = None
    try:
        while isinstance(outcome := _attempt(plan, reason, execute), Replan):
            plan, reason = outcome
            logger.debug("the computation is planned again, since %s", reason.value)
            finding = finding if reason in _UNRELATED_TO_DATA else reason
    finally:
        plan.request.findings.partitions.clear()
    if finding and isinstance(outcome, UseTasks) and outcome.reason is TasksReason.DECLINED:
        return UseTasks(outcome.plan, TasksReason.FINDING, f"tasks took over: {finding.value}")
    return outcome


def make_plan(request: PlanRequest) -> Plan:
    """The first plan that would run."""
    outcome = run_loop(Plan.empty(request), lambda plan: FinishedPlan(plan, plan.roots))
    if isinstance(outcome, UseTasks) and outcome.error:
        raise outcome.error
    return outcome.plan


def _attempt(
    plan: Plan, reason: ReplanReason | None, execute: Callable[[Plan], FinishedPlan | UseTasks]
) -> FinishedPlan | Replan | UseTasks:
    """`reason` is that of the previous attempt, if there was one. This attempt then makes a new plan."""
    try:
        # A plan has both readers of CSV, so it can run again with the other one.
        if reason not in (None, ReplanReason.OTHER_CSV_READER):
            needs_optimizer = reason in (ReplanReason.NEEDS_OPTIMIZER, ReplanReason.SHUFFLED_GROUPS)
            plan.postponed_checks.clear()
            plan = Plan.empty(plan.request.optimized if needs_optimizer else plan.request)
        if not plan.nodes:
            choose_nodes(plan)
        return execute(plan) if plan.uses_engine else UseTasks(plan, TasksReason.DECLINED)
    except PlanOutdated as outdated:
        return Replan(plan, outdated.reason)
    except (ClusterLost, FutureCancelledError, PartlyWritten):
        raise
    except Exception as error:
        if any(map(find_change, plan.postponed_checks)):
            return Replan(plan, ReplanReason.SELF_CHECK)
        return UseTasks(plan, TasksReason.FAILED, f"the engine failed: {type(error).__name__}", error)
