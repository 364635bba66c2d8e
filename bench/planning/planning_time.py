"""Measures the client's CPU time from `compute` until its first task is pickled. No task runs.

Each package has a process of its own, and they take turns. A figure is the least of the rounds.
"""

import argparse
import contextlib
import gc
import importlib
import math
import os
import platform
import statistics
import subprocess
import sys
import tempfile
import time
import warnings
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

PACKAGE = Path(__file__).resolve().parents[2] / "python"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", nargs="*", help="by default all")
    parser.add_argument("--baseline", type=Path, metavar="DIR", help="also measure DIR/starling")
    parser.add_argument("--sizes", nargs="+", type=int, default=[1, 10], help="factors on the number of blocks")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--module", default="planning_programs", help="it has PROGRAMS and write_stores")
    parser.add_argument("--child", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    warnings.simplefilter("ignore")
    module = importlib.import_module(options.module)
    if options.child:
        serve(module.PROGRAMS)
        return

    print(f"{platform.platform()}, Python {platform.python_version()}; ms, and with a baseline its ms and the ratio")
    packages = [PACKAGE, options.baseline] if options.baseline else [PACKAGE]
    with contextlib.ExitStack() as stack:
        root = stack.enter_context(tempfile.TemporaryDirectory())
        children = [stack.enter_context(start_child(package, options.module)) for package in packages]
        for size in options.sizes:
            folder = Path(root, str(size))
            module.write_stores(folder, size)
            print(f"size {size}")
            compare(children, options.programs or list(module.PROGRAMS), folder, options.rounds)


def start_child(package: Path, module: str) -> "subprocess.Popen[str]":
    path = os.pathsep.join([str(package), *filter(None, [os.environ.get("PYTHONPATH")])])
    command = [sys.executable, __file__, "--child", "--module", module]
    environment = {**os.environ, "PYTHONPATH": path}
    return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment, text=True)


def compare(children: "list[subprocess.Popen[str]]", names: list[str], folder: Path, rounds: int) -> None:
    rows = []
    for name in names:
        row = [math.inf] * len(children)
        for _ in range(rounds):
            for number, child in enumerate(children):
                row[number] = min(row[number], request_seconds(child, name, folder))
        print_row(name, row)
        rows.append(row)
    print_row("geometric mean", [statistics.geometric_mean(column) for column in zip(*rows, strict=True)])


def request_seconds(child: "subprocess.Popen[str]", name: str, folder: Path) -> float:
    assert child.stdin is not None
    assert child.stdout is not None
    print(name, folder, file=child.stdin, flush=True)
    answer = child.stdout.readline()
    if not answer:
        sys.exit(f"error: {name} has failed")
    return float(answer)


def print_row(name: str, seconds: list[float]) -> None:
    columns = "".join(f"{1000 * each:8.0f}" for each in seconds)
    ratio = f"{seconds[0] / seconds[1]:8.2f}" if len(seconds) > 1 else ""
    print(f"  {name:16}{columns}{ratio}", flush=True)


class Planned(BaseException):
    """The first task has been pickled."""


def serve(programs: dict[str, Callable[[Path], object]]) -> None:
    """Answers each line, which has a program and a folder, with the seconds."""
    import dask.base

    from starling import Client
    from starling._graph import pipeline
    from starling._graph.steps import SubmitCall

    starts: list[float] = []
    to_expression = dask.base.collections_to_expr

    def note_start(*args: Any, **kwargs: Any) -> Any:
        """The first step of `dask.compute`, under whichever name a library has imported that."""
        if sys._getframe(1).f_code.co_name == "compute":
            starts.append(time.thread_time())
        return to_expression(*args, **kwargs)

    def stop_at_first_task(_graph: object, _target: object, steps: Iterable[object]) -> None:
        next(step for step in steps if isinstance(step, SubmitCall))
        raise Planned(time.thread_time() - starts[-1])

    dask.base.collections_to_expr = note_start
    pipeline.submit_steps = stop_at_first_task  # type: ignore[assignment, attr-defined]
    with Client(n_workers=1, threads_per_worker=2, host="127.0.0.1", dashboard_address=None):
        for line in sys.stdin:
            name, folder = line.rstrip("\n").split(" ", 1)
            # A full collection over the libraries' objects takes longer than most plans, and comes by chance.
            gc.collect()
            gc.freeze()
            try:
                programs[name](Path(folder))
            except Planned as planned:
                print(planned.args[0], flush=True)
            else:
                sys.exit(f"error: {name} has computed nothing")


if __name__ == "__main__":
    main()
