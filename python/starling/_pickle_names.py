"""The module names that pickles use, which are part of the stored format and of the protocol.

A pickle names a function or class by its module. Clusters store pickles, and the client and the workers of a cluster
may have different releases. So a module that has moved stays importable by its first name, and what is sent to other
processes is still pickled by that name.
"""

from __future__ import annotations

import importlib
import sys
from typing import Final

_MOVED: Final[dict[str, tuple[str, tuple[str, ...]]]] = {
    "_asking": ("_client.questions", ()),
    "_async": ("asynchronous", ()),
    "_calls": ("_protocol.call_format", ("_input", "_input_list")),
    "_companion": ("_client.companion", ()),
    "_datasets": ("datasets", ("_future",)),
    "_exceptions": ("_protocol.exception_pickles", ("_assemble",)),
    "_executor": ("executor", ()),
    "_functions": ("_protocol.function_pickles", ()),
    "_gathering": ("_client.gathering", ()),
    "_lifeline": ("_worker.lifeline", ()),
    "_memfd": ("_protocol.memfd", ()),
    "_memory": ("_protocol.oom", ()),
    "_notebook": ("_client.notebook", ("performance_report", "progress")),
    "_pickles": ("_protocol.serialization", ("_code",)),
    "_profile": ("_worker.profiler", ()),
    "_query": ("query", ()),
    "_session": ("_client.session", ()),
    "_settings": ("_dask_hooks.dask_config", ("_Scheduler",)),
    "_slot": ("_worker.slot", ("Worker", "get_worker")),
    "_tasks": ("_worker.task_api", ("fire_and_forget", "rejoin", "secede", "worker_client")),
    "_tray": ("_worker.prefetch", ()),
    "_versions": ("_client.versions", ("here",)),
    "_wire": ("_protocol.wire", ("ProtocolError",)),
}
"""For each name in pickles: the module that it means, and its members that are pickled by that name. No row may go."""


def install() -> None:
    """Makes the names importable. The package imports these modules anyway, so this costs no time."""
    for pickled_name, (name, members) in _MOVED.items():
        module = sys.modules[f"starling.{pickled_name}"] = importlib.import_module(f"starling.{name}")
        for member in members:
            getattr(module, member).__module__ = f"starling.{pickled_name}"
