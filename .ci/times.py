"""Keeps the time of each step: that of its last pass in `target/logs/`, and the committed one in `times.tsv`."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Mapping, Sequence
from pathlib import Path

from outcomes import Timing
from pool import LOGS
from records import Records
from steps import ALONE, Step
from units import list_steps

COMMITTED = Path(__file__).with_name("times.tsv")
LATEST = LOGS / "times.tsv"
PARTS = LOGS / "test-times.tsv"
UNKNOWN_SECONDS = 300
"""The wall time that is assumed for a step without a record."""
CACHED_SECONDS_MAX = 20 * 60
"""One slow pass on a busy machine must not keep a unit from ever starting again."""

NEXTEST_TIME = re.compile(r"^ +PASS \[ *(?P<seconds>[\d.]+)s\] (?:\(.*?\) )?(?P<part>[\w-]+)", re.MULTILINE)
PYTEST_TIME = re.compile(r"^file time: (?P<seconds>[\d.]+) s (?P<part>.+)", re.MULTILINE)


def read(path: Path) -> dict[str, Timing]:
    rows = map(str.split, path.read_text().splitlines()[1:] if path.exists() else [])
    return {name: Timing(*map(float, seconds)) for name, *seconds in rows}


def update(path: Path, timings: Mapping[str, Timing]) -> None:
    """Replaces the times of these steps, and drops those of steps that no longer exist."""
    merged = {**read(path), **timings}
    names = [step.name for step in list_steps() if step.name in merged]
    rows = [(name, *(f"{seconds:.0f}" for seconds in merged[name])) for name in names]
    path.write_text("".join("\t".join(row) + "\n" for row in [("step", *Timing._fields), *rows]))


def expected_seconds(step: Step, records: Records) -> float:
    """The longer of its committed wall time and the cached one, since a step that runs by itself is faster."""
    committed = read(COMMITTED).get(step.name)
    cached_seconds = min(records.read_unit(step.name).wall_seconds, CACHED_SECONDS_MAX)
    return max(committed.wall if committed else UNKNOWN_SECONDS, cached_seconds)


def sum_by_part(log: str) -> dict[str, float]:
    """The wall time of each Rust package and each Python file in a step's output, the longest first."""
    seconds: defaultdict[str, float] = defaultdict(float)
    for line in [*NEXTEST_TIME.finditer(log), *PYTEST_TIME.finditer(log)]:
        seconds[line["part"]] += float(line["seconds"])
    return dict(sorted(seconds.items(), key=lambda entry: -entry[1]))


def write_parts(steps: Sequence[Step]) -> None:
    with PARTS.open("w") as file:
        print("step", "package or file", "wall", sep="\t", file=file)
        for step in steps:
            for part, seconds in sum_by_part((LOGS / f"{step.name}.log").read_text(errors="replace")).items():
                print(step.name, part, f"{seconds:.1f}", sep="\t", file=file)


def longest_first(steps: Sequence[Step]) -> list[Step]:
    """Orders the steps so that short ones fill the end of a run. Those that hold up others come first."""
    seconds = {name: timing.wall for name, timing in read(COMMITTED).items()}
    needed = {name for step in steps for name in step.needs}
    return sorted(steps, key=lambda step: (step.load != ALONE, step.name not in needed, -seconds.get(step.name, 0)))
