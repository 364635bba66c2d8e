"""The state that a local cluster's workers inherit from the main program: `sys.path`, `sys.argv`, and its script.

`_worker/environment.py` is the receiving side. Subprocesses of tasks inherit none of it.
"""

from __future__ import annotations

import contextlib
import json
import os
import sys
import threading
from pathlib import Path
from typing import Final, NamedTuple

import cloudpickle

from starling._code.folder_tracker import working_directory
from starling._core.thread_frames import current_frames
from starling._protocol.call_format import StandIn
from starling._settings.nodes import LOCAL_DIRECTORY as LOCAL_DIRECTORY

_PACKAGES: Final = "STARLING_PACKAGES"
"""The environment variable with the directories from which workers import this package. The node's launch command reads
it."""
_DESCRIPTION: Final = "STARLING_PROGRAM_PART_"
"""The prefix of the numbered variables that hold a :class:`ClientProgram`. Linux limits the length of each."""
_PART_BYTES: Final = 100_000
MAIN_IN_TASKS: Final = "__mp_main__"
"""The name under which processes import the script, as with `multiprocessing`."""

is_importing_script = False
"""True while a worker process is importing the main script."""


class ClientProgram(NamedTuple):
    """The user's Python program that started a local cluster."""

    path: list[str]
    argv: list[str]
    script: str | None
    """The file of `__main__`, if importing it does not start the cluster again."""
    module: str | None
    """The name of that file, if it was run by `python -m`."""
    uses_stand_in: bool
    """True if it has called `as_distributed`."""
    working_directory: str
    id: str
    """Tells the processes of this cluster from other workers that join it."""

    @classmethod
    def of_this_process(cls, python_path: str = "") -> ClientProgram:
        """Describes this program, with the entries of `python_path` prepended to its `sys.path`."""
        entries = [entry for entry in sys.path if isinstance(entry, (str, os.PathLike))]
        path = []
        for entry in (*filter(None, python_path.split(os.pathsep)), *entries):
            # A relative one means nothing once the current folder is deleted.
            with contextlib.suppress(FileNotFoundError):
                path.append(os.path.abspath(entry))
        main = sys.modules.get("__main__")
        script, module = getattr(main, "__file__", None), getattr(getattr(main, "__spec__", None), "name", None)
        # The `__main__.py` of a package is a command, and not a library for tasks.
        if not script or os.path.basename(script) == "__main__.py" or not _is_in_main_guard(script):
            script = module = None
        elif main is not None:
            # Tasks may return objects of the script's classes.
            sys.modules.setdefault(MAIN_IN_TASKS, main)
        argv, script = list(map(str, sys.argv)), script and os.path.abspath(script)
        return cls(path, argv, script, module, StandIn.is_used, working_directory(), os.urandom(16).hex())

    def environment(self) -> dict[str, str]:
        """The environment variables that pass this description to worker processes."""
        text = json.dumps(self)
        parts = enumerate(text[at : at + _PART_BYTES] for at in range(0, len(text), _PART_BYTES))
        packages = [_package_parent(os.path.dirname(os.path.dirname(__file__))), _package_parent(cloudpickle.__file__)]
        return {_PACKAGES: "\n".join(packages), **{f"{_DESCRIPTION}{number}": part for number, part in parts}}

    @classmethod
    def take_from_environment(cls) -> ClientProgram | None:
        """The inverse of :meth:`environment`, which also removes the variables. `None` outside a local cluster."""
        parts: list[str] = []
        while part := os.environ.pop(f"{_DESCRIPTION}{len(parts)}", ""):
            parts.append(part)
        return cls(*json.loads("".join(parts))) if parts else None


def _package_parent(member: str) -> str:
    """The directory that contains the package of this file or subpackage."""
    return os.path.dirname(os.path.dirname(os.path.abspath(member)))


def _is_in_main_guard(script: str) -> bool:
    """True if the main thread is currently inside the script's `if __name__ == "__main__":` block."""
    import ast

    frame, line = current_frames().get(threading.main_thread().ident or 0), None
    while frame is not None:
        if frame.f_code.co_name == "<module>" and frame.f_globals.get("__name__") == "__main__":
            line = frame.f_lineno if frame.f_globals.get("__file__") == script else line
        frame = frame.f_back
    try:
        statements = ast.parse(Path(script).read_bytes()).body
    except (OSError, SyntaxError, ValueError):
        return False
    guards = ("__name__ == '__main__'", "'__main__' == __name__")
    bodies = [it.body for it in statements if isinstance(it, ast.If) and ast.unparse(it.test) in guards]
    return line is not None and any(body[0].lineno <= line <= (body[-1].end_lineno or 0) for body in bodies)
