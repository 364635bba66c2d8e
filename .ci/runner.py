"""The command line of `./test`: selects steps of `steps.py`, runs them, and prints the summary."""

from __future__ import annotations

import argparse
import math
import os
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

import changes
import times
from outcomes import print_left_out, print_summary
from pool import LOGS, ROOT, run_steps
from steps import BASE, BUSY_CORES, ON_REQUEST, PACKAGES, REGULAR, ROTATING, STEPS, TURNS, Step

CACHE = ROOT / ".ci/cache"
# No rotating step starts after these seconds, so that a slow run ends within the 90 minutes that CI allows.
DEADLINE_IN_TURN = 72 * 60
DEADLINE_OUT_OF_TURN = 55 * 60


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="./test",
        allow_abbrev=False,
        description="Tests the Rust crates of the minimal program, and the Python package on that program.",
        epilog="Other arguments go to cargo-nextest, for all crates: ./test -E 'package(node)'",
    )
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--all", action="store_true", help="run every step")
    mode.add_argument("--ci", action="store_true", help="run the regular steps, and the rotating ones that are due")
    mode.add_argument("--rest", action="store_true", help="the same, without the steps of a plain ./test")
    mode.add_argument("--only", nargs="+", metavar="STEP", help="run these steps, on the builds that are there")
    mode.add_argument("--plan", action="store_true", help="print what --ci would run, why, and for how long")
    mode.add_argument("--list", action="store_true", help="list the steps")
    mode.add_argument("--record", nargs="+", metavar="STEP", help="copy the latest times of steps to .ci/times.tsv")
    mode.add_argument("--doc", action="store_true", help="run the examples in Rust's documentation")
    mode.add_argument("--no-doc", action="store_true", help="run all other Rust tests")
    options, extra_args = parser.parse_known_args()
    modes = {name for name, value in vars(options).items() if value not in (None, False)}
    if extra_args and modes - {"doc", "no_doc"}:
        parser.error(f"unrecognized arguments: {' '.join(extra_args)}")
    if not modes and extra_args and extra_args[0] in {step.name for step in STEPS}:
        parser.error(f"{extra_args[0]} is a step: put --only before it, or --no-doc for the Rust tests of that name")
    options.is_plain = not (modes or extra_args)
    is_rust = extra_args or options.doc or options.no_doc
    options.rust_command = is_rust and shlex.join([".ci/rust-tests", "doc" if options.doc else "all", *extra_args])
    if os.environ.get("STARLING_CI_TURN", "") not in ("", *map(str, TURNS)):
        parser.error(f"STARLING_CI_TURN must be one of {TURNS}")
    if unknown := set(options.only or options.record or ()) - {step.name for step in STEPS}:
        parser.error(f"there is no step {', '.join(sorted(unknown))}: ./test --list has the names")
    return options


def find_cache() -> Path | None:
    entries = subprocess.run([CACHE, "path"], stdout=subprocess.PIPE, text=True).stdout.strip()
    return Path(entries).parent if entries else None


def plan_ci(cache: Path | None) -> tuple[dict[Step, str], dict[str, list[Step]]]:
    """Returns the steps to run with their reasons, and the omitted steps grouped by reason."""
    selected = dict.fromkeys(BASE + REGULAR, "always") | changes.due_steps(ROTATING, changes.find_base(cache), cache)
    return selected, {
        "it is not their turn, and their paths are unchanged": [step for step in ROTATING if step not in selected],
        "only ./test --all runs them": ON_REQUEST,
    }


def print_plan(selected: Mapping[Step, str]) -> None:
    print(*(f"  {step.name:20} {step.budget:4} CPU-s  {reason}" for step, reason in selected.items()), sep="\n")
    minutes = sum(step.budget for step in selected) / BUSY_CORES / 60
    print(f"By these budgets, that takes {minutes:.0f} minutes on 2 cores with cached dependencies.")


def record_times(names: Sequence[str]) -> None:
    latest = times.read(times.LATEST)
    if not latest.keys() >= set(names):
        sys.exit(f"error: {times.LATEST} lacks these times: run the steps first")
    times.update(times.COMMITTED, {name: latest[name] for name in names})


def run(
    selected: Sequence[Step], left_out: Mapping[str, Sequence[Step]], cache: Path | None, is_planned: bool = False
) -> bool:
    """Returns whether the steps have passed, and records that. A planned run may defer rotating steps."""
    started, head, turn = time.monotonic(), changes.clean_head(), changes.current_turn()
    deferrable = [step for step in selected if is_planned and step.turn]
    deadlines = {step: DEADLINE_IN_TURN if step.turn == turn else DEADLINE_OUT_OF_TURN for step in deferrable}
    order = sorted(times.longest_first(selected), key=lambda step: -deadlines.get(step, math.inf))
    outcomes = run_steps(order, deadlines)
    times.update(times.LATEST, {each.step.name: each.timing for each in outcomes if each.verdict == "passed"})
    if head != changes.clean_head():
        head = None
    for outcome in outcomes:
        if outcome.step.turn and outcome.is_complete:
            changes.record_pass(cache, outcome.step, head)
    unstarted = [step for step in selected if step not in [outcome.step for outcome in outcomes]]
    reasons = {
        "a step that they need has failed": [step for step in unstarted if step not in deferrable],
        "they could not start in time, and stay due": [step for step in unstarted if step in deferrable],
    }
    has_passed = print_summary(outcomes, {**left_out, **reasons}, time.monotonic() - started)
    if is_planned and not unstarted and all(outcome.is_complete for outcome in outcomes):
        changes.record_base(cache, head)
    return has_passed


def run_selection(options: argparse.Namespace, cache: Path | None) -> bool:
    if options.is_plain:
        print("From nothing this takes 10 to 15 minutes on 2 cores. It builds in target/.")
        print("Cargo and pip keep their downloads in your home folder.")
        return run(BASE, {"./test --all runs them": [step for step in STEPS if step not in BASE]}, cache)
    if command := options.rust_command:
        return run([Step("rust", f"{command}, with its output in {LOGS}/rust.log", command)], {}, cache)
    if options.only:
        return run([step for step in STEPS if step.name in options.only], {}, cache)
    if not shutil.which("cargo-nextest") or not shutil.which("c++"):
        sys.exit("error: these steps need a C++ compiler, and `cargo install --locked cargo-nextest`")
    if options.all:
        print("This takes hours on 2 cores. As root, some steps install Debian's packages, and say so.")
        return run(STEPS, {}, cache)
    # If this run fails, the same steps are still due however late the fix comes.
    changes.record_base(cache, changes.find_base(cache))
    selected, left_out = plan_ci(cache)
    if options.rest:
        selected = {step: reason for step, reason in selected.items() if step not in BASE or step.name in PACKAGES}
    print_plan(selected)
    return run(list(selected), left_out, cache, is_planned=True)


def run_with_cache(options: argparse.Namespace) -> bool:
    """A plain `./test` uses the cache only if it exists. The other modes create it."""
    if not options.is_plain or find_cache():
        subprocess.run([CACHE, "restore", *(["quick"] if options.is_plain else [])])
    cache = find_cache()
    # Tests use the cache only if it is named.
    os.environ["STARLING_CACHE"] = str(cache or "off")
    try:
        return run_selection(options, cache)
    finally:
        sys.stdout.flush()
        subprocess.run([CACHE, "save"])


def main() -> int:
    """Returns the exit code."""
    options = parse_options()
    if options.list:
        print(*(f"{step.name:20} {step.purpose}" for step in STEPS), sep="\n")
    elif options.plan:
        selected, left_out = plan_ci(find_cache())
        print_plan(selected)
        print_left_out(left_out)
    elif options.record:
        record_times(options.record)
    else:
        for number in (signal.SIGTERM, signal.SIGHUP, signal.SIGINT):
            signal.signal(number, lambda number, _: sys.exit(128 + number))
        LOGS.mkdir(parents=True, exist_ok=True)
        return 0 if run_with_cache(options) else 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
