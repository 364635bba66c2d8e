"""Stable module names for pickles, which are part of the stored format and of the protocol.

A pickle refers to a function or class by its module. Clusters store pickles, and a client may run a different release
than its workers. So a module that has moved stays importable under its old name, and objects that are sent to other
processes are still pickled under that name.
"""

from __future__ import annotations

import importlib
import sys
import types
from typing import Final

from starling._core.lazy_exports import lazy_exports

_MOVED: Final[dict[str, tuple[str, tuple[str, ...]]]] = {
    "_asking": ("_core.rpc", ()),
    "_async": ("asynchronous", ()),
    "_calls": ("_protocol.call_format", ("_input", "_input_list")),
    "_companion": ("_clusters.deploy.companion", ()),
    "_datasets": ("datasets", ("_future",)),
    "_exceptions": ("_protocol.exception_pickles", ("_assemble",)),
    "_executor": ("executor", ()),
    "_functions": ("_protocol.function_pickles", ()),
    "_gathering": ("_client.gathering", ()),
    "_memfd": ("_protocol.memfd", ()),
    "_memory": ("_protocol.oom", ()),
    "_notebook": ("_notebook", ("performance_report", "progress")),
    "_pickles": ("_protocol.serialization", ("_code",)),
    "_query": ("query", ()),
    "_session": ("_core.session", ()),
    "_slot": ("_worker.worker_info", ("Worker", "get_worker")),
    "_tasks": ("_worker.task_api", ("fire_and_forget", "rejoin", "secede", "worker_client")),
    "_versions": ("_diagnostics.versions", ("here",)),
    "_wire": ("_protocol.wire", ("ProtocolError",)),
    "_client.addresses": (
        "_core.addresses",
        (
            "ensure_ip",
            "get_address_host",
            "get_address_host_port",
            "get_ip",
            "get_local_address_for",
            "normalize_address",
            "parse_address",
            "parse_host_port",
            "resolve_address",
            "unparse_address",
            "unparse_host_port",
        ),
    ),
    "_client.arrow_exchange": ("_sql.arrow_exchange", ()),
    "_client.assignable": ("_core.assignable", ()),
    "_client.base": ("_core.client_base", ()),
    "_client.cluster_methods": ("_client.methods.cluster", ()),
    "_client.companion": ("_clusters.deploy.companion", ()),
    "_client.connecting": ("_clusters.deploy.connecting", ()),
    "_client.dashboard": ("_diagnostics.dashboard", ()),
    "_client.displays": ("_diagnostics.displays", ()),
    "_client.event_loop": ("_core.event_loop", ("in_thread",)),
    "_client.events": ("_diagnostics.events", ()),
    "_client.frame_tables": ("_sql.frame_tables", ("_columns_with_nulls", "_to_pandas", "_to_partition")),
    "_client.key_scope": ("_core.key_scope", ()),
    "_client.log_methods": ("_client.methods.logs", ()),
    "_client.node_logs": ("_diagnostics.node_logs", ()),
    "_client.notebook": ("_notebook", ()),
    "_client.observer": ("_diagnostics.observer", ()),
    "_client.open_clients": ("_core.open_clients", ("default",)),
    "_client.parameters": ("_sql.parameters", ()),
    "_client.plain_results": ("_core.plain_results", ()),
    "_client.plugin_methods": ("_client.methods.plugins", ()),
    "_client.program": ("_clusters.deploy.program", ()),
    "_client.questions": ("_core.rpc", ()),
    "_client.scaler": ("_clusters.deploy.scaler", ()),
    "_client.session": ("_core.session", ()),
    "_client.shared_values": ("_shared_values", ("Replaced",)),
    "_client.stalls": ("_diagnostics.stalls", ()),
    "_client.state_methods": ("_client.methods.state", ()),
    "_client.task_options": ("_core.task_options", ()),
    "_client.task_stream": ("_diagnostics.task_stream", ("get_task_stream",)),
    "_client.task_threads": ("_core.task_context", ()),
    "_client.versions": ("_diagnostics.versions", ()),
    "_worker.thread_context": ("_core.thread_context", ()),
    # Members that are defined below the module that exports them.
    "client": ("client", ("_argument", "_take_handed", "_with_worker")),
    "query": ("query", ("Table",)),
    "_settings": ("_settings", ("_Scheduler",)),
}
"""Maps each old module name to the current module, and to the members pickled under the old name. Never remove a
row."""
_MOVED_ON_USE: Final = {
    "_dask_hooks.exchanges.layers": ("_shuffle.layers", ("_ExchangeLayer", "_annotate")),
    "_frames.shuffle": ("_stored.frame_shuffle", ("_Part", "join", "split")),
    "_lifeline": ("_worker.lifeline", ("hold",)),
    "_profile": ("_worker.profiler", ("sample",)),
    "_protocol.journal": ("_resume.journal", ()),
    "_protocol.journal.loading": ("_resume.journal.loading", ("find_intact", "load", "unpickle")),
    "_protocol.journal.records": ("_resume.journal.records", ("Extent",)),
    "_servers.nanny": ("_clusters.servers.nanny", ("Nanny",)),
    "_spec.cluster": ("_clusters.spec.cluster", ("SpecCluster", "close_clusters")),
    "_spec.local": ("_clusters.spec.local", ("SubprocessCluster",)),
    "_spec.process": ("_clusters.spec.process", ("ProcessInterface",)),
    "_spec.specs": ("_clusters.spec.specs", ("init_spec", "run_spec")),
    "_tray": ("_worker.prefetch", ()),
}
"""The same for modules that the package does not import. They are imported when a pickle needs them, and rename those
of their members that are sent."""


def install() -> None:
    """Registers the old names in `sys.modules`. This imports no module that the package does not need."""
    for pickled_name, (name, members) in _MOVED.items():
        module = sys.modules[f"starling.{pickled_name}"] = importlib.import_module(f"starling.{name}")
        for member in members:
            getattr(module, member).__module__ = f"starling.{pickled_name}"
    for pickled_name, (name, members) in _MOVED_ON_USE.items():
        module = sys.modules[f"starling.{pickled_name}"] = types.ModuleType(f"starling.{pickled_name}")
        vars(module)["__getattr__"] = lazy_exports(module.__name__, f"starling.{name}", *members)
