"""A statement that writes runs to completion, and a query can be awaited."""

from __future__ import annotations

import asyncio
import gc
import os
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import dask.dataframe as dd
import pandas as pd
import pytest
from nodes import PYTHON_PATH

from starling import Client, StarlingError

pytestmark = [pytest.mark.full_program, pytest.mark.slow]

FAILING = "SELECT 1 / (value - 2) AS x FROM range(5)"
ENDLESS = "SELECT sum(sin(value)) FROM range(1000000000000)"

PROGRAM_WITHOUT_CLOSE = """
import asyncio, sys
from starling import Client, LocalCluster

async def main():
    options = {"n_workers": 1, "threads_per_worker": 1}
    if sys.argv[1] == "own":
        client = await Client(asynchronous=True, **options)
    else:
        client = await Client(LocalCluster(**options), asynchronous=True)
    client.sql("COPY absent_table TO 'failed.csv'")
    client.sql(f"COPY ({sys.argv[2]}) TO 'out.csv'")
    return client

client = asyncio.run(main())
if "interrupted" in sys.argv:
    raise KeyboardInterrupt
"""


def wait_for_file(frame: pd.DataFrame, path: Path) -> pd.DataFrame:
    while not path.exists():
        time.sleep(0.01)
    return frame


def gated_frame(gate: Path, rows: int = 3) -> Any:
    """A table that can be read only once the file `gate` exists."""
    frame = dd.from_pandas(pd.DataFrame({"x": range(rows)}), npartitions=1)
    return frame.map_partitions(wait_for_file, gate, meta=frame)


def asynchronous_client() -> Any:
    return Client(n_workers=1, threads_per_worker=1, set_as_default=False, asynchronous=True)


def test_bare_statements_take_effect_in_order(client: Client, tmp_path: Path) -> None:
    client.sql(f"COPY (SELECT 0 AS x) TO '{tmp_path}/' STORED AS PARQUET")
    client.sql(f"CREATE OR REPLACE EXTERNAL TABLE appended STORED AS PARQUET LOCATION '{tmp_path}/'")
    for _ in range(3):
        client.sql("INSERT INTO appended SELECT max(x) + 1 FROM appended")
    assert sorted(pd.read_parquet(tmp_path)["x"]) == [0, 1, 2, 3]


def test_a_bare_statement_raises_its_error(client: Client, tmp_path: Path) -> None:
    with pytest.raises(StarlingError, match="Divide by zero"):
        client.sql(f"COPY ({FAILING}) TO '{tmp_path}/out.csv'")


def test_closing_an_asynchronous_client_waits_for_a_dropped_statement(tmp_path: Path) -> None:
    async def main() -> None:
        async with asynchronous_client() as client:
            client.sql(f"COPY t TO '{tmp_path}/out.csv'", t=gated_frame(tmp_path / "gate"))
            gc.collect()
            asyncio.get_running_loop().call_later(0.3, (tmp_path / "gate").touch)

    asyncio.run(main())
    assert pd.read_csv(tmp_path / "out.csv")["x"].tolist() == [0, 1, 2]


def test_closing_raises_only_an_unseen_error(tmp_path: Path) -> None:
    async def main() -> None:
        client = await asynchronous_client()
        with pytest.raises(StarlingError, match="Divide by zero"):
            await client.sql(f"COPY ({FAILING}) TO '{tmp_path}/seen.csv'")
        client.sql(f"COPY (SELECT sum(sin(value)) FROM range(1000000000000)) TO '{tmp_path}/cancelled.csv'").cancel()
        client.sql(f"COPY absent_table TO '{tmp_path}/unseen.csv'")
        client.sql(f"COPY (SELECT 1 AS x) TO '{tmp_path}/later.csv'")
        with pytest.raises(StarlingError, match="absent_table"):
            await client.close()
        assert client.status == "closed"
        await client.close()

    asyncio.run(main())
    assert [path.name for path in tmp_path.glob("*.csv")] == ["later.csv"]


@pytest.mark.parametrize("is_awaited", [True, False], ids=["in the block", "at its end"])
def test_a_cancellation_within_async_with_cancels_the_statements(tmp_path: Path, is_awaited: bool) -> None:
    async def write(started: asyncio.Future[Any]) -> None:
        async with asynchronous_client() as client:
            query = client.sql(f"COPY ({ENDLESS}) TO '{tmp_path}/out.csv'")
            started.set_result(query)
            if is_awaited:
                await query

    async def main() -> None:
        started = asyncio.get_running_loop().create_future()
        writing = asyncio.create_task(write(started))
        query = await started
        writing.cancel()
        with pytest.raises(asyncio.CancelledError):
            await writing
        assert "cancelled" in repr(query)

    asyncio.run(main())
    assert not (tmp_path / "out.csv").exists()


def run_without_close(folder: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-c", PROGRAM_WITHOUT_CLOSE, *arguments]
    environment = {**os.environ, "PYTHONPATH": PYTHON_PATH}
    return subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)


@pytest.mark.parametrize("cluster", ["own", "given"])
def test_the_end_of_the_program_waits_for_statements_and_logs_their_errors(tmp_path: Path, cluster: str) -> None:
    ran = run_without_close(tmp_path, cluster, "SELECT count(*) AS n FROM range(3000000) WHERE sin(value) < 2")
    assert pd.read_csv(tmp_path / "out.csv")["n"].tolist() == [3_000_000]
    assert ran.stderr.count("a statement that was not awaited has reported") == 1
    assert "absent_table" in ran.stderr
    assert "Traceback" not in ran.stderr


def test_a_program_that_an_interrupt_ends_cancels_its_statements(tmp_path: Path) -> None:
    assert "KeyboardInterrupt" in run_without_close(tmp_path, "own", ENDLESS, "interrupted").stderr
    assert not (tmp_path / "out.csv").exists()


def test_awaiting_a_query_leaves_the_event_loop_running(tmp_path: Path) -> None:
    async def main() -> Any:
        async with asynchronous_client() as client:
            query = client.sql("SELECT x FROM t", t=gated_frame(tmp_path / "gate", rows=200_000))
            # Only the loop opens the gate.
            asyncio.get_running_loop().call_later(0.3, (tmp_path / "gate").touch)
            assert await query is query
            assert client.sql("SELECT 7 AS x").to_pandas()["x"].tolist() == [7]
        return query

    # The rows are in the client, although they are too many to be sent unasked.
    assert len(asyncio.run(main()).to_arrow(timeout=0)) == 200_000
