"""The default of each `jobqueue` key of Dask's configuration, as in dask-jobqueue 0.9."""

from __future__ import annotations

import copy
import types
from typing import Any, Final

from starling._dask_compat import import_hooks

_COMMON: Final[dict[str, Any]] = {
    **dict.fromkeys(("cores", "memory", "processes", "python", "interface", "extra", "env-extra", "job-extra")),
    **dict.fromkeys(("local-directory", "log-directory", "shared-temp-directory")),
    "name": "dask-worker",
    "death-timeout": 60,
    "worker-command": "distributed.cli.dask_worker",
    "worker-extra-args": [],
    "job-script-prologue": [],
    "job-extra-directives": [],
    "job-directives-skip": [],
    "scheduler-options": {},
}
_SCRIPT: Final[dict[str, Any]] = {"shebang": "#!/usr/bin/env bash", "queue": None, "walltime": "00:30:00"}
_SYSTEMS: Final[dict[str, dict[str, Any]]] = {
    "slurm": _SCRIPT | dict.fromkeys(("account", "job-cpu", "job-mem")),
    "pbs": _SCRIPT | dict.fromkeys(("account", "resource-spec")),
    "moab": _SCRIPT | dict.fromkeys(("account", "resource-spec")),
    "sge": _SCRIPT | dict.fromkeys(("project", "resource-spec")),
    "oar": _SCRIPT | dict.fromkeys(("project", "resource-spec", "memory-per-core-property-name")),
    "lsf": _SCRIPT | dict.fromkeys(("project", "ncpus", "mem", "lsf-units")) | {"walltime": "00:30", "use-stdin": True},
    "htcondor": {
        "shebang": "#!/usr/bin/env condor_submit",
        "disk": None,
        "job-extra-directives": {},
        "submit-command-extra": [],
        "cancel-command-extra": [],
    },
    "local": {},
}


def section(system_name: str) -> dict[str, Any]:
    """The defaults of a batch system; for an unknown one, those that any job script needs."""
    return copy.deepcopy(_COMMON | _SYSTEMS.get(system_name, _SCRIPT))


def install_defaults() -> None:
    """Lets `dask.config.get` find the defaults, now or once Dask is imported. Values that are set already stay."""
    import_hooks.after_import("dask", add_defaults)


def add_defaults(dask: types.ModuleType) -> None:
    """Adds the defaults to the configuration of the imported Dask."""
    defaults = {"jobqueue": {name: section(name) for name in _SYSTEMS}}
    if defaults not in dask.config.defaults:
        dask.config.defaults.append(copy.deepcopy(defaults))
    dask.config.update(dask.config.config, defaults, priority="old")
