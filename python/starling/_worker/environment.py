"""Sets up a worker process: `sys.path`, `sys.argv`, the main script, and `distributed`."""

from __future__ import annotations

import atexit
import contextlib
import importlib.util
import os
import sys
import traceback
import types
from collections.abc import Callable, Iterator
from typing import Any

import cloudpickle

from starling import _distributed
from starling._clusters.deploy import program as program_module
from starling._clusters.deploy.program import MAIN_IN_TASKS, ClientProgram
from starling._clusters.deploy.shared_imports import IMPORTS_VARIABLE, OPTIONAL_VARIABLE
from starling._code import imported_sources
from starling._code.kept_sources import KeptSources
from starling._core import open_clients
from starling._dask_compat import bag_maps, csv_rows, file_copies, held_files, patching, remote_netcdf
from starling._protocol import full_collections
from starling._protocol.call_format import StandIn
from starling._settings import nodes
from starling._worker import task_folders
from starling._worker.stalled_requests import hooks as request_hooks
from starling._worker.store_waits import hooks as store_hooks
from starling.plugins import _file_hooks
from starling.plugins._file_guard import ALL_FILES

script_error: str | None = None
"""Why the top level of the program's script has failed in this process, if it has."""


@contextlib.contextmanager
def preparing() -> Iterator[None]:
    """Prepares this process for its first task. Within the block, it can import packages, and has run no user's
    code."""
    program = ClientProgram.take_from_environment()
    # Modules may parse the arguments when they are imported.
    sys.argv[:] = ["starling"] if program is None else program.argv
    if program is not None:
        sys.path[:] = program.path
        if cluster_folder := os.environ.get(nodes.LOCAL_DIRECTORY):
            imported_sources.recorder.kept_sources = KeptSources(cluster_folder, program.id)
    task_folders.program_id = os.environ.pop(task_folders.PROGRAM_VARIABLE, None) if program is None else program.id
    nodes.apply_to_process()
    patching.replace("pool_pickler", lambda _: _reduce_by_value)
    held_files.install(is_worker=True)
    remote_netcdf.install()
    store_hooks.install()
    file_copies.is_worker = True
    file_copies.may_have_own_copies = program is None
    file_copies.install()
    patching.attach_all(csv_rows.WRAPPERS)
    bag_maps.install()
    full_collections.allow_deferring()
    request_hooks.install()
    has_real = "distributed" in sys.modules or importlib.util.find_spec("distributed") is not None
    if has_real:
        StandIn.switch = _distributed.switch
        if program is not None and program.uses_stand_in:
            # The script's own imports come before any task.
            _distributed.switch(True)
    else:
        # Tasks may come from libraries that look for their client there.
        _distributed.as_distributed()
    yield
    os.environ.pop(IMPORTS_VARIABLE, None)
    os.environ.pop(OPTIONAL_VARIABLE, None)
    if program is not None and program.script is not None:
        _import_script(program.script, program.module)
    open_clients.serve_tasks(has_real)


def _import_script(script: str, name: str | None) -> None:
    """Runs the top level of the program's script, and makes it `__main__`. The program itself has run it first."""
    global script_error
    main = types.ModuleType(MAIN_IN_TASKS)
    main.__dict__.update(__file__=script, __package__=(name or "").rpartition(".")[0])
    sys.modules["__main__"] = sys.modules[MAIN_IN_TASKS] = main
    program_module.is_importing_script = True
    try:
        main.__spec__ = importlib.util.find_spec(name) if name else None
        with open(script, "rb") as file:
            code = compile(file.read(), script, "exec", dont_inherit=True)
        with _without_exit_handlers(main), _file_hooks.guarding(ALL_FILES):
            exec(code, main.__dict__)
    except BaseException as error:
        script_error = (
            f"the top level of {script} has failed when a worker process repeated it ({type(error).__name__}: "
            f"{str(error)[:2000]}): move what only the program itself can do under `if __name__ == '__main__':`, and "
            "pass what each worker should do once to client.run_once"
        )
        print(f"starling: a worker process cannot import {script}:", traceback.format_exc(), file=sys.stderr)
    finally:
        program_module.is_importing_script = False


@contextlib.contextmanager
def _without_exit_handlers(main: types.ModuleType) -> Iterator[None]:
    """Discards the `atexit` handlers that the script registers, since this process may exit in the middle of a job."""
    script_handlers: list[Callable[..., Any]] = []

    def recording(register: Callable[..., Any]) -> Callable[..., Any]:
        def record(handler: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
            if sys._getframe(1).f_globals is main.__dict__:
                script_handlers.append(handler)
            return register(handler, *args, **kwargs)

        return record

    restore = patching.replace_temporarily("exit_handlers", recording)
    try:
        yield
    finally:
        restore()
        for handler in script_handlers:
            atexit.unregister(handler)


def _reduce_by_value(_pickler: object, value: object) -> Any:
    """Lets a task pass `__main__` functions to a `multiprocessing.Pool`. They arrived pickled by value, so their names
    resolve to nothing, or to different objects."""
    if isinstance(value, (types.FunctionType, type)) and value.__module__ == "__main__":
        return cloudpickle.loads, (cloudpickle.dumps(value),)
    return NotImplemented
