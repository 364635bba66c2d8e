"""Translates the user's settings for nodes, which read them in `dask_settings.rs`, and for their processes."""

from __future__ import annotations

import contextlib
import json
import math
import os
import sys
import warnings
from collections.abc import Callable, Mapping
from typing import Any, Final

from starling._core.durations import seconds
from starling._core.sizes import parse_bytes
from starling._dask_compat import patching
from starling._settings import config, loggers
from starling._settings.table import SETTINGS

LOCAL_DIRECTORY: Final = "STARLING_LOCAL_DIRECTORY"
"""The environment variable with the parent of the workers' local directories."""
_VARIABLE: Final = "STARLING_DASK_SETTINGS"
_FRACTIONS: Final = ("target", "spill", "pause", "terminate")
_SATURATION_MS_MAX: Final = 60_000
_SECONDS_MAX: Final = 36_500 * 24 * 3600
"""The longest duration that a node accepts."""
_LEASE: Final = "distributed.scheduler.locks.lease-timeout"

_process_values: dict[str, Any] = {}
"""In a worker's process, the settings of its node."""


def scheduler_environment(settings: Mapping[str, Any]) -> dict[str, str]:
    """The environment variables of a node that only schedules."""
    return {_VARIABLE: json.dumps(_scheduler_values(settings))}


def worker_environment(settings: Mapping[str, Any]) -> dict[str, str]:
    """The environment variables of a node that may run tasks. Its processes inherit them."""
    variables = {
        **(_read(settings, "distributed.nanny.pre-spawn-environ", dict) or {}),
        **(_read(settings, "distributed.nanny.environ", dict) or {}),
    }
    variables = {name: value for name, value in variables.items() if name not in os.environ}
    values = _scheduler_values(settings) | _memory_values(settings)
    if resources := _read(settings, "distributed.worker.resources", format_resources):
        values["resources"] = resources
    if lifetime := lifetime_of(settings):
        values["lifetime"] = lifetime
    if directory := _read(settings, "temporary-directory", absolute_path):
        # The node reports a directory that it cannot use.
        _make_directory(directory)
        values["spill_directory"] = directory
        if LOCAL_DIRECTORY not in os.environ:
            variables[LOCAL_DIRECTORY] = directory
    values["unset"] = [name for name, value in variables.items() if value is None]
    values |= {"logging": loggers.select(settings), "lease": settings.get(_LEASE) and str(settings[_LEASE])}
    environment = {str(name): str(value) for name, value in variables.items() if value is not None}
    return environment | {_VARIABLE: json.dumps(values, default=str)}


def _make_directory(path: str) -> bool:
    """Creates a directory if it is missing. True if it is writable."""
    with contextlib.suppress(OSError):
        os.makedirs(path, exist_ok=True)
    return os.path.isdir(path) and os.access(path, os.W_OK | os.X_OK)


def print_settings() -> None:
    """Prints the settings for a node that Python has not started. It runs this function."""
    print_warnings_plainly()
    try:
        settings = config.user_settings()
        directory = _read(settings, "temporary-directory", absolute_path)
        if directory and not _make_directory(directory):
            warnings.warn(f"this node ignores Dask's temporary-directory: it cannot write to {directory}", stacklevel=1)
            del settings["temporary-directory"]
        environment = worker_environment(settings)
    except ValueError as error:
        sys.exit(f"warning: this node ignores Dask's settings: {error}")
    config.warn_of_unsupported(settings)
    print(f"\n{_VARIABLE}={json.dumps(json.loads(environment[_VARIABLE]) | {'environment': environment})}")


def print_warnings_plainly() -> None:
    """Makes a command's warnings look like a node's."""
    patching.replace("plain_warnings", lambda _: _format_warning)


def _format_warning(message: object, *_: object, **__: object) -> str:
    return f"warning: {message}\n"


def apply_to_process() -> None:
    """Applies the settings to a worker's process, and hides them from the nodes that its tasks may start."""
    _process_values.update(json.loads(os.environ.pop(_VARIABLE, "{}")))
    for name in _process_values.get("unset", ()):
        # This is the node's default. Another value is meant for this process.
        if os.environ.get(name) == "1":
            del os.environ[name]
    loggers.configure(_process_values.get("logging", {}))


def lifetime_of(settings: Mapping[str, Any]) -> dict[str, int] | None:
    """The worker's `duration_ms`, `stagger_ms` and `restart`, if it has a lifetime."""
    duration, stagger = (
        _read(settings, f"distributed.worker.lifetime.{name}", milliseconds) for name in ("duration", "stagger")
    )
    restart = bool(settings.get("distributed.worker.lifetime.restart"))
    return {"duration_ms": duration, "stagger_ms": stagger or 0, "restart": restart} if duration else None


def idle_timeout_ms(settings: Mapping[str, Any]) -> int | None:
    """The time without tasks after which the cluster ends, if there is one."""
    return _read(settings, "distributed.scheduler.idle-timeout", milliseconds) or None


def lease_ms() -> int | None:
    """The length of the leases of locks, within the cluster's bounds. `None` for the default."""
    # A worker's process has the setting without importing Dask.
    is_known = _process_values and "dask.config" not in sys.modules
    value = _process_values.get("lease") if is_known else config.user_setting(_LEASE)
    length = _read({_LEASE: value}, _LEASE, milliseconds)
    return None if length is None else min(max(length, 1000), 600_000)


def _scheduler_values(settings: Mapping[str, Any]) -> dict[str, Any]:
    values = {
        "allowed_failures": _read(settings, "distributed.scheduler.allowed-failures", _count),
        "saturation_ms": _read(settings, "distributed.scheduler.worker-saturation", _saturation_ms),
        "work_stealing": _read(settings, "distributed.scheduler.work-stealing", bool),
        "idle_timeout_ms": idle_timeout_ms(settings),
    }
    return {name: value for name, value in values.items() if value is not None}


def _memory_values(settings: Mapping[str, Any]) -> dict[str, Any]:
    values: dict[str, Any] = {}
    if settings.get(key := "distributed.worker.memory.max-spill", False) is not False:
        values["spill_limit"] = _read(settings, key, lambda size: parse_bytes(str(size)))
    keys = {name: f"distributed.worker.memory.{name}" for name in _FRACTIONS}
    if not any(key in settings for key in keys.values()):
        return values
    with_defaults = {key: SETTINGS[key].default for key in keys.values()} | dict(settings)
    fractions, ceiling = {}, 1.0
    # A node needs rising thresholds, and Dask does not. Whatever must happen first moves down.
    for name in reversed(_FRACTIONS):
        fractions[name] = min(_read(with_defaults, keys[name], _fraction) or 0, ceiling)
        ceiling = fractions[name] or ceiling
    if not fractions["target"] and not fractions["spill"]:
        values["spill_limit"] = 0
    return values | {"memory": {**fractions, "terminate": fractions["terminate"] or None}}


def _read(settings: Mapping[str, Any], key: str, parse: Callable[[Any], Any]) -> Any:
    """The parsed value of a key, or `None` if it has none."""
    try:
        return None if settings.get(key) is None else parse(settings[key])
    except (TypeError, ValueError, OverflowError) as error:
        raise ValueError(f"Dask's setting {key} is {settings[key]!r}: {error}") from None


def _count(value: Any) -> int:
    if float(value) < 0:
        raise ValueError("use a value of at least 0")
    return int(min(float(value), 2**32 - 1))


def _fraction(value: Any) -> float:
    if not float(value) >= 0 or float(value) > 2:
        raise ValueError("use a fraction of the memory limit, such as 0.6, or false")
    # Dask accepts a fraction above 1, with which the threshold does not act within the limit.
    return 0 if float(value) > 1 else float(value)


def _saturation_ms(value: Any) -> int:
    if not float(value) > 0:
        raise ValueError("use a number above 0, or inf")
    return round(min(max((float(value) - 1) * 100, 1), _SATURATION_MS_MAX))


def milliseconds(duration: Any) -> int:
    """Converts a duration in any of Dask's spellings."""
    value = math.inf if duration == "inf" else seconds(duration) or 0
    if not value >= 0:
        raise ValueError("use a duration of at least 0")
    return math.ceil(min(value, _SECONDS_MAX) * 1000)


def format_resources(resources: Any) -> str:
    """Formats a mapping of amounts for `--resources`."""
    if not isinstance(resources, Mapping):
        raise TypeError("use a mapping, such as {'GPU': 1}")
    amounts = {str(name): float(amount) for name, amount in resources.items() if amount is not None}
    if not all(0 <= amount < math.inf for amount in amounts.values()):
        raise ValueError("use finite amounts of at least 0")
    if not all(name.strip() and "," not in name and "=" not in name for name in amounts):
        raise ValueError("use resource names without a comma or an equals sign")
    return ",".join(f"{name}={amount:.3f}" for name, amount in amounts.items())


def absolute_path(path: str | os.PathLike[str]) -> str:
    return os.path.abspath(os.path.expanduser(path)) if path else ""
