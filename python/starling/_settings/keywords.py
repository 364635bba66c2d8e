"""The keyword arguments that Dask's clusters pass on to their workers and their scheduler."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from starling._settings import config, options, table
from starling._settings.security import has_certificates
from starling._settings.support import Support, SupportStatus, no_effect, warns, works

_WORKER_KEYS: Final = {
    "lifetime": "distributed.worker.lifetime.duration",
    "lifetime_stagger": "distributed.worker.lifetime.stagger",
    "lifetime_restart": "distributed.worker.lifetime.restart",
    "memory_target_fraction": "distributed.worker.memory.target",
    "memory_spill_fraction": "distributed.worker.memory.spill",
    "memory_pause_fraction": "distributed.worker.memory.pause",
    "max_spill": "distributed.worker.memory.max-spill",
}
_SCHEDULER_KEYS: Final = {
    "allowed_failures": "distributed.scheduler.allowed-failures",
    "idle_timeout": "distributed.scheduler.idle-timeout",
}
"""The arguments that stand for a setting."""

_SERVICES: Final = warns("Nodes run no Python services: start them in a `WorkerPlugin` or a `SchedulerPlugin`.")
_METRICS: Final = warns("Workers report fixed metrics: send your own with `log_event`, or ask with `Client.run`.")
_PORTS: Final = warns("Local workers take free ports: use `starling worker --worker-port` for fixed ones.")
_COMMON: Final = {
    "blocked_handlers": table.HANDLERS,
    "extensions": _SERVICES,
    "service_kwargs": _SERVICES,
    "services": _SERVICES,
    "transition_counter_max": table.VALIDATION,
    "validate": table.VALIDATION,
}

WORKER_KEYWORDS: Final[dict[str, Support]] = {
    **{name: table.SETTINGS[key].support for name, key in _WORKER_KEYS.items()},
    **_COMMON,
    "config": works("The workers and their tasks have these settings, besides those of this process."),
    "plugins": works("The plugins are registered as by `Client.register_plugin`."),
    "contact_address": options.CONTACT_ADDRESS,
    "data": warns("Results are stored outside Python: set `memory_limit` and `local_directory`."),
    "executor": warns("Tasks run in processes, or in threads with `processes=False`."),
    "http_prefix": options.NO_WORKER_DASHBOARD,
    "listen_address": _PORTS,
    "low_level_profiler": table.SETTINGS["distributed.worker.profile.low-level"].support,
    "metrics": _METRICS,
    "nthreads": warns("Pass `threads_per_worker`."),
    "port": _PORTS,
    "preload_nanny": table.NANNY_PRELOAD,
    "preload_nanny_argv": table.NANNY_PRELOAD,
    "profile_cycle_interval": table.PROFILER,
    "quiet": options.NO_NANNY,
    "reconnect": no_effect("A worker always reconnects to its scheduler."),
    "scheduler_sni": table.CERTIFICATES,
    "start": no_effect("A cluster starts when it is created, as in Dask."),
    "startup_information": _METRICS,
    "worker_class": options.WORKER_CLASS,
    "worker_port": _PORTS,
    "worker_services": _SERVICES,
}
"""The arguments of `LocalCluster` that are not among its parameters."""

SCHEDULER_KEYWORDS: Final[dict[str, Support]] = {
    **{name: table.SETTINGS[key].support for name, key in _SCHEDULER_KEYS.items()},
    **_COMMON,
    "http_prefix": options.DASHBOARD_PREFIX,
    "jupyter": options.JUPYTER,
    "plugins": warns("The scheduler runs no Python: pass the plugins to `Client.register_plugin`."),
    "preload": table.SCHEDULER_PRELOAD,
    "preload_argv": table.SCHEDULER_PRELOAD,
    "protocol": table.PROTOCOL,
    "security": table.CERTIFICATES,
    "worker_ttl": table.HEARTBEATS,
}
"""The keys of `scheduler_kwargs` and `scheduler_options`, except for addresses."""

_HARMLESS_VALUES: Final = {"http_prefix": ("/",), "protocol": ("tcp", "tls", "tcp://", "tls://")}


def worker_settings(arguments: Mapping[str, Any]) -> dict[str, Any]:
    """The settings for which these arguments stand. Warns of unsupported arguments, and skips unknown ones."""
    return _flatten(arguments.get("config") or {}) | _settings_of(arguments, WORKER_KEYWORDS, _WORKER_KEYS)


def scheduler_settings(arguments: Mapping[str, Any]) -> dict[str, Any]:
    """Like :func:`worker_settings`, for the arguments of the scheduler."""
    return _settings_of(arguments, SCHEDULER_KEYWORDS, _SCHEDULER_KEYS)


def is_plain_worker_class(worker_class: object) -> bool:
    """True for Dask's own two classes, or their names."""
    if isinstance(worker_class, type):
        worker_class = f"{worker_class.__module__}.{worker_class.__name__}"
    parts = str(worker_class).removeprefix("dask.").split(".")
    return parts[0] in ("distributed", "starling") and parts[-1] in ("Worker", "Nanny")


def _settings_of(arguments: Mapping[str, Any], known: Mapping[str, Support], keys: Mapping[str, str]) -> dict[str, Any]:
    for name, value in arguments.items():
        if name in known and known[name].status is SupportStatus.WARNS and value and not _is_harmless(name, value):
            config.warn(f"The argument {name}", known[name])
    return {key: arguments[name] for name, key in keys.items() if arguments.get(name) is not None}


def _is_harmless(name: str, value: object) -> bool:
    if name == "security":
        return not has_certificates(value)
    return is_plain_worker_class(value) if name == "worker_class" else value in _HARMLESS_VALUES.get(name, ())


def _flatten(tree: Mapping[str, Any], prefix: str = "") -> dict[str, Any]:
    leaves: dict[str, Any] = {}
    for name, value in tree.items():
        leaves |= _flatten(value, f"{prefix}{name}.") if isinstance(value, Mapping) else {f"{prefix}{name}": value}
    return leaves
