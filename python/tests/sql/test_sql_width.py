"""The tasks of a query follow its input, and the slots that the cluster has at that time."""

import re

import numpy as np
import pyarrow as pa
import pyarrow.csv
import pyarrow.parquet as pq
import pytest
from waiting import TIMEOUT_SECONDS, until

from starling import Client, LocalCluster

pytestmark = [pytest.mark.full_program, pytest.mark.slow]

FILES, ROWS = 6, 1_000_000
"""Each Parquet file has 16 MB."""
SUM = "SELECT sum(id) AS ids, count(price) AS prices FROM sales"
IDS = FILES * ROWS * (FILES * ROWS - 1) // 2


@pytest.fixture(scope="module")
def sales(tmp_path_factory):
    folder = tmp_path_factory.mktemp("sales")
    for number in range(FILES):
        ids = np.arange(number * ROWS, (number + 1) * ROWS)
        table = pa.table({"id": ids, "price": ids * 0.5})
        path = folder / f"{number}.parquet"
        pq.write_table(table, path, compression="none", use_dictionary=False, row_group_size=100_000)
    return str(folder)


@pytest.fixture
def cluster(program):
    with LocalCluster(n_workers=1, threads_per_worker=1, dashboard_address=None) as cluster:
        yield cluster


@pytest.fixture
def narrow(cluster):
    """A client of a cluster with one slot."""
    with Client(cluster, set_as_default=False) as client:
        yield client


def stage_tasks(client, query, **tables):
    """The number of tasks in each stage of a query, in ascending order."""
    plan = "\n".join(client.sql(f"EXPLAIN {query}", **tables).to_pandas()["plan"])
    return sorted(int(count) for count in re.findall(r"StageExec: .*?tasks=(\d+)", plan))


def test_a_scan_has_a_task_for_each_16_mb_that_it_reads(narrow, sales):
    assert stage_tasks(narrow, SUM, sales=sales) == [1, 6]
    assert narrow.sql(SUM, sales=sales).to_pandas().values.tolist() == [[IDS, FILES * ROWS]]
    assert stage_tasks(narrow, "SELECT sum(price) FROM sales", sales=sales) == [1, 3]


def test_a_wide_column_counts_by_its_size(narrow, tmp_path):
    rows = 6_000
    for number in range(FILES):
        small = {f"flag{index}": np.zeros(rows, "i1") for index in range(9)}
        table = pa.table({"text": ["x" * 2_600] * rows, **small})
        pq.write_table(table, tmp_path / f"{number}.parquet", compression="none", use_dictionary=False)
    assert stage_tasks(narrow, "SELECT max(md5(text)) FROM notes", notes=str(tmp_path)) == [1, 6]
    assert stage_tasks(narrow, "SELECT sum(flag3) FROM notes", notes=str(tmp_path)) == [1, 2]


def test_a_scan_is_cut_within_the_files_that_may_match(narrow, sales):
    # The first and the last file are excluded, and belong to different partitions.
    first, last = ROWS + 5, (FILES - 1) * ROWS - 5
    query = f"SELECT sum(id), count(price), sum(price) FROM sales WHERE id BETWEEN {first} AND {last}"
    assert stage_tasks(narrow, query, sales=sales) == [1, 4]
    plan = "\n".join(narrow.sql(f"EXPLAIN {query}", sales=sales).to_pandas()["plan"])
    assert not re.search(r"[05]\.parquet:[1-9]", plan), "an excluded file is divided"
    ids = sum(range(first, last + 1))
    assert narrow.sql(query, sales=sales).to_pandas().values.tolist() == [[ids, last - first + 1, ids / 2]]


def test_a_scan_that_skips_its_files_or_stops_early_keeps_few_tasks(narrow, sales):
    assert stage_tasks(narrow, "SELECT * FROM sales WHERE id = 7", sales=sales) == [2]
    assert stage_tasks(narrow, "SELECT * FROM sales ORDER BY price DESC LIMIT 3", sales=sales) == [2]


def test_shuffles_and_written_files_follow_only_the_slots(narrow, sales, tmp_path):
    assert stage_tasks(narrow, "SELECT id % 7, sum(price) FROM sales GROUP BY 1", sales=sales) == [2, 6]
    narrow.sql(
        f"COPY (SELECT * FROM sales WHERE id % 1000 = 0) TO '{tmp_path}/' STORED AS PARQUET", sales=sales
    ).to_pandas()
    assert len(list(tmp_path.glob("*.parquet"))) == 2
    assert pq.read_table(tmp_path).num_rows == FILES * ROWS // 1000


def test_a_users_setting_wins_until_it_is_reset(narrow, sales):
    narrow.sql("SET target_partitions = 2").to_pandas()
    assert stage_tasks(narrow, SUM, sales=sales) == [1, 2]
    narrow.sql("RESET datafusion.execution.target_partitions").to_pandas()
    assert stage_tasks(narrow, SUM, sales=sales) == [1, 6]


def test_divided_scans_give_the_same_rows_in_the_same_order(narrow, sales):
    few = "(SELECT * FROM sales WHERE (id + CAST(price AS BIGINT)) % 300007 = 0)"
    queries = [
        f"SELECT * FROM {few} ORDER BY id DESC",
        f"SELECT id, sum(price) OVER (ORDER BY id) FROM {few} ORDER BY id",
        f"SELECT name, sum(price) FROM (VALUES (0, 'even'), (1, 'odd')) kinds(kind, name) JOIN {few} ON id % 2 = kind "
        "GROUP BY name ORDER BY name",
    ]
    assert all(6 in stage_tasks(narrow, query, sales=sales) for query in queries)
    divided = [narrow.sql(query, sales=sales).to_pandas().values.tolist() for query in queries]
    narrow.sql("SET target_partitions = 2").to_pandas()
    assert divided == [narrow.sql(query, sales=sales).to_pandas().values.tolist() for query in queries]
    assert all(divided)


def test_a_large_csv_file_is_divided_between_its_records(narrow, tmp_path):
    rows = 70_000
    notes = pa.array(["a line\n" + "x" * 1000] * rows)
    pyarrow.csv.write_csv(pa.table({"id": np.arange(rows), "note": notes}), tmp_path / "notes.csv")
    query, notes_path = "SELECT count(*), sum(id) FROM notes", str(tmp_path / "notes.csv")
    assert stage_tasks(narrow, query, notes=notes_path) in ([1, 4], [1, 5])
    assert narrow.sql(query, notes=notes_path).to_pandas().values.tolist() == [[rows, rows * (rows - 1) // 2]]


def test_a_client_that_has_queried_uses_the_workers_that_arrive_later(cluster, narrow, sales):
    grouping = "SELECT id % 7, count(*) FROM sales GROUP BY 1"
    assert stage_tasks(narrow, grouping, sales=sales) == [2, 3]
    cluster.scale(4)
    narrow.wait_for_workers(4, TIMEOUT_SECONDS)
    assert stage_tasks(narrow, grouping, sales=sales) == [8, 8]


def test_a_query_that_begins_on_one_worker_makes_an_adaptive_cluster_grow(cluster, narrow, sales):
    # Each task takes seconds, so that the queued ones count as demand.
    slow = "SELECT max(md5(CAST(id + price AS VARCHAR))) FROM sales"
    cluster.adapt(minimum=1, maximum=3, interval="100 ms", target_duration="100 ms")
    query = narrow.sql(slow, sales=sales)
    until(lambda: len(narrow.nthreads()) == 3)
    del query
