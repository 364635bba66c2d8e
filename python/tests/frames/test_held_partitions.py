"""If tasks take over from the engine, they call no function of the user a second time."""

import dask
import dask.dataframe as dd
import pandas as pd
import pytest
from frame_comparison import strict_difference

from starling import Client
from starling._frames.compute import outcomes
from starling._frames.plan.costs import CostModel, spare_bytes
from starling._frames.run import held_partitions

pytestmark = [
    pytest.mark.slow,
    pytest.mark.full_program,
    pytest.mark.usefixtures("native_frames"),
    pytest.mark.filterwarnings("ignore::starling.NativeWarning"),
]

PARTITIONS = 3


@pytest.fixture
def rows(tmp_path):
    (tmp_path / "rows").mkdir()
    for number in range(PARTITIONS):
        ids = range(4 * number, 4 * number + 4)
        pd.DataFrame({"id": ids, "k": [0, 1, 0, 1], "large": 2**62}).to_parquet(tmp_path / f"rows/{number}.parquet")
    return dd.read_parquet(tmp_path / "rows")


@pytest.fixture
def log(tmp_path):
    (tmp_path / "calls").touch()
    return tmp_path / "calls"


def logged(log, function):
    def call(value):
        with open(log, "a") as file:
            file.write(".")
        return function(value)

    return call


def wrong_meta(rows, log):
    named = logged(log, lambda part: part.assign(name="n" + part.k.astype(str)))
    named_rows = rows.map_partitions(named, meta=rows._meta.assign(name=0))
    return named_rows.merge(rows[["id"]], on="id").groupby("name").id.sum()


def overflow(rows, log):
    return rows.map_partitions(logged(log, lambda part: part), meta=rows._meta).groupby("k").large.sum()


def overflow_after_apply(rows, log):
    return rows.assign(key=rows.k.apply(logged(log, abs), meta=("k", "int64"))).groupby("key").large.sum()


def overflow_between_functions(rows, log):
    sums = overflow(rows, log).to_frame()
    return sums.map_partitions(logged(log, pd.DataFrame.reset_index), meta=sums._meta.reset_index()).k.sum()


def overflow_of_delayed_calls(rows, log):
    parts = [dask.delayed(logged(log, lambda part: part))(part) for part in rows.to_delayed()]
    return dd.from_delayed(parts, meta=rows._meta).groupby("k").large.sum()


@pytest.mark.parametrize(
    "program", [wrong_meta, overflow, overflow_after_apply, overflow_between_functions, overflow_of_delayed_calls]
)
def test_a_failed_query_repeats_no_call(rows, log, program):
    lazy = program(rows, log)
    expected = lazy.compute(scheduler="sync")
    calls = log.read_text()
    log.write_text("")
    assert strict_difference(lazy.compute(), expected) is None
    assert log.read_text() == calls
    assert "declined" not in outcomes


def test_a_function_that_raises_is_called_once(rows, log):
    def refuse(part):
        return part.missing if part.id.iloc[0] == 0 else part

    first = rows.partitions[0].map_partitions(logged(log, refuse), meta=rows._meta)
    with pytest.raises(AttributeError, match="missing"):
        first.groupby("k").id.sum().compute()
    assert (log.read_text(), outcomes) == (".", {"failed": 1})


def test_tasks_run_a_computation_whose_partitions_would_not_fit(rows, log, monkeypatch):
    monkeypatch.setattr(held_partitions, "spare_bytes", lambda client: 100)
    copies = rows.map_partitions(logged(log, lambda part: part), meta=rows._meta)
    assert copies.groupby("k").id.sum().compute().to_dict() == {0: 30, 1: 36}
    assert (log.read_text(), outcomes) == ("." * PARTITIONS, {"declined": 1})


def test_partitions_of_unknown_size_count_as_large(rows):
    mapped = dd.from_map(lambda number: rows._meta, range(1000), meta=rows._meta)
    delayed = dd.from_delayed([dask.delayed(pd.DataFrame)() for _ in range(1000)], meta=rows._meta)
    for frame in (mapped, delayed):
        # That is the spare memory of a cluster with 64 GB.
        assert CostModel(0).held_bytes([frame.expr]) > 8e9


def test_columns_that_are_not_read_do_not_count(rows):
    costs = CostModel(0)
    assert costs.held_bytes([rows[["id"]].simplify().expr]) == pytest.approx(costs.held_bytes([rows.expr]) / 3, abs=1)


def test_a_cluster_without_workers_has_spare_memory():
    with Client(n_workers=0, dashboard_address=None, set_as_default=False) as client:
        assert spare_bytes(client) > 0
