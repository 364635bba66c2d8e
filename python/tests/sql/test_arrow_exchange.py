"""Arrow partitions exchanged between Python tasks and queries, and tables of explicit file lists."""

from __future__ import annotations

import re
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from nodes import Nodes
from waiting import until

from starling import Client, Future, StarlingError, Table, wait
from starling._sql.arrow_exchange import Partitions, as_partition, fetch_rows, store_rows

pytestmark = pytest.mark.full_program

SCHEMA = pa.schema({"n": pa.int64(), "text": pa.large_string()})


def numbers(start: int, rows: int) -> object:
    column = pa.array(np.arange(start, start + rows))
    return as_partition(pa.table([column, column.cast(pa.large_string())], schema=SCHEMA))


def table_of(client: Client, count: int, rows: int, release: bool = False) -> Partitions:
    return Partitions(client.map(numbers, range(0, count * rows, rows), rows=rows, pure=False), SCHEMA, release)


def column_of(client: Client, partitions: list[Future]) -> Any:
    return pa.concat_tables(client.gather(list(partitions)))[0].to_numpy()


def test_partitions_pass_through_queries_and_tasks(client: Client) -> None:
    table = table_of(client, 3, 30_000)
    stored = store_rows(client, "SELECT text, n + 1 AS m FROM t", {"t": table})
    assert table.futures[0].result().schema == SCHEMA
    assert client.submit(lambda rows: rows.schema, stored[0]).result() == stored.schema
    tables = {"t": table, "s": Partitions(stored, stored.schema)}
    assert fetch_rows(client, "SELECT sum(m - n) FROM t JOIN s USING (text)", tables)[0].to_pylist() == [90_000]


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("SELECT 7", [7]),
        ("SELECT count(*) FROM t", [6]),
        ("SELECT n FROM t WHERE n < 0", []),
        ("SELECT n FROM t LIMIT 0", []),
        ("SELECT n FROM t ORDER BY text DESC", [5, 4, 3, 2, 1, 0]),
        ("SELECT n FROM t ORDER BY n LIMIT 2 OFFSET 1", [1, 2]),
        ("SELECT n FROM t WHERE n = (SELECT max(n) FROM t)", [5]),
    ],
)
def test_a_small_result_is_one_partition(client: Client, query: str, expected: list[int]) -> None:
    tables = {"t": table_of(client, 3, 2)}
    (stored,) = store_rows(client, query, tables)
    assert stored.result()[0].to_pylist() == fetch_rows(client, query, tables)[0].to_pylist() == expected


def test_equal_keys_share_a_partition(client: Client) -> None:
    stored = store_rows(client, "SELECT nullif(n % 9, 0) AS k FROM t", {"t": table_of(client, 3, 30)}, ["k"], 4)
    keys = [future.result()["k"].to_pylist() for future in stored]
    assert (len(keys), sum(map(len, keys)), sum(len(set(each)) for each in keys)) == (4, 90, 9)


def test_the_smaller_input_is_the_build_side(client: Client) -> None:
    tables = {"large": table_of(client, 2, 50_000), "small": table_of(client, 1, 10)}
    plan = fetch_rows(client, "EXPLAIN SELECT 1 FROM large JOIN small USING (n)", tables)["plan"][-1].as_py()
    assert "CollectLeft" in plan


@pytest.mark.parametrize("query", ["SELECT n FROM t", "SELECT 1 FROM t a JOIN t b USING (n)"])
@pytest.mark.parametrize(
    ("function", "message"),
    [
        (lambda: int("seven"), "ValueError: invalid literal"),
        (lambda: 7, "not an Arrow partition"),
        (lambda: as_partition(pa.table({"n": [0.5]})), "column n is Float64 in a partition"),
        (lambda: as_partition(pa.table({"m": [1]})), "has no column n"),
    ],
)
def test_a_bad_input_fails_the_query(client: Client, query: str, function: Any, message: str) -> None:
    with pytest.raises(StarlingError, match=message):
        store_rows(client, query, {"t": Partitions([client.submit(function)], SCHEMA)})


def test_tables_belong_to_their_query(client: Client) -> None:
    def count(rows: int) -> Any:
        return fetch_rows(client, "SELECT count(*) FROM own", {"own": table_of(client, 1, rows)})[0][0].as_py()

    with ThreadPoolExecutor(12) as threads:
        assert list(threads.map(count, range(1, 25))) == list(range(1, 25))
    with pytest.raises(StarlingError, match="not found"):
        fetch_rows(client, "SELECT * FROM own", {})


def test_a_list_has_exactly_its_files(client: Client, tmp_path: Path) -> None:
    folder = tmp_path / "k=v"
    folder.mkdir()
    names = ["[a].parquet", "*", "_b %41#?.csv", "a.parquet"]
    for number, name in enumerate(names):
        pq.write_table(pa.table({"n": [number]}), folder / name)
    query = "SELECT * FROM t ORDER BY n"
    listed = [str(folder / name) for name in [*names[:3], "*"]]
    assert fetch_rows(client, query, {"t": listed}).to_pydict() == {"n": [0, 1, 1, 2]}
    assert fetch_rows(client, query, {"t": Table(folder / "a*")}).to_pydict() == {"n": [3]}
    for missing in (folder / "a*", folder):
        with pytest.raises(StarlingError, match="table t"):
            fetch_rows(client, query, {"t": [str(missing)]})


@pytest.mark.parametrize("condition", ["true", "n % 7 = 3", "n > 150000", "n IN (SELECT n * 1000 FROM keys)"])
def test_rows_know_their_file_and_index(client: Client, tmp_path: Path, condition: str) -> None:
    paths = [str(tmp_path / name) for name in "ab"]
    for path in paths:
        table = pa.table({"n": np.arange(200_000), "path": pa.repeat(path[1:], 200_000)})
        pq.write_table(table, path, row_group_size=30_000, write_page_index=True)
    query = f"SELECT * FROM (SELECT *, file_row_index() AS i, input_file_name() AS file FROM t) WHERE {condition}"
    rows = fetch_rows(client, query, {"t": paths, "keys": table_of(client, 1, 50)}).to_pandas()
    assert rows.file.nunique() == 2
    assert (rows.n == rows.i).all()
    assert (rows.path == rows.file).all()


def test_large_results_are_split_and_survive_a_killed_worker(nodes: Nodes) -> None:
    options = ("--python", sys.executable, "--memory-limit", "400MiB")
    nodes.start_worker("first", options=options)
    rows, wide = 40_000, "n, repeat('x', 2600) || text"
    queries = [
        f"SELECT {wide} FROM t",
        f"SELECT {wide} FROM (SELECT DISTINCT * FROM t)",
        f"SELECT {wide} FROM t ORDER BY n % 10, n DESC",
    ]
    with nodes.client() as client:
        client.wait_for_workers(1)
        results = [store_rows(client, query, {"t": table_of(client, 2, rows // 2, release=True)}) for query in queries]
        assert all(len(partitions) > 2 for partitions in results)
        wait([future for partitions in results for future in partitions])
        before = [column_of(client, partitions[:1]) for partitions in results]

        nodes.kill("first")
        nodes.start_worker("second", options=options)
        after = [column_of(client, partitions[1:]) for partitions in results]
        scanned, grouped, ordered = (np.concatenate(pair).tolist() for pair in zip(before, after, strict=True))
        assert scanned == sorted(grouped) == list(range(rows))
        assert ordered == sorted(range(rows), key=lambda n: (n % 10, -n))

        until(lambda: stored_outputs(nodes) == sum(map(len, results)))
        results.clear()
        until(lambda: stored_outputs(nodes) == 0)


def stored_outputs(nodes: Nodes) -> int:
    return sum(map(int, re.findall(r'"memory":(\d+)', nodes.run("jobs", "--output", "json"))))
