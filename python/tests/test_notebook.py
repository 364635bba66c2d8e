"""The client and the progress of tasks for people."""

from __future__ import annotations

from pathlib import Path

import pytest

from starling import Client, performance_report, progress


def test_a_client_is_a_table_of_its_workers(client: Client) -> None:
    assert client._repr_html_().count("<tr>") == 3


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
    with performance_report(tmp_path / "empty.html", client=client):
        pass
    with performance_report(tmp_path / "report.html", client=client):
        client.submit(in_the_report).result()
    assert ["in_the_report" in (tmp_path / name).read_text() for name in ("empty.html", "report.html")] == [False, True]
