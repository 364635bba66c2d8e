"""Benchmark cases for SQL queries over Parquet files. Each result is written to a Parquet file for `bench` to check."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import protocol


def case(execute: Callable[..., Any], write: Callable[..., Any]) -> protocol.Case:
    """Builds a case: `execute(request)` returns the full result, and `write(result, path)` writes it to a file."""

    def run(request: protocol.Request) -> protocol.Answer:
        last_result = None

        def run_once(_: int) -> bool:
            nonlocal last_result
            last_result = None
            last_result = execute(request)
            return True

        answer = protocol.timed(request, run_once)
        write(last_result, request["answer"])
        return answer

    return run


def serve(execute: Callable[..., Any], write: Callable[..., Any], setup: Callable[[], object] | None = None) -> None:
    protocol.serve({"sql": case(execute, write)}, setup)
