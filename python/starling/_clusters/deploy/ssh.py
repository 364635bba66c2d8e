"""Starts remote nodes through the system's `ssh` client.

As with `starling ssh`, the login shell always runs the same fixed command. The real command and the secret follow on
standard input. The node exits when that input closes or its keep-alives stop, so a killed program or dropped connection
leaves no orphans.
"""

from __future__ import annotations

import collections
import contextlib
import logging
import os
import re
import shlex
import subprocess
import threading
from collections.abc import Mapping, Sequence
from typing import IO, Any, Final

from starling import _os

logger = logging.getLogger("starling.ssh")

_RUN_FIRST_LINE: Final = """exec sh -c 'IFS= read -r script; eval "$script"'"""
_DEFAULTS: Final = ("-T", "-oBatchMode=yes", "-oConnectTimeout=30", "-oServerAliveInterval=15")
"""Placed after the user's options, since `ssh` uses the first value of each."""
_KEEP_ALIVE_SECONDS: Final = 10
_STOP_SECONDS: Final = 10
_LINE_BYTES_MAX: Final = 65_536

_FLAGS: Final = {"username": "-l", "port": "-p", "client_keys": "-i", "config": "-F", "tunnel": "-J"}
_SETTINGS: Final = {
    "connect_timeout": "ConnectTimeout",
    "keepalive_interval": "ServerAliveInterval",
    "proxy_command": "ProxyCommand",
}


class Host:
    """A remote machine, with `asyncssh.connect`-style options and the command of its Python interpreter."""

    def __init__(self, name: str, options: Mapping[str, Any], python: str) -> None:
        if not re.fullmatch(r"(?!-)[\w.:@\[\]/%+-]+", name):
            raise ValueError(f"{name!r} is not a host: write HOST, USER@HOST or a name from ~/.ssh/config")
        self.name = name
        self.python = python
        self.arguments = [*(word for item in options.items() for word in _ssh_arguments(*item)), *_DEFAULTS, name]

    def real_name(self) -> str:
        """The host name or address that the `ssh` configuration resolves this host to."""
        settings = subprocess.run(["ssh", "-G", *self.arguments], capture_output=True, text=True).stdout
        found = re.search(r"^hostname (\S+)$", settings, re.MULTILINE)
        return found[1] if found else self.name


def _ssh_arguments(option: str, value: Any) -> list[str]:
    values = value if isinstance(value, (list, tuple)) else [] if value is None else [value]
    if option == "known_hosts" and value is None:
        return ["-oStrictHostKeyChecking=no", f"-oUserKnownHostsFile={os.devnull}"]
    if not values:
        return []
    if option == "known_hosts":
        return ["-oUserKnownHostsFile=" + " ".join(f'"{path}"' for path in values)]
    if option in _FLAGS:
        return [word for one in values for word in (_FLAGS[option], str(one))]
    if option in _SETTINGS:
        return [f"-o{_SETTINGS[option]}={' '.join(map(str, values))}"]
    if option in ("password", "passphrase"):
        raise TypeError(f"connect_options has a {option}: use a key, and unlock it with ssh-add")
    known = ", ".join(["known_hosts", *_FLAGS, *_SETTINGS])
    raise TypeError(f"connect_options has {option}: it takes {known}; write other options into ~/.ssh/config")


class RemoteNode:
    """A remote node started through :mod:`starling.launch`. The constructor does not wait for it.

    The values of `environment` have no line breaks.
    """

    def __init__(self, host: Host, arguments: Sequence[str], secret: str, environment: Mapping[str, str]) -> None:
        command = f"{host.python} -m starling.launch --attached {shlex.join(arguments)}"
        if "\n" in command:
            raise ValueError(f"the command {command!r} has a line break: take it out of the options")
        self.host = host
        self.addresses: list[tuple[str, int]] = []
        """The IP addresses and ports on which the node listens, once it is ready."""
        self.is_reported = False
        """True once its failure has been reported to the user."""
        self._last_lines: collections.deque[str] = collections.deque(maxlen=8)
        self._is_ready = False
        self._ready_or_ended = threading.Event()
        self._stopping = threading.Event()
        try:
            # A new session shields it from Ctrl-C in the terminal.
            self._process = subprocess.Popen(
                ["ssh", *host.arguments, _RUN_FIRST_LINE],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )
        except FileNotFoundError:
            raise RuntimeError("there is no `ssh` here: install the client of OpenSSH") from None
        exports = "".join(f"export {name}={shlex.quote(value)}; " for name, value in environment.items())
        text = f"IFS= read -r STARLING_SECRET; export STARLING_SECRET; {exports}{command}\n{secret}\n"
        threading.Thread(target=self._write, args=(self._process.stdin, text), name="starling-ssh", daemon=True).start()
        threading.Thread(target=self._read, args=(self._process.stdout,), name="starling-ssh", daemon=True).start()

    def wait_until_ready(self, timeout: float | None) -> None:
        """Raises `RuntimeError` if the node exits before it is ready, and `TimeoutError` after the timeout."""
        if not self._ready_or_ended.wait(timeout):
            raise TimeoutError(self.describe("has not started in time"))
        if not self._is_ready:
            raise RuntimeError(self.describe("has not started"))

    def describe(self, event: str) -> str:
        """A message with the node's last output."""
        return "\n".join([f"the node on {self.host.name} {event}:", *self._last_lines.copy()])

    @property
    def exit_code(self) -> int | None:
        """`None` while the connection lasts."""
        return self._process.poll()

    def stop(self) -> None:
        """Stops the node, and waits for it to exit."""
        self._stopping.set()
        _os.wait_or_kill(self._process, _STOP_SECONDS if self._is_ready else 0)

    def _write(self, stdin: IO[bytes], text: str) -> None:
        with contextlib.suppress(BrokenPipeError), stdin:
            stdin.write(text.encode())
            stdin.flush()
            while not self._stopping.wait(_KEEP_ALIVE_SECONDS):
                os.write(stdin.fileno(), b"\n")

    def _read(self, output: IO[bytes]) -> None:
        with output:
            while raw := output.readline(_LINE_BYTES_MAX):
                line = re.sub(r"[\x00-\x1f\x7f-\x9f]", " ", raw.decode(errors="replace")).rstrip()
                logger.info("%s: %s", self.host.name, line)
                self._last_lines.append(line)
                if not self._is_ready:
                    self._follow_start(line)
        self._ready_or_ended.set()

    def _follow_start(self, line: str) -> None:
        if found := re.search(r"listening on /ip[46]/([^/]+)/tcp/(\d+)", line):
            self.addresses.append((found[1], int(found[2])))
        elif re.search(r"\b(scheduler|worker) \w+ is ready", line):
            self._is_ready = True
            self._ready_or_ended.set()
