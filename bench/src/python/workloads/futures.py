"""Workloads of futures and dask.delayed."""

from __future__ import annotations

import os
import time
from typing import Any

import dask
import numpy as np

from . import Context


def warm_up(context: Context) -> None:
    """A tiny computation that triggers a system's lazy imports for graphs."""
    dask.compute(*map(dask.delayed(increment), range(8)))


def increment(number: int) -> int:
    return number + 1


def add_all(number: int, others: list[int]) -> int:
    return number + sum(others)


def roundtrip(context: Context) -> int:
    """300 tasks, each of which is submitted when the client has the result of the one before."""
    number = 0
    for _ in range(context.scale(300)):
        number = context.client.submit(increment, number).result()
    return number


def noops(context: Context) -> Any:
    """10,000 independent tasks."""
    return context.client.gather(context.client.map(increment, range(context.scale(10_000))))


def shared_inputs(context: Context) -> Any:
    """1,500 tasks that need the same five futures."""
    client = context.client
    inputs = client.map(abs, range(5))
    return client.gather([client.submit(add_all, number, inputs) for number in range(context.scale(1500))])


def load_signal(seed: int) -> np.ndarray:
    return np.random.default_rng(seed).random(4_000_000)


def amplify(signal: np.ndarray) -> np.ndarray:
    time.sleep(0.02)
    return signal * 2


def take_last(signal: np.ndarray) -> float:
    return float(signal[-1])


def pipeline(context: Context) -> list[float]:
    """60 values of 32 MB pass through three tasks each. As each completes, a task extracts one number from it."""
    stage: Any = range(context.scale(60))
    for step in (load_signal, amplify, amplify):
        stage = context.client.map(step, stage)
    ready = context.as_completed(stage)
    del stage
    return sorted(context.client.gather([context.client.submit(take_last, future) for future in ready]))


def sleep(seconds: float, slow_pid: int | None = None) -> float:
    time.sleep(5 * seconds if os.getpid() == slow_pid else seconds)
    return seconds


def uneven(context: Context) -> list[float]:
    """200 sleeping tasks with log-normal durations. Two threads need at least 3 s."""
    weights = np.random.default_rng(7).lognormal(sigma=1.3, size=context.scale(200))
    return list(dask.compute(*map(dask.delayed(sleep), (0.03 * weights / weights.mean()).tolist())))


def straggler(context: Context) -> list[float]:
    """180 sleeping tasks that take five times as long in one process. Two threads need at least 3 s."""
    task = dask.delayed(sleep)
    return list(dask.compute(*(task(0.02, context.pids[0]) for _ in range(context.scale(180)))))
