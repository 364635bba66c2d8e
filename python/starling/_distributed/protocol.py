"""`distributed.protocol`: converts values to and from a header and frames, and registers serializers for classes."""

from __future__ import annotations

import dataclasses
import operator
import traceback
from collections.abc import Sequence
from typing import Any, Final

import cloudpickle

from starling._protocol import custom_serializers, serialization
from starling._protocol.custom_serializers import Function, Registry, call_serializer
from starling._protocol.custom_serializers import dask_deserialize as dask_deserialize
from starling._protocol.custom_serializers import dask_serialize as dask_serialize

_HeaderAndFrames = tuple[dict[str, Any], list[Any]]


@dataclasses.dataclass(unsafe_hash=True)
class Serialize:
    """Marks a value for serialization. Every value is serialized anyway, so the receiver just gets `data`."""

    data: Any

    def __reduce__(self) -> tuple[Any, ...]:
        return operator.getitem, ((self.data,), 0)


def register_serialization(cls: type, serialize: Function, deserialize: Function) -> None:
    """Sends instances of a class as `serialize(value) -> (header, frames)`, for `deserialize(header, frames)`."""
    if isinstance(cls, str):
        raise TypeError(f"{cls!r} is not a class: pass the class, or use dask_serialize.register_lazy")
    dask_serialize.register(cls, serialize)
    dask_deserialize.register(cls, deserialize)


def register_generic(
    cls: type,
    serializer_name: str = "dask",
    serialize_func: Registry = dask_serialize,
    deserialize_func: Registry = dask_deserialize,
) -> None:
    """Sends instances of a class attribute by attribute, each with its own serializer."""
    serialize_func.register(cls, custom_serializers.serialize_attributes)
    deserialize_func.register(cls, custom_serializers.deserialize_attributes)


def _dumps_registered(value: Any, context: Any = None) -> _HeaderAndFrames:
    cls = type(value)
    if (function := dask_serialize.find(cls)) is None:
        raise NotImplementedError(cls.__qualname__)
    if function is custom_serializers.serialize_attributes:
        return _dumps_nested(value)
    header, frames = call_serializer(function, value, context)
    return {"sub-header": header, "type": cls.__qualname__, "type-serialized": cloudpickle.dumps(cls)}, frames


def _loads_registered(header: dict[str, Any], frames: list[Any]) -> Any:
    if "sub-header" not in header:
        return serialization.loads(frames)
    return dask_deserialize.dispatch(cloudpickle.loads(header["type-serialized"]))(header["sub-header"], frames)


def _dumps_nested(value: Any) -> _HeaderAndFrames:
    """Pickles a value, and applies the registered serializers to its contents."""
    return {}, serialization.dumps(value)


def _dumps_pickle(value: Any) -> _HeaderAndFrames:
    # A registered serializer may call this for its own value, which must not come back to it.
    return _dumps_nested(value) if dask_serialize.find(type(value)) is None else ({}, [cloudpickle.dumps(value)])


def _raise_error(header: dict[str, Any], frames: list[Any]) -> Any:
    raise TypeError("\n".join(bytes(frame).decode() for frame in frames))


_families: Final[dict[str, tuple[Function, Function]]] = {
    "dask": (_dumps_registered, _loads_registered),
    "pickle": (_dumps_pickle, lambda header, frames: serialization.loads(frames)),
}


def serialize(
    x: Any,
    serializers: Sequence[str] | None = None,
    on_error: str = "message",
    context: Any = None,
    iterate_collection: bool | None = None,
) -> _HeaderAndFrames:
    """Returns a header and frames, from the first of the families `dask` and `pickle` that accepts the value.

    If none does, `on_error="raise"` raises `TypeError`, and `"message"` leaves that to :func:`deserialize`.
    `iterate_collection` cannot matter: registered serializers apply at any depth.
    """
    if on_error not in ("message", "raise"):
        raise ValueError(f"on_error is {on_error!r}: pass 'message' or 'raise'")
    value, cause = x.data if isinstance(x, Serialize) else x, None
    for name in filter(_families.__contains__, ("dask", "pickle") if serializers is None else serializers):
        try:
            header, frames = call_serializer(_families[name][0], value, context)
        except NotImplementedError:
            continue
        except Exception as error:
            cause = error
            break
        return {**header, "serializer": name}, frames
    message = f"a {type(value).__qualname__} cannot be serialized: register it with dask_serialize"
    if on_error == "raise":
        raise TypeError(message) from cause
    details = "".join(traceback.format_exception(cause)) if cause else ""
    return {"serializer": "error"}, [message.encode(), details.encode(errors="replace")]


def deserialize(header: dict[str, Any], frames: list[Any], deserializers: Sequence[str] | None = None) -> Any:
    """The inverse of :func:`serialize`. Raises `TypeError` if the value's family is not among `deserializers`."""
    name = header["serializer"]
    if deserializers is not None and name not in deserializers:
        raise TypeError(f"the value was serialized by {name!r}, which is not among {list(deserializers)}")
    return (_raise_error if name == "error" else _families[name][1])(header, frames)


def serialize_bytes(x: Any, **kwargs: Any) -> bytes:
    """Like :func:`serialize`, in one byte string."""
    header, frames = serialize(x, **kwargs)
    return serialization.dumps_by_value((header, [memoryview(frame).tobytes() for frame in frames]))


def deserialize_bytes(b: bytes | bytearray | memoryview) -> Any:
    """The inverse of :func:`serialize_bytes`."""
    header, frames = serialization.loads([b])
    # Arrays must be writable.
    return deserialize(header, frames if "sub-header" in header else list(map(bytearray, frames)))
