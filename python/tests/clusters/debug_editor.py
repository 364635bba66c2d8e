"""Plays an editor's part in the Debug Adapter Protocol, against the real adapter of debugpy."""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import queue
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Any, NamedTuple

from nodes import TESTS
from waiting import TIMEOUT_SECONDS


class Stop(NamedTuple):
    process: DebuggedProcess
    thread: int

    def resume(self) -> None:
        self.process.send("continue", threadId=self.thread)

    def variables(self) -> dict[str, str]:
        frame = self.process.ask("stackTrace", threadId=self.thread)["stackFrames"][0]
        scope = self.process.ask("scopes", frameId=frame["id"])["scopes"][0]
        found = self.process.ask("variables", variablesReference=scope["variablesReference"])["variables"]
        return {variable["name"]: variable["value"] for variable in found}


class Editor:
    """It sets one breakpoint in each process."""

    def __init__(self, file: Path, line: int) -> None:
        self.breakpoint = {"source": {"path": str(file)}, "breakpoints": [{"line": line}]}
        self.output = ""
        self.stops: queue.Queue[Stop] = queue.Queue()
        self.exit_codes: queue.Queue[int] = queue.Queue()

    def next_stop(self) -> Stop:
        return self.stops.get(timeout=TIMEOUT_SECONDS)

    def wait_for_success(self) -> None:
        assert self.exit_codes.get(timeout=TIMEOUT_SECONDS) == 0, self.output


class DebuggedProcess:
    def __init__(self, editor: Editor, reader: IO[bytes], writer: IO[bytes], command: str, settings: Any) -> None:
        self._editor, self._reader, self._writer, self._is_program = editor, reader, writer, command == "launch"
        self._numbers, self._lock = itertools.count(1), threading.Lock()
        self._responses: queue.Queue[dict[str, Any]] = queue.Queue()
        self.send("initialize", adapterID="debugpy")
        self.send(command, **settings)
        threading.Thread(target=self._read, daemon=True).start()

    def send(self, command: str, /, **arguments: Any) -> int:
        with self._lock:
            number = next(self._numbers)
            body = json.dumps({"seq": number, "type": "request", "command": command, "arguments": arguments})
            self._writer.write(f"Content-Length: {len(body)}\r\n\r\n{body}".encode())
            self._writer.flush()
        return number

    def ask(self, command: str, /, **arguments: Any) -> Any:
        number = self.send(command, **arguments)
        while (response := self._responses.get(timeout=TIMEOUT_SECONDS))["request_seq"] != number:
            pass
        return response["body"]

    def _read(self) -> None:
        with contextlib.suppress(OSError, ValueError):
            while header := self._reader.readline():
                self._reader.readline()
                message = json.loads(self._reader.read(int(header.partition(b":")[2])))
                if message["type"] == "response":
                    self._responses.put(message)
                elif message["type"] == "event":
                    self._handle(message["event"], message.get("body"))
        if not self._is_program:
            with contextlib.suppress(OSError), self._reader, self._writer:
                pass

    def _handle(self, event: str, body: Any) -> None:
        if event == "initialized":
            self.send("setBreakpoints", **self._editor.breakpoint)
            self.send("configurationDone")
        elif event == "debugpyAttach":
            with socket.create_connection(("127.0.0.1", body["connect"]["port"])) as connection:
                DebuggedProcess(self._editor, connection.makefile("rb"), connection.makefile("wb"), "attach", body)
        elif event == "stopped":
            self._editor.stops.put(Stop(self, body["threadId"]))
        elif event == "output":
            self._editor.output += body["output"]
        elif event == "exited" and self._is_program:
            self._editor.exit_codes.put(body["exitCode"])


@contextlib.contextmanager
def debugging(program: Path, file: Path, line: int, **settings: Any) -> Iterator[Editor]:
    """Launches a program with a breakpoint in this file."""
    editor = Editor(file, line)
    command, environment = [sys.executable, "-m", "debugpy.adapter"], {**os.environ, "PYTHONPATH": str(TESTS.parent)}
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment) as adapter:
        launch = {"program": str(program), "cwd": str(program.parent), "console": "internalConsole", **settings}
        DebuggedProcess(editor, adapter.stdout, adapter.stdin, "launch", launch)
        try:
            yield editor
        finally:
            # Its launcher then ends the program.
            adapter.kill()
