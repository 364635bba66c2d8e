"""Data frames as tables of `client.sql`, and its results as frames of Dask."""

from __future__ import annotations

import gc
from datetime import date
from pathlib import Path
from typing import Any

import dask.dataframe as dd
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest
from waiting import until

from starling import Client, StarlingError

pytestmark = pytest.mark.full_program

SALES = pd.DataFrame(
    {"shop": pd.Categorical(["a", "b", "a"]), "item": ["x", None, "z"], "price": [1.5, float("nan"), 3.0]},
    index=pd.Index([4, 5, 6], name="day"),
)
ROWS = pa.table(SALES.reset_index())
ID = 2**62 + 1


@pytest.mark.parametrize(
    "frame",
    [SALES, dd.from_pandas(SALES, npartitions=2), ROWS, ROWS.to_batches()[0], pl.from_arrow(ROWS)],
    ids=["pandas", "dask", "table", "batch", "polars"],
)
def test_a_frame_is_a_table(client: Client, frame: Any) -> None:
    assert client.sql("SELECT * FROM sales ORDER BY day", sales=frame).to_arrow().to_pydict() == ROWS.to_pydict()


def test_a_frame_hides_a_table_of_files_for_one_query(client: Client, tmp_path: Path) -> None:
    (path := tmp_path / "days.csv").write_text("day\n4\n")
    query = "SELECT count(*) FROM a, b"
    given: list[dict[str, Any]] = [{"a": path, "b": pd.Series([str(path)])}, {"a": SALES}, {"a": SALES[:0]}, {}]
    assert [client.sql(query, **tables).to_arrow()[0][0].as_py() for tables in given] == [1, 3, 0, 1]


def with_meta(values: dict[str, Any], dtype: str) -> Any:
    return dd.from_map(lambda _: pd.DataFrame(values), [0], meta={"n": dtype}, enforce_metadata=False)


def test_integers_with_nulls_stay_integers(client: Client) -> None:
    rows = client.sql("SELECT n FROM t", t=with_meta({"n": [1, None]}, "int64")).to_arrow()
    assert rows.equals(pa.table({"n": [1, None]}))


@pytest.mark.parametrize(
    ("frame", "message"),
    [
        (with_meta({"n": [0.5]}, "int64"), "column 'n' of table t is double in a partition, but int64 by its meta"),
        (with_meta({"n": ["1"]}, "int64"), "string in a partition, but int64"),
        (with_meta({"m": [1]}, "int64"), r"has the columns \['m'\], but its meta has \['n'\]"),
        (pd.DataFrame({"n": [1, "a"]}), "column 'n' of table t has no type in SQL"),
        (pd.DataFrame([[1, 2]], columns=["n", "n"]), "several columns 'n'"),
    ],
)
def test_a_frame_that_does_not_fit_is_explained(client: Client, frame: Any, message: str) -> None:
    with pytest.raises((StarlingError, TypeError, ValueError), match=message):
        client.sql("SELECT * FROM t", t=frame).to_arrow()


@pytest.mark.parametrize("rows", [0, 3, 100_000])
def test_a_result_is_the_same_in_dask_and_pandas(client: Client, rows: int) -> None:
    columns = "n, nullif(n, 1) AS gap, nullif(n, 1) > 5 AS flag, n::TEXT AS text, ? AS day, random() AS once"
    numbers = dd.from_dict({"n": range(rows)}, npartitions=2, dtype="int64")
    query = client.sql(f"SELECT {columns} FROM t", [date(2024, 1, 2)], t=numbers)
    frame = query.to_dask()
    assert frame.npartitions == (2 if rows > 3 else 1)
    expected = query.to_pandas()
    del query
    assert frame.dtypes.equals(expected.dtypes)
    assert client.compute(frame).result().reset_index(drop=True).equals(expected)
    assert client.compute(frame.partitions[-1].gap).result().dtype == expected.gap.dtype


@pytest.mark.parametrize("rows", [4, 100_000])
def test_large_integers_beside_null_keep_their_digits(client: Client, rows: int) -> None:
    # Only the first partition has a NULL, and only the last has a large value.
    large = f"CASE WHEN n = {rows - 1} THEN {ID} ELSE nullif(n, 0) END"
    columns = f'{large} AS "an ""id", -({large}) AS low, ({large})::BIGINT UNSIGNED AS unsigned, nullif(n, 0) AS small'
    query = client.sql(f"SELECT {columns} FROM t", t=dd.from_dict({"n": range(rows)}, npartitions=2, dtype="int64"))
    frame = query.to_dask()
    assert frame.npartitions == (2 if rows > 4 else 1)
    assert list(frame.dtypes) == ["Int64", "Int64", "UInt64", "float64"]
    for result in (client.compute(frame).result(), query.to_pandas()):
        assert result.dtypes.equals(frame.dtypes)
        assert [result['an "id'].max(), result["low"].min(), result["unsigned"].max()] == [ID, -ID, ID]
        assert result.isna().sum().tolist() == [1, 1, 1, 1]


def test_large_integers_in_lists_and_structs_keep_their_digits(client: Client) -> None:
    query = client.sql(f"SELECT [id, NULL] AS list, {{'id': id}} AS struct, id FROM (VALUES ({ID}), (NULL)) AS t(id)")
    first = query.to_pandas().iloc[0]
    assert (list(first["list"]), first["struct"]) == ([ID, None], {"id": ID})
    assert query.to_pandas(types_mapper=pd.ArrowDtype)["id"].dtype == pd.ArrowDtype(pa.int64())
    assert query.to_pandas(integer_object_nulls=True)["id"].tolist() == [ID, None]


def test_fetched_rows_are_not_recomputed(client: Client) -> None:
    query = client.sql("SELECT value, random() FROM range(200000)")
    assert query.to_pandas().equals(client.compute(query.to_dask()).result())


def test_a_finished_query_over_files_survives_its_client() -> None:
    with Client(n_workers=1, threads_per_worker=1, set_as_default=False) as client:
        query = client.sql("SELECT * FROM range(200000)")
        until(lambda: "finished" in repr(query))
    assert len(query.to_arrow(timeout=0)) == 200_000


def test_a_scattered_frame_stays_as_long_as_the_partitions_of_its_result() -> None:
    with Client(n_workers=1, threads_per_worker=1, set_as_default=False) as client:
        frame = client.sql("SELECT * FROM t", t=pa.table({"x": pa.repeat(0.5, 200_000)})).to_dask()
        assert sum(key[0].startswith("table-") for key in client.who_has()) == 1
        del frame
        gc.collect()
        until(lambda: not client.who_has())


def test_a_statement_runs_once(client: Client, tmp_path: Path) -> None:
    query = client.sql(f"COPY sales TO '{tmp_path}/' STORED AS PARQUET", sales=dd.from_pandas(SALES, npartitions=2))
    assert client.compute(query.to_dask()).result()["count"].tolist() == query.to_arrow()[0].to_pylist() == [3]
    assert len(pd.read_parquet(tmp_path)) == 3
