"""The options `serializers` and `deserializers` without `"pickle"`, with which a client runs no code from its cluster.

Values still travel as pickles. Loading one yields inert records of the calls that it asks for, and only the calls of
this module then rebuild values from those.
"""

from __future__ import annotations

import dataclasses
import functools
import re
from collections.abc import Callable, Sequence
from typing import Any, Final

from starling import datasets, errors
from starling._core import plain_results
from starling._core.session import Failure
from starling._protocol import plain_pickles, serialization
from starling._protocol.wire import Buffer
from starling.actor import Actor, ActorInfo

_FAMILIES: Final = frozenset({"cuda", "dask", "error", "msgpack", "pickle"})
"""Dask's own serializers."""
_ARRAY_NAMES: Final = frozenset({"_frombuffer", "_reconstruct", "broadcast_to", "dtype", "ndarray", "scalar"})
"""The names in NumPy to which the pickles of arrays refer. Their modules depend on its release."""
_DTYPE_CODE: Final = re.compile(r"[biufcmMSU]\d+")


@dataclasses.dataclass(frozen=True)
class Serializers:
    """The families with which a client may send and load values. At least one of the sets lacks `"pickle"`."""

    for_sending: frozenset[str]
    for_loading: frozenset[str]

    @classmethod
    def of(cls, serializers: Sequence[str] | None, deserializers: Sequence[str] | None) -> Serializers | None:
        """`None` if the options allow pickle both ways, or name a custom family."""
        sending = _FAMILIES if serializers is None else frozenset(serializers)
        loading = sending if deserializers is None else frozenset(deserializers)
        return cls(sending, loading) if sending | loading <= _FAMILIES and "pickle" not in sending & loading else None

    def check_outgoing(self, pieces: Sequence[Buffer]) -> None:
        """Raises `TypeError` if a pickled value may not be sent."""
        if "pickle" not in self.for_sending:
            _load_restricted(pieces, "serializers", self.for_sending, rebuilds=False)

    def loads(self, pieces: Sequence[Buffer]) -> Any:
        """Deserializes a value, or raises `TypeError` if it may not be loaded."""
        if "pickle" in self.for_loading:
            return serialization.loads(pieces)
        return _load_restricted(pieces, "deserializers", self.for_loading, rebuilds=True)

    def restrict(self, failure: Failure) -> Failure:
        """An equivalent failure, whose exception is loaded within these limits."""
        if "pickle" in self.for_loading:
            return failure
        return _PlainFailure(failure.reason, failure.text, failure.pickled)


class _PlainFailure(Failure):
    __slots__ = ()

    def exception(self) -> BaseException:
        error = plain_results.exception(self)
        if self.key is not None and isinstance(error, errors.KilledWorker):
            error.task = self.key
        return error


class _Call:
    """A call that a pickle asks for, of a dotted name or of the result of another call."""

    __slots__ = ("args", "function", "state")

    def __init__(self, function: str | _Call, args: tuple[Any, ...]) -> None:
        self.function, self.args, self.state = function, args, None

    def __call__(self, *args: Any) -> _Call:
        return _Call(self, args)

    def __setstate__(self, state: Any) -> None:
        self.state = state


def _load_restricted(pieces: Sequence[Buffer], option: str, families: frozenset[str], rebuilds: bool) -> Any:
    names: list[str] = []

    def resolve(module: str, name: str) -> type:
        is_of_array = (module, name) == ("builtins", "getattr") or (
            module.partition(".")[0] == "numpy" and name in _ARRAY_NAMES
        )
        dotted = name if is_of_array else f"{module}.{name}"
        if not ("dask" in families if is_of_array else dotted in _handles()):
            raise LookupError(f"it names {module}.{name}")
        names.append(dotted)
        # Some opcodes accept only a class.
        return type(name, (), {"__new__": lambda _, *args: _Call(dotted, args)})

    try:
        value = plain_pickles.loads(pieces[0], resolve, pieces[1:])
        return _rebuild(value, {}) if names and rebuilds else value
    except MemoryError:
        raise
    except Exception as error:
        allowed = "built-in data and NumPy arrays" if "dask" in families else "built-in data"
        problem = f"{option}={sorted(families)} allows only {allowed}: convert the value, or add 'pickle'"
        raise TypeError(f"{problem} ({error!r})") from None


@functools.cache
def _handles() -> dict[str, Callable[..., Any]]:
    """The constructors of futures and actor handles, by their names in pickles."""
    return {f"{it.__module__}.{it.__name__}": it for it in (datasets._future, Actor, ActorInfo)}


def _rebuild(value: Any, rebuilt: dict[int, Any]) -> Any:
    """Replaces the calls in a value by their results. `rebuilt` has the parts that were visited, by id."""
    kind = type(value)
    if isinstance(value, type):
        raise ValueError("it contains a class or function")
    if kind not in (_Call, dict, frozenset, list, set, tuple):
        return value
    if id(value) in rebuilt:
        return rebuilt[id(value)]
    result: Any
    if kind is list:
        result = rebuilt[id(value)] = []
        result.extend(_rebuild(item, rebuilt) for item in value)
    elif kind is dict:
        result = rebuilt[id(value)] = {}
        result.update((_rebuild(key, rebuilt), _rebuild(item, rebuilt)) for key, item in value.items())
    elif kind is not _Call:
        result = kind(_rebuild(item, rebuilt) for item in value)
    elif value.function in _handles():
        result = _handles()[value.function](*_rebuild(value.args, rebuilt))
    else:
        result = _rebuild_numpy(value, rebuilt)
    return rebuilt.setdefault(id(value), result)


def _rebuild_numpy(call: _Call, rebuilt: dict[int, Any]) -> Any:
    """An array, scalar or dtype. NumPy's own `__setstate__` methods trust their input, so they are never called."""
    import numpy

    def array_of(buffer: Any, dtype: Any) -> Any:
        if type(buffer) not in (bytes, bytearray, memoryview) or not isinstance(dtype, numpy.dtype):
            raise ValueError("an array lacks its bytes or its dtype")
        return numpy.frombuffer(buffer, dtype)

    # The first argument of `_reconstruct` is the class `ndarray`.
    args = _rebuild(call.args, rebuilt) if call.function != "_reconstruct" else ()
    match call.function, args, _rebuild(call.state, rebuilt):
        case "dtype", (str(code), _, _), (_, "<" | ">" | "|" as order, None, None, None, _, _, _, *metadata):
            if not _DTYPE_CODE.fullmatch(code) or (metadata and (code[0] not in "mM" or metadata[0][0])):
                raise ValueError(f"it has the dtype {code}, or one with metadata")
            if code[0] in "mM":
                unit, count, *_ = metadata[0][1]
                code += "" if unit == b"generic" else f"[{count:d}{unit.decode()}]"
            return numpy.dtype(order + code)
        case "scalar", (dtype, buffer), None:
            return array_of(buffer, dtype)[0]
        case "_frombuffer", (buffer, dtype, shape, "K", tuple(axes)), None:
            return array_of(buffer, dtype).reshape(shape).transpose(axes)
        case "_frombuffer", (buffer, dtype, shape, order, *_), None:
            return array_of(buffer, dtype).reshape(shape, order=order)
        case "_reconstruct", _, (_, shape, dtype, is_fortran, buffer):
            return array_of(buffer, dtype).reshape(shape, order="F" if is_fortran else "C").copy("K")
        case "broadcast_to", (numpy.ndarray() as array, shape), None:
            return numpy.broadcast_to(array, shape)
        case _Call(function="getattr", args=(_, "copy")), (numpy.ndarray() as array,), None:
            return array.copy()
        case _Call(function="getattr", args=(_, "view")), (numpy.ndarray() as array, numpy.dtype() as dtype), None:
            return array.view(dtype)
    raise ValueError("it is not an array of numbers, times or strings")
