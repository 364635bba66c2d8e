"""The lease that keeps two runs from using one journal.

File locks are unreliable on shared file systems, and object stores have none. So each run writes a file of its own, and
then looks for those of others. It rewrites its file periodically.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import socket
import threading
import time
from collections.abc import Callable
from typing import Any, Final

from starling._resume.journal.folder import Folder
from starling.errors import ResumeError

RENEWAL_SECONDS = 2.0
EXPIRY_SECONDS = 30.0
_POLL_SECONDS: Final = 0.25
_CLOCK_SKEW_SECONDS: Final = 60.0
_NAME: Final = re.compile(r"starling-lease-[0-9a-f]{16}(\.tmp)?")


def read_leases(root: Folder) -> dict[str, dict[str, Any]]:
    """The contents of each lease file. Those of a damaged one are empty."""
    names = [name for name in root.sizes() if _NAME.fullmatch(name) and not name.endswith(".tmp")]
    leases = {}
    for name, data in zip(names, root.read_all(names), strict=True):
        if data is None and root.has(name):
            raise OSError(f"{name} cannot be read")
        try:
            lease = json.loads(data or b"")
            leases[name] = {it: kind(lease[it]) for it, kind in _FIELDS.items()}
        except (ValueError, KeyError, TypeError, OverflowError):
            leases[name] = {}
    return leases


_FIELDS: Final[dict[str, Callable[[Any], Any]]] = {"host": str, "pid": int, "pid_space": str, "time": float}


def has_expired(lease: dict[str, Any]) -> bool:
    """True if that is certain without waiting. A file is replaced atomically, so only a crash can damage it."""
    return not lease or (lease["pid_space"] == _pid_space() and not _is_running(lease["pid"]))


def seems_expired(lease: dict[str, Any]) -> bool:
    """The same, if its writer's clock is right."""
    return has_expired(lease) or time.time() - lease["time"] > EXPIRY_SECONDS + _CLOCK_SKEW_SECONDS


class Lease:
    """Acquired on construction. Raises `ResumeError` if another run renews its lease."""

    def __init__(self, root: Folder, announce: Callable[[str], None], on_loss: Callable[[], None]) -> None:
        self._root, self._on_loss = root, on_loss
        self._name = f"starling-lease-{os.urandom(8).hex()}"
        self._lock, self._released = threading.Lock(), threading.Event()
        self.write_error: OSError | None = None
        """Set if the file could not be written, as on a full disk. The run may then only read."""
        self.last_heartbeat: float | None = None
        """That of the run whose lease has expired."""
        try:
            self._wait_for_others(announce)
            try:
                self._write()
            except OSError as error:
                self.write_error = error
                return
            threading.Thread(target=self._renew, name="starling-lease", daemon=True).start()
            # Another run may have started at the same time. Then the one with the greater name gives way.
            self._wait_for_others(announce, gives_way=True)
        except BaseException:
            self.release()
            raise

    def _others(self) -> dict[str, dict[str, Any]]:
        return {name: lease for name, lease in read_leases(self._root).items() if name != self._name}

    def _wait_for_others(self, announce: Callable[[str], None], gives_way: bool = False) -> None:
        first, started = self._others(), time.monotonic()
        current, has_announced = first, False
        while alive := {name: lease for name, lease in current.items() if not has_expired(lease)}:
            for name, lease in alive.items():
                if lease != first.get(name) or (gives_way and name < self._name):
                    raise ResumeError(
                        f"the journal {self._root.location} is in use by process {lease['pid']} on {lease['host']!r}: "
                        "wait until that run has ended, or give another folder"
                    )
            timeout = 2 * RENEWAL_SECONDS if all(map(seems_expired, alive.values())) else EXPIRY_SECONDS
            if time.monotonic() - started > timeout:
                break
            if not has_announced and time.monotonic() - started > 2 * RENEWAL_SECONDS:
                has_announced = True
                announce(f"waiting up to {EXPIRY_SECONDS:.0f} s for the lease of the previous run to expire")
            time.sleep(_POLL_SECONDS)
            current = self._others()
        for lease in filter(None, current.values()):
            self.last_heartbeat = lease["time"]
        self._root.remove([*current, *(f"{name}.tmp" for name in current)])

    def _write(self) -> None:
        lease = {"host": socket.gethostname(), "pid": os.getpid(), "pid_space": _pid_space(), "time": time.time()}
        self._root.write(self._name, json.dumps(lease).encode(), is_durable=False)

    def _renew(self) -> None:
        while not self._released.wait(RENEWAL_SECONDS):
            # The store may be unreachable for a while.
            with self._lock, contextlib.suppress(OSError):
                if self._released.is_set():
                    return
                if not self._root.has(self._name):
                    return self._on_loss()
                self._write()

    def is_taken_over(self) -> bool:
        """True if another run has found this lease expired, and has its own."""
        return not self._root.has(self._name) and not all(map(seems_expired, self._others().values()))

    def release(self) -> None:
        self._released.set()
        with self._lock, contextlib.suppress(OSError):
            self._root.remove([self._name, f"{self._name}.tmp"])


def _pid_space() -> str:
    """Equal for processes that see the same process ids. Containers may share a host name, or a kernel."""
    try:
        with open("/proc/sys/kernel/random/boot_id") as file:
            return f"{socket.gethostname()} {file.read().strip()} {os.readlink('/proc/self/ns/pid')}"
    except OSError:
        return socket.gethostname()


def _is_running(pid: int) -> bool:
    # A zombie still has its id.
    with contextlib.suppress(OSError), open(f"/proc/{pid}/stat", "rb") as file:
        return not file.read().rpartition(b") ")[2].startswith(b"Z")
    try:
        os.kill(pid, 0)
    except (ProcessLookupError, OverflowError):
        return False
    except PermissionError:
        pass
    return True
