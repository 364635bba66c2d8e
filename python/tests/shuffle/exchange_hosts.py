"""Runs an exchange that exceeds the workers' memory, on three hosts, and prints its figures as JSON.

    unshare --map-root-user --net --mount python exchange_hosts.py PROGRAM FOLDER [SIZE_OF_EACH_DISK]

Each host is a network namespace, so that the workers share no memory. With a size, they spill to a tmpfs of that size,
and the small exchange comes second, to show that the cluster still works.
"""

from __future__ import annotations

import json
import subprocess
import sys
import urllib.request
from pathlib import Path

import numpy as np
from nodes import Nodes
from waiting import TIMEOUT_SECONDS

from starling import Client, performance_report
from starling._dask_compat.exchange import exchange_tasks
from starling._dask_compat.graphs import Task, TaskRef

WORKERS, MEMORY_BYTES = 3, 180_000_000
# Idle workers may take the results of the last reads, so that these have to be a small share of the bytes.
SOURCES, BUNDLES = 48, 144
PIECE_BYTES = 80_000
SCHEDULER, DASHBOARD = "/ip4/10.77.0.1/tcp/8786", "127.0.0.1:8787"
LABEL = "read</script>"


def shell(commands: str) -> None:
    subprocess.run(["sh", "-ec", commands], check=True)


def start_worker(nodes: Nodes, number: int, disk_size: str | None) -> subprocess.Popen[bytes]:
    """Starts a worker on a new host, and returns the process that keeps the host."""
    host = subprocess.Popen(["unshare", "--net", "sh", "-c", "echo; read line"], stdin=-1, stdout=-1)
    assert host.stdout is not None
    host.stdout.readline()
    enter, address = f"nsenter --net --target {host.pid}", f"10.77.0.{number + 2}/24"
    shell(f"ip link add host{number} type veth peer name eth0 netns {host.pid}; ip link set host{number} master br0 up")
    shell(f"{enter} sh -ec 'ip link set lo up; ip address add {address} dev eth0; ip link set eth0 up'")
    (disk := nodes.folder / f"disk{number}").mkdir()
    if disk_size:
        subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={disk_size}", "tmpfs", disk], check=True)
    options = ["--role", "worker", "--join", SCHEDULER, "--threads", "1", "--python", sys.executable]
    options += ["--memory-limit", str(MEMORY_BYTES), "--spill-directory", str(disk)]
    nodes.start(f"worker{number}", options, prefix=enter.split())
    return host


def exchange(client: Client, name: str, sources: int) -> bool:
    """True if each read has received its piece of every write. Two tasks take its result, so that none is fused."""

    def write(source):
        return [np.full(PIECE_BYTES // 8, source * BUNDLES + bundle) for bundle in range(BUNDLES)]

    writes = {(f"write-{name}", source): Task((f"write-{name}", source), write, source) for source in range(sources)}
    graph, bundles = exchange_tasks(f"exchange-{name}", list(writes), BUNDLES)
    for number, bundle in enumerate(bundles):
        read = (f"{LABEL}-{name}", number)
        graph[read] = Task(read, np.concatenate, TaskRef(bundle))
        for reduce in (np.sum, np.max):
            graph[reduce.__name__ + name, number] = Task((reduce.__name__ + name, number), reduce, TaskRef(read))
    wanted = [[(function + name, number) for number in range(BUNDLES)] for function in ("sum", "max")]
    sums, maxima = client.get(writes | graph, wanted)
    values = np.arange(sources * BUNDLES).reshape(sources, BUNDLES)
    return np.array_equal(sums, values.sum(axis=0) * (PIECE_BYTES // 8)) and np.array_equal(maxima, values[-1])


def traffic(nodes: Nodes) -> np.ndarray:
    """The bytes that have left the hosts, and that the workers have written to files, by the kernel's counts."""
    links = [line.split() for line in Path("/proc/net/dev").read_text().splitlines()]
    workers = [process for name, process in nodes.processes.items() if name != "scheduler"]
    counters = [Path(f"/proc/{process.pid}/io").read_text().split() for process in workers]
    sent = sum(int(link[1]) for link in links if link[0].startswith("host"))
    return np.array([sent, sum(int(words[words.index("write_bytes:") + 1]) for words in counters)])


def measure(nodes: Nodes, client: Client, name: str, sources: int) -> dict[str, object]:
    before = traffic(nodes)
    try:
        with performance_report(nodes.folder / f"{name}.html", client=client):
            outcome: bool | str = exchange(client, name, sources)
    except Exception as error:
        outcome = str(error)
    sent, written = (traffic(nodes) - before).tolist()
    return {"outcome": outcome, "nbytes": sources * BUNDLES * PIECE_BYTES, "sent": sent, "written": written}


def main(program: str, folder: str, disk_size: str | None = None) -> None:
    shell("ip link set lo up; ip link add br0 type bridge; ip address add 10.77.0.1/24 dev br0; ip link set br0 up")
    nodes, hosts = Nodes(program, Path(folder)), []
    nodes.address = SCHEDULER
    try:
        nodes.start("scheduler", ["--role", "scheduler", "--listen", SCHEDULER, "--dashboard-address", DASHBOARD])
        hosts += [start_worker(nodes, number, disk_size) for number in range(WORKERS)]
        with nodes.client() as client:
            client.wait_for_workers(WORKERS, timeout=TIMEOUT_SECONDS)
            # The allocator returns memory after a delay, so the small exchange may spill if it follows the large one.
            exchanges = [("small", 3), ("large", SOURCES)]
            if disk_size:
                exchanges.reverse()
            figures = {name: measure(nodes, client, name, sources) for name, sources in exchanges}
            opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
            token = str(client.dashboard_link).partition("#token=")[2]
            opener.addheaders.append(("Authorization", f"Bearer {token}"))
            dashboard = json.load(opener.open(f"http://{DASHBOARD}/api/v1/exchanges", timeout=TIMEOUT_SECONDS))
            rest = {"dashboard": dashboard, "counters": client._session.rpc("exchanges")}
            print(json.dumps(figures | rest | {"workers": len(client.nthreads())}))
    finally:
        for name in list(nodes.processes):
            nodes.kill(name)
        for host in hosts:
            host.kill()


if __name__ == "__main__":
    main(*sys.argv[1:])
