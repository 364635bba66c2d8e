"""The command line of `./test`: selects steps of `steps.py`, runs them, and prints the summary."""

from __future__ import annotations

import argparse
import os
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import changes
import rust_packages
import times
from changes import Records
from outcomes import print_left_out, print_summary
from pool import LOGS, ROOT, Deadline, run_steps
from steps import BASE, OPTIONAL, PACKAGES, REGULAR, RELEASE, STEPS, Step

CACHE = ROOT / ".ci/cache"
BUSY_CORES = 1.9
"""How many of 2 cores a run keeps busy, on average."""
PLANNED_END_MINUTE = 75
"""An optional step starts only if its recorded time, and that of the unfinished regular steps, ends before this."""
FORCED_END_MINUTE = 84
"""One that is slower than its record is stopped here, so that a run ends within the 90 minutes that CI allows."""
INSTALLATION_SECONDS = 15 * 60
"""The time that a step may need for what its record has found in the cache."""


class Plan(NamedTuple):
    reasons: dict[Step, str]
    """The steps to run."""
    left_out: dict[str, list[Step]]
    """The others, by reason."""
    rust_packages: set[str] | None
    """The packages whose slow tests run. None stands for all."""


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="./test",
        allow_abbrev=False,
        description="Tests the Rust crates of the minimal program, and the Python package on that program.",
        epilog="Other arguments go to cargo-nextest, for all crates: ./test -E 'package(node)'",
    )
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--release", "--all", action="store_true", help="run every step")
    mode.add_argument("--ci", action="store_true", help="run the regular steps, and the optional ones that are due")
    mode.add_argument("--rest", action="store_true", help="the same, without the steps of a plain ./test")
    mode.add_argument("--only", nargs="+", metavar="STEP", help="run these steps, on the builds that are there")
    mode.add_argument("--plan", action="store_true", help="print what --ci would run, why, and for how long")
    mode.add_argument("--set-base", metavar="COMMIT", help="note in the cache that this commit has passed CI")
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
    if options.set_base and not changes.resolve(options.set_base):
        parser.error(f"{options.set_base} is not a commit of this clone")
    if unknown := set(options.only or options.record or ()) - {step.name for step in STEPS}:
        parser.error(f"there is no step {', '.join(sorted(unknown))}: ./test --list has the names")
    return options


def find_cache() -> Path | None:
    entries = subprocess.run([CACHE, "path"], stdout=subprocess.PIPE, text=True).stdout.strip()
    return Path(entries).parent if entries else None


def plan_ci(records: Records) -> Plan:
    reasons = dict.fromkeys(BASE + REGULAR, "always") | changes.due_steps(OPTIONAL, records)
    left_out = {
        "their paths are unchanged": [step for step in OPTIONAL if step not in reasons],
        "only ./test --release runs them": RELEASE,
    }
    base = changes.find_base(records)
    packages = rust_packages.find_affected(changes.changed_files(base)) if base else None
    return Plan(reasons, left_out, packages)


def print_plan(plan: Plan) -> None:
    recorded = times.read(times.COMMITTED)
    for step, reason in plan.reasons.items():
        print(f"  {step.name:20} {recorded[step.name].cpu:4.0f} CPU-s  {reason}")
    minutes = sum(recorded[step.name].cpu for step in plan.reasons) / BUSY_CORES / 60
    print(f"With all of Rust's tests and cached dependencies, that takes {minutes:.0f} minutes on 2 cores.")
    if plan.rust_packages is None:
        print("Rust's slow tests run for all packages, since the base is unknown.")
    else:
        print(f"Rust's slow tests run for: {', '.join(sorted(plan.rust_packages)) or 'no package'}.")


def find_deadlines(steps: Sequence[Step]) -> dict[Step, Deadline]:
    """The deadlines of the optional steps. They count from the start of `.ci/run`, or else from now."""
    elapsed = time.time() - float(os.environ.get("STARLING_CI_STARTED") or time.time())
    started = time.monotonic() - elapsed
    recorded = times.read(times.COMMITTED)
    reserved_seconds = {step: recorded[step.name].cpu / BUSY_CORES for step in steps if not step.paths}
    return {
        step: Deadline(
            start=started + 60 * PLANNED_END_MINUTE - recorded[step.name].wall,
            end=started + 60 * FORCED_END_MINUTE,
            hang_seconds=2 * recorded[step.name].wall + INSTALLATION_SECONDS,
            reserved_seconds=reserved_seconds,
        )
        for step in steps
        if step.paths
    }


def set_base(commit: str) -> None:
    subprocess.run([CACHE, "restore", "quick"])
    cache = find_cache()
    if cache is None:
        sys.exit("error: there is no cache to keep the base: set STARLING_CI_BASE for each run instead")
    Records(cache).write(changes.resolve(commit))


def record_times(names: Sequence[str]) -> None:
    latest = times.read(times.LATEST)
    if not latest.keys() >= set(names):
        sys.exit(f"error: {times.LATEST} lacks these times: run the steps first")
    times.update(times.COMMITTED, {name: latest[name] for name in names})


def run(
    selected: Sequence[Step], left_out: Mapping[str, Sequence[Step]], records: Records, is_planned: bool = False
) -> bool:
    """Returns whether the steps have passed, and records that. A planned run may leave out optional steps."""
    started = time.monotonic()
    head = changes.clean_head()
    deadlines = find_deadlines(selected) if is_planned else {}
    outcomes = run_steps(sorted(times.longest_first(selected), key=lambda step: step in deadlines), deadlines)
    finished = [outcome.step for outcome in outcomes]
    times.update(times.LATEST, {each.step.name: each.timing for each in outcomes if each.verdict == "passed"})
    times.write_parts(finished)

    if head == changes.clean_head():
        passed = {outcome.step for outcome in outcomes if outcome.is_complete}
        for step in passed.intersection(OPTIONAL):
            records.write(head, step)
        # Only `.ci/run` lints the Rust tests that it builds.
        is_ci = is_planned and "STARLING_CI_STARTED" in os.environ
        if is_ci and passed.issuperset(BASE + REGULAR) and not changes.chosen_base():
            records.write(head)

    unfinished = [step for step in selected if step not in finished]
    failed = {outcome.step.name for outcome in outcomes if outcome.has_failed}
    late = [step for step in unfinished if step in deadlines and failed.isdisjoint(step.needs)]
    reasons = {
        "a step that they need has failed": [step for step in unfinished if step not in late],
        f"they could not end before minute {PLANNED_END_MINUTE}, and stay due": late,
    }
    return print_summary(outcomes, {**left_out, **reasons}, time.monotonic() - started)


def run_selection(options: argparse.Namespace, records: Records) -> bool:
    if options.is_plain:
        print("From nothing this takes 10 to 15 minutes on 2 cores. It builds in target/.")
        print("Cargo and pip keep their downloads in your home folder.")
        return run(BASE, {"./test --release runs them": [step for step in STEPS if step not in BASE]}, records)
    if command := options.rust_command:
        return run([Step("rust", f"{command}, with its output in {LOGS}/rust.log", command)], {}, records)
    if options.only:
        return run([step for step in STEPS if step.name in options.only], {}, records)
    if not shutil.which("cargo-nextest") or not shutil.which("c++"):
        sys.exit("error: these steps need a C++ compiler, and `cargo install --locked cargo-nextest`")
    if options.release:
        print("This takes hours on 2 cores. As root, some steps install Debian's packages, and say so.")
        return run(STEPS, {}, records)
    changes.record_bases(OPTIONAL, records)
    plan = plan_ci(records)
    if options.rest:
        for step in BASE:
            if step.name not in PACKAGES:
                del plan.reasons[step]
    if plan.rust_packages is not None:
        os.environ[rust_packages.VARIABLE] = " ".join(sorted(plan.rust_packages))
    print_plan(plan)
    return run(list(plan.reasons), plan.left_out, records, is_planned=True)


def run_with_cache(options: argparse.Namespace) -> bool:
    """A plain `./test` uses the cache only if it exists. The other modes create it."""
    if not options.is_plain or find_cache():
        subprocess.run([CACHE, "restore", *(["quick"] if options.is_plain else [])])
    cache = find_cache()
    # Tests use the cache only if it is named.
    os.environ["STARLING_CACHE"] = str(cache or "off")
    try:
        return run_selection(options, Records(cache))
    finally:
        sys.stdout.flush()
        subprocess.run([CACHE, "save"])


def main() -> int:
    """Returns the exit code."""
    options = parse_options()
    if options.list:
        print(*(f"{step.name:20} {step.purpose}" for step in STEPS), sep="\n")
    elif options.plan:
        plan = plan_ci(Records(find_cache()))
        print_plan(plan)
        print_left_out(plan.left_out)
    elif options.set_base:
        set_base(options.set_base)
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
