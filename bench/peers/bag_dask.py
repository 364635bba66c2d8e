"""The bag benchmarks on dask.bag with a distributed cluster, in blocks of 16 MB.

Arguments: the scheduler's address, the number of workers.
"""

from __future__ import annotations

import json
import sys
import zlib
from collections.abc import Callable
from typing import Any

import dask.bag as db
from distributed import Client

import protocol

client: Client


def read(path: str) -> db.Bag:
    return db.read_text(path, blocksize=16_000_000, encoding="utf-8")


def words(path: str) -> list[tuple[str, int]]:
    return list(client.compute(read(path).str.split().flatten().frequencies()).result())


def words_answer(counts: list[tuple[str, int]]) -> dict[str, int]:
    checksum = 0
    for word, count in sorted(counts):
        checksum = zlib.crc32(f"{word} {count}\n".encode(), checksum)
    return {"words": sum(count for _, count in counts), "distinct": len(counts), "crc32": checksum}


def matches_filter(account: dict[str, Any]) -> Any:
    return account["name"] < "N"


def name_of(account: dict[str, Any]) -> Any:
    return account["name"]


def add(sums: tuple[int, int], account: dict[str, Any]) -> tuple[int, int]:
    transactions = account["transactions"]
    return sums[0] + len(transactions), sums[1] + sum(transaction["amount"] for transaction in transactions)


def combine(left: tuple[int, int], right: tuple[int, int]) -> tuple[int, int]:
    return left[0] + right[0], left[1] + right[1]


def accounts(path: str) -> list[tuple[str, tuple[int, int]]]:
    filtered = read(path).map(json.loads).filter(matches_filter)
    return list(client.compute(filtered.foldby(name_of, add, (0, 0), combine, (0, 0))).result())


def accounts_answer(groups: list[tuple[str, tuple[int, int]]]) -> list[list[Any]]:
    return sorted(([name, list(sums)] for name, sums in groups), key=lambda group: group[0])


def case(job: Callable[..., Any], answer: Callable[..., Any]) -> protocol.Case:
    def run(request: protocol.Request) -> protocol.Answer:
        last_result = None

        def run_once(_: int) -> bool:
            nonlocal last_result
            last_result = job(request["path"])
            return True

        times = protocol.timed(request, run_once)
        return {**times, "answer": answer(last_result)}

    return run


def setup() -> None:
    global client
    client = Client(sys.argv[1])
    client.wait_for_workers(int(sys.argv[2]), timeout=30)


if __name__ == "__main__":
    cases = {"words": case(words, words_answer), "accounts": case(accounts, accounts_answer)}
    protocol.serve(cases, setup, lambda: client.close())
