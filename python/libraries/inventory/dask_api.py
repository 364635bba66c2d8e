"""Reads the public interface of the installed `distributed` and `dask_jobqueue`."""

from __future__ import annotations

import importlib
import inspect
import warnings
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final

import click
import dask_jobqueue
import distributed
import yaml

_PACKAGES: Final = {
    "distributed": Path(distributed.__file__).parent,
    "dask_jobqueue": Path(dask_jobqueue.__file__).parent,
}


def module_names() -> list[str]:
    """The modules whose names have no private part."""
    names = []
    for directory in _PACKAGES.values():
        for file in directory.rglob("*.py"):
            parts = file.relative_to(directory.parent).with_suffix("").parts
            parts = parts[:-1] if parts[-1] == "__init__" else parts
            if not any(part.startswith("_") or part in ("tests", "conftest") for part in parts):
                names.append(".".join(parts))
    return sorted(names)


def names_of(module_name: str) -> dict[str, Any]:
    """The functions and classes that a module defines, or that a package exports."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        module = importlib.import_module(module_name)
    if hasattr(module, "__all__"):
        return {name: getattr(module, name) for name in module.__all__}
    is_package = hasattr(module, "__path__")
    return {
        name: value
        for name, value in vars(module).items()
        if not name.startswith("_")
        and callable(value)
        and (_is_dasks(value) if is_package else getattr(value, "__module__", None) == module_name)
    }


def members_of(cls: type) -> list[str]:
    """The public methods and attributes of a class, without those that it inherits from other packages."""
    names = {name for base in cls.__mro__ if _is_dasks(base) for name in vars(base)}
    return sorted(name for name in names if not name.startswith("_"))


def parameters_of(function: Any) -> list[str]:
    """The public parameters that have a name. For a class, those of its constructor."""
    if inspect.isclass(function) and not _is_dasks(function := function.__init__):
        return []
    parameters = inspect.signature(function).parameters.values()
    names = [each.name for each in parameters if each.kind in (each.POSITIONAL_OR_KEYWORD, each.KEYWORD_ONLY)]
    return [name for name in names if name not in ("self", "cls") and not name.startswith("_")]


def settings_of(package: str) -> dict[str, Any]:
    """The keys of a package's configuration file, with their defaults."""
    (file,) = (file for file in _PACKAGES[package].glob("*.yaml") if "schema" not in file.name)
    return dict(_leaves(yaml.safe_load(file.read_text())))


def options_of(command: str) -> set[str]:
    """The options of `dask scheduler` or `dask worker`."""
    main = importlib.import_module(f"distributed.cli.dask_{command}").main
    return {name for option in main.params if isinstance(option, click.Option) for name in option.opts}


def _is_dasks(value: Any) -> bool:
    return (getattr(value, "__module__", None) or "").partition(".")[0] in _PACKAGES


def _leaves(tree: Mapping[str, Any], prefix: str = "") -> Iterator[tuple[str, Any]]:
    for name, value in tree.items():
        if isinstance(value, Mapping) and value:
            yield from _leaves(value, f"{prefix}{name}.")
        else:
            yield f"{prefix}{name}", value
