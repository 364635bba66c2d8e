"""HTML reprs, progress bars and performance reports."""

from __future__ import annotations

import json
from itertools import islice
from pathlib import Path
from urllib.parse import urljoin
from urllib.request import Request, urlopen
from xml.etree import ElementTree

import pytest
from waiting import TIMEOUT_SECONDS

from starling import Client, LocalCluster, performance_report, progress

pytestmark = [pytest.mark.own_cluster, pytest.mark.base]


def test_a_client_shows_its_workers_and_dashboard(client: Client) -> None:
    shown = ElementTree.fromstring(client._repr_html_())
    assert len(shown.findall("details/table/tr[td]")) == 2
    assert [link.get("href") for link in shown.iter("a")] == [client.dashboard_link]


@pytest.mark.slow
def test_the_cluster_name_is_escaped() -> None:
    with LocalCluster(n_workers=0, name="<b>&") as cluster:
        assert ElementTree.fromstring(cluster._repr_html_()).findtext("strong") == "LocalCluster <b>&"
    assert ElementTree.fromstring(cluster._repr_html_()).text == "LocalCluster <b>&: closed"


def test_a_future_shows_its_key_and_exception_as_text(client: Client) -> None:
    future = client.submit(int, "<i>", key="<b>")
    error = future.exception()
    shown = ElementTree.fromstring(f"<p>{future._repr_html_()}</p>")
    assert [part.text for part in shown] == ["Future", "<b>", "error", repr(error)]


def test_the_dashboard_counts_earlier_tasks_once(client: Client) -> None:
    link, token = str(client.dashboard_link).split("#token=")
    request = Request(urljoin(link, "api/v1/stream"), headers={"Authorization": f"Bearer {token}"})
    for total in (5, 10):
        client.gather(client.map(hex, range(5), pure=False))
        with urlopen(request, timeout=TIMEOUT_SECONDS) as stream:
            messages = (json.loads(line[5:])["functions"] for line in stream if line.startswith(b"data:"))
            functions = (
                one for message in islice(messages, TIMEOUT_SECONDS) for one in message.get("set", message).values()
            )
            assert next(f["finished"] for f in functions if f["name"] == "hex" and f["finished"] >= total) == total


def test_progress_counts_to_the_end(client: Client, capsys: pytest.CaptureFixture[str]) -> None:
    progress(client.map(abs, range(7)), notebook=False)
    assert capsys.readouterr().err.endswith("7 of 7 tasks\n")


def test_failures_are_counted(client: Client, capsys: pytest.CaptureFixture[str]) -> None:
    progress(client.submit(divmod, 1, 0), notebook=False)
    assert "1 of 1 tasks, 1 failed" in capsys.readouterr().err


def in_the_report() -> None:
    pass


def test_a_report_has_the_tasks_of_its_block(client: Client, tmp_path: Path) -> None:
    client.submit(in_the_report, key="before").result()
    with performance_report(tmp_path / "empty.html", stacklevel=2, mode="inline", client=client):
        pass
    with performance_report(tmp_path / "report.html", client=client):
        client.submit(in_the_report).result()
    assert ["in_the_report" in (tmp_path / name).read_text() for name in ("empty.html", "report.html")] == [False, True]
