"""Tests that portable functions run with the last release's package, and that release's functions with this tree's."""
# mypy: allow-untyped-decorators

import pickle
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from sandbox import ROOT, Sandbox
from starling._protocol.portable_functions import PortableFunction

HERE = Path(__file__).resolve().parent
RELEASED_COMMIT = (ROOT / "deploy/check/released-commit").read_text().strip()
RELEASED = "released"
CURRENT = "current"

RunScript = Callable[..., str]
"""Takes the label of a package, the name of a script in this folder, and its arguments. Returns its output."""


@pytest.fixture(scope="module")
def run_script(tmp_path_factory: pytest.TempPathFactory) -> RunScript:
    """All scripts run in one folder, which has the portable functions of each package in `LABEL.functions`."""
    if subprocess.run(["git", "-C", ROOT, "cat-file", "-e", RELEASED_COMMIT]).returncode != 0:
        pytest.skip(f"git-history: this clone lacks the commit {RELEASED_COMMIT}")
    sandbox = Sandbox(tmp_path_factory.mktemp("portable"))
    archive = sandbox.home / "released.tar"
    subprocess.run(["git", "-C", ROOT, "archive", "--output", archive, RELEASED_COMMIT, "python/starling"], check=True)
    sandbox.run("tar", "--extract", "--file", archive)
    python_paths = {RELEASED: sandbox.home / "python", CURRENT: ROOT / "python"}

    def run_python(package: str, *arguments: str | Path) -> str:
        return sandbox.run("env", f"PYTHONPATH={python_paths[package]}", sys.executable, *arguments)

    def run(package: str, script: str, *arguments: str | Path) -> str:
        return run_python(package, HERE / script, *arguments)

    for package, python_path in python_paths.items():
        imported = run_python(package, "-c", "import starling; print(starling.__file__)")
        assert imported == f"{python_path}/starling/__init__.py\n"
        run(package, "portable_pickles.py", "dump", f"{package}.functions")
    return run


@pytest.mark.parametrize(("client", "worker"), [(CURRENT, RELEASED), (RELEASED, CURRENT)])
def test_every_portable_function_finds_what_it_uses(run_script: RunScript, client: str, worker: str) -> None:
    problems = run_script(worker, "portable_pickles.py", "check", f"{client}.functions")
    assert problems.splitlines() == []


def test_shuffles_work_with_any_mix_of_tasks_writes_and_reads(run_script: RunScript) -> None:
    packages = (RELEASED, CURRENT)
    for package in packages:
        run_script(package, "mixed_shuffles.py", "build", package)
    for package in packages:
        run_script(package, "mixed_shuffles.py", "write", package, *packages)
    checked = [run_script(package, "mixed_shuffles.py", "read", package, *packages) for package in packages]

    for writer, reader in (packages, packages[::-1]):
        mix = f"{writer} writes with the package {writer}, {reader} reads with the package {reader}"
        assert f"merge: tasks of {CURRENT}, {mix}" in "".join(checked)


FAULTY_SOURCE = """
import sys
from starling import Client
from starling._protocol import fingerprints

@PortableFunction
def helper():
    return fingerprints.absent

@PortableFunction
def faulty():
    {body}
"""


def test_the_check_reports_what_a_package_lacks(run_script: RunScript, tmp_path: Path) -> None:
    problems_by_body = {
        "return absent": "faulty uses the undefined global absent",
        "return fingerprints.absent(1)": "faulty uses the missing attribute starling._protocol.fingerprints.absent",
        "return lambda: Client.absent": "<lambda> uses the missing attribute Client.absent",
        "return helper()": "helper uses the missing attribute starling._protocol.fingerprints.absent",
        "import starling._absent": "faulty imports the missing module starling._absent",
        "from starling._core import absent": "faulty imports the missing module starling._core.absent",
        "from starling.errors import absent": "faulty uses the missing attribute starling.errors.absent",
        "from starling import errors; errors.absent": "faulty uses the missing attribute starling.errors.absent",
        "top = sys.modules['starling']; top.absent()": "faulty uses the missing attribute starling.absent",
    }
    pickles = {}
    for body in problems_by_body:
        scope: dict[str, Any] = {"__name__": "faulty_module", "PortableFunction": PortableFunction}
        exec(FAULTY_SOURCE.format(body=body), scope)
        pickles[body] = pickle.dumps(scope["faulty"])
    # This is how a pickle of protocol 0 names a global.
    pickles["new class"] = b"cstarling._absent\nAbsent\n."
    problems_by_body["new class"] = "cannot be loaded: No module named 'starling._absent'"
    file = tmp_path / "faulty.functions"
    file.write_bytes(pickle.dumps(pickles))

    problems = run_script(RELEASED, "portable_pickles.py", "check", file)

    assert problems.splitlines() == [f"{body}: {problem}" for body, problem in problems_by_body.items()]
