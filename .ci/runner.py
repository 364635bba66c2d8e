"""Runs the steps of `steps.py` for `./test`, then prints the test counts and the steps that were not run."""

from __future__ import annotations

import argparse
import contextlib
import os
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

import changes
from outcomes import Outcome, print_summary, read_outcome
from steps import BASE, REST, Stage, Step

ROOT = Path(__file__).resolve().parent.parent
LOGS = ROOT / "target" / "logs"
FAILED_LINES_MAX = 300


class Lane:
    """Steps that run one after the other."""

    def __init__(self, steps: Sequence[Step]) -> None:
        self.steps = list(steps)
        self.start()

    def start(self) -> None:
        """Starts the first step, in a process group of its own."""
        step = self.steps[0]
        self.log, self.skips = LOGS / f"{step.name}.log", LOGS / f"{step.name}.skips"
        self.skips.write_text("")
        environment = {**os.environ, "STARLING_SKIPS": str(self.skips), "STARLING_STEP": step.name}
        print(f"{time.strftime('%T')} {step.name}: {step.purpose}", flush=True)
        self.started = time.monotonic()
        with self.log.open("wb") as log:
            self.process = subprocess.Popen(
                ["bash", "-euo", "pipefail", "-c", step.command],
                cwd=ROOT,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def poll(self) -> Outcome | None:
        """Returns the outcome of the current step, or None while it is running."""
        if (status := self.process.poll()) is None:
            return None
        log = self.log.read_text(errors="replace")
        outcome = read_outcome(self.steps.pop(0), status, time.monotonic() - self.started, log, self.skips.read_text())
        if outcome.has_failed:
            print(*log.splitlines()[-FAILED_LINES_MAX:], f"The whole output is in {self.log}", sep="\n")
        print(f"{time.strftime('%T')} {outcome.step.name}: {outcome}", flush=True)
        return outcome

    def stop(self) -> None:
        """Terminates the running step, and waits until it has cleaned up."""
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGTERM)
        self.process.wait()


def run_stages(stages: Sequence[Stage], selected: Sequence[Step]) -> list[Outcome]:
    """Runs the selected steps, and stops early if a prerequisite fails."""
    outcomes: list[Outcome] = []
    for stage in stages:
        lanes = [Lane(steps) for lane in stage if (steps := [step for step in lane if step in selected])]
        try:
            while lanes := [lane for lane in lanes if lane.steps]:
                time.sleep(0.2)
                for lane in lanes:
                    if outcome := lane.poll():
                        outcomes.append(outcome)
                        if outcome.has_failed and outcome.step.is_prerequisite:
                            return outcomes
                        if lane.steps:
                            lane.start()
        finally:
            for lane in lanes:
                if lane.steps:
                    lane.stop()
    return outcomes


def steps_of(stages: Sequence[Stage]) -> list[Step]:
    return [step for stage in stages for lane in stage for step in lane]


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="./test",
        allow_abbrev=False,
        description="Tests the Rust crates of the minimal program, and the Python package on that program.",
        epilog="Other arguments go to cargo-nextest, for all crates: ./test -E 'package(node)'",
    )
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--all", action="store_true", help="run every step")
    mode.add_argument("--rest", action="store_true", help="run the other steps, and slow ones if their paths changed")
    mode.add_argument("--only", nargs="+", metavar="STEP", help="run these steps, on the builds that are there")
    mode.add_argument("--list", action="store_true", help="list the steps")
    mode.add_argument("--doc", action="store_true", help="run the examples in Rust's documentation")
    mode.add_argument("--no-doc", action="store_true", help="run all other Rust tests")
    options, extra_args = parser.parse_known_args()
    if extra_args and (options.all or options.rest or options.only or options.list):
        parser.error(f"unrecognized arguments: {' '.join(extra_args)}")
    is_rust = extra_args or options.doc or options.no_doc
    options.rust_command = is_rust and shlex.join([".ci/rust-tests", "doc" if options.doc else "all", *extra_args])
    if unknown := set(options.only or ()) - {step.name for step in steps_of(BASE + REST)}:
        parser.error(f"there is no step {', '.join(sorted(unknown))}: ./test --list has the names")
    return options


def choose_steps(options: argparse.Namespace) -> tuple[list[Step], dict[str, list[Step]]]:
    """Returns the steps to run, and the omitted steps grouped by reason."""
    base, rest = steps_of(BASE), steps_of(REST)
    if not (options.only or options.all or options.rest):
        print("From nothing this takes 10 to 15 minutes on 2 cores. It builds and installs in target/.")
        print("Cargo and pip keep their downloads in your home folder.")
        return base, {"./test --all runs them": rest}
    if options.only:
        return [step for step in base + rest if step.name in options.only], {}
    if not shutil.which("cargo-nextest") or not shutil.which("c++"):
        sys.exit("error: these steps need a C++ compiler, and `cargo install --locked cargo-nextest`")
    if options.all:
        print("This takes hours on 2 cores. As root, some steps install Debian's packages, and say so.")
        return base + rest, {}
    commit = changes.find_base()
    selected = [step for step in rest if step.paths is None or changes.have_changed(step.paths, commit)]
    return selected, {
        f"their paths are as in {commit}": [step for step in rest if step.paths and step not in selected],
        "only ./test --all runs them": [step for step in rest if step.paths == ()],
    }


def main() -> int:
    """Returns the exit code."""
    options = parse_options()
    if options.list:
        print(*(f"{step.name:20} {step.purpose}" for step in steps_of(BASE + REST)), sep="\n")
        return 0
    for number in (signal.SIGTERM, signal.SIGHUP, signal.SIGINT):
        signal.signal(number, lambda number, _: sys.exit(128 + number))
    LOGS.mkdir(parents=True, exist_ok=True)
    started = time.monotonic()
    stages, left_out = BASE + REST, dict[str, list[Step]]()
    if options.rust_command:
        selected = [Step("rust", f"{options.rust_command}, with its output in {LOGS}/rust.log", options.rust_command)]
        stages = [[selected]]
    else:
        selected, left_out = choose_steps(options)
    outcomes = run_stages(stages, selected)
    finished = [outcome.step for outcome in outcomes]
    left_out["an earlier step has failed"] = [step for step in selected if step not in finished]
    has_passed = print_summary(outcomes, left_out, time.monotonic() - started)
    if has_passed and (options.rest or options.all):
        changes.record_pass()
    return 0 if has_passed else 1


if __name__ == "__main__":
    sys.exit(main())
