"""A newcomer's machine: an empty home folder, and namespaces that contain the pages' fixed ports and their `pkill`."""

import os
import shutil
import subprocess
import time

from pages import ROOT

ADDRESS = "10.12.0.10"
"""The first machine of the manual. Here it is a second address of the namespace's loopback device."""
PINS = ROOT / ".ci/pins/first-hour.txt"
TIMEOUT_SECONDS = 240
BUILD_TIMEOUT_SECONDS = 4 * 3600


def wait_until(condition, description):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {description}"
        time.sleep(0.2)


class Terminal:
    """A running command, with all that it has printed."""

    def __init__(self, arguments, log, environment):
        self.log = log
        with log.open("w") as file:
            self.process = subprocess.Popen(
                arguments, stdin=subprocess.PIPE, stdout=file, stderr=file, env=environment, text=True
            )

    @property
    def output(self):
        return self.log.read_text()

    def type(self, text):
        print(text, file=self.process.stdin, flush=True)

    def wait_for(self, text, count=1):
        wait_until(lambda: self.output.count(text) >= count or self.process.poll() is not None, repr(text))
        assert self.output.count(text) >= count, self.output

    def finish(self, timeout=TIMEOUT_SECONDS):
        self.process.communicate(timeout=timeout)
        assert self.process.returncode == 0, self.output
        return self.output


class Machine:
    def __init__(self, home):
        self.home = home
        self.folder = home
        self.setup = []
        """The commands with which each terminal begins."""
        self._terminals = []
        # All processes end with this one, which ends when its input is closed.
        script = f"ip link set lo up && ip address add {ADDRESS}/32 dev lo && echo up && read -r _"
        namespaces = ["unshare", "--map-root-user", "--net", "--pid", "--mount-proc", "--fork"]
        self._init = self._spawn([*namespaces, "bash", "-c", script], None)
        self._init.wait_for("up")

    def close(self):
        self._init.process.communicate()
        for terminal in self._terminals:
            terminal.process.kill()
            terminal.process.wait()
            print(f"--- {terminal.process.args[-1]}", *terminal.output.splitlines()[-25:], sep="\n")

    def start(self, command):
        """Types a command into a new terminal."""
        pid = self._init.process.pid
        enter = ["nsenter", f"--target={pid}", "--preserve-credentials", "--user", "--net", "--mount"]
        enter.append(f"--pid=/proc/{pid}/ns/pid_for_children")
        path = f"{self.home}/.local/bin:{os.environ['PATH']}"
        return self._spawn([*enter, *self._shell(command)], {"HOME": str(self.home), "PATH": path})

    def run(self, command):
        return self.start(command).finish()

    def start_node(self, command):
        node = self.start(command)
        node.wait_for("is ready")
        return node

    def build(self, command):
        """Runs a command that needs the toolchain or a registry, and therefore the real home folder and network."""
        environment = {name: value for name, value in os.environ.items() if not name.startswith(("STARLING", "PYTHON"))}
        environment.pop("CARGO_TARGET_DIR", None)
        # pip splits this at spaces, which the path of the clone may have.
        environment["PIP_CONSTRAINT"] = str(shutil.copy(PINS, self.home))
        return self._spawn(self._shell(command), environment).finish(BUILD_TIMEOUT_SECONDS)

    def _shell(self, command):
        # In an argument, the pattern of `pkill -f` would match its own shell.
        script = self.home / f"terminal-{len(self._terminals)}.sh"
        script.write_text("\n".join([*self.setup, command]))
        return ["env", f"--chdir={self.folder}", "bash", "-e", script]

    def _spawn(self, arguments, environment):
        terminal = Terminal(arguments, self.home / f"terminal-{len(self._terminals)}.log", environment)
        self._terminals.append(terminal)
        return terminal
