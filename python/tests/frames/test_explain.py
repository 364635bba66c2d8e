"""`starling.explain` and the summary of a computation name steps in the user's terms."""

import dask
import dask.dataframe as dd
import pandas as pd
import pytest

import starling
from starling._frames.explain.summary import summarize
from starling._frames.plan.costs import CostModel
from starling._frames.plan.nodes import PlanRequest
from starling._frames.run.loop import make_plan
from starling._frames.translate.step_names import step_name

pytestmark = pytest.mark.full_program

ROWS = pd.DataFrame({"k": [1, 2, 1], "x": [0.5, 1.5, 2.5], "t": pd.date_range("2020", periods=3), "s": list("abc")})


@pytest.fixture(scope="module")
def rows(tmp_path_factory):
    path = tmp_path_factory.mktemp("explain") / "rows.parquet"
    ROWS.to_parquet(path)
    with dask.config.set({"starling.native-min-size": 0}):
        yield dd.read_parquet(path)


def test_steps_have_the_names_of_the_public_methods(rows, tmp_path):
    ROWS.to_csv(tmp_path / "rows.csv", index=False)
    by_time = dd.from_pandas(ROWS.set_index("t"), 1).x
    steps = {
        ".dt.to_period": rows.t.dt.to_period("M"),
        ".str.upper": rows.s.str.upper(),
        "groupby(...).apply": rows.groupby("k").x.apply(sum, meta=("x", float)),
        "groupby(...).agg": rows.groupby("k").agg({"x": "sum"}),
        "groupby(...).value_counts": rows.groupby("k").s.value_counts(),
        "resample(...).mean": by_time.resample("1D").mean(),
        "rolling(...).max": by_time.rolling(2).max(),
        "read_parquet": rows,
        "to_datetime": dd.to_datetime(rows.s, meta=("s", "datetime64[ns]")),
        ".dropna": rows.dropna(),
        ".drop_duplicates": rows.drop_duplicates(),
        ".cumsum": rows.x.cumsum(),
        ".loc": rows.loc[1:],
        "operator >=": rows.x >= 1,
    }
    assert [step_name(lazy.expr) for lazy in steps.values()] == list(steps)
    assert "read_csv(comment=...)" in starling.explain(dd.read_csv(tmp_path / "rows.csv", comment="#").x.sum())


def test_a_reason_names_the_step_and_the_remedy(rows):
    lines = starling.explain(rows.groupby("k").x.apply(sum, meta=("x", float))).splitlines()
    assert lines[:2] == ["Python: groupby(...).apply", "  reason: groupby(...).apply"]
    assert lines[2].startswith("  advice: use agg")
    assert "  advice: leave out sort=False" in starling.explain(rows.groupby("k", sort=False).x.sum())


def test_the_summary_counts_steps_and_names_the_first_in_python(client, rows):
    def summary(lazy, obstacle=None):
        return summarize(make_plan(PlanRequest([lazy.expr], CostModel(0), is_result=True)), obstacle)

    totals = rows.groupby("k").x.sum()
    assert summary(totals) == ("groupby(...).sum", 3, 3, None)
    assert summary(totals.cumsum()) == (".cumsum", 4, 3, ".cumsum: the engine lacks this step")
    assert summary(totals, "queries have no retries") == ("groupby(...).sum", 3, 0, "queries have no retries")
    upper = summary(rows.x.groupby(rows.s.str.upper()).sum())
    assert (upper.steps - upper.engine_steps, upper.reason.split(":")[0]) == (1, ".str.upper")
    assert summary(rows.x.cumsum().max()).reason == ".cumsum: the engine lacks this step"
