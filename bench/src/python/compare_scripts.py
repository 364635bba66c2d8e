"""Times the programs of `notebooks` as scripts, from the start of Python until it has exited.

Unlike the times of `compare.py`, these include the imports, and the start and the end of the cluster. The systems take
turns at each program. PYTHONPATH and STARLING_PROGRAM select the Starling build to measure.
"""

from __future__ import annotations

import argparse
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from harness.session import make_environment
from workloads import GROUPS
from workloads.data import make_archive

# The `Client` of each system. Without one, Dask computes on threads.
CLIENT_PACKAGES = {"dask": "distributed", "threads": None, "starling": "starling"}
TIMEOUT_S = 300

SCRIPT = """\
from pathlib import Path

import dask
from workloads import Context
from workloads.notebooks import {function}
{import_client}

if __name__ == "__main__":
    {start}
    {function}(Context(None, iter, [], {size!r}, Path({data!r}), Path("output")))
"""
START_CLIENT = 'client = Client(n_workers=2, threads_per_worker=1, host="127.0.0.1", dashboard_address=None)'
START_THREADS = "dask.config.set(num_workers=2)"


def main() -> None:
    options = parse_options()
    make_archive(options.data, options.size)
    (group,) = (group for group in GROUPS if group.name == "notebooks")
    seconds: dict[str, list[float]] = {system: [] for system in CLIENT_PACKAGES}
    print_row("seconds", list(CLIENT_PACKAGES))
    for function in group.functions:
        for system, package in CLIENT_PACKAGES.items():
            script = format_script(function, package, options.size, options.data)
            seconds[system].append(time_script(script))
        print_row(group.name_case(function), [f"{times[-1]:.2f}" for times in seconds.values()])
    print_row("geometric mean", [f"{statistics.geometric_mean(times):.2f}" for times in seconds.values()])


def format_script(function: str, package: str | None, size: float, data: Path) -> str:
    import_client = "" if package is None else f"from {package} import Client"
    start = START_THREADS if package is None else START_CLIENT
    return SCRIPT.format(function=function, import_client=import_client, start=start, size=size, data=str(data))


def time_script(script: str) -> float:
    """Runs it with an empty home folder, so that it finds no cache of an earlier script."""
    with tempfile.TemporaryDirectory(prefix="starling-bench-", ignore_cleanup_errors=True) as folder:
        Path(folder, "script.py").write_text(script)
        environment = make_environment(folder, {})
        command = [sys.executable, "script.py"]
        started = time.perf_counter()
        ended = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S)
        elapsed = time.perf_counter() - started
    if ended.returncode != 0:
        sys.exit(f"error: this script has failed:\n{script}\n{ended.stderr}")
    return elapsed


def print_row(name: str, cells: list[str]) -> None:
    print(f"{name:<28}", *(f"{cell:>9}" for cell in cells), flush=True)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--size", type=float, default=1.0, help="the factor for the amount of data (1)")
    parser.add_argument("--data", type=Path, help="the folder for the data of this size (one in .bench)")
    options = parser.parse_args()
    if not options.size > 0:
        parser.error("--size must be a positive number")
    repository = Path(__file__).resolve().parents[3]
    options.data = (options.data or repository / ".bench" / f"workloads-{options.size:g}").resolve()
    return options


if __name__ == "__main__":
    main()
