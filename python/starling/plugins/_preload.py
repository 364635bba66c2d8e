"""Preload scripts, which each process of a worker runs at its start."""

from __future__ import annotations

import contextlib
import importlib
import importlib.util
import json
import logging
import os
import re
import site
import sys
import types
from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple, TypeAlias

from starling._core import thread_context
from starling.plugins._host import wait_for

Scripts: TypeAlias = str | os.PathLike[str] | Iterable[str | os.PathLike[str]]

_VARIABLE: Final = "STARLING_PRELOAD"
"""Holds a :class:`Preload` as JSON. Set by a local cluster, and by a node started with `--preload`."""
_SETTING: Final = "distributed.worker.preload"
_logger: Final = logging.getLogger("starling.worker")


class Preload(NamedTuple):
    """What a worker preloads."""

    scripts: list[str]
    """Each is the path of a `.py` file, the name of a module, or source code."""
    argv: list[Any]
    """Arguments for a `dask_setup` that is a Click command: one list for all scripts, or one list per script."""

    @classmethod
    def of(cls, scripts: Scripts | None, argv: Iterable[Any] | None) -> Preload:
        """Builds a `Preload` from the arguments, falling back to Dask's configuration for `None`."""
        if (scripts is None or argv is None) and _may_be_configured():
            import dask.config

            scripts = dask.config.get(_SETTING, None) if scripts is None else scripts
            argv = dask.config.get(f"{_SETTING}-argv", None) if argv is None else argv
        listed = [scripts] if isinstance(scripts, (str, os.PathLike)) else scripts or ()
        return cls([os.fspath(script) for script in listed if script], list(argv or ()))

    @classmethod
    def take_from_environment(cls) -> Preload:
        """Reads this process's preload, and removes the variable so that subprocesses do not inherit it."""
        given = json.loads(os.environ.pop(_VARIABLE, "{}"))
        return cls.of(given.get("scripts"), given.get("argv"))

    def environment(self) -> dict[str, str]:
        """The variables for the processes of a local cluster."""
        scripts = [_path_of(script) or script for script in self.scripts]
        return {_VARIABLE: json.dumps({"scripts": scripts, "argv": self.argv})}

    def run(self, worker: Any) -> None:
        """Imports each script, and calls its `dask_setup`. On failure, clients get a warning and tasks still run."""
        for index, script in enumerate(self.scripts):
            try:
                module = _import(script, f"starling_preload_{index}")
                is_nested = bool(self.argv) and not isinstance(self.argv[0], str)
                _set_up(module, worker, self.argv[index] if is_nested else self.argv)
            except (Exception, SystemExit) as error:
                problem = f"the preload {script[:200]!r} has failed on {worker.name}"
                _logger.exception("%s", problem)
                worker.log_event("warn", f"{problem}: {repr(error)[:2000]}")


def _path_of(script: str) -> str | None:
    """The absolute path, if the script is a file."""
    if script.startswith(("http://", "https://")):
        raise ValueError("workers do not download a preload: give a file, a module, or the source code")
    if not script.endswith(".py") or "\n" in script:
        return None
    if not os.path.isfile(path := os.path.abspath(os.path.expanduser(script))):
        raise FileNotFoundError(f"the preload {path} does not exist")
    return path


def _import(script: str, name: str) -> types.ModuleType:
    path, source = _path_of(script), script.encode()
    if path is not None:
        name = os.path.basename(path).removesuffix(".py")
        with open(path, "rb") as file:
            source = file.read()
    elif all(part.isidentifier() for part in script.split(".")):
        return importlib.import_module(script)
    if path is not None and getattr(sys.modules.get(name), "__file__", None) == path:
        return sys.modules[name]
    module = types.ModuleType(name)
    module.__file__ = path
    sys.modules.setdefault(name, module)
    exec(compile(source, path or "<preload>", "exec", dont_inherit=True), vars(module))
    return module


def _set_up(module: types.ModuleType, worker: Any, argv: list[str]) -> None:
    setup: Any = getattr(module, "dask_setup", None)
    if hasattr(setup, "make_context"):
        with setup.make_context(module.__name__, list(argv)) as context:
            wait_for(setup.callback(worker, **context.params))
    elif setup is not None:
        wait_for(setup(worker))
    if teardown := getattr(module, "dask_teardown", None):
        thread_context.at_exit(lambda: wait_for(teardown(worker)))


def _may_be_configured() -> bool:
    """False if Dask's configuration has no preload. Importing Dask to ask it would slow the start of each process."""
    if "dask.config" in sys.modules:
        return True
    is_set = any(re.match("DASK_.*(PRELOAD|INHERIT_CONFIG)", name) for name in os.environ)
    is_set = is_set or any(re.search(rb"(?m)^[^#\n]*preload", text) for text in _configuration_files())
    return is_set and importlib.util.find_spec("dask") is not None


def _configuration_files() -> Iterator[bytes]:
    roots = [os.getenv("DASK_ROOT_CONFIG", "/etc/dask"), os.getenv("DASK_CONFIG"), os.path.expanduser("~/.config/dask")]
    roots += [os.path.join(prefix, "etc", "dask") for prefix in {sys.prefix, *site.PREFIXES}]
    for root in filter(None, roots):
        paths = [root]
        with contextlib.suppress(OSError):
            paths = [entry.path for entry in os.scandir(root) if entry.name.endswith((".yaml", ".yml", ".json"))]
        for path in paths:
            with contextlib.suppress(OSError), open(path, "rb") as file:
                yield file.read()
