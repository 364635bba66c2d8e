"""A user's program for `python.test.js`: one computation that lasts until a file exists, and one that fails."""

import sys
import time
from pathlib import Path

import dask

from starling import Client


def measure(day: int, gate: Path) -> int:
    while day == 0 and not gate.exists():
        time.sleep(0.05)
    return day


def calibrate(total: int) -> None:
    raise ValueError(f"<b>{total}</b> is not in https://ada:hunter2@example.org/gains?key=hunter2")


address, gate = sys.argv[1], Path(sys.argv[2])
with Client(address):
    total = dask.delayed(sum)([dask.delayed(measure)(day, gate) for day in range(12)]).compute()
    try:
        dask.delayed(calibrate)(total).compute()
    except ValueError as error:
        print(total, "hunter2" in str(error))
