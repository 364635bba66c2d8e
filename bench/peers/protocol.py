"""The protocol between a driver and the `bench` program: one request per line on standard input, one answer per line on
standard output.

A request is a JSON object with `case`, `n`, `runs` and `budget_s`, and the fields of its case. The answer has
`seconds` (one number per run; there are fewer runs if the time budget runs out), `ok` (true if every result was
correct) and `note`, or else `error`. Library output is redirected to standard error, to keep it out of the protocol.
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
    replies = os.fdopen(os.dup(1), "w", buffering=1)
    os.dup2(2, 1)
    sys.stdout = sys.stderr

    def send_reply(value: Any) -> None:
        replies.write(json.dumps(value) + "\n")

    try:
        if setup is not None:
            setup()
    except BaseException as error:
        traceback.print_exc()
        send_reply({"error": describe(error)})
        return
    send_reply({"ready": True})
    try:
        for line in sys.stdin:
            request = json.loads(line)
            try:
                send_reply(cases[request["case"]](request))
            except Exception as error:
                traceback.print_exc()
                send_reply({"error": describe(error)})
    finally:
        if teardown is not None:
            teardown()


def describe(error: BaseException) -> str:
    """The error on one line, cut off at 300 characters."""
    text = f"{type(error).__name__}: {error}"
    return " ".join(text.split())[:300]


def timed(request: Request, run: Callable[[int], bool | tuple[bool, float]]) -> Answer:
    """Times `run(n)` for the requested number of runs, within the time budget. `run` returns whether its result was
    correct, or `(correct, seconds)` if it does its own timing."""
    seconds, ok = [], True
    started = time.perf_counter()
    for _ in range(request["runs"]):
        before = time.perf_counter()
        is_correct = run(request["n"])
        elapsed = time.perf_counter() - before
        if isinstance(is_correct, tuple):
            is_correct, elapsed = is_correct
        ok = bool(is_correct) and ok
        seconds.append(elapsed)
        total_elapsed = time.perf_counter() - started
        if total_elapsed + total_elapsed / len(seconds) > request["budget_s"]:
            break
    return {"seconds": seconds, "ok": ok, "note": ""}


def timed_trips(request: Request, round_trip: Callable[[int], object]) -> Answer:
    """Times `n` round trips in each run, and reports each run's median in seconds."""
    runs, p99s, ok = [], [], True
    started = time.perf_counter()
    for _ in range(request["runs"]):
        latencies = []
        for number in range(request["n"]):
            before = time.perf_counter()
            ok = round_trip(number) == number and ok
            latencies.append(time.perf_counter() - before)
        latencies.sort()
        runs.append(latencies[len(latencies) // 2])
        p99s.append(latencies[min(len(latencies) - 1, len(latencies) * 99 // 100)])
        total_elapsed = time.perf_counter() - started
        if total_elapsed + total_elapsed / len(runs) > request["budget_s"]:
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
    """Builds the CSV cases. Each function takes the file's path and, if `tell_quoted` is set, whether the file has
    newlines in quoted fields. The result of the last run is sent with the timings, and `bench` checks it."""

    def case(query: Callable[..., Any]) -> Case:
        def run(request: Request) -> Answer:
            last_result = None

            def run_once(_: int) -> bool:
                nonlocal last_result
                last_result = query(request["path"], request["quoted"]) if tell_quoted else query(request["path"])
                return True

            return {**timed(request, run_once), "answer": last_result}

        return run

    return {"count": case(count), "by-type": case(by_type), "top-tags": case(top_tags), "months": case(months)}


def spin(micros: float, value: Any) -> Any:
    """Keeps a core busy for `micros` microseconds, then returns `value`."""
    deadline = time.perf_counter() + micros / 1e6
    while time.perf_counter() < deadline:
        pass
    return value
