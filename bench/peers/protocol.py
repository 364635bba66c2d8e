"""The protocol between a driver and the `bench` program: one request per line on standard input, one answer per line on
standard output.

A request is a JSON object with `case`, `n`, `runs` and `budget_s`, and the fields of its case. The answer has
`seconds` (one number for each run; there are fewer runs if the budget is spent), `ok` (true if every answer was right)
and `note`, or else `error`. Output of libraries goes to standard error, so that it is not taken for an answer.
"""

from __future__ import annotations

import json
import os
import sys
import time
import traceback
from collections.abc import Callable, Mapping
from typing import Any

Request = dict[str, Any]
Answer = dict[str, Any]
Case = Callable[[Request], Answer]


def serve(
    cases: Mapping[str, Case], setup: Callable[[], object] | None = None, teardown: Callable[[], object] | None = None
) -> None:
    """Answers requests until standard input ends. `cases` maps a case's name to a function of the request."""
    answers = os.fdopen(os.dup(1), "w", buffering=1)
    os.dup2(2, 1)
    sys.stdout = sys.stderr

    def answer(value: Any) -> None:
        answers.write(json.dumps(value) + "\n")

    try:
        if setup is not None:
            setup()
    except BaseException as error:
        traceback.print_exc()
        answer({"error": describe(error)})
        return
    answer({"ready": True})
    try:
        for line in sys.stdin:
            request = json.loads(line)
            try:
                answer(cases[request["case"]](request))
            except Exception as error:
                traceback.print_exc()
                answer({"error": describe(error)})
    finally:
        if teardown is not None:
            teardown()


def describe(error: BaseException) -> str:
    """The error on one line, cut off at 300 characters."""
    text = f"{type(error).__name__}: {error}"
    return " ".join(text.split())[:300]


def timed(request: Request, run: Callable[[int], bool | tuple[bool, float]]) -> Answer:
    """Times `run(n)` as often as the request says and its budget allows. `run` returns true if its answer was right, or
    a pair of that and the seconds if it measures its time itself."""
    seconds, ok = [], True
    started = time.perf_counter()
    for _ in range(request["runs"]):
        before = time.perf_counter()
        right = run(request["n"])
        took = time.perf_counter() - before
        if isinstance(right, tuple):
            right, took = right
        ok = bool(right) and ok
        seconds.append(took)
        spent = time.perf_counter() - started
        if spent + spent / len(seconds) > request["budget_s"]:
            break
    return {"seconds": seconds, "ok": ok, "note": ""}


def timed_trips(request: Request, trip: Callable[[int], object]) -> Answer:
    """Times `n` single trips in each run. The figure of a run is the median trip in seconds."""
    runs, p99s, ok = [], [], True
    started = time.perf_counter()
    for _ in range(request["runs"]):
        trips = []
        for number in range(request["n"]):
            before = time.perf_counter()
            ok = trip(number) == number and ok
            trips.append(time.perf_counter() - before)
        trips.sort()
        runs.append(trips[len(trips) // 2])
        p99s.append(trips[min(len(trips) - 1, len(trips) * 99 // 100)])
        spent = time.perf_counter() - started
        if spent + spent / len(runs) > request["budget_s"]:
            break
    p99s.sort()
    return {"seconds": runs, "ok": ok, "note": "", "extra": {"p99_us": round(p99s[len(p99s) // 2] * 1e6, 1)}}


def queries(
    count: Callable[..., Any],
    by_type: Callable[..., Any],
    top_tags: Callable[..., Any],
    months: Callable[..., Any],
    tell_quoted: bool = False,
) -> dict[str, Case]:
    """The CSV cases. Each function takes the file's path, and with `tell_quoted` a flag for newlines in quoted fields.
    It returns the answer. The answer of the last run is sent with the times, and the program checks it."""

    def case(query: Callable[..., Any]) -> Case:
        def run(request: Request) -> Answer:
            last = None

            def once(_: int) -> bool:
                nonlocal last
                last = query(request["path"], request["quoted"]) if tell_quoted else query(request["path"])
                return True

            return {**timed(request, once), "answer": last}

        return run

    return {"count": case(count), "by-type": case(by_type), "top-tags": case(top_tags), "months": case(months)}


def spin(micros: float, value: Any) -> Any:
    """Keeps a core busy for `micros` microseconds, then returns `value`."""
    until = time.perf_counter() + micros / 1e6
    while time.perf_counter() < until:
        pass
    return value
