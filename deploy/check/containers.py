"""A minimal container engine for tests: overlays of the image built by `last-stage`, on a network bridge.

The calling process must have its own network, mount and PID namespaces, so that its exit cleans up everything.
Capabilities, seccomp profiles and resource limits are not applied.
"""

from __future__ import annotations

import contextlib
import hashlib
import itertools
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

CHECKS = Path(__file__).resolve().parent
DEPLOY = CHECKS.parent
BRIDGE_ADDRESS = "10.0.0.1"
TIMEOUT_SECONDS = 120
"""The timeout of every wait."""

PUBLISH = "from starling import Client; c = Client({}); c.publish_dataset(kept=c.submit(sum, [40, 2]))"
READ_PUBLISHED = "from starling import Client; assert Client().get_dataset('kept').result() == 42"


def run(*command: str | Path, stdin: str = "", environment: Mapping[str, str] | None = None) -> str:
    """Runs a command that must succeed, and returns its output."""
    result = subprocess.run(
        command, input=stdin, env=environment, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False
    )
    assert result.returncode == 0, f"{command} has exited with {result.returncode}:\n{result.stdout}{result.stderr}"
    return result.stdout


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"still waiting until {what}"
        time.sleep(0.3)


def read_released(path: str) -> str:
    """Returns a file in `deploy` as of the last release."""
    commit = (CHECKS / "released-commit").read_text().strip()
    return run("git", "-C", DEPLOY, "show", f"{commit}:deploy/{path}")


def dask_program_files(secret: str) -> dict[str, str]:
    digest = hashlib.sha256(secret.strip().encode()).hexdigest()
    return {"main.py": (CHECKS / "dask_program.py").read_text(), "secret.sha256": digest}


class Image:
    def __init__(self, folder: Path) -> None:
        self.root = folder / "root"
        instructions = dict(line.split(" ", 1) for line in (folder / "instructions").read_text().splitlines())
        self.user = instructions["USER"]
        self.workdir = instructions["WORKDIR"]
        self.entrypoint: list[str] = json.loads(instructions["ENTRYPOINT"])
        self.command: list[str] = json.loads(instructions["CMD"])
        self.healthcheck: list[str] = json.loads(instructions["HEALTHCHECK"].partition(" CMD ")[2])


class Mount(NamedTuple):
    source: Path
    target: str
    is_read_only: bool


class ContainerSpec(NamedTuple):
    name: str
    user: str
    workdir: str
    environment: Mapping[str, str]
    mounts: Sequence[Mount]
    is_read_only: bool = False


class Engine:
    """The bridge network, hosts file and storage that containers share."""

    def __init__(self, image: Image, folder: Path) -> None:
        self.image = image
        self.folder = folder
        self.numbers = itertools.count(10)
        self.hosts = folder / "hosts"
        self.set_names([])
        # An overlay cannot be the upper layer of another, and the temporary folder may be on one.
        self.layers = folder / "layers"
        for path in (self.layers, Path("/run/netns")):
            run("mount", "--mkdir", "-t", "tmpfs", "tmpfs", path)
        run("ip", "link", "set", "lo", "up")
        run("ip", "link", "add", "containers", "up", "type", "bridge")
        run("ip", "addr", "add", f"{BRIDGE_ADDRESS}/24", "dev", "containers")

    def make_folder(self) -> Path:
        folder = Path(tempfile.mkdtemp(dir=self.folder))
        folder.chmod(0o755)
        return folder

    def set_names(self, names: Sequence[tuple[str, str]]) -> None:
        """Replaces the shared hosts file with these (name, address) pairs."""
        lines = "".join(f"{address} {name}\n" for name, address in [("localhost", "127.0.0.1"), *names])
        # One write of a fixed size, so that a reader never finds the file empty.
        self.hosts.touch()
        with self.hosts.open("r+") as file:
            file.write(lines.ljust(4000, "\n"))


@contextlib.contextmanager
def start_engine() -> Iterator[Engine]:
    """Yields an engine for the image given on the command line. On failure, prints the tail of the containers' logs."""
    if os.getpid() != 1 or len(sys.argv) != 2:
        sys.exit("this needs namespaces of its own: run deploy/check/image")
    image = Image(Path(sys.argv[1]).resolve())
    folder = Path(tempfile.mkdtemp(dir=image.root.parent))
    try:
        yield Engine(image, folder)
    except BaseException:
        for log in sorted(folder.glob("*.log"), key=os.path.getmtime)[-8:]:
            print(f"-- {log.stem}", *log.read_text().splitlines()[-8:], sep="\n", file=sys.stderr)
        raise


class Container:
    """A container, with a new address and an empty overlay on the image."""

    def __init__(self, engine: Engine, spec: ContainerSpec) -> None:
        number = next(engine.numbers)
        self.spec = spec
        self.address = f"10.0.0.{number}"
        self.network = f"container{number}"
        self.log = engine.folder / f"{spec.name}.{number}.log"
        self._process: subprocess.Popen[bytes] | None = None
        self._root = self._mount_root(engine)
        run("ip", "netns", "add", self.network)
        run("ip", "link", "add", self.network, "type", "veth", "peer", "name", "eth0", "netns", self.network)
        run("ip", "link", "set", self.network, "master", "containers", "up")
        run("ip", "-n", self.network, "addr", "add", f"{self.address}/24", "dev", "eth0")
        for link in ("lo", "eth0"):
            run("ip", "-n", self.network, "link", "set", link, "up")

    def _mount_root(self, engine: Engine) -> Path:
        root, upper, work = (engine.layers / self.network / name for name in ("root", "upper", "work"))
        for folder in (root, upper, work):
            folder.mkdir(parents=True)
        run("mount", "-t", "overlay", "-o", f"lowerdir={engine.image.root},upperdir={upper},workdir={work}", "-", root)
        run("mount", "--rbind", "/dev", root / "dev")
        for mount in [Mount(engine.hosts, "/etc/hosts", True), *self.spec.mounts]:
            # /var/run is an absolute symlink, which would resolve outside the container here.
            target = root / mount.target.removeprefix("/").replace("var/run/", "run/")
            assert target.resolve().is_relative_to(root), mount
            run("mount", "--mkdir", "--bind", "-o", "ro" if mount.is_read_only else "rw", mount.source, target)
        if self.spec.is_read_only:
            run("mount", "-o", "remount,bind,ro", root)
        return root

    def enter(self, *command: str) -> list[str]:
        """The command line that runs a command in the container, as the first process of a PID namespace."""
        spec = self.spec
        defaults = {"PATH": "/usr/local/bin:/usr/bin", "HOME": "/var/lib/starling", "HOSTNAME": spec.name}
        return [
            *("ip", "netns", "exec", self.network),
            *("unshare", "--uts", "--pid", "--fork", "--kill-child", f"--mount-proc={self._root}/proc"),
            *("sh", "-ec", 'echo "$0" >/proc/sys/kernel/hostname; exec "$@"', spec.name),
            *("chroot", f"--userspec={spec.user}", str(self._root), "env", "-i", "-C", spec.workdir),
            *(f"{name}={value}" for name, value in {**defaults, **spec.environment}.items()),
            *command,
        ]

    def run(self, *command: str) -> str:
        return run(*self.enter(*command))

    def attempt(self, *command: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(self.enter(*command), input="", capture_output=True, text=True, timeout=TIMEOUT_SECONDS)

    def start(self, command: Sequence[str]) -> None:
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(self.enter(*command), stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def has_exited(self) -> bool:
        return self._process is not None and self._process.poll() is not None

    def remove(self) -> None:
        """Sends SIGTERM to the main process, waits for it, and takes the container off the network."""
        if self._process and not self.has_exited():
            pid = self._process.pid
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
                    os.kill(int(child), signal.SIGTERM)
            self._process.wait(TIMEOUT_SECONDS)
        run("ip", "link", "del", self.network)
