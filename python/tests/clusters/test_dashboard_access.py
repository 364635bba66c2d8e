"""The dashboard needs its token on localhost too, and a node shows the token only to a terminal."""

from __future__ import annotations

import http.client
import os
import pty
import re
import select
import subprocess
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import dask.config
import pytest
from nodes import Nodes
from waiting import TIMEOUT_SECONDS, until

pytestmark = pytest.mark.slow

DASHBOARD = ("--dashboard-address", "127.0.0.1:0")


@pytest.fixture
def scheduler(tmp_path: Path) -> Iterator[Nodes]:
    nodes = Nodes(os.environ["STARLING_PROGRAM"], tmp_path)
    try:
        nodes.start_scheduler(*DASHBOARD)
        until(lambda: "prints a link with its token" in (tmp_path / "scheduler.log").read_text())
        yield nodes
    finally:
        nodes.kill("scheduler")


def status_of(link: str, path: str) -> int:
    """The status of a request for the path, with the link's token if it has one."""
    token = link.partition("#token=")[2]
    connection = http.client.HTTPConnection("127.0.0.1", urlsplit(link).port, TIMEOUT_SECONDS)
    try:
        connection.request("GET", path, headers={"Authorization": f"Bearer {token}"} if token else {})
        return connection.getresponse().status
    finally:
        connection.close()


def test_a_log_has_the_address_without_the_token(scheduler: Nodes) -> None:
    log = (scheduler.folder / "scheduler.log").read_text()
    [address] = re.findall(r"the dashboard is at (\S+)", log)
    link = scheduler.run("dashboard").strip()
    assert link.partition("#token=")[2] not in log
    for path in ("/metrics", "/api/v1/overview"):
        assert (status_of(address, path), status_of(link, path)) == (401, 200)
    assert (status_of(address, "/health"), status_of(address, "/ready")) == (200, 200)
    assert status_of(address, "/safe-to-stop") in (200, 503)


def test_the_link_of_a_client_that_has_joined_has_the_token(scheduler: Nodes) -> None:
    with scheduler.client() as client:
        link = str(client.dashboard_link)
        assert status_of(link, "/metrics") == 200
        assert link in client._repr_html_()
        with dask.config.set({"distributed.dashboard.link": "/user/ada/proxy/{port}/status"}):
            parts = urlsplit(link)
            assert client.dashboard_link == f"/user/ada/proxy/{parts.port}/status#{parts.fragment}"


@pytest.mark.parametrize(("log_format", "status"), [("text", 200), ("json", 401)])
def test_a_terminal_gets_the_token_unless_it_shows_a_json_log(tmp_path: Path, log_format: str, status: int) -> None:
    options = ["--role", "scheduler", "--listen", "127.0.0.1:0", "--log-format", log_format, *DASHBOARD]
    reader, terminal = pty.openpty()
    command = [os.environ["STARLING_PROGRAM"], *options]
    node = subprocess.Popen(command, stderr=terminal, env={"HOME": str(tmp_path)})
    try:
        shown = b""
        while not (found := re.search(rb'the dashboard is at ([^\s"]+)[\s"]', shown)):
            assert select.select([reader], [], [], TIMEOUT_SECONDS)[0], shown
            shown += os.read(reader, 4096)
        assert status_of(found[1].decode(), "/metrics") == status
    finally:
        node.kill()
        node.wait()
        os.close(reader)
        os.close(terminal)
