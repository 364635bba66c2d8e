"""A stand-in for the kubelet, kube-proxy and the cluster's DNS. It needs the namespaces of `deploy/check/takeover`.

A pod's command runs as process 1 of its own PID, network and mount namespaces, without Starling and without
privileges. It is restarted when it exits. A deleted pod gets SIGTERM, and SIGKILL after its grace period. A service
forwards only its own ports. Images, volumes and limits are ignored.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import signal
import socket
import subprocess
import sys
import threading
import time
from pathlib import Path
from typing import Any

import kr8s
import psutil
from dask_hosts import ip

import starling

_ENTER = """
mount --bind "$1" /mnt; mount -t tmpfs none "${1%/*}"; mount --bind /dev/null "$2"; mount -t tmpfs none "$3"; cd /mnt
hostname "$4"; shift 4; exec setpriv --bounding-set=-all --inh-caps=-all "$@"
"""


class Pod:
    def __init__(self, spec: Any, number: int, folder: Path) -> None:
        self.name, self.labels, self.ip = spec.name, dict(spec.labels), f"198.51.100.{number}"
        self.folder, self._namespace = folder / spec.name, f"pod{number}"
        self._container = spec.raw["spec"]["containers"][0]
        self.is_ready, self.deadline = False, None
        self.folder.mkdir()
        link = f"link add {self._namespace} type veth peer name eth0 netns {self._namespace}"
        ip(f"netns add {self._namespace}", link, f"link set {self._namespace} master pods up")
        links = ("link set lo up", "link set eth0 up")
        ip(f"address add {self.ip}/24 dev eth0", *links, "route add default via 198.51.100.1", host=self._namespace)
        self.start()

    def start(self) -> None:
        variables = {it["name"]: it["value"] for it in self._container.get("env", ())}
        command = [re.sub(r"\$\((\w+)\)", lambda it: variables[it[1]], word) for word in self._container["args"]]
        path = f"{os.path.dirname(sys.executable)}:{os.environ['PATH']}"
        enter = [
            "nsenter",
            f"--net=/run/netns/{self._namespace}",
            "unshare",
            "--mount-proc",
            "--uts",
            "--pid",
            "--fork",
        ]
        arguments = [self.folder, os.environ["STARLING_PROGRAM"], starling.__path__[0], self.name[-60:].strip("-")]
        with open(self.folder / "log", "ab") as log:
            self.process = subprocess.Popen(
                [*enter, "--kill-child", "sh", "-ec", _ENTER, "-", *arguments, *command],
                env={"PATH": path, "HOME": "/mnt", "TMPDIR": "/mnt", **variables},
                stdout=log,
                stderr=log,
            )

    def signal(self, number: int) -> None:
        with contextlib.suppress(psutil.Error):
            for child in psutil.Process(self.process.pid).children():
                child.send_signal(number)

    def passes_probe(self) -> bool:
        with socket.socket() as probe:
            return "readinessProbe" not in self._container or probe.connect_ex((self.ip, 8787)) == 0


class Kubelet:
    def __init__(self, folder: Path) -> None:
        self.folder, self.pods, self._services = folder / "pods", {}, set()
        self.folder.mkdir()
        self._hosts = folder / "hosts"
        self._hosts.write_text("127.0.0.1 localhost\n")
        subprocess.run(["mount", "--bind", self._hosts, "/etc/hosts"], check=True)
        ip("link add pods type bridge", "address add 198.51.100.1/24 dev pods", "link set pods up")
        self.has_room = True
        """While this is false, new pods stay pending, as when they wait for a machine or an image."""
        self._count, self._is_closed = 1, False
        self._thread = threading.Thread(target=lambda: asyncio.run(self._run()), daemon=True)
        self._thread.start()

    def close(self) -> None:
        self._is_closed = True
        self._thread.join()
        for pod in self.pods.values():
            pod.process.kill()
        for log in self.folder.glob("*/log"):
            print("==", log.parent.name, log.read_text()[-5000:], sep="\n")

    async def _run(self) -> None:
        api = await kr8s.asyncio.api()
        while not self._is_closed:
            async for service in api.get("services"):
                if service.name not in (*self._services, "kubernetes"):
                    await self._add_service(service)
            async for spec in api.get("pods"):
                with contextlib.suppress(kr8s.ServerError, kr8s.NotFoundError):
                    await self._reconcile(api, spec)
            await self._repair_phases(api)
            await asyncio.sleep(0.5)

    async def _repair_phases(self, api: Any) -> None:
        """Two handlers of the operator race, and its `Pending` may replace its `Running` for good."""
        async for cluster in api.get("daskclusters"):
            if (
                cluster.raw.get("status", {}).get("phase") == "Pending"
                and f"{cluster.name}-scheduler" in self._services
            ):
                with contextlib.suppress(kr8s.ServerError, kr8s.NotFoundError):
                    await cluster.patch({"status": {"phase": "Running"}})

    async def _reconcile(self, api: Any, spec: Any) -> None:
        pod, is_deleted = self.pods.get(spec.name), "deletionTimestamp" in spec.raw["metadata"]
        if pod is None and not is_deleted:
            if not self.has_room:
                return
            binding = {"metadata": {"name": spec.name}, "target": {"name": "node"}}
            async with api.call_api("POST", url=f"pods/{spec.name}/binding", namespace="default", json=binding):
                self._count += 1
                self.pods[spec.name] = Pod(spec, self._count, self.folder)
        elif is_deleted and (pod is None or pod.process.poll() is not None):
            options = {"gracePeriodSeconds": 0}
            async with api.call_api("DELETE", url=f"pods/{spec.name}", namespace="default", json=options):
                self.pods.pop(spec.name, None)
        elif is_deleted and pod.deadline is None:
            pod.deadline = time.monotonic() + spec.raw["metadata"]["deletionGracePeriodSeconds"]
            pod.signal(signal.SIGTERM)
        elif is_deleted and time.monotonic() > pod.deadline:
            pod.signal(signal.SIGKILL)
        elif pod.process.poll() is not None:
            pod.start()
        elif not pod.is_ready and pod.passes_probe():
            conditions = [{"type": kind, "status": "True"} for kind in ("Ready", "ContainersReady")]
            await spec.patch(
                {"status": {"phase": "Running", "podIP": pod.ip, "conditions": conditions}}, subresource="status"
            )
            pod.is_ready = True

    async def _add_service(self, service: Any) -> None:
        spec = service.raw["spec"]
        ip(f"address add {spec['clusterIP']}/32 dev lo")

        async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            port = writer.get_extra_info("sockname")[1]
            pods = [it for it in self.pods.values() if dict(spec["selector"]).items() <= it.labels.items()]
            with contextlib.closing(writer), contextlib.suppress(OSError, IndexError):
                pod_reader, pod_writer = await asyncio.open_connection(pods[-1].ip, port)
                await asyncio.gather(_copy(reader, pod_writer), _copy(pod_reader, writer))

        for port in spec["ports"]:
            await asyncio.start_server(forward, spec["clusterIP"], port["port"])
        with open(self._hosts, "a") as hosts:
            hosts.write(f"{spec['clusterIP']} {service.name}.default {service.name}.default.svc.cluster.local\n")
        self._services.add(service.name)


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.closing(writer), contextlib.suppress(OSError):
        while data := await reader.read(1 << 20):
            writer.write(data)
            await writer.drain()
