"""Counts the Python client's work on tiny workloads, and compares it with counts.json."""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from dataclasses import asdict
from pathlib import Path

from count_client import WORKLOADS
from count_probes import PROBES
from count_records import Counts, ReasonNeeded, Record

ROOT = Path(__file__).resolve().parents[2]
RECORDS = Path(__file__).with_name("counts.json")
# Only a process that hangs reaches this.
TIMEOUT_S = 300


class RunFailed(Exception):
    """There are no counts that could be trusted."""


def main() -> int:
    options, started = parse_arguments(), time.monotonic()
    names = options.only or list(WORKLOADS)
    stored = json.loads(RECORDS.read_text())
    records = {name: Record(**stored["workloads"].get(name, {})) for name in WORKLOADS}
    try:
        measured = measure(names, options.package)
    except RunFailed as error:
        print(f"error: {error}\n{len(names)} failed, 0 passed in {time.monotonic() - started:.1f}s")
        return 1
    if options.output:
        write_json(options.output, measured)
    if options.release:
        records = {name: Record("", counts, counts) for name, counts in measured.items()}
        write_records(options.release, records)
    elif options.update is not None:
        try:
            records = {name: records[name].update(counts, options.update.strip()) for name, counts in measured.items()}
            write_records(stored["release"], records)
        except ReasonNeeded as error:
            print(f"error: nothing is updated, since this needs a reason: {error}")
    failed = report(records, measured)
    print(f"{f'{failed} failed, ' if failed else ''}{len(names) - failed} passed in {time.monotonic() - started:.1f}s")
    return 1 if failed else 0


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="bench/counts/check", description=__doc__)
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--update", nargs="?", const="", metavar="REASON", help="record the counts; rises need a reason")
    mode.add_argument("--release", metavar="COMMIT", help="record the counts as the current ones and this release's")
    mode.add_argument("--only", nargs="+", choices=WORKLOADS, metavar="WORKLOAD", help="run some of: %(choices)s")
    parser.add_argument("--package", type=Path, default=ROOT / "python", help="the folder that contains `starling`")
    parser.add_argument("--output", type=Path, help="also write the measured counts to this JSON file")
    return parser.parse_args()


def measure(names: list[str], package: Path) -> dict[str, Counts]:
    program = os.environ["STARLING_PROGRAM"]
    if not os.path.isfile(program):
        raise RunFailed(f"{program} does not exist: build it, or set STARLING_PROGRAM")
    measured = {}
    # An earlier package may lack the functions that are only excluded.
    unreached = {name for name, probe in PROBES.items() if probe.metric or package == ROOT / "python"}
    # Pickles contain the paths of data and source files, so these have the same length everywhere.
    with tempfile.TemporaryDirectory(prefix="starling-counts-", dir="/tmp", ignore_cleanup_errors=True) as path:
        folder = Path(path)
        links = {"venv": Path(sys.prefix), "bench": ROOT / "bench", "python": package, "node": Path(program)}
        for link, target in links.items():
            (folder / link).symlink_to(target.resolve())
        run_client(folder, "data")
        for name in names:
            run_client(folder, name)
            result = json.loads((folder / "result.json").read_text())
            measured[name] = result["counts"]
            unreached -= set(result["reached"])
    if unreached and measured.keys() == WORKLOADS.keys():
        raise RunFailed(f"no workload calls {', '.join(sorted(unreached))}: adapt PROBES in count_probes.py")
    return measured


def run_client(folder: Path, name: str) -> None:
    """Runs `count_client.py`, which inherits no variable and finds no configuration."""
    environment = {
        "PATH": os.defpath,
        "HOME": str(folder),
        "TMPDIR": str(folder),
        "DASK_ROOT_CONFIG": str(folder / "absent"),
        "LC_ALL": "C.UTF-8",
        "TZ": "UTC",
        "PYTHONHASHSEED": "0",
        "PYTHONPATH": f"{folder}/python:{folder}/bench/src/python:{folder}/bench/counts",
        "STARLING_PROGRAM": str(folder / "node"),
    }
    command = [f"{folder}/venv/bin/python", "-m", "count_client", name]
    try:
        subprocess.run(command, cwd=folder, env=environment, stdin=subprocess.DEVNULL, timeout=TIMEOUT_S, check=True)
    except subprocess.SubprocessError as error:
        raise RunFailed(f"{name}: {error}") from error


def report(records: dict[str, Record], measured: dict[str, Counts]) -> int:
    """Prints the notices and failures, and returns the number of workloads that have failed."""
    failed = 0
    for name, counts in measured.items():
        for notice in records[name].find_notices(counts):
            print(f"notice: {name}: {notice}")
        failures = records[name].find_failures(counts)
        for failure in failures:
            print(f"FAILED {name}: {failure}")
        failed += bool(failures)
    if failed:
        print('If this is intended, run `bench/counts/check --update "REASON"` and commit counts.json.')
    return failed


def write_records(release: str, records: dict[str, Record]) -> None:
    write_json(RECORDS, {"release": release, "workloads": {name: asdict(record) for name, record in records.items()}})


def write_json(path: Path, content: object) -> None:
    path.write_text(json.dumps(content, indent=2) + "\n")


if __name__ == "__main__":
    sys.exit(main())
