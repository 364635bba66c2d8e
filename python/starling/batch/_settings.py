"""Resolves a job's settings from its arguments, then Dask's `jobqueue` configuration, then the defaults."""

from __future__ import annotations

import copy
import difflib
import importlib.util
import inspect
import warnings
from collections.abc import Iterable, Mapping
from typing import Any, Final, NoReturn

from starling._settings import jobqueue

_FORMER_NAMES: Final = {
    "worker_extra_args": "extra",
    "job_extra_directives": "job_extra",
    "job_script_prologue": "env_extra",
    "job_directives_skip": "header_skip",
    "account": "project",
}
"""Names that dask-jobqueue has deprecated, and that the configurations of many sites still have."""


class UsageError(TypeError, ValueError):
    """An option is unknown or missing. Programs for dask-jobqueue expect a `ValueError`."""


class Settings:
    """A section of the configuration. Keys that it lacks have the defaults of the batch system.

    `sections` keeps each section as it was first read, so that all jobs of a cluster are alike.
    """

    def __init__(self, config_name: str, system_name: str, sections: dict[str, Any] | None = None) -> None:
        sections = {} if sections is None else sections
        if config_name not in sections:
            sections[config_name] = copy.deepcopy(_configured(config_name))
        defaults = jobqueue.section(system_name) | sections[config_name]
        self._values = {"job_name" if key == "name" else key.replace("-", "_"): item for key, item in defaults.items()}

    def get(self, name: str, argument: Any = None, former_argument: Any = None) -> Any:
        """The argument, or the configured value if that is `None`. The deprecated option applies if both are empty."""
        value = self._values.get(name) if argument is None else argument
        if name in _FORMER_NAMES and (former := self.get(_FORMER_NAMES[name], former_argument)) is not None:
            warnings.warn(f"{_FORMER_NAMES[name]} is deprecated: use {name}", FutureWarning, stacklevel=3)
            return value if argument or (value and former_argument is None) else former
        return value

    def get_list(self, name: str, argument: Any = None, former_argument: Any = None) -> Any:
        """Like :meth:`get` for a list or a dict, which is copied."""
        value = self.get(name, argument, former_argument) or ()
        if isinstance(value, str):
            raise TypeError(f"{name} is a string: pass a list, such as [{value!r}]")
        return dict(value) if isinstance(value, Mapping) else list(value)


def refuse_unknown(options: Iterable[str], job_class: type) -> NoReturn:
    """Raises the error for options that have reached the base class of `job_class`."""
    unknown = min(options)
    constructors = [vars(base)["__init__"] for base in job_class.__mro__[:-1] if "__init__" in vars(base)]
    parameters = [parameter for init in constructors for parameter in inspect.signature(init).parameters.values()]
    known = {parameter.name for parameter in parameters if parameter.default is not parameter.empty}
    known -= {unknown, "scheduler", *_FORMER_NAMES.values()} - {"project"}
    if unknown in ("host", "port", "dashboard_address"):
        advice = f"pass it through 'scheduler_options', as {{{unknown!r}: ...}}"
    elif similar := difflib.get_close_matches(unknown, known, 1):
        advice = f"did you mean {similar[0]}?"
    else:
        advice = f"it takes {', '.join(sorted(known))}"
    raise UsageError(f"this cluster has no option {unknown}: {advice}")


def _configured(config_name: str) -> dict[str, Any]:
    if importlib.util.find_spec("dask") is None:
        return {}
    import dask.config

    # Sites' subclasses read keys without a default of their own.
    jobqueue.add_defaults(dask)
    section = dask.config.get(f"jobqueue.{config_name}", None) or {}
    return {key.replace("_", "-"): value for key, value in section.items()}
