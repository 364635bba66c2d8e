"""Counts a step's tests from its output and skip records, and prints the summary of `./test`."""

from __future__ import annotations

import os
import re
import textwrap
from collections import Counter
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from steps import Step

SKIPPED_STATUS = 77
"""The exit code of a script that has called `.ci/skip`."""
REASONS_MAX = 4
"""The maximum number of skip reasons printed per need (the id of a missing prerequisite; see `.ci/skip`)."""

CARGO_TOTALS = re.compile(r"^(?:test result: \w+\. | +Summary \[.*\] [\d/]+ tests? run: )(.*)$", re.MULTILINE)
PYTEST_TOTALS = re.compile(r"^(?:=+ )?(\d+ \w+(?:, \d+ \w+)*) in [\d.]+s\b", re.MULTILINE)
NODEJS_TOTALS = re.compile(r"^(?:#|\N{INFORMATION SOURCE}) (pass|fail) (\d+)$", re.MULTILINE)
TEST_FAILURE = re.compile(r"^(?: +(?:FAIL|TIMEOUT|SIG[A-Z]+) \[|[.sxX]*[FE][.sxXFE]*(?: +\[ *\d+%\])?$)", re.MULTILINE)
"""A failed test in nextest's output, or in a line of pytest's progress."""
FAILED_TEST_NAME = re.compile(
    r"^(?: +(?:FAIL|TIMEOUT|SIG[A-Z]+) \[.*?\] (?:\(.*?\) )?|(?:FAILED|ERROR) (?=\S+\.py))(.+)$", re.MULTILINE
)
"""The name in nextest's line for a failed test, or in pytest's short summary."""
FAILED_TESTS_MAX = 3
"""The maximum number of failed tests that the summary names for a step."""
COLOR = re.compile(r"\x1b\[[\d;]*m")
KINDS = {
    **dict.fromkeys(("passed", "pass"), "passed"),
    **dict.fromkeys(("failed", "fail", "error", "errors", "timed"), "failed"),
    "xfailed": "failed as expected",
    "xpassed": "passed unexpectedly",
}


class Skip(NamedTuple):
    need: str
    where: str
    reason: str


class Timing(NamedTuple):
    """Seconds."""

    wall: float
    cpu: float
    """Without processes that outlive their parents."""


class Outcome(NamedTuple):
    step: Step
    has_failed: bool
    timing: Timing
    counts: Counter[str]
    skips: list[Skip]
    notices: list[str]
    """The lines of its output that begin with `notice: `."""
    failed_tests: list[str]

    @property
    def verdict(self) -> str:
        return "FAILED" if self.has_failed else "skipped" if set(self.counts) == {"skipped"} else "passed"

    @property
    def is_complete(self) -> bool:
        """True if the step has passed with no skip that would fail CI."""
        return not self.has_failed and {skip.need for skip in self.skips} <= allowed_needs()

    def __str__(self) -> str:
        return f"{self.verdict} ({format_counts(self.counts)})" if self.counts else self.verdict


def read_outcome(step: Step, status: int, timing: Timing, log: str, records: str) -> Outcome:
    """Builds the outcome of a finished step from its exit code, output and skip records."""
    skips = [Skip(*line.split("\t", 2)) for line in dict.fromkeys(records.split("\n")) if line]
    log = COLOR.sub("", log)
    cargo_totals = CARGO_TOTALS.findall(log)
    totals = [
        (word, number)
        for number, word in re.findall(r"(\d+) (\w+)", " ".join(cargo_totals + PYTEST_TOTALS.findall(log)))
    ]
    counts: Counter[str] = Counter()
    for word, number in totals + NODEJS_TOTALS.findall(log):
        if word in KINDS:
            counts[KINDS[word]] += int(number)
    counts["skipped"] = len({skip.where for skip in skips})
    if cargo_totals:
        # Rust's runners count a test that returns early as passed.
        counts["passed"] -= len({skip.where for skip in skips if ".py" not in skip.where})
    has_failed = status != 0 and not (status == SKIPPED_STATUS and skips)
    notices = re.findall(r"^notice: (.*)", log, re.MULTILINE)
    failed_tests = list(dict.fromkeys(FAILED_TEST_NAME.findall(log))) if has_failed else []
    return Outcome(step, has_failed, timing, +counts, skips, notices, failed_tests)


def shows_failure(unfinished_log: str) -> bool:
    return TEST_FAILURE.search(COLOR.sub("", unfinished_log)) is not None


def format_counts(counts: Counter[str]) -> str:
    return ", ".join(f"{count:,} {kind}" for kind, count in counts.most_common())


def allowed_needs() -> set[str]:
    lines = (Path(__file__).parent / "allowed-skips").read_text().splitlines()
    return {line.split()[0] for line in lines if line.strip() and not line.startswith("#")}


def print_times(outcomes: Sequence[Outcome]) -> None:
    print(f"\n{'Seconds:':28}   wall    CPU")
    for outcome in outcomes:
        print(f"  {outcome.step.name:26}{outcome.timing.wall:7.0f}{outcome.timing.cpu:7.0f}  {outcome}")


def print_left_out(left_out: Mapping[str, Sequence[Step]]) -> None:
    for reason, steps in left_out.items():
        if steps:
            names = ", ".join(step.name for step in steps)
            print(f"\nNot run ({reason}):")
            print(textwrap.fill(names, width=120, initial_indent="  ", subsequent_indent="  ", break_on_hyphens=False))


def print_failed_tests(outcomes: Sequence[Outcome]) -> None:
    """Many CI systems show only the end of a long output, so the summary repeats these names."""
    lines = []
    for outcome in outcomes:
        lines += [f"  {outcome.step.name}: {test}" for test in outcome.failed_tests[:FAILED_TESTS_MAX]]
    if lines:
        print("\nFailed tests (target/logs/*.log has all):", *lines, sep="\n")


def print_summary(outcomes: Sequence[Outcome], left_out: Mapping[str, Sequence[Step]], seconds: float) -> bool:
    """Returns whether the run passed. If CI is set, a skip fails the run unless `allowed-skips` lists its need."""
    print_times(outcomes)
    skips = [skip for outcome in outcomes for skip in outcome.skips]
    needs = sorted({skip.need for skip in skips})
    if skips:
        print("\nSkipped (target/logs/*.skips names each test):")
    for need in needs:
        reasons = Counter(skip.reason for skip in skips if skip.need == need)
        print(*(f"  {need}: {count} x {reason}" for reason, count in reasons.most_common(REASONS_MAX)), sep="\n")
        if len(reasons) > REASONS_MAX:
            print(f"  {need}: {len(reasons) - REASONS_MAX} further reasons")
    print_left_out(left_out)
    if notices := [f"  {outcome.step.name}: {notice}" for outcome in outcomes for notice in outcome.notices]:
        print("\nNotices:", *notices, sep="\n")
    print_failed_tests(outcomes)

    problems = [outcome.step.name for outcome in outcomes if outcome.has_failed]
    if os.environ.get("CI"):
        problems += [f"{need} is not in .ci/allowed-skips" for need in needs if need not in allowed_needs()]
    total = format_counts(sum((outcome.counts for outcome in outcomes), Counter[str]())) or "none"
    print(f"\nTests: {total}, in {seconds // 60:.0f} min {seconds % 60 // 1:.0f} s")
    print(f"FAILED: {', '.join(problems)}" if problems else "PASSED")
    return not problems
