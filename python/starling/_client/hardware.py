"""`Client.benchmark_hardware`: measures the bandwidths of the workers' memory, disks and network."""

from __future__ import annotations

import os
import random
import statistics
import tempfile
import time
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, Any, Final

from starling._core.sizes import parse_bytes
from starling._core.task_options import _PRIORITY_MAX
from starling._diagnostics import versions
from starling.future import wait

if TYPE_CHECKING:
    from starling.client import Client

_SIZES: Final = {
    "disk": ("1 kiB", "100 kiB", "1 MiB", "10 MiB", "100 MiB"),
    "memory": ("2 kiB", "10 kiB", "100 kiB", "1 MiB", "10 MiB"),
    "network": ("1 kiB", "10 kiB", "100 kiB", "1 MiB", "10 MiB", "50 MiB"),
}
"""As in Dask, where they are the keys of the result."""
_SECONDS: Final = 0.2
"""How long a worker repeats each write or copy."""
_PAIRS_MAX: Final = 4
"""The number of pairs of workers whose transfers are measured, one after the other."""
_TRANSFER_BYTES: Final = 50 * 1024 * 1024
_TRANSFER_VALUES_MAX: Final = 32
"""A measurement transfers this many values, or fewer if they would exceed `_TRANSFER_BYTES`."""


def benchmark(client: Client) -> dict[str, dict[str, float]]:
    """The mean bytes per second, by resource and size."""
    sizes = {resource: {label: parse_bytes(label) for label in labels} for resource, labels in _SIZES.items()}
    disk = client.run_once(_local_benchmark(sizes["disk"], _SECONDS, uses_disk=True))
    memory = client.run_once(_local_benchmark(sizes["memory"], _SECONDS, uses_disk=False))
    addresses = [worker["address"] for worker in client._select_workers(None) if versions.has_same_python(worker)]
    # Adjacent workers in the list are likely to be on one host.
    random.SystemRandom().shuffle(addresses)
    network = [
        {label: _measure_transfer(client, source, target, nbytes) for label, nbytes in sizes["network"].items()}
        for source, target in zip(addresses[: 2 * _PAIRS_MAX : 2], addresses[1::2], strict=False)
    ]
    return {"disk": _means(disk.values()), "memory": _means(memory.values()), "network": _means(network)}


def _local_benchmark(sizes: dict[str, int], seconds: float, uses_disk: bool) -> Callable[[Any], dict[str, float]]:
    """A function for `run_once`. As a closure it is pickled by value, so workers of an earlier release can run it."""

    def measure(dask_worker: Any) -> dict[str, float]:
        rates = {}
        with tempfile.TemporaryFile(dir=dask_worker.local_directory) as file:
            for label, nbytes in sizes.items():
                data, copy, count = os.urandom(nbytes), memoryview(bytearray(0 if uses_disk else nbytes)), 0
                start = time.perf_counter()
                while count == 0 or time.perf_counter() - start < seconds:
                    if uses_disk:
                        os.pwrite(file.fileno(), data, 0)
                        os.fsync(file.fileno())
                    else:
                        copy[:] = data
                    count += 1
                rates[label] = count * nbytes / (time.perf_counter() - start)
        return rates

    return measure


def _measure_transfer(client: Client, source: str, target: str, nbytes: int) -> float:
    """The rate at which a task on `target` gets values of this size from `source`, including its own latency."""
    count = min(max(1, _TRANSFER_BYTES // nbytes), _TRANSFER_VALUES_MAX)
    options: dict[str, Any] = {"pure": False, "priority": _PRIORITY_MAX}
    values = client.map(os.urandom, [nbytes] * count, workers=[source], **options)
    wait([*values, client.submit(int, workers=[target], **options)])
    start = time.perf_counter()
    client.submit(len, values, workers=[target], **options).result()
    return count * nbytes / (time.perf_counter() - start)


def _means(rates: Collection[dict[str, float]]) -> dict[str, float]:
    return {label: statistics.fmean(each[label] for each in rates) for label in next(iter(rates), {})}
