"""The executions of a call of `Client.run` in a worker's processes.

The first execution tells the node whether the other processes repeat the call, and whether tasks depend on it. A
repetition runs under a :class:`FileGuard`, so it destroys no files.
"""

from __future__ import annotations

import dis
import functools
import os
import sys
import tempfile
import traceback
from collections.abc import Callable, Iterator
from typing import Any, Final

from starling import errors
from starling._code.module_variables import variables_of
from starling._core import task_context
from starling._protocol import call_format, wire
from starling._worker import call_effects
from starling.plugins import _file_hooks
from starling.plugins._file_guard import ALL_FILES, NO_FILES

_Function = Callable[..., Any]
Wrap = Callable[[_Function], _Function]
_Execute = Callable[[Wrap], tuple[bytes, int]]
"""Loads the call, lets its argument wrap the function, and calls that. Returns the frame and its descriptor."""
_CONTAINERS: Final = (dict, list, set)
_MEMBERS_MAX: Final = 1000


def execute_announced(announcement: bytes, execute: _Execute) -> tuple[bytes, int]:
    """Runs the call that a SET_UP frame with this body has announced."""
    return _repeat(execute) if announcement[0] else _execute_first(execute)


def _execute_first(execute: _Execute) -> tuple[bytes, int]:
    """Runs the call, and adds the flags for the node to its frame."""
    only_uses_files = is_query = False

    def call(function: _Function, /, *args: Any, **kwargs: Any) -> Any:
        nonlocal only_uses_files, is_query
        only_uses_files = call_effects.only_uses_files(function, args, kwargs)
        may_be_query = not only_uses_files and not call_effects.has_assignments(function)
        state = list(_visible_state()) if may_be_query else None
        result = function(*args, **kwargs)
        # A call that returns nothing, or a constant, was made for its effect, even if that cannot be seen.
        if may_be_query and result is not None and not hasattr(result, "__await__"):
            is_query = not call_effects.is_constant_result(function, result) and state == list(_visible_state())
        return result

    with _file_hooks.guarding(NO_FILES) as guard:
        frame, descriptor = execute(lambda function: functools.partial(call, function))
    if only_uses_files and guard.has_destroyed:
        frame = wire.with_flag(frame, wire.NOT_REPEATED)
    if only_uses_files or is_query:
        frame = wire.with_flag(frame, wire.NO_DEPENDENTS)
    return frame, descriptor


def _repeat(execute: _Execute) -> tuple[bytes, int]:
    """Runs the call again. Its error says so, since tasks may get it much later."""
    name = "..."

    def wrap(function: _Function) -> _Function:
        nonlocal name
        name = call_format.name_of(call_effects.unwrap(function)[0])
        return functools.partial(_call_unless_obsolete, function)

    try:
        with _file_hooks.guarding(ALL_FILES):
            return execute(wrap)
    except (Exception, SystemExit) as error:
        raise errors.StarlingError(
            f"client.run({name}) has failed when another process of the worker repeated it "
            f"({type(error).__name__}: {error}). Each process repeats such a call until client.restart(), so pass what "
            "can be done only once to client.run_once"
        ) from error


def _call_unless_obsolete(function: _Function, /, *args: Any, **kwargs: Any) -> Any:
    try:
        return function(*args, **kwargs)
    except FileNotFoundError:
        if function is not os.chdir:
            raise
        # The folder was deleted after the first execution. The worker's older processes are still in it, and run tasks.
        with tempfile.TemporaryDirectory() as folder:
            return os.chdir(folder)
    except KeyError as error:
        # The call has used a plugin that was unregistered later, so there is nothing left for it to set up.
        *_, (frame, _line) = traceback.walk_tb(error.__traceback__)
        if "plugins" in frame.f_code.co_names:
            return None
        raise
    except (AttributeError, NameError) as error:
        # The call cleans up what tasks had left in the first process, and this process has none of that.
        if _lacks_state(error) and not call_effects.stores_values(function):
            return None
        raise


def _lacks_state(error: AttributeError | NameError) -> bool:
    """True if the error says that an attribute of the worker, or a variable of a module, is missing or `None`."""
    if isinstance(error, NameError):
        return not isinstance(error, UnboundLocalError)
    worker = task_context.get_worker()
    # The error of `delattr` has no `obj`.
    if error.obj is worker or str(error).startswith(f"{type(worker).__name__!r} object has no attribute"):
        return True
    if isinstance(error.obj, type(sys)):
        return _file_hooks.is_users_module(variables_of(error.obj))
    innermost = error.__traceback__
    assert innermost is not None
    while innermost.tb_next is not None:
        innermost = innermost.tb_next
    instructions = dis.get_instructions(innermost.tb_frame.f_code)
    operations = [each.opname for each in instructions if each.offset <= innermost.tb_lasti]
    if operations[-1] == "DELETE_ATTR":
        return True
    # A local variable that is `None` is the result of the call's own work, such as a search that has found nothing.
    is_on_none = error.obj is None and error.name is not None
    return is_on_none and operations[-2] in ("LOAD_ATTR", "LOAD_GLOBAL")


def _visible_state() -> Iterator[object]:
    """A summary of what a set-up usually changes: the environment, Dask's configuration, the worker, and the
    user's modules."""
    yield dict(os.environ), list(sys.path), os.stat(os.curdir).st_ino
    yield repr(variables_of(sys.modules.get("dask.config")).get("config"))
    attributes = vars(task_context.get_worker())
    yield from _summarize({name: value for name, value in attributes.items() if not name.startswith("_")}, 1)
    for variables in map(variables_of, list(sys.modules.values())):
        if _file_hooks.is_users_module(variables):
            yield from _summarize(variables, 1)


def _summarize(variables: dict[str, Any], depth: int) -> Iterator[object]:
    for name, value in list(variables.items()):
        if str(name).startswith("__"):
            continue
        yield name, id(value), len(value) if type(value) in _CONTAINERS else None
        if depth > 0 and not isinstance(value, type(sys)):
            members = value if type(value) is dict else variables_of(value)
            if len(members) <= _MEMBERS_MAX:
                yield from _summarize(members, depth - 1)
