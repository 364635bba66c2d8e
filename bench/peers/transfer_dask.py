"""Benchmarks the transfer of a value between two Dask workers.

Arguments: the scheduler's address, the number of workers.
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable
from typing import Any

import pyarrow
from distributed import Client, wait

import protocol

client: Client
workers: list[str] = []


def make_bytes(nbytes: int) -> bytes:
    return os.getpid().to_bytes(8, "little") + bytes(nbytes - 8)


def consume_bytes(value: bytes) -> tuple[int, int, int]:
    return int.from_bytes(value[:8], "little"), os.getpid(), len(value)


def make_arrow(nbytes: int) -> pyarrow.Table:
    rows = nbytes // 8
    column = pyarrow.py_buffer(bytearray(os.getpid().to_bytes(8, "little") + bytes(rows * 8 - 8)))
    return pyarrow.table({"value": pyarrow.Array.from_buffers(pyarrow.int64(), rows, [None, column])})


def consume_arrow(value: pyarrow.Table) -> tuple[int, int, int]:
    return value.column(0)[0].as_py(), os.getpid(), value.num_rows * 8


def time_transfer(
    request: protocol.Request, produce: Callable[..., Any], consume: Callable[..., Any]
) -> protocol.Answer:
    """Times the consumer task from submission to result. The value is created beforehand, on another worker."""
    nbytes = request["n"]
    seconds, ok = [], True
    started = time.perf_counter()
    for _ in range(request["runs"]):
        value = client.submit(produce, nbytes, pure=False, workers=[workers[0]])
        wait(value)
        before = time.perf_counter()
        producer, consumer, size = client.submit(consume, value, pure=False, workers=[workers[1]]).result()
        seconds.append(time.perf_counter() - before)
        ok = ok and producer != consumer and size == nbytes
        del value
        if time.perf_counter() - started + seconds[-1] > request["budget_s"]:
            break
    return {"seconds": seconds, "ok": ok, "note": "not encrypted"}


def setup() -> None:
    global client
    client = Client(sys.argv[1])
    client.wait_for_workers(int(sys.argv[2]), timeout=30)
    workers.extend(sorted(client.scheduler_info()["workers"]))


if __name__ == "__main__":
    protocol.serve(
        {
            "bytes": lambda request: time_transfer(request, make_bytes, consume_bytes),
            "arrow": lambda request: time_transfer(request, make_arrow, consume_arrow),
        },
        setup,
        lambda: client.close(),
    )
