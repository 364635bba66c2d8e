"""Tables of 100,000 tiny files, for an optimized build: `pytest -s tests/sql/test_many_files_at_scale.py`.

The variable `FILES` sets another number, above 5,000. It needs Linux and strace.
"""

from __future__ import annotations

import collections
import contextlib
import io
import os
import re
import signal
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import dask
import dask.dataframe as dd
import mock_clouds
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from test_sql_many_files import count_tasks, write_table
from test_sql_many_files import remote as remote

import starling
from starling import Client

FILES = int(os.environ.get("FILES", "100000"))
TOTAL = 3 * FILES + 2**40


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    write_table(folder := tmp_path_factory.mktemp("files") / "table", FILES, 1_000)
    return folder


@contextlib.contextmanager
def few_file_calls(processes: list[int], log: Path, compares_sizes: bool = False) -> Iterator[None]:
    """Asserts that these processes open or look up only a sample of the Parquet files.

    With `compares_sizes`, each process may also look up every file once, to find copies that differ between machines.
    """
    command = ["strace", "-f", "-e", "trace=%file", "-o", str(log), *(f"-p{it}" for it in processes)]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as tracer:
        assert all("attached" in tracer.stderr.readline() for _ in processes)
        start = time.perf_counter()
        try:
            yield
        finally:
            tracer.send_signal(signal.SIGINT)
            tracer.communicate()
    calls = re.findall(r"(\w+)\(.*(part\.\d+\.parquet)", log.read_text())
    lookups = collections.Counter(file for call, file in calls if "stat" in call)
    free_lookups = len(processes) if compares_sizes else 0
    files = {file for call, file in calls if "stat" not in call or lookups[file] > free_lookups}
    print(f"\n{time.perf_counter() - start:.1f} s; the client has touched {len(files)} of {FILES} files")
    assert 0 < len(files) < 600 + FILES / 200


@pytest.mark.parametrize("pattern", ["", "/day=*/*.parquet", "/*/*.parquet"])
def test_sql(pattern: str, remote: tuple[Client, int], folder: Path, tmp_path: Path) -> None:
    client, process = remote
    with starling.get_task_stream(client) as tasks, few_file_calls([process], tmp_path / "calls"):
        rows = client.sql(f"SELECT sum(n) AS total, count(late) AS late FROM '{folder}{pattern}'").to_arrow()
    print(dict(count_tasks(tasks.data)))
    assert rows.to_pylist() == [{"total": TOTAL, "late": 2}]


def test_dask(remote: tuple[Client, int], folder: Path, tmp_path: Path) -> None:
    client, process = remote
    start = time.perf_counter()
    rows = dd.read_parquet(sorted(map(str, folder.rglob("*.parquet")), key=os.path.basename)[:-1])
    print(f"\nDask's own listing takes {time.perf_counter() - start:.1f} s")
    with (
        dask.config.set({"scheduler": client, "starling.native": "require"}),
        few_file_calls([os.getpid(), process], tmp_path / "calls", compares_sizes=True),
    ):
        assert rows.n.sum().compute() == 3 * (FILES - 1)


def is_connected_from(process: int, port: int) -> bool:
    sockets = set()
    for link in Path(f"/proc/{process}/fd").iterdir():
        with contextlib.suppress(OSError):
            sockets.add(os.readlink(link))
    lines = map(str.split, Path("/proc/net/tcp").read_text().splitlines())
    return any(it[1].endswith(f":{port:04X}") and f"socket:[{it[9]}]" in sockets for it in lines)


def test_an_object_store(remote: tuple[Client, int]) -> None:
    client, process = remote
    store, requests, count = mock_clouds.S3(), collections.Counter(), 1_100
    pq.write_table(pa.table({"n": [1, 2]}), content := io.BytesIO())
    store.objects |= {f"bucket/t/day={it % 7}/{it}.parquet": content.getvalue() for it in range(count)}

    def count_request(request: mock_clouds.Request) -> None:
        kind = "listing" if request.query.get("prefix") == "t/" else "footer" if "parquet" in request.url.path else ""
        requests["client" if is_connected_from(process, request.client_address[1]) else "worker", kind] += 1

    store.after_request, keys = count_request, store.new_keys()
    options = {"key": keys["AccessKeyId"], "secret": keys["SecretAccessKey"], "token": keys["SessionToken"]}
    table = starling.Table("s3://bucket/t", storage_options=options | {"endpoint_url": store.url})
    try:
        rows = client.sql("SELECT count(*) AS rows, max(day) AS day FROM t", t=table).to_arrow()
    finally:
        store.shutdown()
    print(f"\n{dict(requests)}")
    assert rows.to_pylist() == [{"rows": 2 * count, "day": 6}]
    assert requests["worker", "listing"] == 2
    assert requests["worker", "footer"] >= count
    assert 0 < requests["client", "footer"] < 5
