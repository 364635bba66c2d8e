"""Linux-specific system calls, with portable fallbacks for other platforms.

`STARLING_PORTABLE=1` selects the fallbacks on Linux too, so that tests cover them. `docs/platforms.md` lists the
differences, and the node's side is `runtime/src/os/`. The `sys.platform` checks are there for mypy.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import fcntl
import functools
import math
import os
import select
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Final

IS_PORTABLE: Final = sys.platform != "linux" or os.environ.get("STARLING_PORTABLE", "") not in ("", "0")
"""True if this process uses the portable fallbacks."""
SEND_FLAGS: Final = 0 if IS_PORTABLE else int(getattr(socket, "MSG_NOSIGNAL", 0))
"""Python ignores SIGPIPE anyway, unless a task changes that."""
RECEIVE_FLAGS: Final = 0 if IS_PORTABLE else int(getattr(socket, "MSG_CMSG_CLOEXEC", 0))
"""Flags for `recvmsg`. Pass the received descriptors to :func:`close_on_exec`."""
CAN_SEND_WITHOUT_WAITING: Final = not IS_PORTABLE
"""On a blocking socket, macOS may block on a full buffer despite `MSG_DONTWAIT`."""
DESCRIPTOR_RETRY_ERRNOS: Final = (errno.ETOOMANYREFS, errno.EMSGSIZE)
"""Transient errors when sending a descriptor: Linux limits those in flight per user, and macOS fails on a full
buffer."""
IO_BYTES_MAX: Final = 1 << 30
"""macOS refuses to read or write 2 GiB at once."""

# Python defines these constants only if it was built against a recent libc, and conda builds use an old one.
_MFD_CLOEXEC: Final = 1
_MFD_ALLOW_SEALING: Final = 2
_F_SETSIG: Final = 10
_SYS_PIDFD_OPEN: Final = 434
_F_ADD_SEALS: Final = 1033
_ALL_SEALS: Final = 0b1111
_TCP_INFO: Final = 11
_TCP_RECEIVED: Final = struct.Struct("=52xI72xQ")
"""The fields `tcpi_last_data_recv` and `tcpi_bytes_received` of `struct tcp_info`."""

_SOCKET_BUFFER_BYTES: Final = 256 * 1024
"""Roughly Linux's default. The macOS default is 8 KiB."""
_SHUTDOWN_POLL_SECONDS: Final = 0.1
_WATCHDOG: Final = "trap '' HUP INT TERM; exec 3<&0; { read -r line <&3; kill -s KILL 0; } &"
"""Kills its process group on EOF. It runs in the background, so that it is not a child that a task could wait for."""

libc: Final = ctypes.CDLL(None, use_errno=True)


def last_error() -> OSError:
    """The error of the last call into `libc`."""
    code = ctypes.get_errno()
    return OSError(code, os.strerror(code))


def read_kernel_file(path: str) -> str:
    """Reads a file in `/proc` or `/sys`. In portable mode, raises `FileNotFoundError`."""
    if IS_PORTABLE:
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)
    return Path(path).read_text()


def seconds_since_tcp_data() -> float:
    """The time since any open TCP connection of this process has received data. Infinite if that is not known."""
    seconds = math.inf
    if IS_PORTABLE:
        return seconds
    with contextlib.suppress(OSError):
        for descriptor in map(int, os.listdir("/proc/self/fd")):
            # A socket object would take over the descriptor, and may change its flags.
            info = ctypes.create_string_buffer(_TCP_RECEIVED.size)
            size = ctypes.c_uint32(len(info))
            if libc.getsockopt(descriptor, socket.IPPROTO_TCP, _TCP_INFO, info, ctypes.byref(size)) == 0:
                silent_ms, received_bytes = _TCP_RECEIVED.unpack(info.raw)
                if received_bytes:
                    seconds = min(seconds, silent_ms / 1000)
    return seconds


def cpu_count() -> int:
    """The number of cores that this process may use, by its affinity and by the CPU quotas of its cgroups."""
    if sys.platform == "linux" and not IS_PORTABLE:
        return min([len(os.sched_getaffinity(0)), *_cpu_quotas()])
    return os.cpu_count() or 1


@functools.cache
def _cpu_quotas() -> list[int]:
    """The quotas of this process's cgroup and of its ancestors, rounded up to whole cores."""
    quotas = []
    for folder, is_legacy in cgroup_folders("cpu"):
        names = ["cpu.cfs_quota_us", "cpu.cfs_period_us"] if is_legacy else ["cpu.max"]
        # A cgroup without a quota has `max` or -1.
        with contextlib.suppress(OSError, ValueError):
            quota, period = map(int, " ".join(read_kernel_file(f"{folder}/{name}") for name in names).split())
            quotas += [-(-quota // period)] if quota > 0 else []
    return quotas


def memory_limit() -> int:
    """The bytes of memory that this process may use: the machine's, or the limit of one of its cgroups."""
    limits = [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")]
    for folder, is_legacy in cgroup_folders("memory"):
        for name in ["memory.limit_in_bytes"] if is_legacy else ["memory.max", "memory.high"]:
            with contextlib.suppress(OSError, ValueError):
                limits.append(int(read_kernel_file(f"{folder}/{name}")))
    return min(limits)


def cgroup_folders(controller: str) -> list[tuple[str, bool]]:
    """The folders of this process's cgroup and of its ancestors, each with true if it is of cgroup v1."""
    folders = []
    with contextlib.suppress(OSError):
        for line in read_kernel_file("/proc/self/cgroup").splitlines():
            _, controllers, path = line.split(":", 2)
            if controllers and controller not in controllers.split(","):
                continue
            root = f"/sys/fs/cgroup/{controller}" if controllers else "/sys/fs/cgroup"
            # A container may see its own cgroup as the root, and not under this path.
            parts = path.rstrip("/").split("/")
            folders += [(root + "/".join(parts[:depth]), bool(controllers)) for depth in range(1, len(parts) + 1)]
    return folders


def process_age(pid: int | None) -> float:
    """The seconds since a process started; 0 if it cannot be seen, as from a container or without `/proc`."""
    if sys.platform == "linux":
        with contextlib.suppress(OSError):
            fields = read_kernel_file(f"/proc/{pid}/stat").rpartition(")")[2].split()
            # This is `starttime` of proc(5).
            return time.clock_gettime(time.CLOCK_BOOTTIME) - int(fields[19]) / os.sysconf("SC_CLK_TCK")
    return 0


def raise_oom_score() -> None:
    """Makes the OOM killer prefer this process over its node."""
    if not IS_PORTABLE:
        with contextlib.suppress(OSError), open("/proc/self/oom_score_adj", "w") as score:
            score.write("1000")


def kill_group_on_close(pipe: int) -> None:
    """Arranges for this process group to be killed when the other end of the pipe closes, without needing the GIL."""
    if IS_PORTABLE:
        nowhere = subprocess.DEVNULL
        subprocess.run(["/bin/sh", "-c", _WATCHDOG], stdin=pipe, stdout=nowhere, stderr=nowhere, env={}, check=True)
        return
    fcntl.fcntl(pipe, fcntl.F_SETOWN, -os.getpgrp())
    fcntl.fcntl(pipe, _F_SETSIG, signal.SIGKILL)
    fcntl.fcntl(pipe, fcntl.F_SETFL, fcntl.fcntl(pipe, fcntl.F_GETFL) | os.O_ASYNC)


def open_pidfd(process: int) -> int:
    """Linux's `pidfd_open`. The descriptor is readable once the process has exited."""
    if (descriptor := int(libc.syscall(_SYS_PIDFD_OPEN, process, 0))) < 0:
        raise last_error()
    return descriptor


def wait_or_kill(process: subprocess.Popen[bytes], seconds: float) -> None:
    """Waits for a child process to exit, and kills it after this time."""
    try:
        process.wait(seconds)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()


def create_shared_file() -> int:
    """Creates an anonymous file, a memfd or else a temporary file, and returns its descriptor."""
    if IS_PORTABLE:
        with tempfile.TemporaryFile(buffering=0) as file:
            return os.dup(file.fileno())
    descriptor: int = libc.memfd_create(b"starling", _MFD_CLOEXEC | _MFD_ALLOW_SEALING)
    if descriptor < 0:
        raise last_error()
    return descriptor


def seal(descriptor: int) -> None:
    """Makes a shared file immutable. Portable mode has no seals, so the node copies the file instead."""
    if not IS_PORTABLE:
        fcntl.fcntl(descriptor, _F_ADD_SEALS, _ALL_SEALS)


def write_some(descriptor: int, pieces: list[memoryview]) -> int:
    """Like `os.writev`, for buffers of any size."""
    if IS_PORTABLE and sum(map(len, pieces)) > IO_BYTES_MAX:
        return os.write(descriptor, pieces[0][:IO_BYTES_MAX])
    return os.writev(descriptor, pieces)


def stream_pair() -> tuple[socket.socket, socket.socket]:
    """A connected pair of stream sockets, with buffers sized for bulk data."""
    pair = socket.socketpair()
    for end in pair:
        # The program may have set a default timeout for sockets.
        end.setblocking(True)
        if IS_PORTABLE:
            end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _SOCKET_BUFFER_BYTES)
            end.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _SOCKET_BUFFER_BYTES)
    return pair


def close_on_exec(received: Iterable[int]) -> None:
    """Keeps child processes from inheriting descriptors that came over a socket."""
    if not RECEIVE_FLAGS:
        for descriptor in received:
            os.set_inheritable(descriptor, False)


def wait_for_shutdown(connection: socket.socket) -> None:
    """Waits until the parent shuts down its end of the connection, or exits. Consumes no bytes."""
    if sys.platform == "linux" and not IS_PORTABLE:
        closed = select.poll()
        closed.register(connection, select.POLLRDHUP)
        closed.poll()
        return
    # Unread bytes hide the EOF, so also watch for this process being reparented.
    parent = os.getppid()
    while os.getppid() == parent and not _is_at_end(connection):
        time.sleep(_SHUTDOWN_POLL_SECONDS)


def _is_at_end(connection: socket.socket) -> bool:
    try:
        return not connection.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT)
    except OSError as error:
        return not isinstance(error, BlockingIOError)
