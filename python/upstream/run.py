"""Runs the tests that others wrote for a Dask cluster, in a network namespace with only loopback.

Unknown arguments are passed to pytest. The packages of `distributed` contain no tests, so these come from a clone of
its repository, or else from Debian's source package, which apt downloads.
"""

from __future__ import annotations

import argparse
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

FOLDER = Path(__file__).resolve().parent
ROOT = FOLDER.parents[1]

INSTALLED = {
    "dask": (
        "dask.tests.test_distributed",
        "dask.dataframe.dask_expr.tests.test_distributed",
        "dask.dataframe.dask_expr.io.tests.test_distributed",
    ),
    "xarray": ("xarray.tests.test_distributed",),
    "joblib": ("joblib.test.test_dask",),
}
"""The test modules that ship with their packages."""
DISTRIBUTED = (
    *("actor", "as_completed", "client", "client_executor", "dask_collections", "events", "locks", "multi_locks"),
    *("publish", "queues", "semaphore", "variable", "worker_client"),
)
"""The subjects of those test modules of `distributed` that are about its client."""
SUITES = (*INSTALLED, "distributed")

DEBIAN_SUITE = "trixie"
DEBIAN_TESTS = ROOT / "target" / f"distributed-tests-{DEBIAN_SUITE}"
CLONE_TESTS = ROOT / "target" / "distributed-tests-clone"
# Some tests connect to addresses outside, and others listen on all interfaces.
ISOLATED = ("unshare", "--map-root-user", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "-")


def main() -> int:
    """Returns pytest's exit code, or 77 if the tests cannot run here."""
    formatter = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=formatter, allow_abbrev=False)
    parser.add_argument("--suite", action="append", choices=SUITES, help="by default all")
    parser.add_argument("--clone", type=Path, metavar="FOLDER", help="a clone of dask/distributed")
    parser.add_argument("--quick", action="store_true", help="only the part that CI runs")
    arguments, options = parser.parse_known_args()
    suites = arguments.suite or SUITES
    if not shutil.which("unshare") or subprocess.run([*ISOLATED, "true"]).returncode:
        return skip("namespaces", "the upstream tests run only in a network namespace, which unshare cannot make")
    modules = [module for suite in suites for module in INSTALLED.get(suite, ())]
    paths = [FOLDER, ROOT / "python", ROOT / "python" / "tests"]
    if "distributed" in suites:
        if not arguments.clone and not DEBIAN_TESTS.is_dir():
            if not shutil.which("apt-get"):
                return skip("apt", "the tests of distributed need apt, or --clone")
            download_debian_tests()
        if arguments.clone and not (arguments.clone / "distributed" / "tests").is_dir():
            parser.error(f"{arguments.clone} has no distributed/tests: give a clone of dask/distributed")
        paths.insert(0, copy_tests(arguments.clone) if arguments.clone else DEBIAN_TESTS)
        options += [] if arguments.clone else ["--debian-tests"]
        modules += [f"test_{subject}" for subject in DISTRIBUTED]
    with tempfile.TemporaryDirectory(prefix="upstream-") as home:
        command = [*ISOLATED, sys.executable, "-m", "pytest", "-c", str(FOLDER / "pytest.ini"), "--rootdir=/"]
        command += ["--quick"] * arguments.quick + ["--pyargs", *modules, *options]
        environment = {"HOME": home, "TMPDIR": home, "PYTHONPATH": os.pathsep.join(map(str, paths))}
        return subprocess.run(command, cwd=home, env=os.environ | environment).returncode


def skip(need: str, reason: str) -> int:
    subprocess.run([ROOT / ".ci" / "skip", need, reason], check=True)
    return 77


def copy_tests(clone: Path) -> Path:
    """Returns a folder with copies of the tests. In the clone, pytest would load the real package's `conftest.py`."""
    CLONE_TESTS.mkdir(parents=True, exist_ok=True)
    for name in (f"test_{subject}.py" for subject in DISTRIBUTED):
        original, copy = clone / "distributed" / "tests" / name, CLONE_TESTS / name
        if not copy.exists() or copy.read_bytes() != original.read_bytes():
            shutil.copyfile(original, copy)
    return CLONE_TESTS


def download_debian_tests() -> None:
    """Fills `DEBIAN_TESTS`, with package lists of its own, from the mirror that this machine uses for Debian."""
    targets = ["apt-get", "indextargets", "--no-release-info", "--format", "$(REPO_URI)"]
    mirrors = subprocess.run(targets, check=True, stdout=subprocess.PIPE, text=True).stdout.split()
    if not (mirror := next((mirror for mirror in mirrors if mirror.endswith("/debian/")), None)):
        sys.exit("error: apt has no mirror of Debian: give --clone, or leave out the suite `distributed`")
    DEBIAN_TESTS.parent.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(dir=DEBIAN_TESTS.parent) as temporary:
        folder = Path(temporary)
        (folder / "lists" / "partial").mkdir(parents=True)
        keyring = "/usr/share/keyrings/debian-archive-keyring.gpg"
        (folder / "sources.list").write_text(f"deb-src [signed-by={keyring}] {mirror} {DEBIAN_SUITE} main\n")
        settings = {"Etc::sourcelist": folder / "sources.list", "Etc::sourceparts": "-", "Cache": folder}
        settings["State::lists"] = folder / "lists"
        apt = ["apt-get", "-qq", *(f"-oDir::{name}={value}" for name, value in settings.items())]
        subprocess.run([*apt, "update"], check=True)
        subprocess.run([*apt, "source", "--download-only", "dask.distributed"], check=True, cwd=folder)
        (tests := folder / "tests").mkdir()
        with tarfile.open(next(folder.glob("*.orig.tar.*"))) as archive:
            for member in archive:
                if Path(member.name).match("distributed/tests/test_*.py") and (file := archive.extractfile(member)):
                    (tests / Path(member.name).name).write_bytes(file.read())
        tests.rename(DEBIAN_TESTS)


if __name__ == "__main__":
    sys.exit(main())
