"""The CPU time, memory and written bytes of a process and its descendants."""

from __future__ import annotations

import time
from contextlib import suppress

import psutil

# Listing the process tree costs more than sampling its memory.
SAMPLES_PER_LISTING = 10


def list_tree(root: psutil.Process) -> list[psutil.Process]:
    try:
        return [root, *root.children(recursive=True)]
    except psutil.NoSuchProcess:
        return []


def read_shared_bytes() -> int:
    """System-wide shared memory. Per-process metrics miss segments that a process holds but has not mapped."""
    return int(psutil.virtual_memory().shared)


def wait_until_idle(root: psutil.Process) -> None:
    """Waits, for about 2 s at most, until the processes have stopped cleaning up after the last run."""
    processes = list_tree(root)
    for _ in range(40):
        before = read_counters(processes)["cpu_s"]
        time.sleep(0.05)
        if read_counters(processes)["cpu_s"] - before < 0.015:
            return


def read_counters(processes: list[psutil.Process]) -> dict[str, float]:
    """Totals since the processes started, including exited children. The first process is the client."""
    totals = dict.fromkeys(["cpu_s", "kernel_s", "client_s", "nodes_s", "written_mb"], 0.0)
    for process in processes:
        with suppress(psutil.Error):
            times = process.cpu_times()
            process_cpu_s = times.user + times.system
            totals["cpu_s"] += process_cpu_s + times.children_user + times.children_system
            totals["kernel_s"] += times.system + times.children_system
            totals["written_mb"] += process.io_counters().write_bytes / 1e6
            if process is processes[0]:
                totals["client_s"] += process_cpu_s
            elif process.exe() != processes[0].exe():
                totals["nodes_s"] += process_cpu_s
    machine = psutil.cpu_times()
    totals["others_s"] = machine.user + machine.nice + machine.system + machine.steal - totals["cpu_s"]
    return totals


class Meter:
    """Measures resource usage from its creation until :meth:`stop`. Peak memory is the highest sample."""

    def __init__(self, root: psutil.Process, foreign_shared_bytes: int) -> None:
        self._root = root
        self._foreign_shared_bytes = foreign_shared_bytes
        self._processes = list_tree(root)
        self._samples = 0
        self._base_bytes = self._peak_bytes = self._read_memory()
        self._before = read_counters(self._processes)

    def sample(self) -> None:
        self._samples += 1
        if self._samples % SAMPLES_PER_LISTING == 0:
            self._processes = list_tree(self._root)
        self._peak_bytes = max(self._peak_bytes, self._read_memory())

    def stop(self) -> dict[str, float]:
        """Returns the metrics, keyed by their output names."""
        self.sample()
        after = read_counters(list_tree(self._root))
        used = {name: max(0.0, after[name] - before) for name, before in self._before.items()}
        return used | {"base_mb": self._base_bytes / 1e6, "peak_mb": self._peak_bytes / 1e6}

    def _read_memory(self) -> int:
        nbytes = max(0, read_shared_bytes() - self._foreign_shared_bytes)
        for process in self._processes:
            with suppress(psutil.Error):
                memory = process.memory_info()
                nbytes += memory.rss - memory.shared
        return nbytes
