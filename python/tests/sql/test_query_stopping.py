"""`Query.cancel`, and what an interrupted fetch does to a query."""

import time

import dask.dataframe as dd
import pandas as pd
import pytest
from interrupts import interrupted_when
from waiting import until

from starling._sql.statements import only_reads
from starling.errors import FutureCancelledError

ENDLESS = "SELECT sum(sin(value)) AS total FROM generate_series(1, 1000000000000)"
runs_sql = pytest.mark.full_program


def is_busy(client):
    return any(client.processing().values())


def wait_for_file(frame, begun, path):
    begun.touch()
    while not path.exists():
        time.sleep(0.01)
    return frame


def gated_frame(folder):
    frame = dd.from_pandas(pd.DataFrame({"x": [1, 2, 3]}), npartitions=1)
    return frame.map_partitions(wait_for_file, folder / "begun", folder / "go", meta=frame)


@runs_sql
@pytest.mark.slow
@pytest.mark.parametrize("fetch", ["to_pandas", "to_dask"])
def test_an_interrupted_fetch_stops_a_query_that_reads(client, fetch):
    query = client.sql(ENDLESS)
    for _ in range(2):
        with interrupted_when(lambda: is_busy(client)):
            getattr(query, fetch)()
        until(lambda: not is_busy(client))
        assert "interrupted" in repr(query)


@runs_sql
@pytest.mark.slow
def test_a_later_fetch_starts_the_query_again(client, tmp_path):
    query = client.sql("SELECT sum(x * y) AS total FROM a, b", a=gated_frame(tmp_path), b=pd.DataFrame({"y": [10]}))
    with interrupted_when((tmp_path / "begun").exists):
        query.to_pandas()
    until(lambda: not is_busy(client))
    (tmp_path / "go").touch()
    assert query.to_pandas()["total"].tolist() == [60]


@runs_sql
@pytest.mark.slow
def test_ctrl_c_cancels_a_statement_that_writes(client, tmp_path):
    with interrupted_when(lambda: is_busy(client)):
        client.sql(f"COPY ({ENDLESS}) TO '{tmp_path}/out.csv'")
    until(lambda: not is_busy(client))
    assert not (tmp_path / "out.csv").exists()


@runs_sql
@pytest.mark.slow
def test_a_timeout_stops_nothing_and_cancel_does(client):
    query = client.sql(ENDLESS)
    until(lambda: is_busy(client))
    with pytest.raises(TimeoutError) as caught:
        query.to_arrow(timeout=0.1)
    time.sleep(0.2)
    assert is_busy(client)
    query.cancel()
    until(lambda: not is_busy(client))
    for fetch in (query.to_pandas, query.to_dask):
        with pytest.raises(FutureCancelledError, match="the query was cancelled"):
            fetch()
    assert caught.value.__traceback__ is not None


@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        ("select 1;", True),
        ("/* copy */ -- insert\n (WITH a AS (SELECT 'into; copy' AS \"into\") SELECT * FROM a)", True),
        ("EXPLAIN ANALYZE SELECT 1", True),
        ("EXPLAIN ANALYZE COPY t TO 'a.csv'", False),
        ("WITH a AS (SELECT 1) INSERT INTO t SELECT * FROM a", False),
        ("SELECT 1 INTO t", False),
        ("SELECT 1; CREATE TABLE t AS SELECT 1", False),
    ],
)
def test_a_statement_is_judged_by_its_words(sql, expected):
    assert only_reads(sql) is expected
