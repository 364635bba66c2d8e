"""Serializes Python objects as a list of buffers ("pieces"): a pickle, then its zero-copy out-of-band buffers."""

from __future__ import annotations

import copyreg
import io
import pickle
import threading
import types
from collections import ChainMap
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final

import cloudpickle

from starling._protocol import array_pickles, custom_serializers, numba_ufuncs, open_files
from starling._protocol.wire import Buffer

PLAIN: Final = frozenset((type(None), bool, int, float, str, bytes))
"""Immutable types that contain neither buffers nor code."""
_PLAIN_BYTES_MAX: Final = 8 * 1024
"""The maximum size of a pickle in :func:`dumps_plain`, and the size at which a batch is full."""


class _Pickling(threading.local):
    """The thread-local reducer for futures, set while a value that may contain them is pickled."""

    reduce_future: Callable[[Any], tuple[Any, ...]] | None = None


pickling = _Pickling()


def _reduce_code(code: types.CodeType) -> tuple[Any, ...]:
    return _code, (*cloudpickle.Pickler.dispatch_table[types.CodeType](code), code.co_filename)


def _code(make: Callable[..., types.CodeType], args: tuple[Any, ...], filename: str) -> types.CodeType:
    return make(*args).replace(co_filename=filename)


class _Pickler(cloudpickle.Pickler):  # type: ignore[misc]
    """A cloudpickle pickler that preserves the file names of functions, for tracebacks, and supports open files."""

    def __init__(self, file: io.BytesIO, **options: Any) -> None:
        reducers = {types.CodeType: _reduce_code, **open_files.reducers(), **numba_ufuncs.reducers()}
        self.dispatch_table = ChainMap(reducers, *cloudpickle.Pickler.dispatch_table.maps)
        super().__init__(file, **options)


class _CustomPickler(_Pickler):
    """Also applies the serializers that users have registered."""

    def reducer_override(self, value: Any) -> Any:
        if (reduced := custom_serializers.reduce(value)) is not NotImplemented:
            return reduced
        reduced = super().reducer_override(value)
        is_class_by_value = issubclass(type(value), type) and type(reduced) is tuple
        return custom_serializers.with_registration(value, reduced) if is_class_by_value else reduced


def dumps_by_value(value: object, buffer_callback: Callable[[pickle.PickleBuffer], None] | None = None) -> bytes:
    """Pickles with cloudpickle, which includes the code of functions that other processes cannot import."""
    file = io.BytesIO()
    pickler = _CustomPickler if custom_serializers.is_used else _Pickler
    pickler(file, protocol=5, buffer_callback=buffer_callback).dump(value)
    return file.getvalue()


has_modules_by_value: Final[Callable[[], object]] = cloudpickle.list_registry_pickle_by_value
"""Truthy if modules were registered with `cloudpickle.register_pickle_by_value`."""


def dumps_result(value: object) -> list[Buffer]:
    """Like :func:`dumps`, but faster for large arrays that NumPy would pickle in band."""
    return dumps(value, _dumps_with_arrays)


def _dumps_with_arrays(value: object, protocol: int, buffer_callback: Callable[[pickle.PickleBuffer], None]) -> bytes:
    if not (reducers := array_pickles.reducers()) and not custom_serializers.is_used:
        return pickle.dumps(value, protocol, buffer_callback=buffer_callback)
    file = io.BytesIO()
    pickler_class = custom_serializers.Pickler if custom_serializers.is_used else pickle.Pickler
    pickler = pickler_class(file, protocol, buffer_callback=buffer_callback)
    pickler.dispatch_table = reducers | copyreg.dispatch_table
    pickler.dump(value)
    return file.getvalue()


def dumps(value: object, dumps_by_name: Callable[..., bytes] = pickle.dumps) -> list[Buffer]:
    """The pickle of a value and its buffers."""
    buffers: list[pickle.PickleBuffer] = []
    if custom_serializers.is_used:
        dumps_by_name = _dumps_with_arrays
    try:
        # Plain pickle is three times as fast as cloudpickle, which is needed only for code that cannot be imported.
        head = dumps_by_name(value, 5, buffer_callback=buffers.append)
        if head.find(b"__main__") < 0 and not has_modules_by_value() and not numba_ufuncs.may_be_in(head):
            return _pieces(head, buffers) if buffers else [head]
    except MemoryError:
        raise
    except Exception:
        # The cloudpickle attempt reports the error.
        pass
    buffers = []
    try:
        head = dumps_by_value(value, buffers.append)
    except MemoryError:
        raise
    except Exception as error:
        raise TypeError(f"a {type(value).__qualname__} cannot be sent to another process: {error}") from error
    return _pieces(head, buffers)


def _pieces(head: bytes, buffers: list[pickle.PickleBuffer]) -> list[Buffer]:
    return [head, *(buffer.raw() for buffer in buffers)]


def dumps_with_futures(value: object, reduce_future: Callable[[Any], tuple[Any, ...]]) -> list[Buffer]:
    """Like :func:`dumps`, with `reduce_future` as the reducer for futures. It may be called twice for the same
    future."""
    outer, pickling.reduce_future = pickling.reduce_future, reduce_future
    try:
        return dumps(value)
    finally:
        pickling.reduce_future = outer


def dumps_plain(values: Iterable[object]) -> Iterator[list[bytes]]:
    """Yields the pickles that :func:`dumps` would produce, in small batches. Stops before the first value that is
    large, or contains buffers, futures or code."""
    pickles: list[bytes] = []
    buffers: list[pickle.PickleBuffer] = []
    remaining, keep = _PLAIN_BYTES_MAX, buffers.append
    dumps_by_name: Callable[..., bytes] = _dumps_with_arrays if custom_serializers.is_used else pickle.dumps
    for value in () if has_modules_by_value() else values:
        try:
            pickled = dumps_by_name(value, 5, buffer_callback=keep)
        except Exception:
            break
        if buffers or len(pickled) > _PLAIN_BYTES_MAX or pickled.find(b"__main__") >= 0:
            break
        pickles.append(pickled)
        remaining -= len(pickled)
        if remaining < 0:
            yield pickles
            pickles, remaining = [], _PLAIN_BYTES_MAX
    if pickles:
        yield pickles


def loads(pieces: Sequence[Buffer]) -> Any:
    """Deserializes a value. Its arrays share memory with the buffers."""
    return pickle.loads(pieces[0], buffers=pieces[1:]) if len(pieces) > 1 else pickle.loads(pieces[0])
