"""Small computations, and the first one of a program, do no work that they can avoid."""

import subprocess
import sys

import dask
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pytest
from frame_comparison import strict_difference

import starling
from starling._frames.checks import pandas_quirks, self_checks
from starling._frames.compute import outcomes
from starling._frames.explain import fallback
from starling._frames.plan import costs
from starling._sql import arrow_exchange

pytestmark = pytest.mark.full_program

ROWS = pd.DataFrame({"k": np.arange(60) % 7, "s": ["a", "b", "c"] * 20, "x": np.arange(60) / 4, "y": 1.5})
TASKS_PARSE_FASTER = not pandas_quirks.PARSES_CSV_SLOWLY


@pytest.fixture(autouse=True)
def engine(client):
    """The estimates of speed are on, for inputs of any size."""
    outcomes.clear()
    with dask.config.set({"scheduler": client, "starling.native": "on", "starling.native-min-size": 1}):
        yield


@pytest.fixture
def csv(tmp_path):
    ROWS.to_csv(tmp_path / "rows.csv", index=False)
    return tmp_path / "rows.csv"


def assert_as_tasks(lazy):
    outcomes.clear()
    found = lazy.compute()
    assert outcomes == {"native": 1}
    assert strict_difference({"rows": found}, {"rows": lazy.compute(scheduler="sync")}) is None


def test_a_client_prepares_the_engine_only_for_programs_that_may_use_it():
    script = """if True:
        import sys, dask, starling
        def start():
            starling.Client(n_workers=0).close()
            print("starling._frames.compute" in sys.modules)
        start()
        import dask.dataframe
        with dask.config.set({"starling.native": "off"}):
            start()
        start()
        print(sys.modules["starling._frames.checks.self_checks"]._results["ReadParquetFSSpec"])
    """
    printed = subprocess.run([sys.executable, "-c", script], stdout=subprocess.PIPE, text=True, check=True).stdout
    assert printed.split() == ["False", "False", "True", "None"]


def test_plain_csv_needs_no_tasks(csv):
    groups = dd.read_csv(csv).groupby(["s", "k"]).sum()
    with dask.config.set({"starling.native-min-size": 0}):
        assert "rows.csv" in starling.explain(groups)
    assert_as_tasks(groups)


def test_large_csv_stays_in_python_if_every_column_is_needed(csv, tmp_path, monkeypatch):
    rows = dd.read_csv(csv, encoding="latin1")
    groupings = [rows.groupby("s").sum(), rows.groupby("s").x.sum()]
    plain = dd.read_csv(csv)
    writes = [it.to_parquet(tmp_path / "out", write_index=False, compute=False) for it in (plain, plain[["x"]])]

    def on_engine():
        return ["engine:" in starling.explain(lazy) for lazy in (*groupings, *writes)]

    assert on_engine() == [True] * 4
    monkeypatch.setattr(costs, "_SMALL_CSV_BYTES", 0)
    assert on_engine() == [False, True, not TASKS_PARSE_FASTER, True]


def test_a_long_formula_needs_a_larger_input(tmp_path):
    ROWS.to_parquet(path := tmp_path / "rows.parquet")
    rows = dd.read_parquet(path)
    short = (rows.x * rows.y).round()
    long = ((short + 1) / 3).clip(0, 5)
    with dask.config.set({"starling.native-min-size": path.stat().st_size}):
        assert "too long a formula" in starling.explain(long.sum())
        assert all("Python:" not in starling.explain(it) for it in (short.sum(), long.groupby(rows.k).sum()))


def test_default_labels_are_not_computed(tmp_path):
    ROWS.to_parquet(tmp_path / "rows.parquet")
    groups = dd.read_parquet(tmp_path / "rows.parquet").groupby(["k", "s"]).x.sum().reset_index()
    for lazy in (groups, groups.assign(twice=groups.x * 2).twice):
        assert "row_number" not in starling.explain(lazy)
        assert_as_tasks(lazy)
    for lazy in (groups[groups.x > 20], groups.x.mask(groups.k == 1).dropna(), groups.sort_values(["s", "k"])):
        assert_as_tasks(lazy)


@pytest.mark.parametrize("can_start", [True, False])
def test_a_check_that_fails_beside_the_query_discards_it(tmp_path, monkeypatch, can_start):
    def record_query(*args):
        events.append("query")
        if not can_start:
            raise starling.StarlingError("the query is invalid")
        return start_query(*args)

    ROWS.to_parquet(tmp_path / "rows.parquet")
    events, start_query = [], arrow_exchange.start_query
    monkeypatch.setattr(fallback, "_warned", set())
    monkeypatch.setattr(self_checks, "_results", dict.fromkeys(self_checks.PROBES.keys() - {"Max"}))
    monkeypatch.setattr(self_checks, "_run_probe", lambda name, _: events.append(name) or "Max has changed")
    monkeypatch.setattr(arrow_exchange, "start_query", record_query)
    monkeypatch.setattr(arrow_exchange, "receive_rows", lambda _: pytest.fail("the query's result is used"))
    with pytest.warns(starling.NativeWarning, match="Max has changed"):
        assert dd.read_parquet(tmp_path / "rows.parquet").x.max().compute() == ROWS.x.max()
    assert (events, outcomes) == (["query", "Max"], {"declined": 1})


def test_a_plan_that_tasks_run_needs_no_checks_of_the_rules(tmp_path, monkeypatch):
    ROWS.to_parquet(tmp_path / "rows.parquet")
    rows, probed = dd.read_parquet(tmp_path / "rows.parquet"), []
    monkeypatch.setattr(self_checks, "_results", dict.fromkeys(self_checks.PROBES.keys() - {"Add"}))
    monkeypatch.setattr(self_checks, "_run_probe", lambda name, _: probed.append(name))
    (rows.x + 1).map_partitions(np.sqrt).sum().compute()
    assert (probed, outcomes) == ([], {"declined": 1})
