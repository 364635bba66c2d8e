"""A real Jupyter kernel, which runs the cells that a test gives it."""

from __future__ import annotations

import contextlib
import dataclasses
import os
import re
import sys
import textwrap
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from jupyter_client.blocking.client import BlockingKernelClient
from jupyter_client.kernelspec import KernelSpecManager
from jupyter_client.manager import KernelManager
from nodes import TESTS
from waiting import TIMEOUT_SECONDS

_COLOR = re.compile(r"\x1b\[[\d;]*m")


@dataclasses.dataclass
class Cell:
    """What a front end has received for a cell."""

    id: str
    messages: list[dict[str, Any]] = dataclasses.field(default_factory=list)

    def contents(self, message_type: str) -> list[dict[str, Any]]:
        """The contents of the messages of a type, such as `display_data`."""
        return [message["content"] for message in self.messages if message["msg_type"] == message_type]

    @property
    def value(self) -> str | None:
        """The `repr` of the last expression."""
        return next((content["data"]["text/plain"] for content in self.contents("execute_result")), None)

    @property
    def printed(self) -> str:
        """The text on stdout and stderr."""
        return "".join(content["text"] for content in self.contents("stream"))

    @property
    def error(self) -> str | None:
        """The name of the exception's class."""
        return next((content["ename"] for content in self.contents("error")), None)

    @property
    def traceback(self) -> str:
        """The exception as the notebook shows it, without colors."""
        return _COLOR.sub("", "\n".join("\n".join(content["traceback"]) for content in self.contents("error")))


class Kernel:
    def __init__(self, manager: KernelManager, connection: BlockingKernelClient) -> None:
        self._manager, self._connection = manager, connection

    def run(self, code: str) -> Cell:
        """Runs a cell to its end. It may fail."""
        return self.finish(self.start(code))

    def value_of(self, code: str) -> str | None:
        """Runs a cell that must succeed, and returns the `repr` of its last expression."""
        cell = self.run(code)
        assert cell.error is None, cell.traceback
        return cell.value

    def start(self, code: str) -> Cell:
        """Sends a cell without waiting. Call :meth:`finish` before the next one."""
        # IPython numbers the lines wrongly after a leading empty one.
        code = textwrap.dedent(code).strip()
        return Cell(self._connection.execute(code, allow_stdin=False, stop_on_error=False))

    def interrupt(self) -> None:
        """Presses the notebook's Interrupt button."""
        self._manager.interrupt_kernel()

    def finish(self, cell: Cell) -> Cell:
        """Receives the cell's messages until the kernel is idle. Raises `queue.Empty` if it hangs."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while {"execution_state": "idle"} not in cell.contents("status"):
            message = self._connection.get_iopub_msg(timeout=max(deadline - time.monotonic(), 0))
            if message["parent_header"].get("msg_id") == cell.id:
                cell.messages.append(message)
        return cell


@contextlib.contextmanager
def jupyter_kernel(folder: Path, **variables: str) -> Iterator[Kernel]:
    """Starts a kernel of this interpreter in the folder, with these further environment variables."""
    manager = KernelManager(
        # Without directories of specifications, the only kernel is this interpreter's.
        kernel_spec_manager=KernelSpecManager(kernel_dirs=[]),
        connection_file=str(folder / "kernel.json"),
        ip="127.0.0.1",
    )
    manager.kernel_spec.argv[0] = sys.executable
    environment = {**os.environ, "PYTHONPATH": str(TESTS.parent), "IPYTHONDIR": str(folder / "ipython"), **variables}
    # With this variable, the kernel does not capture what subprocesses print.
    environment.pop("PYTEST_CURRENT_TEST", None)
    manager.start_kernel(cwd=str(folder), env=environment)
    connection = manager.blocking_client()
    try:
        connection.start_channels()
        connection.wait_for_ready(TIMEOUT_SECONDS)
        yield Kernel(manager, connection)
    finally:
        connection.stop_channels()
        manager.shutdown_kernel(now=True)
