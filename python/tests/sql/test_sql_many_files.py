"""Workers list the files of a large SQL table, and read their footers."""

from __future__ import annotations

import collections
import contextlib
import os
import re
from collections.abc import Iterator
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from nodes import Nodes

import starling
from starling import Client
from starling.errors import StarlingError

pytestmark = [pytest.mark.full_program, pytest.mark.linux_only]

COUNT = 300


@pytest.fixture(scope="module")
def remote(program: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Client, int]]:
    """A client whose worker is another process, and the id of its `starling client` subprocess."""
    nodes = Nodes(program, tmp_path_factory.mktemp("nodes"))
    try:
        nodes.start_scheduler()
        nodes.start_worker("worker")
        others = child_processes()
        with nodes.client() as client:
            client.wait_for_workers(1)
            (subprocess,) = child_processes() - others
            yield client, subprocess
    finally:
        for name in list(nodes.processes):
            nodes.kill(name)


def child_processes() -> set[int]:
    children = set()
    for path in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):
            if int(path.read_text().rpartition(")")[2].split()[1]) == os.getpid():
                children.add(int(path.parent.name))
    return children


def bytes_read(process: int) -> int:
    return int(Path(f"/proc/{process}/io").read_text().split()[1])


def count_tasks(records: list[dict]) -> collections.Counter[str]:
    return collections.Counter(re.sub(r"-[\d.]+$", "", str(record["key"])) for record in records)


def write_table(folder: Path, count: int, per_folder: int) -> None:
    """Links to one file of two rows, but the last has a wider type and another column."""
    folder.mkdir()
    template = folder.with_suffix(".template")
    for number in range(count):
        # File systems limit the links of a file.
        if number % 10_000 == 0:
            template.unlink(missing_ok=True)
            pq.write_table(pa.table({"n": pa.array([1, 2], pa.int32()), "text": ["x" * 2000, "y"]}), template)
        (subfolder := folder / f"day={number // per_folder}").mkdir(exist_ok=True)
        path = subfolder / f"part.{number:06}.parquet"
        if number < count - 1:
            os.link(template, path)
        else:
            pq.write_table(pa.table({"late": [True, False], "n": [2**40, 3]}), path)


def test_workers_read_schemas_and_statistics(remote: tuple[Client, int], tmp_path: Path) -> None:
    client, subprocess = remote
    write_table(folder := tmp_path / "table", COUNT, 100)
    before = bytes_read(subprocess)
    with starling.get_task_stream(client) as tasks:
        totals = client.sql(f"SELECT count(*) AS rows, count(day) AS days FROM '{folder}'").to_arrow()
    assert totals.to_pylist() == [{"rows": 2 * COUNT, "days": 2 * COUNT}]
    assert bytes_read(subprocess) - before < sum(path.stat().st_size for path in folder.rglob("*.parquet")) / 10
    counts = count_tasks(tasks.data)
    assert (counts["read schemas of files"], counts["read statistics of files"]) == (1, 1)
    # The client reads a table of so few files itself.
    few = client.sql(f"SELECT * FROM '{folder}/day=2' LIMIT 0").to_arrow()
    assert client.sql(f"SELECT * EXCLUDE (day) FROM '{folder}' LIMIT 0").to_arrow().schema == few.schema
    assert few.schema.field("n").type == pa.int64()


def test_the_matches_of_a_glob_are_looked_up_together(remote: tuple[Client, int], tmp_path: Path) -> None:
    client, _ = remote
    write_table(folder := tmp_path / "table", COUNT, COUNT)
    folder = (folder / "day=0").rename(folder / "files")
    (folder / "spark.parquet").mkdir()
    pq.write_table(pa.table({"n": [5]}), folder / "spark.parquet" / "part-0.parquet")
    with starling.get_task_stream(client) as tasks:
        rows = client.sql(f"SELECT count(*) AS rows FROM '{folder}/*.parquet'").to_arrow()
    assert rows.to_pylist() == [{"rows": 2 * COUNT + 1}]
    assert len(tasks.data) < COUNT / 10


@pytest.mark.parametrize("fault", ["another type", "no footer"])
def test_a_bad_file_gives_the_error_of_a_small_table(fault: str, remote: tuple[Client, int], tmp_path: Path) -> None:
    messages = []
    for count in (3, COUNT):
        write_table(folder := tmp_path / f"table{count}", count, count)
        pq.write_table(pa.table({"n": ["one"]}), bad := folder / "day=0" / "part.bad.parquet")
        if fault == "no footer":
            bad.write_bytes(bad.read_bytes()[:-4])
        with pytest.raises(StarlingError) as raised:
            remote[0].sql(f"SELECT n FROM '{folder}'").to_arrow()
        messages.append(str(raised.value).replace(folder.name, "table"))
    assert messages[0] == messages[1]
