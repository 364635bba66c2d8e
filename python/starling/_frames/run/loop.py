"""The loop that plans a computation and runs the plan, until it is done or tasks must take over."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final, TypeAlias

from starling._frames.checks.self_checks import find_change
from starling._frames.plan.nodes import Plan, PlanRequest
from starling._frames.plan.outcomes import Done, PlanOutdated, Replan, ReplanReason, TasksReason, UseTasks
from starling._frames.plan.planner import choose_nodes
from starling._frames.write.writing import PartlyWritten
from starling.errors import ClusterLost, FutureCancelledError

logger: Final = logging.getLogger("starling.native")

Outcome: TypeAlias = Done | Replan | UseTasks

_FOUND_BY_PLANNER: Final = (ReplanReason.NEEDS_OPTIMIZER, ReplanReason.WRITE_DECLINED, ReplanReason.SELF_CHECK)


def run_loop(plan: Plan, execute: Callable[[Plan], Outcome]) -> Done | UseTasks:
    """Begins with this plan, which may be empty. `execute` gets each plan that uses the engine. The exceptions that
    leave the loop are those after which tasks cannot take over."""
    finding = None
    try:
        while isinstance(outcome := _attempt(plan, execute), Replan):
            logger.debug("the computation is planned again, since %s", outcome.reason.value)
            finding = finding if outcome.reason in _FOUND_BY_PLANNER else outcome.reason
            plan = _next_plan(plan, outcome.reason)
    finally:
        plan.request.findings.partitions.clear()
    if finding and isinstance(outcome, UseTasks) and outcome.reason is TasksReason.DECLINED:
        return UseTasks(plan, TasksReason.FINDING, f"tasks took over: {finding.value}")
    return outcome


def final_plan(request: PlanRequest) -> Plan:
    """The plan that would run first."""
    outcome = run_loop(Plan.empty(request), lambda plan: Done(plan, plan.roots))
    if isinstance(outcome, UseTasks) and outcome.error:
        raise outcome.error
    return outcome.plan


def _attempt(plan: Plan, execute: Callable[[Plan], Outcome]) -> Outcome:
    try:
        if not plan.nodes:
            choose_nodes(plan)
        return execute(plan) if plan.uses_engine else UseTasks(plan, TasksReason.DECLINED)
    except PlanOutdated as outdated:
        return Replan(outdated.reason)
    except (ClusterLost, FutureCancelledError, PartlyWritten):
        raise
    except Exception as error:
        if any(map(find_change, plan.postponed_checks)):
            return Replan(ReplanReason.SELF_CHECK)
        return UseTasks(plan, TasksReason.FAILED, f"the engine failed: {type(error).__name__}", error)


def _next_plan(plan: Plan, reason: ReplanReason) -> Plan:
    if reason is ReplanReason.OTHER_CSV_READER:
        # The translation has both readers.
        return plan
    needs_optimizer = reason in (ReplanReason.NEEDS_OPTIMIZER, ReplanReason.SHUFFLED_GROUPS)
    return Plan.empty(plan.request.optimized if needs_optimizer else plan.request)
