"""Preload scripts, which each process of a worker runs at its start."""

from __future__ import annotations

import importlib
import json
import logging
import os
import sys
import time
import types
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, Final, NamedTuple, TypeAlias

from starling._core import thread_context
from starling._settings.config import may_be_configured
from starling.plugins import _executions
from starling.plugins._file_guard import NO_FILES
from starling.plugins._host import wait_for

Scripts: TypeAlias = str | os.PathLike[str] | Iterable[str | os.PathLike[str]]

_VARIABLE: Final = "STARLING_PRELOAD"
"""Holds the scripts as JSON. Set by a local cluster, and by a node started with `--preload`."""
_ARGV_VARIABLE: Final = "STARLING_PRELOAD_ARGV"
_SETTING: Final = "distributed.worker.preload"
_logger: Final = logging.getLogger("starling.worker")


class Preload(NamedTuple):
    """What a worker preloads."""

    scripts: list[str]
    """Each is the path of a `.py` file, the name of a module, or source code."""
    argv: list[Any]
    """Arguments for a `dask_setup` that is a Click command: one list for all scripts, or one list per script."""
    protected_since: float = NO_FILES
    """When the local cluster was created. A worker that joins later must not destroy the files of its tasks."""

    @classmethod
    def of(cls, scripts: Scripts | None, argv: Iterable[Any] | None) -> Preload:
        """Builds a `Preload` from the arguments, falling back to Dask's configuration for `None`."""
        if (scripts is None or argv is None) and ("dask.config" in sys.modules or may_be_configured("preload")):
            import dask.config

            scripts = dask.config.get(_SETTING, None) if scripts is None else scripts
            argv = dask.config.get(f"{_SETTING}-argv", None) if argv is None else argv
        listed = [scripts] if isinstance(scripts, (str, os.PathLike)) else scripts or ()
        return cls([os.fspath(script) for script in listed if script], list(argv or ()))

    @classmethod
    def take_from_environment(cls) -> Preload:
        """Reads this process's preload, and removes the variable so that subprocesses do not inherit it."""
        given = json.loads(os.environ.pop(_VARIABLE, "{}"))
        preload = cls.of(given.get("scripts"), json.loads(os.environ.pop(_ARGV_VARIABLE, "null")))
        return preload._replace(protected_since=given.get("since", NO_FILES))

    @property
    def has_source_code(self) -> bool:
        """True if a script is neither a file nor a module."""
        return not all(_path_of(script) or _is_module_name(script) for script in self.scripts)

    def environment(self) -> dict[str, str]:
        """The variables for the processes of a worker."""
        scripts = [_path_of(script) or script for script in self.scripts]
        given = {"scripts": scripts, "since": time.time()}
        return {_VARIABLE: json.dumps(given), _ARGV_VARIABLE: json.dumps(self.argv)}

    def run(self, worker: Any) -> str | None:
        """Imports each script, and calls its `dask_setup`. Returns the error with which tasks must fail, if any."""
        for index, script in enumerate(self.scripts):
            try:
                with _executions.executing(worker, f"preload-{index}", self.protected_since):
                    teardown = self._set_up(index, worker)
                if teardown:
                    thread_context.at_exit(teardown)
            except (Exception, SystemExit) as error:
                problem = f"the preload {script[:200]!r} has failed on {worker.name}"
                _logger.exception("%s", problem)
                return f"{problem} ({type(error).__name__}: {str(error)[:2000]})"
        return None

    def run_in_client(self, client: object) -> list[Callable[[], object]]:
        """Like :meth:`run`, but raises errors. Returns the calls of `dask_teardown`."""
        return list(filter(None, (self._set_up(index, client) for index in range(len(self.scripts)))))

    def _set_up(self, index: int, owner: object) -> Callable[[], object] | None:
        module = _import(self.scripts[index], f"starling_preload_{index}")
        is_nested = bool(self.argv) and not isinstance(self.argv[0], str)
        setup: Any = getattr(module, "dask_setup", None)
        if hasattr(setup, "make_context"):
            with setup.make_context(module.__name__, list(self.argv[index] if is_nested else self.argv)) as context:
                wait_for(setup.callback(owner, **context.params))
        elif setup is not None:
            wait_for(setup(owner))
        teardown = getattr(module, "dask_teardown", None)
        return teardown and (lambda: wait_for(teardown(owner)))


def _path_of(script: str) -> str | None:
    """The absolute path, if the script is a file."""
    if script.startswith(("http://", "https://")):
        raise ValueError("workers do not download a preload: pass a file, a module, or the source code")
    if not script.endswith(".py") or "\n" in script:
        return None
    if not os.path.isfile(path := os.path.abspath(os.path.expanduser(script))):
        raise FileNotFoundError(f"the preload {path} does not exist")
    return path


def _is_module_name(script: str) -> bool:
    return all(part.isidentifier() for part in script.split("."))


def _import(script: str, name: str) -> types.ModuleType:
    if (path := _path_of(script)) is None and _is_module_name(script):
        return importlib.import_module(script)
    if path is not None:
        name = Path(path).name.removesuffix(".py")
        if getattr(sys.modules.get(name), "__file__", None) == path:
            return sys.modules[name]
    source = script.encode() if path is None else Path(path).read_bytes()
    module = types.ModuleType(name)
    module.__file__ = path
    sys.modules.setdefault(name, module)
    exec(compile(source, path or "<preload>", "exec", dont_inherit=True), vars(module))
    return module
