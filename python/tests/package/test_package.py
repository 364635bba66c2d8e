"""The package as users get it: its version, imports, metadata and example."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

import starling

PACKAGE = Path(__file__).parents[2]


def test_the_version_is_that_of_the_program() -> None:
    found = re.search(r'^version = "(.+)"$', (PACKAGE.parent / "Cargo.toml").read_text(), re.MULTILINE)
    assert found is not None
    assert starling.__version__ == found[1]


@pytest.mark.slow
def test_a_worker_starts_without_the_slow_imports() -> None:
    script = "import sys, starling.worker; print(*sys.modules.keys() & {'asyncio', 'dask', 'numpy', 'pyarrow'})"
    assert subprocess.check_output([sys.executable, "-c", script], cwd=PACKAGE, text=True).split() == []


@pytest.mark.full_program
def test_what_users_get_back_is_exported(client: starling.Client) -> None:
    returned = [
        client.datasets,
        client.get_executor(),
        client.sql("SELECT 1"),
        client.submit(starling.get_worker).result(),
        starling.Client(asynchronous=True),
        starling.wait([]),
    ]
    for kind in map(type, returned):
        assert kind.__name__ in starling.__all__
        assert getattr(starling, kind.__name__) is kind


@pytest.mark.full_program
def test_the_notebook_runs(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    nbclient: Any = pytest.importorskip("nbclient")
    pytest.importorskip("ipykernel")
    nbformat: Any = pytest.importorskip("nbformat")
    monkeypatch.setenv("PYTHONPATH", str(PACKAGE))
    notebook = nbformat.read(PACKAGE / "examples" / "posts.ipynb", as_version=4)
    nbclient.NotebookClient(notebook, timeout=120, resources={"metadata": {"path": str(tmp_path)}}).execute()
    # A progress bar may precede the result.
    means = {cell.id: cell.outputs[-1].data["text/plain"] for cell in notebook.cells if cell.id in ("frame", "query")}
    assert ["3.5" in text for text in means.values()] == [True, True]


@pytest.mark.full_program
def test_getting_started_prints_what_it_shows(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    page = (PACKAGE.parent / "docs" / "getting-started-python.md").read_text().partition("## Start three nodes")[0]
    script = "".join(re.findall(r"```python\n(.*?)```", page, re.DOTALL))
    monkeypatch.setenv("PYTHONPATH", str(PACKAGE))
    link, *printed = subprocess.check_output([sys.executable, "-c", script], cwd=tmp_path, text=True).splitlines()
    assert link.startswith("http://")
    assert printed == re.findall(r"# prints (.+)", script)


@pytest.mark.full_program
def test_the_nightly_job_prints_what_it_shows(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    page = (PACKAGE.parent / "docs" / "nightly-jobs.md").read_text()
    script = "".join(re.findall(r"```python\n(.*?)```", page, re.DOTALL))
    (tmp_path / "job.py").write_text(script)
    monkeypatch.setenv("PYTHONPATH", str(PACKAGE))
    printed = subprocess.check_output([sys.executable, "job.py"], cwd=tmp_path, text=True).splitlines()
    assert printed == re.findall(r"# prints (.+)", script)
    rejects = (tmp_path / "rejects" / "2026-03-03.csv").read_text().splitlines()
    assert rejects[1:] == ["5,soon,9.00,no date", "6,04.03.2026,-3.00,no positive amount"]
    assert '"line": 3' in (tmp_path / "rejects" / "2026-03-03.json").read_text()
