"""Task Bench on Dask's futures: the minimum effective task granularity (METG) at 50% efficiency.

Arguments: the scheduler's address, the number of workers. A request has `threads` and the graph as `rows` of tasks.
A task is `[seed, its dependencies' columns in the previous row, whether its output is checked]`. The kernel
busy-waits for a given wall-clock time.
"""

from __future__ import annotations

import sys
import time
from typing import Any

from distributed import Client

import protocol

client: Client
MASK = (1 << 64) - 1
TARGET_EFFICIENCY, STOP_EFFICIENCY = 0.5, 0.4
FIRST_US, LARGEST_US, SMALLEST_US = 8192.0, 131072.0, 16.0


# Annotations would go into the pickle of each small task, so those functions have their types in comments.
def splitmix64(number):  # type: (int) -> int
    number = (number + 0x9E3779B97F4A7C15) & MASK
    number = ((number ^ (number >> 30)) * 0xBF58476D1CE4E5B9) & MASK
    number = ((number ^ (number >> 27)) * 0x94D049BB133111EB) & MASK
    return number ^ (number >> 31)


def cell(micros, seed, inputs):  # type: (float, int, list[int]) -> int
    protocol.spin(micros, None)
    for value in inputs:
        seed = splitmix64(seed ^ ((value << 1 | value >> 63) & MASK))
    return seed


def run(rows: list[list[Any]], micros: float) -> Any:
    """Runs the graph, and returns the outputs to check in row order."""
    checked: list[Any] = []
    previous_row: list[Any] = []
    for row in rows:
        submitted = []
        for seed, columns, is_checked in row:
            future = client.submit(cell, micros, seed, [previous_row[column] for column in columns], pure=False)
            submitted.append(future)
            if is_checked:
                checked.append(future)
        previous_row = submitted
    return client.gather(checked)


def interpolate_metg(points: list[tuple[float, float]]) -> float:
    """Interpolates the granularity at which efficiency last falls below the target. `points` are ordered from the
    largest kernel down. `metg` in `src/taskbench/metg.rs` does the same."""
    last_above = max(
        (index for index, (_, efficiency) in enumerate(points) if efficiency >= TARGET_EFFICIENCY), default=None
    )
    if last_above is None:
        raise RuntimeError("no kernel was large enough for an efficiency of 50%")
    granularity, efficiency = points[last_above]
    if last_above + 1 == len(points):
        return granularity
    below_granularity, below_efficiency = points[last_above + 1]
    fraction = (efficiency - TARGET_EFFICIENCY) / (efficiency - below_efficiency)
    return min(granularity, granularity * (below_granularity / granularity) ** fraction)


def metg(request: protocol.Request) -> protocol.Answer:
    """Measures METG(50%) in seconds. A run is a sweep of kernels."""
    outputs: list[int] = []

    def measure_point(micros: float, n: int) -> tuple[float, float]:
        started = time.perf_counter()
        outputs[:] = run(request["rows"], micros)
        granularity = (time.perf_counter() - started) * 1e6 * request["threads"] / n
        return granularity, micros / granularity

    def sweep(n: int) -> tuple[bool, float]:
        micros = FIRST_US
        points = [measure_point(micros, n)]
        while points[0][1] < TARGET_EFFICIENCY and micros < LARGEST_US:
            micros *= 2
            points.insert(0, measure_point(micros, n))
        if len(points) == 1:
            while points[-1][1] >= STOP_EFFICIENCY and micros > SMALLEST_US:
                micros /= 2
                points.append(measure_point(micros, n))
        return True, interpolate_metg(points) / 1e6

    answer = protocol.timed(request, sweep)
    return {**answer, "answer": outputs, "note": "the kernel spins by the clock"}


def setup() -> None:
    global client
    client = Client(sys.argv[1])
    client.wait_for_workers(int(sys.argv[2]), timeout=30)
    run([[(1, (), False)] * 100, [(2, (0,), True)] * 100], 100.0)


def teardown() -> None:
    client.close()


if __name__ == "__main__":
    protocol.serve({"metg": metg}, setup, teardown)
