"""Resolves a batch cluster's settings from its arguments, then Dask's `jobqueue` configuration, then the defaults."""

from __future__ import annotations

import difflib
import importlib.util
import warnings
from collections.abc import Mapping
from typing import Any, Final

Settings = dict[str, Any]

COMMON_DEFAULTS: Final[Settings] = {
    "cores": None,
    "memory": None,
    "processes": None,
    "queue": None,
    "walltime": "00:30:00",
    "job_name": "dask-worker",
    "log_directory": None,
    "job_extra_directives": (),
    "job_directives_skip": (),
    "job_script_prologue": (),
    "shebang": "#!/usr/bin/env bash",
    "python": None,
    "interface": None,
    "death_timeout": 60,
    "local_directory": None,
    "worker_extra_args": (),
    "worker_command": "distributed.cli.dask_worker",
    "shared_temp_directory": None,
    "scheduler_options": {},
    "submit_command": None,
    "cancel_command": None,
}

_FORMER_NAMES: Final = {
    "extra": "worker_extra_args",
    "job_extra": "job_extra_directives",
    "env_extra": "job_script_prologue",
    "header_skip": "job_directives_skip",
    "project": "account",
}
"""Names that dask-jobqueue has deprecated, and that the configurations of many sites still have."""

_IGNORED_OPTIONS: Final = {"loop", "nanny", "protocol", "silence_logs"}


def resolve(arguments: Mapping[str, Any], defaults: Settings, config_name: str) -> Settings:
    """A value for each key of `defaults`. An argument that is `None` counts as not given."""
    former = {old: new for old, new in _FORMER_NAMES.items() if new in defaults}
    for name in sorted(arguments.keys() - defaults.keys() - former.keys() - _IGNORED_OPTIONS):
        raise TypeError(f"this cluster has no option {name}: {_advice(name, defaults)}")
    settings = dict(defaults)
    for source in (_configured(config_name), arguments):
        given = {name: value for name, value in source.items() if value is not None}
        for old in former.keys() & given.keys():
            warnings.warn(f"{old} is deprecated: use {former[old]}", FutureWarning, stacklevel=4)
            given[former[old]] = given.get(former[old]) or given[old]
        settings |= {name: value for name, value in given.items() if name in defaults}
    for name, default in defaults.items():
        if default == () and isinstance(settings[name], str):
            raise TypeError(f"{name} is a string: give a list, such as [{settings[name]!r}]")
    return settings


def _advice(unknown: str, defaults: Settings) -> str:
    if unknown in ("host", "port", "dashboard_address"):
        return f"give scheduler_options={{{unknown!r}: ...}}"
    similar = difflib.get_close_matches(unknown, defaults, 1)
    return f"did you mean {similar[0]}?" if similar else f"it takes {', '.join(defaults)}"


def _configured(config_name: str) -> Settings:
    """The section of Dask's configuration, with keys renamed to match the arguments. Empty without Dask."""
    if importlib.util.find_spec("dask") is None:
        return {}
    import dask.config

    section = dask.config.get(f"jobqueue.{config_name}", None) or {}
    return {"job_name" if name == "name" else name.replace("-", "_"): value for name, value in section.items()}
