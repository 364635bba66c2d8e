"""Cases that are queries in SQL over Parquet files. The answer goes to a Parquet file, which the program compares."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import protocol


def case(ask: Callable[..., Any], write: Callable[..., Any]) -> protocol.Case:
    """A case of a driver: `ask(request)` returns the whole answer, and `write(answer, path)` writes it to a file."""

    def run(request: protocol.Request) -> protocol.Answer:
        last = None

        def once(_: int) -> bool:
            nonlocal last
            last = None
            last = ask(request)
            return True

        answer = protocol.timed(request, once)
        write(last, request["answer"])
        return answer

    return run


def serve(ask: Callable[..., Any], write: Callable[..., Any], setup: Callable[[], object] | None = None) -> None:
    protocol.serve({"sql": case(ask, write)}, setup)
