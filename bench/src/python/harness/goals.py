"""The goals for Starling's speed and memory, as ratios to other systems."""

from __future__ import annotations

import statistics
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from workloads import GROUPS

from .results import Result

CASES = [group.name_case(function) for group in GROUPS for function in group.functions]
UNTUNED = "notebooks,tutorials,analyses"


@dataclass(frozen=True)
class Goal:
    """Lower bounds on the ratio of another system's value to Starling's, for the cases with a given name prefix."""

    prefix: str
    """Several are separated by commas."""
    other: str
    mean_min: float = 0
    each_min: float = 0
    is_memory: bool = False

    def read_figure(self, result: Result) -> float:
        return result.usage["peak_mb"] if self.is_memory else result.median


GOALS = (
    Goal("tpch", "dask", mean_min=8),
    Goal("tpch", "starling-off", each_min=1),
    Goal("frames", "dask", mean_min=4),
    Goal("everyday", "starling-off", mean_min=2.5, each_min=0.95),
    Goal("arrays", "dask", mean_min=2.5, each_min=1.3),
    Goal("earth", "dask", mean_min=6),
    Goal(UNTUNED, "dask", mean_min=3.3, each_min=1.3),
    Goal(UNTUNED, "threads", each_min=1),
    Goal("classics", "dask", mean_min=2.7, each_min=1.3),
    Goal("classics", "threads", each_min=0.9),
    Goal("futures-pipeline", "dask", each_min=1),
    Goal("mixed", "starling-off", each_min=1 / 1.1),
    Goal("", "baseline", each_min=1, is_memory=True),
)


def format_goals(results: Iterable[Result]) -> str:
    """A Markdown table of the goals, then the other ratios. For repeated results the last one counts."""
    latest = {(result.case, result.system): result for result in results}
    other_systems = dict.fromkeys(system for _, system in latest if system != "starling")
    with_goal = {(goal.prefix, goal.other) for goal in GOALS}
    names = dict.fromkeys(group.name for group in GROUPS)
    unbounded_goals = [Goal(name, other) for name in names for other in other_systems if (name, other) not in with_goal]
    header = ["workloads", "ratio", "cases", "geometric mean", "lowest", "goal", "met"]
    rows = [header, ["---"] * len(header), *(judge_goal(goal, latest) for goal in (*GOALS, *unbounded_goals))]
    return "\n".join(f"| {' | '.join(row)} |" for row in rows if row)


def judge_goal(goal: Goal, results: Mapping[tuple[str, str], Result]) -> list[str]:
    """Returns the cells of a goal's table row, or an empty list if it has neither a bound nor a ratio."""
    cases = [case for case in CASES if case.startswith(tuple(goal.prefix.split(",")))]
    starling_results = [results[case, "starling"] for case in cases if (case, "starling") in results]
    ratios = {}
    for ours in starling_results:
        theirs = results.get((ours.case, goal.other))
        if theirs and theirs.ok and ours.ok and theirs.size == ours.size:
            ratios[ours.case] = goal.read_figure(theirs) / goal.read_figure(ours)
    bounds = [f"{name} {bound:.3g}" for name, bound in (("mean", goal.mean_min), ("each", goal.each_min)) if bound]
    if not bounds and not ratios:
        return []

    figures, verdict = ["", ""], "not measured"
    if ratios:
        mean = statistics.geometric_mean(ratios.values())
        lowest, lowest_case = min((ratio, case) for case, ratio in ratios.items())
        figures = [f"{mean:.2f}", f"{lowest:.2f} ({lowest_case})"]
        verdict = "yes" if mean >= goal.mean_min and lowest >= goal.each_min else "no"
        if len(ratios) < len(cases):
            verdict += ", in the measured cases"
    if failures := sum(not ours.ok for ours in starling_results):
        verdict = f"no: {failures} failed"
    ratio = f"{'peak memory' if goal.is_memory else 'time'}, {goal.other} / starling"
    count = f"{len(ratios)} of {len(cases)}"
    return [goal.prefix or "all", ratio, count, *figures, ", ".join(bounds), verdict if bounds else ""]
