"""Lets the development tools under which a program runs see the tasks of its local cluster.

A node starts the Python processes, so the hooks that these tools have in `multiprocessing` and `subprocess` miss them.
Instead, the program describes its tools in an environment variable, and each process starts them through their public
APIs. No tool is patched, and a program without one does not import this package.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import NamedTuple

from starling._core import task_context
from starling._tools import coverage_py, debuggers


class Tools(NamedTuple):
    coverage: coverage_py.CoverageSettings | None
    debug_adapter: debuggers.Adapter | None

    @classmethod
    def of_this_program(cls) -> Tools:
        return cls(coverage_py.find_settings(), debuggers.find_adapter())

    def environment(self) -> dict[str, str]:
        """The variables for the node."""
        return {task_context.TOOLS_VARIABLE: json.dumps(self)} if any(self) else {}


def start_in_worker(description: str, warn: Callable[[str], None]) -> None:
    """Precedes all code of the user's. A tool that cannot start costs no task, and `warn` gets the reason."""
    coverage, adapter = json.loads(description)
    problems = []
    if coverage is not None:
        try:
            coverage_py.start(coverage_py.CoverageSettings(*coverage))
        except Exception as error:
            problems.append(f"coverage.py cannot measure tasks: {error!r}. With processes=False, it needs no help")
    if adapter is not None:
        try:
            debuggers.connect(debuggers.Adapter(*adapter))
        except Exception as error:
            problems.append(f"the debugger has not attached to a process of tasks ({error}): {debuggers.ADVICE}")

    def send_problems() -> None:
        # The process has no connection to its clients before its first task.
        while problems:
            warn(problems.pop())

    if problems:
        task_context.after_each_task.append(send_problems)
