"""A user's program in a folder of its own, which runs the code that a test gives it, piece by piece."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import sys
import textwrap
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from nodes import TESTS, Nodes
from waiting import TIMEOUT_SECONDS

_SCRIPT = """
import ast as _ast, importlib, json as _json, logging as _logging, os, sys, time, traceback as _traceback, warnings
from pathlib import Path
import starling
from starling import Client, get_client, get_worker

warned, logged = [], []
warnings.simplefilter("always")
warnings.showwarning = lambda message, *_: warned.append(str(message))
_handler = _logging.Handler()
_handler.emit = lambda record: logged.append(record.getMessage())
_logging.basicConfig(level="INFO", handlers=[_handler])

def connect(**options):
    return Client(os.environ["ADDRESS"], secret_file=os.environ["SECRET"], **options)

def until(condition):
    while not condition():
        time.sleep(0.02)

_answers, sys.stdout = sys.stdout, sys.stderr
for _line in sys.stdin:
    try:
        _tree = _ast.parse(_json.loads(_line))
        _last = _tree.body.pop().value if isinstance(_tree.body[-1], _ast.Expr) else _ast.parse("None").body[0].value
        exec(compile(_tree, "<cell>", "exec"))
        _answer = {"value": eval(compile(_ast.Expression(_last), "<cell>", "eval"))}
    except BaseException:
        _answer = {"error": _traceback.format_exc()}
    print(_json.dumps(_answer, default=repr), file=_answers, flush=True)
"""


def write_files(folder: Path, files: Mapping[str, str]) -> None:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(textwrap.dedent(text))


class UserProgram:
    """Its code runs in `__main__`, which has `connect()`, `until()`, and the lists `warned` and `logged`."""

    def __init__(self, folder: Path, process: subprocess.Popen[str]) -> None:
        self.folder, self._process = folder, process

    def run(self, code: str) -> Any:
        """Returns the value of the last expression, as JSON has it."""
        answer = self._answer(code)
        assert "error" not in answer, answer["error"]
        return answer["value"]

    def error_of(self, code: str) -> str:
        """Returns the traceback of the exception that the code must raise."""
        answer = self._answer(code)
        assert "error" in answer, answer
        return str(answer["error"])

    def _answer(self, code: str) -> Any:
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        print(json.dumps(textwrap.dedent(code)), file=self._process.stdin, flush=True)
        return json.loads(self._process.stdout.readline())


@contextlib.contextmanager
def user_program(
    folder: Path, nodes: Nodes | None, files: Mapping[str, str], python: str = sys.executable, **variables: str
) -> Iterator[UserProgram]:
    """Starts a program beside these files. No worker of `nodes` has its folder on its path."""
    write_files(folder, {**files, "main.py": _SCRIPT})
    cluster = {"ADDRESS": nodes.address, "SECRET": str(nodes.secret)} if nodes else {}
    environment = {**os.environ, "PYTHONPATH": str(TESTS.parent), **cluster, **variables}
    command = [python, str(folder / "main.py")]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environment
    ) as process:
        try:
            yield UserProgram(folder, process)
            process.communicate(timeout=TIMEOUT_SECONDS)
        finally:
            process.kill()
