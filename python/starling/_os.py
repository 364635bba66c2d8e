"""What only Linux has, and the portable forms that other systems take instead.

With `STARLING_PORTABLE=1`, Linux takes the portable forms too, so that tests reach them. `docs/platforms.md` lists the
differences, and the node's side is `runtime/src/os/`. The tests of `sys.platform` are there for mypy.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import fcntl
import os
import select
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable
from typing import Final

IS_PORTABLE: Final = sys.platform != "linux" or os.environ.get("STARLING_PORTABLE", "") not in ("", "0")
"""True if this process does without what only Linux has."""
SEND_FLAGS: Final = 0 if IS_PORTABLE else int(getattr(socket, "MSG_NOSIGNAL", 0))
"""Python ignores SIGPIPE anyway, unless a task changes that."""
RECEIVE_FLAGS: Final = 0 if IS_PORTABLE else int(getattr(socket, "MSG_CMSG_CLOEXEC", 0))
"""For `recvmsg`, whose descriptors then go to :func:`close_on_exec`."""
CAN_SEND_WITHOUT_WAITING: Final = not IS_PORTABLE
"""On a blocking socket, macOS may wait for room in spite of `MSG_DONTWAIT`."""
NO_ROOM_FOR_DESCRIPTOR: Final = (errno.ETOOMANYREFS, errno.EMSGSIZE)
"""Linux limits the descriptors that a user has in flight, and macOS does not wait for room for one."""
IO_BYTES_MAX: Final = 1 << 30
"""macOS refuses to read or write 2 GiB at once."""

# Python has these numbers only if the C library of its build had them, and conda's builds use an old one.
_MFD_CLOEXEC: Final = 1
_MFD_ALLOW_SEALING: Final = 2
_F_SETSIG: Final = 10
_F_ADD_SEALS: Final = 1033
_ALL_SEALS: Final = 0b1111

_SOCKET_BUFFER_BYTES: Final = 256 * 1024
"""About the default of Linux. That of macOS is 8 KiB."""
_SHUTDOWN_POLL_SECONDS: Final = 0.1
_WATCHDOG: Final = "trap '' HUP INT TERM; exec 3<&0; { read -r line <&3; kill -s KILL 0; } &"
"""Kills its process group at the end of its input. In the background, it is not a child that a task could wait for."""

libc: Final = ctypes.CDLL(None, use_errno=True)


def last_error() -> OSError:
    """The error of the last call into `libc`."""
    code = ctypes.get_errno()
    return OSError(code, os.strerror(code))


def read_kernel_file(path: str) -> str:
    """The text of a file in `/proc` or `/sys`. The portable forms have none, and raise `FileNotFoundError`."""
    if IS_PORTABLE:
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)
    with open(path) as file:
        return file.read()


def cpu_count() -> int:
    """The number of cores that this process may use."""
    if sys.platform == "linux" and not IS_PORTABLE:
        return len(os.sched_getaffinity(0))
    return os.cpu_count() or 1


def process_age(pid: int | None) -> float:
    """The seconds since a process started; 0 if it cannot be seen, as from a container or without `/proc`."""
    if sys.platform == "linux":
        with contextlib.suppress(OSError):
            fields = read_kernel_file(f"/proc/{pid}/stat").rpartition(")")[2].split()
            # This is `starttime` of proc(5).
            return time.clock_gettime(time.CLOCK_BOOTTIME) - int(fields[19]) / os.sysconf("SC_CLK_TCK")
    return 0


def be_killed_first() -> None:
    """Has Linux kill this process, and not its node, when the machine runs out of memory."""
    if not IS_PORTABLE:
        with contextlib.suppress(OSError), open("/proc/self/oom_score_adj", "w") as score:
            score.write("1000")


def kill_group_on_close(pipe: int) -> None:
    """Has this process's group killed when the other end of the pipe is closed. That does not need the GIL."""
    if IS_PORTABLE:
        nowhere = subprocess.DEVNULL
        subprocess.run(["/bin/sh", "-c", _WATCHDOG], stdin=pipe, stdout=nowhere, stderr=nowhere, env={}, check=True)
        return
    fcntl.fcntl(pipe, fcntl.F_SETOWN, -os.getpgrp())
    fcntl.fcntl(pipe, _F_SETSIG, signal.SIGKILL)
    fcntl.fcntl(pipe, fcntl.F_SETFL, fcntl.fcntl(pipe, fcntl.F_GETFL) | os.O_ASYNC)


def create_shared_file() -> int:
    """The descriptor of a new, empty file without a name: in memory, or else in the folder for temporary files."""
    if IS_PORTABLE:
        with tempfile.TemporaryFile(buffering=0) as file:
            return os.dup(file.fileno())
    descriptor: int = libc.memfd_create(b"starling", _MFD_CLOEXEC | _MFD_ALLOW_SEALING)
    if descriptor < 0:
        raise last_error()
    return descriptor


def seal(descriptor: int) -> None:
    """Lets nobody change a shared file any more. The portable form has no seals, so the node copies the file."""
    if not IS_PORTABLE:
        fcntl.fcntl(descriptor, _F_ADD_SEALS, _ALL_SEALS)


def write_some(descriptor: int, pieces: list[memoryview]) -> int:
    """As `os.writev`, for pieces of any size."""
    if IS_PORTABLE and sum(map(len, pieces)) > IO_BYTES_MAX:
        return os.write(descriptor, pieces[0][:IO_BYTES_MAX])
    return os.writev(descriptor, pieces)


def stream_pair() -> tuple[socket.socket, socket.socket]:
    """Two connected streams with buffers for bulk data."""
    pair = socket.socketpair()
    for end in pair:
        # The program may have set a default timeout for sockets.
        end.setblocking(True)
    if IS_PORTABLE:
        for end in pair:
            end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _SOCKET_BUFFER_BYTES)
            end.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _SOCKET_BUFFER_BYTES)
    return pair


def close_on_exec(received: Iterable[int]) -> None:
    """Keeps child processes from inheriting descriptors that came over a socket."""
    if not RECEIVE_FLAGS:
        for descriptor in received:
            os.set_inheritable(descriptor, False)


def wait_for_shutdown(connection: socket.socket) -> None:
    """Waits until the parent process has shut down its end of the connection, or has ended. Takes no bytes from it."""
    if sys.platform == "linux" and not IS_PORTABLE:
        closed = select.poll()
        closed.register(connection, select.POLLRDHUP)
        closed.poll()
        return
    # Unread bytes hide the end of the stream, but an orphan gets another parent.
    parent = os.getppid()
    while os.getppid() == parent and not _is_at_end(connection):
        time.sleep(_SHUTDOWN_POLL_SECONDS)


def _is_at_end(connection: socket.socket) -> bool:
    try:
        return not connection.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT)
    except OSError as error:
        return not isinstance(error, BlockingIOError)
