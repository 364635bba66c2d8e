"""Errors that are too large for the scheduler, on clusters of their own."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest
from nodes import Nodes
from test_exceptions import fail_with_body, has_whole_body

from starling import Client
from starling._core import large_errors

pytestmark = pytest.mark.slow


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
        assert "its worker has left" in error.__notes__[-1]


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
