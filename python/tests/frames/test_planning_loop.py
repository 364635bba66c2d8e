"""Each attempt to plan a computation ends with a named outcome, and none repeats the translation of another."""

from collections import Counter

import dask
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pytest

from starling._frames import compute
from starling._frames.explain import fallback
from starling._frames.plan import nodes
from starling._frames.plan.costs import CostModel
from starling._frames.plan.fragment import Fragment
from starling._frames.plan.nodes import Plan, PlanRequest, TaskNode
from starling._frames.plan.outcomes import FinishedPlan, PlanOutdated, ReplanReason, TasksReason, UseTasks
from starling._frames.run.loop import make_plan, run_loop
from starling._frames.translate.translator import Translator
from starling.errors import ClusterLost, NativeWarning

pytestmark = [pytest.mark.full_program, pytest.mark.usefixtures("native_frames")]

ROWS = pd.DataFrame({"k": np.arange(60) % 7, "s": ["a", "b", "c"] * 20, "x": np.arange(60) / 4})


@pytest.fixture
def rows(tmp_path):
    dd.from_pandas(ROWS, 3).to_parquet(tmp_path / "rows", write_index=False, compute_kwargs={"scheduler": "sync"})
    return dd.read_parquet(tmp_path / "rows")


def request_for(lazy):
    return PlanRequest([lazy.expr], CostModel(0), is_result=True)


def write(frame, folder, **options):
    return frame.to_parquet(folder, write_index=False, compute=False, **options)


PROGRAMS = {
    "a grouping": lambda rows, _: [rows.groupby("k").x.sum()],
    "labels of a join": lambda rows, _: [rows.merge(rows[["k"]], on="k", broadcast=False)],
    "a write": lambda rows, folder: [write(rows[rows.x > 1], folder / "a")],
    "a write of a join": lambda rows, folder: [write(rows.merge(rows[["k"]], on="k", broadcast=False), folder / "a")],
    "two writes": lambda rows, folder: [write(rows[["x"]] + 1, folder / "a"), write(rows[["k"]] + 2, folder / "b")],
}


@pytest.mark.parametrize("program", PROGRAMS)
def test_an_expression_is_translated_once(rows, tmp_path, monkeypatch, program):
    def apply_rule(self, expr, original=Translator._apply_rule):
        counts[expr._name] += 1
        return original(self, expr)

    counts, results = Counter(), PROGRAMS[program](rows, tmp_path)
    monkeypatch.setattr(Translator, "_apply_rule", apply_rule)
    dask.compute(*results)
    assert compute.outcomes == {"native": len(results)}
    # Separate writes each read the source.
    assert counts.pop(rows.expr._name, 0) <= len(results)
    assert set(counts.values()) == {1}


def test_a_step_that_stays_in_python_is_a_node(rows):
    plan = make_plan(request_for(rows.groupby("k").x.sum().cumsum()))
    assert [(type(node), type(node.expr).__name__) for node in plan.nodes.values()] == [
        (TaskNode, "CumSum"),
        (Fragment, "Sum"),
    ]


def test_a_finding_leads_to_a_new_plan(rows):
    def execute(plan):
        plans.append(plan)
        if len(plans) == 1:
            raise PlanOutdated(ReplanReason.DTYPES)
        return FinishedPlan(plan, [])

    plans = []
    outcome = run_loop(Plan.empty(request_for(rows.x.sum())), execute)
    assert isinstance(outcome, FinishedPlan)
    assert outcome.plan is plans[1]
    assert plans[0].translator is not plans[1].translator


def test_tasks_take_over_after_a_failure_unless_the_cluster_is_lost(rows):
    def outcome_of(error):
        def execute(_):
            raise error

        return run_loop(Plan.empty(request_for(rows.x.sum())), execute)

    outcome = outcome_of(error := OverflowError())
    assert isinstance(outcome, UseTasks)
    assert (outcome.reason, outcome.error) == (TasksReason.FAILED, error)
    with pytest.raises(ClusterLost):
        outcome_of(ClusterLost("gone"))


def test_tasks_take_over_if_the_optimizer_fails_for_the_planner(rows, monkeypatch):
    monkeypatch.setattr(nodes, "optimize_logical", lambda *_: 1 / 0)
    monkeypatch.setattr(fallback, "_warned", set())
    with pytest.warns(NativeWarning, match="ZeroDivisionError"):
        assert len(rows.merge(rows[["k"]], on="k").compute()) == len(ROWS.merge(ROWS[["k"]]))
    assert compute.outcomes == {"failed": 1}


def test_a_plan_without_queries_is_not_executed(rows):
    outcome = run_loop(Plan.empty(request_for(rows.x.cumsum())), pytest.fail)
    assert (outcome.reason, outcome.error) == (TasksReason.DECLINED, None)
