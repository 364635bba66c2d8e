"""The graphs of `bench tasks` on Ray: remote functions of one CPU each, on a node that this process starts.

Arguments: (none), the number of workers, which is the number of CPUs that the node is configured with.
"""

from __future__ import annotations

import sys
from typing import Any

import ray

import protocol


@ray.remote  # type: ignore[untyped-decorator]
def noop(x: int) -> int:
    return x


@ray.remote  # type: ignore[untyped-decorator]
def total(*parts: int) -> int:
    return sum(parts)


@ray.remote  # type: ignore[untyped-decorator]
def add(a: int, b: int) -> int:
    return a + b


@ray.remote  # type: ignore[untyped-decorator]
def increment(x: int) -> int:
    return x + 1


@ray.remote  # type: ignore[untyped-decorator]
def spin_task(micros: float, value: int) -> Any:
    return protocol.spin(micros, value)


def merge(n: int) -> bool:
    return bool(ray.get(total.remote(*[noop.remote(i) for i in range(n)])) == n * (n - 1) // 2)


def tree(n: int) -> bool:
    level = [noop.remote(i) for i in range(n)]
    while len(level) > 1:
        level = [add.remote(a, b) for a, b in zip(level[::2], level[1::2], strict=False)]
    return bool(ray.get(level[0]) == n * (n - 1) // 2)


def chain(n: int) -> bool:
    tail = noop.remote(0)
    for _ in range(n):
        tail = increment.remote(tail)
    return bool(ray.get(tail) == n)


def shuffle(n: int) -> bool:
    producers = [noop.remote(i) for i in range(n)]
    return bool(ray.get([total.remote(*producers) for _ in range(n)]) == [n * (n - 1) // 2] * n)


def spin(n: int) -> bool:
    return bool(ray.get(total.remote(*[spin_task.remote(1000, i) for i in range(n)])) == n * (n - 1) // 2)


def round_trip(number: int) -> Any:
    return ray.get(noop.remote(number))


def setup() -> None:
    ray.init(
        num_cpus=int(sys.argv[2]),
        include_dashboard=False,
        log_to_driver=False,
        logging_level="ERROR",
    )
    merge(200)


if __name__ == "__main__":
    protocol.serve(
        {
            "merge": lambda request: protocol.timed(request, merge),
            "tree": lambda request: protocol.timed(request, tree),
            "chain": lambda request: protocol.timed(request, chain),
            "shuffle": lambda request: protocol.timed(request, shuffle),
            "spin": lambda request: protocol.timed(request, spin),
            "roundtrip": lambda request: protocol.timed_trips(request, round_trip),
        },
        setup,
        ray.shutdown,
    )
