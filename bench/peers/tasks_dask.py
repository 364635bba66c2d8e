"""The graphs of `bench tasks` on Dask: futures of the distributed client, as a user submits them.

Arguments: the scheduler's address, the number of workers.
"""

from __future__ import annotations

import sys
from typing import Any

from distributed import Client, wait

import protocol

client: Client
retained_futures: list[Any] = []


# Annotations would go into the pickle of each small task, so those functions have their types in comments.
def noop(x):  # type: (int) -> int
    return x


def total(parts):  # type: (list[int]) -> int
    return sum(parts)


def add(a, b):  # type: (int, int) -> int
    return a + b


def increment(x):  # type: (int) -> int
    return x + 1


def producer(x):  # type: (int) -> int
    return x


def merge(n: int) -> bool:
    parts = client.map(noop, range(n), pure=False)
    return bool(client.submit(total, parts, pure=False).result() == n * (n - 1) // 2)


def tree(n: int) -> bool:
    level = client.map(noop, range(n), pure=False)
    while len(level) > 1:
        level = client.map(add, level[::2], level[1::2], pure=False)
    return bool(level[0].result() == n * (n - 1) // 2)


def chain(n: int) -> bool:
    tail = client.submit(noop, 0, pure=False)
    for _ in range(n):
        tail = client.submit(increment, tail, pure=False)
    return bool(tail.result() == n)


def shuffle(n: int) -> bool:
    producers = client.map(producer, range(n), pure=False)
    consumers = [client.submit(total, producers, pure=False) for _ in range(n)]
    return bool(client.gather(consumers) == [n * (n - 1) // 2] * n)


def spin(n: int) -> bool:
    parts = client.map(protocol.spin, [1000] * n, range(n), pure=False)
    return bool(client.submit(total, parts, pure=False).result() == n * (n - 1) // 2)


def round_trip(number: int) -> Any:
    return client.submit(noop, number, pure=False).result()


def hold(request: protocol.Request) -> protocol.Answer:
    """Keeps `n` finished futures alive, so that `bench` can measure the scheduler's memory."""
    retained_futures.extend(client.map(noop, range(request["n"]), pure=False))
    wait(retained_futures)
    return {"seconds": [0.0], "ok": True, "note": ""}


def setup() -> None:
    global client
    client = Client(sys.argv[1])
    client.wait_for_workers(int(sys.argv[2]), timeout=30)
    merge(200)


def teardown() -> None:
    retained_futures.clear()
    client.close()


if __name__ == "__main__":
    protocol.serve(
        {
            "merge": lambda request: protocol.timed(request, merge),
            "tree": lambda request: protocol.timed(request, tree),
            "chain": lambda request: protocol.timed(request, chain),
            "shuffle": lambda request: protocol.timed(request, shuffle),
            "spin": lambda request: protocol.timed(request, spin),
            "roundtrip": lambda request: protocol.timed_trips(request, round_trip),
            "hold": hold,
        },
        setup,
        teardown,
    )
