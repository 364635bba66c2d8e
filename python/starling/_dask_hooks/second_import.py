"""Forwards the calls of a program that has Starling's `Client`, and imports other names from `dask.distributed`.

A call goes to the owner of its futures, or of its client. One with neither goes to Dask if that has a client or a
worker here. Otherwise it goes to Starling, unless an installed package has made it: Dask itself calls
`default_client()` to find out whether it can use its own scheduler.

Such imports usually precede Starling's, so the functions and classes themselves are changed.
"""

from __future__ import annotations

import contextlib
import dis
import functools
import os
import sys
import types
from collections.abc import Callable, Iterator, KeysView, Mapping, ValuesView
from typing import Any, Final

from starling import errors
from starling._core import open_clients, task_context, thread_context
from starling._dask_compat import patching
from starling._dask_compat.patches.process import FORWARDED_CLASSES, FORWARDED_FUNCTIONS
from starling.future import Future, collect

_TAKE_FUTURES: Final = ("as_completed", "fire_and_forget", "futures_of", "progress", "wait")
_NEED_TASK: Final = ("get_worker", "rejoin", "secede", "worker_client")
_STANDARD_LIBRARY: Final = ("<frozen ", os.path.join(os.path.dirname(os.__file__), ""))
_UNPICKLERS: Final = frozenset(("load", "loads"))
_KEPT_CALL: Final = "_starling_call"


@functools.cache
def install() -> None:
    """Called once the program has imported the real `distributed`, and has a client."""
    for name in FORWARDED_FUNCTIONS:
        patching.attach(f"forward_{name}", functools.partial(_forward, name))
    for name in FORWARDED_CLASSES:
        decorators: dict[str, patching.Decorator] = {f"forward_{name}": functools.partial(_forwarding_new, name)}
        if name == "as_completed":
            decorators["as_completed_arguments"] = _with_kept_arguments
        patching.replace_together(decorators)
    patching.modify("killed_worker", _derive_killed_worker)


def _forward(name: str, original: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    if not open_clients.are_open:
        return original(*args, **kwargs)
    call = _Call(name, args, kwargs)
    if not call.is_for_starling(_skip_wrappers(sys._getframe().f_back)):
        return call.pass_to(original)
    function = getattr(sys.modules["starling"], name)
    # That target is the generator within a context manager.
    return call.pass_to(function.__wrapped__ if name == "worker_client" else function)


def _forwarding_new(name: str, original: Callable[..., Any]) -> Callable[..., Any]:
    dask_class = getattr(sys.modules["distributed"], name)

    def allocate(cls: type, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        return original(cls) if original is object.__new__ else original(cls, *args, **kwargs)

    # `inspect.signature` prefers this method to `__init__`.
    @functools.wraps(dask_class.__init__, assigned=())
    def new(cls: type, /, *args: Any, **kwargs: Any) -> Any:
        if cls is not dask_class or not open_clients.are_open:
            return allocate(cls, args, kwargs)
        call = _Call(name, args, kwargs)
        if call.is_for_starling(sys._getframe().f_back):
            return call.pass_to(getattr(sys.modules["starling"], name))
        instance = allocate(cls, args, kwargs)
        if name == "as_completed":
            vars(instance)[_KEPT_CALL] = call
        return instance

    return new


def _with_kept_arguments(initialize: Callable[..., None]) -> Callable[..., None]:
    """Python gives `__init__` the same iterator of futures that `__new__` has exhausted."""

    @functools.wraps(initialize)
    def initialize_from_call(self: object, /, *args: Any, **kwargs: Any) -> None:
        call: _Call | None = vars(self).pop(_KEPT_CALL, None)
        if call is None:
            initialize(self, *args, **kwargs)
        else:
            call.pass_to(functools.partial(initialize, self))

    return initialize_from_call


def _derive_killed_worker(dask_class: type[Exception]) -> None:
    """Makes `except distributed.KilledWorker` catch Starling's too."""
    # Its members expect other arguments. A property without a getter leads to Starling's own message.
    hiding = {
        "__init__": Exception.__init__,
        "__str__": Exception.__str__,
        "allowed_failures": property(),
        "last_worker": property(),
    }
    errors.KilledWorker.__bases__ += (type("_DaskKilledWorker", (dask_class,), {"__module__": __name__, **hiding}),)


class _Items(list[object]):
    """The items of an iterator among the arguments."""


class _Call:
    """A call of one of Dask's names."""

    def __init__(self, name: str, args: tuple[object, ...], kwargs: Mapping[str, object]) -> None:
        self._name = name
        self._args = [self._keep(value) for value in args]
        self._kwargs = {keyword: self._keep(value) for keyword, value in kwargs.items()}

    def _keep(self, value: object) -> object:
        return _Items(value) if self._name in _TAKE_FUTURES and isinstance(value, Iterator) else value

    def pass_to(self, function: Callable[..., Any]) -> Any:
        def restore(value: object) -> object:
            return iter(value) if isinstance(value, _Items) else value

        kwargs = {keyword: restore(value) for keyword, value in self._kwargs.items()}
        return function(*map(restore, self._args), **kwargs)

    def is_for_starling(self, caller: types.FrameType | None) -> bool:
        """Raises `TypeError` if the call has futures of both."""
        if caller is None or _package_of(caller) in ("distributed", "starling"):
            return False
        values = [*self._args, *self._kwargs.values()]
        if self._name in _TAKE_FUTURES:
            items = _unpack(values)
            if _has_own_futures(items):
                self._refuse_dask_futures(items)
                return not any(map(_is_of_dask, values))
            if any(map(_is_of_dask, items)) or sys.modules["distributed"].futures_of(items):
                return False
        if any(map(_is_of_dask, values)) or self._has_address():
            return False
        if any(isinstance(value, open_clients.client_class) for value in values):
            return True
        return not _is_installed(caller) and not _may_unpickle(caller) and self._has_only_starling()

    def _refuse_dask_futures(self, items: list[object]) -> None:
        if sys.modules["distributed"].futures_of(items):
            raise TypeError(f"{self._name} has received futures of both Dask and Starling: call it once for each kind")

    def _has_address(self) -> bool:
        return self._name == "get_client" and bool(self._args[0] if self._args else self._kwargs.get("address"))

    def _has_only_starling(self) -> bool:
        distributed = sys.modules["distributed"]
        if _succeeds(distributed.get_worker):
            return False
        is_in_task = task_context.current_slot() is not None or thread_context.worker.get() is not None
        if self._name in _NEED_TASK:
            return is_in_task
        has_client = is_in_task or (open_clients.current.get() or open_clients.default()) is not None
        return has_client and not _succeeds(distributed.default_client)


def _unpack(values: list[object]) -> list[object]:
    """Replaces the containers that Dask's `futures_of` or Starling's does not search by their items."""
    items: list[object] = []
    for value in values:
        if isinstance(value, dict):
            items += [*value, *value.values()]
        elif isinstance(value, (list, tuple, set, frozenset, KeysView, ValuesView)):
            items += value
        else:
            items.append(value)
    return items


def _has_own_futures(items: list[object]) -> bool:
    found: list[Future] = []
    for item in items:
        # A nested iterator can be read only once.
        with contextlib.suppress(TypeError):
            collect(item, found, in_graphs=True)
        if found:
            return True
    return False


def _is_of_dask(value: object) -> bool:
    """True for a client, a future, a connection or any other object of `distributed`."""
    return any(cls.__module__.startswith("distributed.") for cls in type(value).__mro__)


def _succeeds(find: Callable[[], object]) -> bool:
    try:
        find()
    except ValueError:
        return False
    return True


def _skip_wrappers(frame: types.FrameType | None) -> types.FrameType | None:
    while frame is not None and frame.f_code.co_filename in (patching.__file__, contextlib.__file__):
        frame = frame.f_back
    return frame


def _package_of(frame: types.FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]


def _is_installed(frame: types.FrameType) -> bool:
    path = frame.f_code.co_filename
    if "/site-packages/" in path or "/dist-packages/" in path or path.startswith(_STANDARD_LIBRARY):
        return True
    # It may run from a clone.
    return _package_of(frame) == "dask"


def _may_unpickle(frame: types.FrameType) -> bool:
    """`pickle.loads` has no frame of its own, and must not turn Dask's `Variable` into Starling's."""
    code = frame.f_code
    if _UNPICKLERS.isdisjoint(code.co_names):
        return False
    offsets = [range(start, end) for start, end, line in code.co_lines() if line == frame.f_lineno]
    for instruction in dis.get_instructions(code):
        is_unpickler = instruction.opcode in dis.hasname and instruction.argval in _UNPICKLERS
        if is_unpickler and any(instruction.offset in part for part in offsets):
            return True
    return False
