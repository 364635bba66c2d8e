import contextlib
import shutil
import subprocess

import pytest

from machine import Machine
from pages import ROOT


def pytest_addoption(parser):
    parser.addoption("--optimized", action="store_true", help="make the optimized builds that the pages ask for")


@pytest.fixture
def machine(tmp_path):
    with contextlib.closing(Machine(tmp_path)) as machine:
        yield machine


@pytest.fixture(scope="session")
def clone(tmp_path_factory):
    """A copy of the working tree, called `starling`. Its builds are kept in the tree's target/first-hour."""
    folder = tmp_path_factory.mktemp("projects") / "starling"
    listing = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    for name in subprocess.check_output(listing, cwd=ROOT, text=True).split("\0")[:-1]:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        # Git still lists a file whose deletion is not staged.
        with contextlib.suppress(FileNotFoundError):
            shutil.copy2(ROOT / name, folder / name, follow_symlinks=False)
    (ROOT / "target/first-hour").mkdir(exist_ok=True)
    (folder / "target").symlink_to(ROOT / "target/first-hour")
    return folder
