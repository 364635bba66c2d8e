"""Runs typical Dask workloads on several systems in turn, and compares their times and answers.

Each result is a JSON line on standard output, and a readable line on standard error. The exit code is 1 if two
answers differ, or if Starling fails. PYTHONPATH and STARLING_PROGRAM select the Starling build to measure.
"""

from __future__ import annotations

import argparse
import dataclasses
import json
import math
import signal
import statistics
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from harness.client import RunFailed, Setup
from harness.goals import format_goals
from harness.results import Result, find_difference
from harness.session import Session
from workloads import GROUPS, Group
from workloads.data import make_archive, make_data

# The package of each system, in run order. The first system's answer is the reference for the others.
PACKAGES = {
    "dask": "distributed",
    "threads": "dask",
    "baseline": "starling",
    "starling-off": "starling",
    "starling": "starling",
    "starling-resume": "starling",
}
# The modules of workloads that a system does not run. Threads have no client.
LEFT_OUT = {"starling-off": ("futures",), "threads": ("futures", "everyday")}
# A workload is repeated only while its total run time stays within this budget.
REPEAT_BUDGET_S = 10
# A result is flagged if other processes used more cores than this.
BUSY_CORES = 0.25


def main() -> int:
    options = parse_options()
    if options.goals:
        print(format_goals(result for path in options.goals for result in read_results(path)))
        return 0
    groups = list(select_groups(options))
    if not groups:
        print("no workload is selected: bench/README.md lists their names", file=sys.stderr)
        return 0
    try:
        if any(group.has_archive for group in groups):
            make_archive(options.data, options.size)
        if not all(group.has_archive for group in groups):
            make_data(options.data, options.size, any(group.name == "earth" for group in groups))
    except ValueError as error:
        sys.exit(f"error: {error}")
    results = []
    for group in groups:
        comparison = Comparison(group, options)
        for system in PACKAGES:
            if system in options.systems and group.module not in LEFT_OUT.get(system, ()):
                comparison.run_system(system)
        results += comparison.results
    print(f"\n{format_goals(results)}", file=sys.stderr)
    return int(any(result.wrong or (result.system.startswith("starling") and not result.ok) for result in results))


class Comparison:
    """Runs one group of workloads on each system in turn."""

    def __init__(self, group: Group, options: argparse.Namespace) -> None:
        self.results: list[Result] = []
        self._group = group
        self._options = options
        # The first answer of each function, with the system that gave it.
        self._references: dict[str, tuple[str, Any]] = {}
        self._session: Session | None = None

    def run_system(self, system: str) -> None:
        """Measures and prints all workloads. After one has failed, the next gets a new cluster."""
        try:
            for function in self._group.functions:
                result = self._measure(system, function)
                self.results.append(result)
                print(json.dumps(dataclasses.asdict(result)), flush=True)
                print(result.describe(), file=sys.stderr)
        finally:
            self._close_session()

    def _measure(self, system: str, function: str) -> Result:
        result = Result(self._group.name_case(function), system, self._options.size)
        usages: list[dict[str, float]] = []
        while not usages or self._should_repeat(result):
            try:
                self._session = self._session or self._start_session(system)
                seconds, usage, answer = self._session.run(function, self._options.timeout)
            except RunFailed as error:
                self._close_session()
                return dataclasses.replace(result, seconds=[], note=" ".join(str(error).split()))
            result.seconds.append(round(seconds, 6))
            usages.append(usage)
            source, expected = self._references.setdefault(function, (system, answer))
            if (difference := find_difference(answer, expected)) is not None:
                result.wrong, result.note = (True, f"the answer DIFFERS from that of {source}: {difference}")
            else:
                result.note = "first answer" if source == system else f"same answer as {source}"
        result.usage = {name: round(statistics.mean(usage[name] for usage in usages), 3) for name in usages[0]}
        # The kernel counts CPU time too coarsely for runs that are much shorter than a second.
        if result.usage["others_s"] > BUSY_CORES * max(result.median, 1):
            result.note += "; the machine was busy"
        return result

    def _should_repeat(self, result: Result) -> bool:
        has_time = sum(result.seconds) + result.median <= REPEAT_BUDGET_S
        return result.ok and has_time and len(result.seconds) < self._options.runs

    def _start_session(self, system: str) -> Session:
        options = self._options
        setup = Setup(
            package=PACKAGES[system],
            native={"starling": options.native, "starling-resume": "on", "baseline": "on"}.get(system, "off"),
            has_journal=system == "starling-resume",
            workers=options.workers,
            threads=options.threads,
            memory_limit=self._group.memory_limit or options.memory_limit,
            group=self._group,
            size=options.size,
            data=options.data,
        )
        if system != "baseline":
            return Session(setup, {})
        folder, program = options.baseline
        return Session(setup, {"PYTHONPATH": folder, "STARLING_PROGRAM": program})

    def _close_session(self) -> None:
        if self._session:
            self._session.close()
            self._session = None


def read_results(path: Path) -> list[Result]:
    try:
        return [Result(**json.loads(line)) for line in path.read_text().splitlines()]
    except (OSError, TypeError, ValueError) as error:
        sys.exit(f"error: --goals needs the standard output of this script, and cannot read {path}: {error}")


def select_groups(options: argparse.Namespace) -> Iterator[Group]:
    def is_selected(case: str) -> bool:
        return any(text in case for text in options.only) and not any(text in case for text in options.skip)

    for group in GROUPS:
        selected = tuple(function for function in group.functions if is_selected(group.name_case(function)))
        if options.fresh:
            yield from (dataclasses.replace(group, functions=(function,)) for function in selected)
        elif selected:
            yield dataclasses.replace(group, functions=selected)


def split_commas(text: str) -> list[str]:
    return text.split(",")


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--systems", type=split_commas, default="starling,starling-off", help=f"some of {','.join(PACKAGES)}")
    add("--baseline", nargs=2, metavar=("PYTHONPATH", "PROGRAM"), help="also measure this other version of Starling")
    add("--only", type=split_commas, default=[""], help="only the workloads whose name contains one of these")
    add("--skip", type=split_commas, default=[], help="leave out the workloads whose name contains one of these")
    add("--size", type=float, default=1.0, help="the factor for the amount of data, and TPC-H's scale factor (1)")
    add("--data", type=Path, help="the folder for the data of this size (one in .bench)")
    add("--native", choices=["on", "require", "compare"], default="on", help="starling.native for `starling` (on)")
    add("--runs", type=int, default=1, help=f"the runs of each workload, as far as they fit in {REPEAT_BUDGET_S} s (1)")
    add("--timeout", type=float, default=120, help="the seconds after which a run fails (120)")
    add("--fresh", action="store_true", help="take turns, with new clusters, at each workload instead of each group")
    add("--workers", type=int, default=2, help="the number of workers (2)")
    add("--threads", type=int, default=1, help="the threads of each worker (1)")
    add("--memory-limit", type=int, default=2_000_000_000, help="the bytes of each worker (2 GB)")
    add("--goals", type=Path, nargs="+", metavar="FILE", help="only print the table of goals for saved output")
    options = parser.parse_args()
    for name in ("size", "runs", "timeout", "workers", "threads", "memory_limit"):
        if not 0 < getattr(options, name) < math.inf:
            parser.error(f"--{name.replace('_', '-')} must be a positive number")
    if unknown := set(options.systems) - set(PACKAGES):
        parser.error(f"{min(unknown)!r} is not a system: use {', '.join(PACKAGES)}")
    if options.baseline:
        if not Path(options.baseline[0], "starling", "__init__.py").exists():
            parser.error("the first value of --baseline must be the folder that has the package `starling`")
        options.systems.append("baseline")
    elif "baseline" in options.systems:
        parser.error("the system `baseline` needs --baseline")
    repository = Path(__file__).resolve().parents[3]
    options.data = (options.data or repository / ".bench" / f"workloads-{options.size:g}").resolve()
    return options


if __name__ == "__main__":
    # Either signal closes the running cluster.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
