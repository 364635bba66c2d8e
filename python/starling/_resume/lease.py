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
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from starling._resume.journal.folder import Folder
from starling.errors import ResumeError

RENEWAL_SECONDS = 2.0
EXPIRY_SECONDS = 30.0
"""A lease has expired if it is not renewed for this long."""
_POLL_SECONDS: Final = 0.25
_CLOCK_SKEW_SECONDS: Final = 60.0
"""The assumed maximum difference between the clocks of two hosts."""
_FILE_NAME: Final = re.compile(r"starling-lease-[0-9a-f]{16}")


class LeaseRecord(NamedTuple):
    """The contents of a lease file, which holds these fields as a JSON object."""

    host: str
    pid: int
    pid_space: str
    """Identifies the PID namespace in which `pid` is valid."""
    time: float
    """The time of the last renewal."""


def read_leases(root: Folder) -> dict[str, LeaseRecord | None]:
    """Returns the record in each lease file, by the file's name. It is `None` for a damaged file."""
    names = [name for name in root.sizes() if _FILE_NAME.fullmatch(name)]
    leases = {}
    for name, data in zip(names, root.read_all(names), strict=True):
        if data is None and root.has(name):
            raise OSError(f"{name} cannot be read")
        leases[name] = _parse_lease(data or b"")
    return leases


def _parse_lease(data: bytes) -> LeaseRecord | None:
    try:
        fields = json.loads(data)
        return LeaseRecord(str(fields["host"]), int(fields["pid"]), str(fields["pid_space"]), float(fields["time"]))
    except (ValueError, KeyError, TypeError, OverflowError):
        return None


def _is_holder_dead(lease: LeaseRecord) -> bool:
    """True if the holder is known to have ended. That can be checked only within its PID namespace."""
    return lease.pid_space == _identify_pid_space() and not _is_running(lease.pid)


def seems_expired(lease: LeaseRecord) -> bool:
    """True if the holder has ended, or if the lease is too old, provided that the holder's clock is about right."""
    return _is_holder_dead(lease) or time.time() - lease.time > EXPIRY_SECONDS + _CLOCK_SKEW_SECONDS


def _select_possibly_alive(leases: Mapping[str, LeaseRecord | None]) -> dict[str, LeaseRecord]:
    # A lease file is replaced atomically, so only a crash can damage it.
    return {name: lease for name, lease in leases.items() if lease is not None and not _is_holder_dead(lease)}


class Lease:
    """The lease of this run. The constructor acquires it, and raises `ResumeError` if another run is alive.

    `on_loss` is called on a background thread if the lease file disappears.
    """

    def __init__(self, root: Folder, announce: Callable[[str], None], on_loss: Callable[[], None]) -> None:
        self._root = root
        self._on_loss = on_loss
        self._name = f"starling-lease-{os.urandom(8).hex()}"
        self._lock = threading.Lock()
        self._released = threading.Event()
        self.write_error: OSError | None = None
        """Set if the file could not be written, as on a full disk. The run may then only read."""
        self.last_heartbeat: float | None = None
        """The time at which an expired lease of another run was last renewed, if there was one."""
        try:
            self._acquire(announce)
        except BaseException:
            self.release()
            raise

    def _acquire(self, announce: Callable[[str], None]) -> None:
        self._wait_for_others(announce)
        try:
            self._write()
        except OSError as error:
            self.write_error = error
            return
        threading.Thread(target=self._renew_periodically, name="starling-lease", daemon=True).start()
        # Another run may have started at the same time. Then the run whose lease has the greater name gives way.
        self._wait_for_others(announce, gives_way=True)

    def _read_others(self) -> dict[str, LeaseRecord | None]:
        return {name: lease for name, lease in read_leases(self._root).items() if name != self._name}

    def _wait_for_others(self, announce: Callable[[str], None], gives_way: bool = False) -> None:
        """Waits until all other leases have expired, and removes them. Raises `ResumeError` if one is renewed."""
        initial = self._read_others()
        started = time.monotonic()
        current = initial
        has_announced = False
        # A run that is alive renews its lease within this time, unless it stalls.
        short_timeout = 2 * RENEWAL_SECONDS
        while alive := _select_possibly_alive(current):
            for name, lease in alive.items():
                is_renewed = lease != initial.get(name)
                if is_renewed or (gives_way and name < self._name):
                    raise ResumeError(
                        f"the journal {self._root.location} is in use by process {lease.pid} on {lease.host!r}: "
                        "wait until that run has ended, or choose another folder"
                    )
            all_seem_expired = all(seems_expired(lease) for lease in alive.values())
            timeout = short_timeout if all_seem_expired else EXPIRY_SECONDS
            waited = time.monotonic() - started
            if waited > timeout:
                break
            if not has_announced and waited > short_timeout:
                has_announced = True
                announce(f"waiting up to {EXPIRY_SECONDS:.0f} s for the lease of the previous run to expire")
            time.sleep(_POLL_SECONDS)
            current = self._read_others()
        self._remove_expired(current)

    def _remove_expired(self, leases: Mapping[str, LeaseRecord | None]) -> None:
        for lease in leases.values():
            if lease is not None:
                self.last_heartbeat = lease.time
        temporary_files = [f"{name}.tmp" for name in leases]
        self._root.remove([*leases, *temporary_files])

    def _write(self) -> None:
        lease = LeaseRecord(socket.gethostname(), os.getpid(), _identify_pid_space(), time.time())
        self._root.write(self._name, json.dumps(lease._asdict()).encode(), is_durable=False)

    def _renew_periodically(self) -> None:
        while not self._released.wait(RENEWAL_SECONDS):
            # The store may be unreachable for a while.
            with self._lock, contextlib.suppress(OSError):
                if self._released.is_set():
                    return
                if not self._root.has(self._name):
                    self._on_loss()
                    return
                self._write()

    def is_taken_over(self) -> bool:
        """True if another run has removed this lease as expired, and now holds its own."""
        if self._root.has(self._name):
            return False
        return any(lease is not None and not seems_expired(lease) for lease in self._read_others().values())

    def release(self) -> None:
        self._released.set()
        with self._lock, contextlib.suppress(OSError):
            self._root.remove([self._name, f"{self._name}.tmp"])


def _identify_pid_space() -> str:
    """Returns a string that is equal for processes which see the same PIDs.

    Containers may share a host name or a kernel, so neither is enough alone.
    """
    try:
        with open("/proc/sys/kernel/random/boot_id") as file:
            boot_id = file.read().strip()
        return f"{socket.gethostname()} {boot_id} {os.readlink('/proc/self/ns/pid')}"
    except OSError:
        return socket.gethostname()


def _is_running(pid: int) -> bool:
    # A zombie still has its PID, so `kill` would find it. Its state in `/proc`, after the command's name, is `Z`.
    with contextlib.suppress(OSError), open(f"/proc/{pid}/stat", "rb") as file:
        after_name = file.read().rpartition(b") ")[2]
        return not after_name.startswith(b"Z")
    try:
        os.kill(pid, 0)
    except (ProcessLookupError, OverflowError):
        return False
    except PermissionError:
        # The process exists, and belongs to another user.
        pass
    return True
