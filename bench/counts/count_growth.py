"""Counts the work of each function, and finds those whose work grows faster than the size of their input."""

from __future__ import annotations

import gc
import sys
import tracemalloc
from collections import Counter
from collections.abc import Callable
from types import FrameType
from typing import Any, NamedTuple

# Below so much work for each block, a jump comes from a threshold, or from a dict that has doubled.
LINES_PER_BLOCK_MIN = 100
BYTES_PER_BLOCK_MIN = 2000
# With three times the blocks, a quadratic function has an excess of 3.
EXCESS_MAX = 2


class Work(NamedTuple):
    blocks: int
    lines: Counter[str]
    # These show the copies that a single line makes in C.
    allocated_bytes: Counter[str]


def count_work(run: Callable[[], object], blocks: int, package: str) -> Work:
    """What the package's functions do on this thread. `run` is called twice: both tracers together would be slow."""
    # A slow run imports what a quick one does not need, such as the progress bar. That is not work for the blocks.
    while True:
        module_count = len(sys.modules)
        work = Work(blocks, count_lines(run, package), count_allocations(run, package))
        if len(sys.modules) == module_count:
            return work


def count_lines(run: Callable[[], object], package: str) -> Counter[str]:
    functions: list[str] = []

    def trace_line(frame: FrameType, _event: str, _argument: object) -> Any:
        functions.append(frame.f_code.co_qualname)
        return trace_line

    trace(run, package, lambda _: trace_line)
    return Counter(functions)


def count_allocations(run: Callable[[], object], package: str) -> Counter[str]:
    """The peak between two calls counts for the function that was called first."""
    allocated: Counter[str] = Counter()
    running = ""
    bytes_before = 0

    def enter(frame: FrameType) -> None:
        nonlocal running, bytes_before
        current, peak = tracemalloc.get_traced_memory()
        allocated[running] += peak - bytes_before
        running = frame.f_code.co_qualname
        bytes_before = current
        tracemalloc.reset_peak()

    tracemalloc.start()
    try:
        trace(run, package, enter)
    finally:
        tracemalloc.stop()
    return allocated


def trace(run: Callable[[], object], package: str, enter: Callable[[FrameType], Any]) -> None:
    def trace_call(frame: FrameType, _event: str, _argument: object) -> Any:
        return enter(frame) if frame.f_globals.get("__name__", "").startswith(package) else None

    gc.disable()
    sys.settrace(trace_call)
    try:
        run()
    finally:
        sys.settrace(None)
        gc.enable()


def find_superlinear(small: Work, large: Work) -> list[str]:
    growth_max = EXCESS_MAX * large.blocks / small.blocks
    findings = []
    for unit, before, after, floor in (
        ("lines", small.lines, large.lines, LINES_PER_BLOCK_MIN),
        ("bytes", small.allocated_bytes, large.allocated_bytes, BYTES_PER_BLOCK_MIN),
    ):
        for function, count in after.items():
            if count > max(floor * large.blocks, growth_max * before[function]):
                findings.append(f"{function}: {before[function]:,} -> {count:,} {unit}")
    return findings
