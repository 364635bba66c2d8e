"""Counts the work of the calling thread. This is the only file that names internals of Starling and Dask.

A function is identified by its top-level package and qualified name, so it may move to another module.
"""

from __future__ import annotations

import gc
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any, NamedTuple


class Probe(NamedTuple):
    package: str
    # The count that a call adds to. None excludes the call, and all that it calls, from every count.
    metric: str | None
    amount: Callable[[FrameType], int] = lambda frame: 1


PROBES = {
    "_load_unlocked": Probe("importlib", "imports"),
    "value_frame": Probe("starling", "pickled_bytes", lambda frame: sum(map(len, frame.f_locals["pieces"]))),
    "Task.__init__": Probe("starling", "tasks"),
    "Expr.simplify": Probe("dask", "optimizer_passes"),
    "Translator.__init__": Probe("starling", "translations"),
    "Session.query": Probe("starling", "engine_queries"),
    # Whether these run, or what they call, depends on how far other threads and the cluster have got.
    "Task.wait": Probe("starling", None),
    "Task.wait_or_fail": Probe("starling", None),
    "Task.__del__": Probe("starling", None),
    "Channel.wait_for": Probe("starling", None),
    "Connection.send": Probe("starling", None),
    # After a computation of over a second, it imports the modules that draw.
    "Bar.close": Probe("starling", None),
}
# Their calls depend on the state of .pyc files, and on the depth of paths. The bodies of imported modules do count.
UNCOUNTED_FILES = ("<frozen importlib", "<frozen zipimport", "<frozen posixpath", "<frozen genericpath")


@contextmanager
def counting(reached: set[str]) -> Iterator[dict[str, int]]:
    """Yields the counts of the block, and adds the names of the probes that it reaches to `reached`."""
    counts = {"calls": 0} | {probe.metric: 0 for probe in PROBES.values() if probe.metric}
    is_excluded = False

    def trace_call(frame: Any, _event: str, _argument: object) -> Any:
        nonlocal is_excluded
        if is_excluded:
            return None
        code = frame.f_code
        probe = PROBES.get(code.co_qualname)
        if probe and frame.f_globals.get("__name__", "").partition(".")[0] == probe.package:
            reached.add(code.co_qualname)
            if probe.metric is None:
                is_excluded = True
                return trace_excluded
            counts[probe.metric] += probe.amount(frame)
        if not code.co_filename.startswith(UNCOUNTED_FILES):
            counts["calls"] += 1
        return None

    def trace_excluded(_frame: FrameType, event: str, _argument: object) -> Any:
        nonlocal is_excluded
        is_excluded = event != "return"
        return trace_excluded

    # Dask caches expressions by weak references, and any thread's allocations can trigger a collection.
    gc.collect()
    gc.disable()
    sys.settrace(trace_call)
    try:
        yield counts
        # Python removes a trace function that raises, and the traced code may swallow the exception.
        if sys.gettrace() is not trace_call:
            raise RuntimeError("a probe has raised an exception: adapt PROBES in count_probes.py")
    finally:
        sys.settrace(None)
        gc.enable()
