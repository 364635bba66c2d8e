"""Errors that are too large for the scheduler, on clusters of their own."""

from __future__ import annotations

import asyncio
import re
from pathlib import Path

import pytest
from nodes import Nodes
from test_exceptions import fail_with_body, has_whole_body

from starling import Client, wait
from starling._core import large_errors

pytestmark = pytest.mark.slow
MIB = 1024 * 1024


def peak_memory(process: int | str) -> int:
    return int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{process}/status").read_text())[0]) * 1024


def stored_bytes(folder: Path, pattern: str) -> int:
    return sum(file.stat().st_size for file in folder.glob(pattern) if file.is_file())


@pytest.mark.linux_only
def test_ten_thousand_large_errors_stay_within_the_totals(nodes: Nodes) -> None:
    with Client(nodes.address, secret_file=str(nodes.secret)) as client:
        futures = client.map(fail_with_body, range(10_000))
        nodes.start_worker("first")
        wait(futures)
        # Uncut, they would have 1,250 MiB.
        assert peak_memory(nodes.processes["scheduler"].pid) < 300 * MIB
        assert stored_bytes(nodes.folder, "data/**/*") < 10 * MIB
        assert 100 * MIB < stored_bytes(nodes.folder, "starling-worker-*/.starling-errors/*") <= 256 * MIB

        is_whole = [has_whole_body(futures[index].exception(), index) for index in range(0, 10_000, 50)]
        assert any(is_whole)
        cut = futures[50 * is_whole.index(False)].exception()
        assert (type(cut), str(cut)) == (OSError, "not found")
        assert "the attribute body is too large" in cut.__notes__[0]
        assert "dropped it for newer ones" in cut.__notes__[1]
        assert has_whole_body(client.submit(fail_with_body, -1).exception(), -1)


def test_only_the_errors_that_a_client_keeps_outlive_a_worker(nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(large_errors, "_KEPT_BYTES_MAX", 200 * 1024)
    nodes.start_worker("first")
    with Client(nodes.address, secret_file=str(nodes.secret)) as client:
        assert has_whole_body(client.submit(fail_with_body, 0).exception(), 0)
        # That error has left room, since its future is gone.
        kept = client.submit(fail_with_body, 1)
        assert has_whole_body(kept.exception(), 1)
        further = client.submit(fail_with_body, 2)
        assert has_whole_body(further.exception(), 2)
        nodes.kill("first")
        assert has_whole_body(kept.exception(), 1)
        error = further.exception()
        assert (type(error), str(error)) == (OSError, "not found")
        assert "its worker has left" in " ".join(error.__notes__)


def test_a_worker_that_cannot_write_sends_the_cut_error(tmp_path: Path) -> None:
    with Client(n_workers=1, threads_per_worker=1, local_directory=tmp_path) as client:
        client.run(lambda dask_worker: Path(dask_worker.local_directory, ".starling-errors").touch())
        error = client.submit(fail_with_body, 1).exception()
    assert "the attribute body is too large" in error.__notes__[0]


def test_an_asynchronous_client_gets_a_large_error_from_a_thread() -> None:
    async def main() -> BaseException | None:
        async with Client(processes=False, asynchronous=True) as client:
            return await client.submit(fail_with_body, 1).exception()

    assert has_whole_body(asyncio.run(main()), 1)
