"""The nodes and clients of a cluster on loopback, each from one of two builds."""

import functools
import json
import os
import secrets
import select
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass, replace
from pathlib import Path

TIMEOUT_SECONDS = 120


@dataclass(frozen=True)
class Build:
    protocol: int
    program: str
    package: str
    service: str

    def has_command(self, name):
        return subprocess.run([self.program, name, "--help"], capture_output=True, check=False).returncode == 0


def wait_for(what, find):
    """The first true value of `find`."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not (found := find()):
        assert time.monotonic() < deadline, f"no {what} after {TIMEOUT_SECONDS} s"
        time.sleep(0.05)
    return found


@functools.cache
def has_user_namespaces():
    works = subprocess.run("unshare --map-user=1 true", shell=True, capture_output=True, check=False).returncode == 0
    if not works:
        print("no user namespaces can be made here, so all large values go through shared memory")
    return works


class Cluster:
    """Ends its processes when it is left, and prints their logs after a failure."""

    def __init__(self):
        self.folder = tempfile.TemporaryDirectory()
        self.home = Path(self.folder.name)
        self.secret = secrets.token_hex(32)
        self.processes = []
        self.nodes = {}
        self.clients = []
        self.address = None

    def __enter__(self):
        return self

    def __exit__(self, kind, error, trace):
        for process in self.processes:
            process.kill()
            process.wait()
        if error is not None:
            for log in sorted(self.home.glob("*.log")):
                print(f"--- {log.name}", *log.read_text().splitlines()[-25:], sep="\n")
        self.folder.cleanup()

    def environment(self, build):
        own = {"HOME": str(self.home), "STARLING_SECRET": self.secret, "STARLING_PROGRAM": build.program}
        return {"PATH": os.environ["PATH"], "PYTHONPATH": build.package, **own}

    def spawn(self, name, build, command, **options):
        log = self.home / f"{name}-{build.protocol}.log"
        with log.open("w") as file:
            process = subprocess.Popen(command, env=self.environment(build), cwd=self.home, stderr=file, **options)
        self.processes.append(process)
        return process, log

    def log(self, name, build):
        return (self.home / f"{name}-{build.protocol}.log").read_text()

    def command(self, build, *arguments):
        """The output of a subcommand of `node`, whatever its exit code."""
        command = [build.program, *arguments, "--join", self.address]
        options = {"env": self.environment(build), "timeout": TIMEOUT_SECONDS}
        return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False, **options).stdout

    def start_node(self, name, build, role, *, listens=True, is_remote=False):
        """A remote node takes itself for another user, so it shares no memory, like a node of another host."""
        self.nodes[name] = Node(self, name, role, listens, 1000 + len(self.nodes) if is_remote else None)
        self.nodes[name].start(build)
        self.address = self.address or self.nodes[name].address

    def connect(self, build):
        self.clients.append(ClientProcess(self, build))
        return self.clients[-1]

    def run_client(self, build, script):
        """Runs a script of this folder to its end."""
        command = [sys.executable, "-B", str(Path(__file__).with_name(script)), self.address]
        process, _ = self.spawn("client", build, command, stdin=subprocess.DEVNULL)
        assert process.wait(TIMEOUT_SECONDS) == 0, f"the client of protocol {build.protocol} has failed"

    def workers(self):
        return [name for name, node in self.nodes.items() if node.role != "scheduler"]


class Node:
    def __init__(self, cluster, name, role, listens, user):
        self.cluster, self.name, self.role, self.user = cluster, name, role, user
        self.address = "/ip4/127.0.0.1/tcp/0" if listens else None
        self.join = cluster.address

    def start(self, build):
        """Starts the node with its earlier port and data directory, and waits until it is ready."""
        self.build = build
        command = ["unshare", f"--map-user={self.user}"] if self.user and has_user_namespaces() else []
        command += [build.program, "--name", self.name, "--role", self.role]
        command += ["--listen", self.address] if self.address else ["--no-listen"]
        command += ["--join", self.join] if self.join else []
        if self.role != "worker":
            command += ["--data-dir", self.name] + ["--no-dashboard"] * build.has_command("dashboard")
        if self.role != "scheduler":
            command += ["--threads", "1", "--python", sys.executable]
        self.process, log = self.cluster.spawn(self.name, build, command, stdin=subprocess.DEVNULL)
        wait_for(f"start of {self.name}", lambda: self.check() and "is ready" in log.read_text())
        if self.address:
            self.address = log.read_text().split("listening on ")[1].split()[0]

    def check(self):
        assert self.process.poll() is None, f"{self.name} has ended with {self.process.returncode}"
        return True

    def stop(self):
        self.check()
        self.process.terminate()
        assert self.process.wait(TIMEOUT_SECONDS) == 0, f"{self.name} has not stopped cleanly"


class ClientProcess:
    """A process of `client.py`."""

    def __init__(self, cluster, build):
        self.build = build
        command = [sys.executable, "-B", str(Path(__file__).with_name("client.py")), cluster.address]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
        self.process, _ = cluster.spawn("client", build, command, **pipes)
        assert self.read() == "connected"

    def read(self):
        is_ready = select.select([self.process.stdout], [], [], TIMEOUT_SECONDS)[0]
        line = is_ready and self.process.stdout.readline()
        assert line, f"the client of protocol {self.build.protocol} {'has failed' if is_ready else 'hangs'}"
        return json.loads(line)

    def ask(self, *words):
        self.process.stdin.write(" ".join(words).encode() + b"\n")
        return self.read()

    def finish(self):
        """Ends the job, and returns the number of its rounds."""
        self.process.stdin.close()
        rounds = self.read()
        assert self.process.wait(TIMEOUT_SECONDS) == 0
        return rounds


class ServiceProcess(ClientProcess):
    """A process of `entities.rs`. Its answers are the count of its acknowledged changes."""

    def __init__(self, cluster, name, build):
        self.build = build
        command = [build.service, name, *(node.address for node in cluster.nodes.values())]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
        self.process, _ = cluster.spawn(name, build, command, **pipes)
        self.stored = self.read()


class TaskProcess(ServiceProcess):
    """A process of `tasks.rs`, which only this tree builds. Its answers are the number of its rounds."""

    def __init__(self, cluster, name, build):
        super().__init__(cluster, name, replace(build, service=str(Path(build.service).with_name("upgrade-tasks"))))
