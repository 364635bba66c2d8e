"""Skipped files and rows when a server or a worker fails."""

from __future__ import annotations

import gzip
import http.server
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import dask.dataframe as dd
import pandas as pd
import pytest
from nodes import Nodes
from waiting import until

from starling import Client, StarlingError, Table

pytestmark = [pytest.mark.full_program, pytest.mark.slow, pytest.mark.filterwarnings("ignore::starling.QueryWarning")]

WHOLE = gzip.compress(b"n,text\n1,a\nbroken\n2,b\n")


class FileServer(http.server.ThreadingHTTPServer):
    """Serves `cut.csv.gz` without its end, and any other name whole. It refuses to send `forbidden.csv.gz`."""

    downloads = 0

    def urls(self, *names: str) -> list[str]:
        return [f"http://127.0.0.1:{self.server_port}/{name}.csv.gz" for name in names]


class FileRequest(http.server.BaseHTTPRequestHandler):
    server: FileServer

    def do_HEAD(self) -> None:
        self.send_response(200)
        self.send_header("Content-Length", str(len(self.content())))
        self.end_headers()

    def do_GET(self) -> None:
        if "forbidden" in self.path:
            self.send_error(403)
            return
        self.server.downloads += 1
        self.do_HEAD()
        self.wfile.write(self.content())

    def content(self) -> bytes:
        return WHOLE[:-10] if "cut" in self.path else WHOLE

    def log_message(self, *_: object) -> None:
        """Keeps the output of the tests clean."""


@pytest.fixture
def server() -> Iterator[FileServer]:
    with FileServer(("127.0.0.1", 0), FileRequest) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
def nodes(program: str, tmp_path: Path) -> Iterator[Nodes]:
    nodes = Nodes(program, tmp_path)
    yield nodes
    for name in list(nodes.processes):
        nodes.kill(name)


def wait_for_file(frame: pd.DataFrame, begun: Path, gate: Path) -> pd.DataFrame:
    begun.touch()
    while not gate.exists():
        time.sleep(0.01)
    return frame


def test_a_refused_download_is_not_skipped(client: Client, server: FileServer) -> None:
    table = Table(server.urls("whole", "forbidden"), on_bad_file="skip", on_bad_row="skip")
    with pytest.raises(StarlingError, match="403"):
        client.sql("SELECT * FROM t", t=table).to_arrow()


def test_a_scan_that_runs_again_changes_no_count(nodes: Nodes, server: FileServer, tmp_path: Path) -> None:
    frame = dd.from_pandas(pd.DataFrame({"n": [10]}), npartitions=1)
    gated = frame.map_partitions(wait_for_file, tmp_path / "begun", tmp_path / "gate", meta=frame)
    nodes.start_scheduler()
    # One slot waits at the gate, while the other scans.
    worker = ["--role", "worker", "--join", nodes.address, "--listen", "/ip4/127.0.0.1/tcp/0", "--threads", "2"]
    nodes.start("first", [*worker, "--python", sys.executable])
    with nodes.client() as client:
        client.sql("SELECT 1", t=Table(server.urls("whole", "cut"), on_bad_file="skip", on_bad_row="skip")).to_arrow()
        before_scan = server.downloads
        query = client.sql("SELECT sum(n) FROM (SELECT n FROM t UNION ALL SELECT n FROM gated)", gated=gated)
        until(lambda: server.downloads > before_scan and (tmp_path / "begun").exists())
        nodes.kill("first")
        (tmp_path / "gate").touch()
        nodes.start_worker("second")
        assert query.to_arrow()[0].to_pylist() == [13]
    assert server.downloads >= before_scan + 2
    skipped = query.skipped()
    assert (skipped.file_count, skipped.row_count) == (1, 1)
    assert [(row.file, row.line) for row in skipped.rows] == [(*server.urls("whole"), 3)]
    assert [file.file for file in skipped.files] == server.urls("cut")
