"""A real Dask cluster with TLS, on hosts that are namespaces. It needs those of `deploy/check/takeover`.

    this process, 192.0.2.1 ---- 192.0.2.2, scheduler, 198.51.100.1 ---- workers, 198.51.100.N

The client reaches one port of the scheduler, and all its other packets are dropped. A host has no privileges, a folder
of its own, and neither Starling nor the files of another host.
"""

from __future__ import annotations

import contextlib
import json
import os
import signal
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

import distributed
import psutil
import pytest
from waiting import TIMEOUT_SECONDS, until

import starling
from starling import Client

ADDRESS = "tls://192.0.2.2:8786"
_ENTER = """
hostname "$1"; mount --bind "$2/$1" /mnt; mount -t tmpfs none "$2"; cd /mnt
[ -z "$3" ] || { mount --bind /dev/null "$3"; mount -t tmpfs none "$4"; }
shift 4; exec setpriv --bounding-set=-all --inh-caps=-all "$@"
"""
_TLS = ["--tls-ca-file=/mnt/tls.pem", "--tls-cert=/mnt/tls.pem", "--tls-key=/mnt/tls.pem"]
_OWN_FILES = {"tls.pem", "log"}


def ip(*commands: str, host: str | None = None) -> None:
    subprocess.run(
        ["ip", *(["-n", host] if host else []), "-batch", "-"], input="\n".join(commands).encode(), check=True
    )


def role_of(process: psutil.Process) -> str:
    """What a process is: `dask`, or one of Starling's."""
    # The path of the environment may have our name, as that of the build cache has.
    words = " ".join(process.cmdline()).replace(sys.prefix, "")
    marks = {
        "starling-keeper": "keeper",
        "starling-bridge": "bridge",
        "takeover import head": "head",
        "--workers=0": "scheduler",
        "--role=worker": "node",
        "import starling.worker": "slot",
    }
    return next((role for mark, role in marks.items() if mark in words), "other" if "starling" in words else "dask")


def with_role(processes: list[psutil.Process], *roles: str) -> list[psutil.Process]:
    found = []
    for process in processes:
        with contextlib.suppress(psutil.Error):
            found += [process] if process.cmdline() and role_of(process) in roles else []
    return found


OUR_ROLES = ("keeper", "head", "scheduler", "node", "slot", "other")


class DaskHosts:
    def __init__(self, folder: Path, has_starling: bool = False) -> None:
        self.folder, self._has_starling = folder, has_starling
        self.hosts: list[str] = []
        self._commands: list[subprocess.Popen[bytes]] = []
        temporary = distributed.Security.temporary()
        self._pem = folder / "tls.pem"
        self._pem.write_text(temporary.tls_client_key + temporary.tls_client_cert)
        pem = str(self._pem)
        self.security = distributed.Security(tls_ca_file=pem, tls_client_cert=pem, tls_client_key=pem)
        self.scheduler_address = ADDRESS
        self._add_host("scheduler")
        ip(
            "link add uplink type veth peer name uplink netns scheduler",
            "address add 192.0.2.1/24 dev uplink",
            "link set uplink up",
            "route add default via 192.0.2.2",
        )
        ip(
            "address add 192.0.2.2/24 dev uplink",
            "link set uplink up",
            "link add inside type bridge",
            "address add 198.51.100.1/24 dev inside",
            "link set inside up",
            "rule add priority 10 ipproto tcp sport 8786 lookup main",
            "rule add priority 20 to 192.0.2.1 blackhole",
            host="scheduler",
        )

    def _add_host(self, host: str) -> None:
        (self.folder / host).mkdir()
        (self.folder / host / "tls.pem").write_bytes(self._pem.read_bytes())
        ip(f"netns add {host}")
        ip("link set lo up", host=host)
        self.hosts.append(host)

    def _start(self, host: str, module: str, *arguments: str, **variables: str) -> None:
        program, package = os.environ["STARLING_PROGRAM"], starling.__path__[0]
        environment = {"PATH": os.environ["PATH"], "HOME": "/mnt", "TMPDIR": "/mnt", **variables}
        if self._has_starling:
            environment |= {"STARLING_PROGRAM": program, "PYTHONPATH": os.path.dirname(package)}
        hidden = ["", ""] if self._has_starling else [program, package]
        enter = ["nsenter", f"--net=/run/netns/{host}", "unshare", "--mount", "--uts", "sh", "-ec", _ENTER, "-"]
        command = [sys.executable, "-m", f"distributed.cli.{module}", *_TLS, *arguments]
        with open(self.folder / host / "log", "ab") as log:
            self._commands.append(
                subprocess.Popen(
                    [*enter, host, self.folder, *hidden, *command], env=environment, stdout=log, stderr=log
                )
            )

    def start_scheduler(self, *options: str, **variables: str) -> None:
        self._start(
            "scheduler", "dask_scheduler", "--protocol=tls", "--port=8786", "--no-dashboard", *options, **variables
        )

    def start_worker(self, host: str, *options: str, is_firewalled: bool = False, **variables: str) -> None:
        """Starts a worker, on a new host or again. A firewalled one has only Dask's fixed ports, both ways."""
        if host not in self.hosts:
            self._add_host(host)
            address = f"198.51.100.{len(self.hosts)}"
            ip(
                f"link add {host} type veth peer name eth0 netns {host}",
                f"link set {host} master inside up",
                host="scheduler",
            )
            ip(f"address add {address}/24 dev eth0", "link set eth0 up", host=host)
            if is_firewalled:
                allowed = ("dport 8786", "dport 9000", "sport 9000")
                ip(*(f"rule add priority 10 ipproto tcp {port} lookup main" for port in allowed), host=host)
                ip("rule add priority 20 ipproto tcp to 198.51.100.0/24 blackhole", host=host)
        defaults = [f"--name={host}", "--nthreads=1", "--worker-port=9000", "--no-dashboard"]
        self._start(host, "dask_worker", "tls://198.51.100.1:8786", *defaults, *options, **variables)

    def dask_client(self) -> Any:
        return distributed.Client(ADDRESS, security=self.security, set_as_default=False, timeout=TIMEOUT_SECONDS)

    def processes(self, host: str) -> list[psutil.Process]:
        namespace, found = os.stat(f"/run/netns/{host}").st_ino, []
        for process in psutil.process_iter():
            with contextlib.suppress(OSError):
                found += [process] if os.stat(f"/proc/{process.pid}/ns/net").st_ino == namespace else []
        return found

    def kill(self, host: str, *roles: str, number: int = signal.SIGKILL) -> int:
        """Signals the processes of a host that have these roles, or all of them. Returns their number."""
        chosen = with_role(self.processes(host), *roles) if roles else self.processes(host)
        for process in chosen:
            with contextlib.suppress(psutil.Error):
                process.send_signal(number)
        return len(chosen)

    def memory(self, host: str) -> int:
        """The bytes that a container of this host could not reclaim: anonymous and shared memory."""
        kilobytes, segments = {"Pss_Anon:": 0, "Pss_Shmem:": 0}, {}
        for process in self.processes(host):
            with contextlib.suppress(OSError):
                rollup = Path(f"/proc/{process.pid}/smaps_rollup").read_text()
                for name, amount, *_ in map(str.split, rollup.splitlines()):
                    if name in kilobytes:
                        kilobytes[name] += int(amount)
                # A segment that no process maps is in no resident set.
                for path in Path(f"/proc/{process.pid}/fd").iterdir():
                    with contextlib.suppress(OSError):
                        if os.readlink(path).startswith("/memfd:"):
                            segments[path.stat().st_ino] = path.stat().st_blocks * 512
        return 1024 * kilobytes["Pss_Anon:"] + max(1024 * kilobytes["Pss_Shmem:"], sum(segments.values()))

    def traces(self) -> list[str]:
        """Starling's processes and files on all hosts."""
        processes = [f"{host}: {it.pid}" for host in self.hosts for it in with_role(self.processes(host), *OUR_ROLES)]
        paths = [
            os.path.join(parent, name)
            for root in (*(self.folder / host for host in self.hosts), "/tmp/starling-clusters-0")
            for parent, folders, files in os.walk(root)
            for name in (*folders, *files)
        ]
        # Dask keeps folders and locks of its own.
        names = ("dask-scratch-space", "scheduler-", "worker-", "storage", "global.lock", "purge.lock", *_OWN_FILES)
        return processes + [path for path in paths if not os.path.basename(path).startswith(names)]

    def logs(self) -> str:
        return "".join(f"== {host}\n{(self.folder / host / 'log').read_text()}" for host in self.hosts)

    def close(self) -> None:
        print(self.logs()[-30_000:])
        for host in self.hosts:
            until(lambda host=host: not self.kill(host))
        for command in self._commands:
            command.wait()
        ip("link delete uplink", *(f"netns delete {host}" for host in self.hosts))


def dask_state(dask_client: Any) -> Any:
    """All that a takeover changes in Dask's processes."""

    def of_scheduler(dask_scheduler: Any) -> Any:
        it = dask_scheduler
        handlers = {name: getattr(handler, "__qualname__", "") for name, handler in it.handlers.items()}
        methods = sorted(name for name, value in vars(it).items() if hasattr(value, "__self__"))
        modules = [name for name in sys.modules if "starling" in name]
        return (
            handlers,
            methods,
            sorted(it.plugins),
            sorted(it.worker_plugins),
            len(it.http_application.applications),
            modules,
        )

    def of_worker(dask_worker: Any) -> Any:
        return tuple(sorted(dask_worker.plugins)), "get_process_memory" in vars(dask_worker.monitor)

    return dask_client.run_on_scheduler(of_scheduler), set(map(tuple, dask_client.run(of_worker).values()))


def worker_names(client: Any) -> list[str]:
    return sorted(str(worker["name"]) for worker in client.scheduler_info()["workers"].values())


def slowly_until(condition: Callable[[], object]) -> None:
    """Like `until`, for a condition that is costly to check."""
    until(lambda: condition() or time.sleep(0.25))


def fetch(link: str, path: str, has_token: bool = True) -> bytes:
    url, _, token = link.partition("#token=")
    headers = {"Authorization": f"Bearer {token}"} if has_token else {}
    request = urllib.request.Request(url.removesuffix("status") + path, headers=headers)
    with urllib.request.urlopen(request, timeout=TIMEOUT_SECONDS) as response:
        return response.readline() if path.endswith("stream") else response.read()


def check_dashboard(link: str) -> None:
    assert b"<html" in fetch(link, "").lower()
    assert "desired_workers" in json.loads(fetch(link, "api/v1/scaling"))
    assert fetch(link, "api/v1/stream")
    with pytest.raises(urllib.error.HTTPError, match="401"):
        fetch(link, "api/v1/scaling", has_token=False)


def unique_results(client: Client, worker: str) -> tuple[Any, list[bytes]]:
    """Results on one worker that would differ if they were computed again."""
    futures = client.map(os.urandom, [1000] * 4, pure=False, workers=[worker], allow_other_workers=True)
    return futures, client.gather(client.map(bytes, futures, workers=[worker], allow_other_workers=True))
