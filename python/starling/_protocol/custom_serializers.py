"""Serializers that users register for their classes, as with Dask's `dask_serialize`, and how pickles apply them.

A pickle carries the pair of functions along with the objects. So the receiver can load them and send them back, even if
it has not run the registration itself.
"""

from __future__ import annotations

import inspect
import pickle
from collections.abc import Callable, Iterable
from typing import Any, Final, TypeAlias

Function: TypeAlias = Callable[..., Any]
_Pair: TypeAlias = tuple[Function | None, Function | None]

_RECEIVED_MAX: Final = 256
"""The number of classes whose functions a process remembers from pickles. Beyond it, the oldest is forgotten."""

is_used = False
"""True once there is any registration. Until then, pickling does not look for one."""


class Registry:
    """Functions by class, which also apply to subclasses. It has the interface of `dask.utils.Dispatch`."""

    def __init__(self, name: str) -> None:
        self.__name__ = name
        self._functions: dict[type, Function] = {}
        self._received: dict[type, Function] = {}
        self._lazy: dict[str, Callable[[], object]] = {}

    def register(self, type: type | tuple[type, ...], func: Function | None = None) -> Any:
        """Registers a function for one or several classes. Without `func`, returns a decorator."""
        global is_used
        if func is None:
            return lambda func: self.register(type, func)
        self._functions.update(dict.fromkeys(type if isinstance(type, tuple) else (type,), func))
        is_used = True
        return func

    def register_lazy(self, toplevel: str, func: Callable[[], object] | None = None) -> Any:
        """Calls `func` when a class of this package is first looked up. Without `func`, returns a decorator."""
        global is_used
        if func is None:
            return lambda func: self.register_lazy(toplevel, func)
        self._lazy[toplevel] = func
        is_used = True
        return func

    def find(self, cls: type) -> Function | None:
        """The function of a class or of its nearest base, or `None`."""
        for base in cls.__mro__:
            if self._lazy and (register := self._lazy.pop(str(base.__module__).partition(".")[0], None)):
                register()
            if (function := self._functions.get(base) or self._received.get(base)) is not None:
                return function
        return None

    def dispatch(self, cls: type) -> Function:
        """Like :meth:`find`, but raises `TypeError` if there is no function."""
        if (function := self.find(cls)) is None:
            raise TypeError(f"{cls.__qualname__} is not registered: use {self.__name__}.register")
        return function

    def __call__(self, arg: Any, *args: Any, **kwargs: Any) -> Any:
        return self.dispatch(type(arg))(arg, *args, **kwargs)

    def __reduce__(self) -> str:
        return self.__name__

    def _receive(self, cls: type, function: Function | None) -> None:
        global is_used
        if function is not None:
            self._received[cls], is_used = function, True
            for oldest in list(self._received)[:-_RECEIVED_MAX]:
                self._received.pop(oldest, None)


dask_serialize: Final = Registry("dask_serialize")
dask_deserialize: Final = Registry("dask_deserialize")


def call_serializer(serialize: Function, value: Any, context: Any = None) -> Any:
    """Returns the value's header and frames."""
    takes_context = inspect.isfunction(serialize) and "context" in inspect.signature(serialize).parameters
    return serialize(value, context=context) if takes_context else serialize(value)


def reduce(value: Any) -> Any:
    """The `reducer_override` of a pickler."""
    cls = type(value)
    if (serialize := dask_serialize.find(cls)) is None:
        return NotImplemented
    pair = serialize, dask_deserialize.find(cls)
    if serialize is serialize_attributes:
        # Unlike arguments, the state of a reducer may refer back to the object.
        return _new_object, (cls, pair), vars(value), None, None, _set_attributes
    try:
        header, frames = call_serializer(serialize, value)
    except NotImplementedError:
        return NotImplemented
    return _load, (cls, pair, header, list(map(_as_picklable, frames)))


def with_registration(cls: type, reduced: tuple[Any, ...]) -> tuple[Any, ...]:
    """Adds a class's functions to its reducer from cloudpickle, since a task may return the first instance."""
    if len(reduced) != 6 or (serialize := dask_serialize.find(cls)) is None:
        return reduced
    make, args, state, _, _, set_state = reduced
    return make, args, (set_state, state, (serialize, dask_deserialize.find(cls))), None, None, _set_class_state


def _as_picklable(frame: Any) -> Any:
    if isinstance(frame, (bytes, bytearray)):
        return frame
    view = memoryview(frame)
    return pickle.PickleBuffer(view) if view.c_contiguous else view.tobytes()


def _remember(cls: type, pair: _Pair) -> None:
    dask_serialize._receive(cls, pair[0])
    dask_deserialize._receive(cls, pair[1])


# Pickles name the following functions.


def _load(cls: type, pair: _Pair, header: Any, frames: Iterable[Any]) -> Any:
    _remember(cls, pair)
    frames = [frame.raw() if isinstance(frame, pickle.PickleBuffer) else frame for frame in frames]
    return dask_deserialize.dispatch(cls)(header, frames)


def _set_class_state(cls: type, state: tuple[Function, Any, _Pair]) -> None:
    set_state, class_state, pair = state
    set_state(cls, class_state)
    _remember(cls, pair)


def _new_object(cls: type, pair: _Pair) -> Any:
    _remember(cls, pair)
    return object.__new__(cls)


def _set_attributes(value: Any, attributes: dict[str, Any]) -> None:
    vars(value).update(attributes)


def serialize_attributes(value: Any) -> tuple[dict[str, Any], list[Any]]:
    """The serializer of `register_generic`, which ignores how the class itself is pickled."""
    return {"class": type(value), "attributes": dict(vars(value))}, []


def deserialize_attributes(header: dict[str, Any], frames: list[Any]) -> Any:
    """The inverse of :func:`serialize_attributes`."""
    value = object.__new__(header["class"])
    _set_attributes(value, header["attributes"])
    return value


class Pickler(pickle.Pickler):
    """A standard pickler that applies the registered serializers."""

    reducer_override = staticmethod(reduce)
