"""A call with its arguments, as it goes from a client to the process that runs it.

The first piece of a call is the head below, the pickled function and the pickled arguments. The other pieces are the
arguments' buffers. Futures among the arguments, however deep, are replaced by the numbers of the task's inputs. A large
function for many calls is left out of them: it is the output of a task of its own, and their last input.
"""

from __future__ import annotations

import hashlib
import itertools
import os
import pickle
import struct
import sys
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, Protocol, TypeAlias

from starling._protocol import function_pickles, serialization, wire
from starling._protocol.wire import Buffer, Received
from starling.errors import VersionMismatch

_HEAD: Final = struct.Struct("<BBBBI")
"""Python's major and minor version, the flags below, whether the function's pickle is compressed, and the length of
that pickle, which is 0 if the function is an input."""
_MAY_BE_KEPT: Final = 1
_AS_DISTRIBUTED: Final = 2
"""The flag of a client that has called `as_distributed`."""
_PYTHON: Final = sys.version_info[:2]
_HEAD_ALONE: Final = _HEAD.pack(*_PYTHON, 0, 0, 0)
_KEPT_MAX: Final = 512
_KEPT_BYTES_MAX: Final = 64 * 1024
_key_numbers: Iterator[int]


def _count_keys_anew() -> None:
    """Each process counts from a random number, which is several times as fast as `uuid.uuid4`."""
    global _key_numbers
    _key_numbers = itertools.count(int.from_bytes(os.urandom(16), "little") >> 1)


_count_keys_anew()
os.register_at_fork(after_in_child=_count_keys_anew)


class Input(Protocol):
    """A client's task whose output a call takes."""

    key: Any
    number: int
    is_named: bool

    @property
    def _session(self) -> object: ...


class StandIn:
    """Whether `distributed` names Starling's client. Tasks follow their client in that."""

    is_used = False
    switch: Callable[[bool], None] | None = None
    """In a slot: changes that, if the real package is there to choose."""


class PickledFunction:
    """A function for calls."""

    __slots__ = ("_digest", "head", "holder", "name")

    def __init__(self, name: str, pickled: bytes, may_be_kept: bool) -> None:
        self.name = name
        flags = may_be_kept * _MAY_BE_KEPT | StandIn.is_used * _AS_DISTRIBUTED
        self.head = _HEAD.pack(*_PYTHON, flags, 0, len(pickled)) + pickled
        """The beginning of the first piece of its calls."""
        self.holder: Input | None = None
        """The task whose output is `head`, if the calls leave that out."""
        self._digest = hashlib.blake2b(pickled, digest_size=16)

    def compress(self) -> None:
        """Makes `head` shorter, if slots need to load it only once. That is worth its time only for many calls."""
        _, _, flags, is_compressed, length = _HEAD.unpack_from(self.head)
        if flags & _MAY_BE_KEPT and not is_compressed:
            compressed = function_pickles.compress(self.head[_HEAD.size :])
            if len(compressed) < length:
                self.head = _HEAD.pack(*_PYTHON, flags, True, len(compressed)) + compressed

    def call(self, arguments: PickledCall) -> PickledCall:
        """Turns what :func:`pickle_arguments` has made into a call of this function."""
        pieces, inputs = arguments
        if self.holder is None:
            pieces[0] = self.head + pieces[0]
        else:
            pieces[0] = _HEAD_ALONE + pieces[0]
            inputs.append(self.holder)
        return arguments

    def key(self, pieces: Iterable[Buffer], inputs: Iterable[Input] = ()) -> str:
        """A key that calls with equal arguments share."""
        digest = self._digest.copy()
        for piece in pieces:
            digest.update(piece)
        for task in inputs:
            # A key that the program has chosen may stand for other values at other times.
            digest.update(repr((task.key, task.number) if task.is_named else task.key).encode())
        return f"{self.name}-{digest.hexdigest()}"

    def keys(self, pickles: Iterable[bytes]) -> list[str]:
        """As :meth:`key` for each of several calls with plain arguments."""
        keys = []
        for pickled in pickles:
            digest = self._digest.copy()
            digest.update(pickled)
            keys.append(f"{self.name}-{digest.hexdigest()}")
        return keys

    def new_keys(self, count: int) -> list[str]:
        """Keys that no other call has."""
        numbers = itertools.islice(_key_numbers, count)
        return [f"{self.name}-{number.to_bytes(16, 'big').hex()}" for number in numbers]


PickledCall: TypeAlias = tuple[list[Buffer], list[Input]]
"""The pieces of a call, and its inputs."""


class Parts:
    """A result of which each of the tasks that take it gets one part."""

    __slots__ = ("parts",)

    def __init__(self, parts: Sequence[Any]) -> None:
        self.parts = parts


def result_pieces(result: Any) -> tuple[list[Buffer], int]:
    """The pieces and the flags of the frame with the result of a task."""
    if type(result) in serialization.PLAIN:
        return [pickle.dumps(result, 5)], 0
    if not isinstance(result, Parts):
        return pickle_result(result), 0
    parts = list(map(pickle_result, result.parts))
    lengths = struct.pack(f"<{len(parts)}I", *map(len, parts))
    return [lengths, *itertools.chain.from_iterable(parts)], wire.PARTS


def pickle_result(result: Any) -> list[Buffer]:
    """The pieces of a task's result, or of a part of it."""
    return serialization.dumps_result(_dense(result))


def _dense(result: Any) -> Any:
    """A copy of an array with gaps between its elements, so that other tasks read it in place."""
    numpy = sys.modules.get("numpy")
    is_array = numpy is not None and type(result) is getattr(numpy, "ndarray", None)
    return result.copy() if is_array and not result.flags.forc else result


class _Loading(threading.local):
    """The inputs of the call that this thread loads."""

    inputs: tuple[list[Received], dict[int, Any]] | None = None
    """The inputs as they came, and by their numbers those that are loaded."""


_loading = _Loading()


def name_of(function: Callable[..., Any]) -> str:
    """The function's name, for keys and messages."""
    while hasattr(function, "func") and not hasattr(function, "__name__"):
        function = function.func
    name = getattr(function, "__name__", None) or type(function).__name__
    return str(name).strip("<>") or "call"


def pickle_function(function: Callable[..., Any]) -> PickledFunction:
    """Pickles a function. One that is not constant is loaded again for each task, so that no task sees what another
    has changed."""
    if not callable(function):
        raise TypeError(f"a {type(function).__qualname__} is not callable: the first argument is the function to call")
    pickled, is_constant = function_pickles.dumps(function)
    return PickledFunction(name_of(function), pickled, is_constant and len(pickled) <= _KEPT_BYTES_MAX)


class FutureList:
    """In the place of a list of futures among a call's arguments. It takes a fraction of their time to send."""

    __slots__ = ("tasks",)

    def __init__(self, tasks: list[Input]) -> None:
        self.tasks = tasks

    def __reduce__(self) -> tuple[Any, ...]:
        assert serialization.pickling.reduce_future is not None
        return serialization.pickling.reduce_future(self)


class _Inputs(dict[Input, int]):
    """The numbers of a call's inputs."""

    __slots__ = ()

    def reduce(self, future: Any) -> tuple[Any, ...]:
        if type(future) is FutureList:
            return _input_list, ([self.setdefault(task, len(self)) for task in future.tasks],)
        return _input, (self.setdefault(future._task, len(self)),)


def pickle_arguments(args: Any, kwargs: Any, first: Iterable[Input] = ()) -> PickledCall:
    """Pickles a call's arguments. The futures among them become its inputs, and those in `first` the first ones."""
    inputs = _Inputs()
    for task in first:
        inputs[task] = len(inputs)
    return serialization.dumps_with_futures((args, kwargs), inputs.reduce), list(inputs)


def pickle_call(function: PickledFunction, args: Any, kwargs: Any, first: Iterable[Input] = ()) -> PickledCall:
    """Pickles a call, with inputs as in :func:`pickle_arguments`."""
    return function.call(pickle_arguments(args, kwargs, first))


def _input(number: int) -> Any:
    """Called by pickles: the task's input with this number."""
    return _input_list((number,))[0]


def _input_list(numbers: Sequence[int]) -> list[Any]:
    """Called by pickles: the task's inputs with these numbers. Each is loaded once."""
    if _loading.inputs is None:
        raise RuntimeError("the pickle of a call can only be loaded by the task that it belongs to")
    inputs, loaded = _loading.inputs
    for number in numbers:
        if number not in loaded:
            # The memory of a value that is copied when it is loaded goes at once.
            value, inputs[number] = inputs[number], b""
            loaded[number] = pickle.loads(value) if isinstance(value, bytes) else serialization.loads(value.pieces())
    return list(map(loaded.__getitem__, numbers))


_kept: dict[bytes, Callable[..., Any]] = {}
"""Functions by the beginnings of their calls."""
_last: tuple[bytes, Callable[..., Any]] | None = None
"""The entry of `_kept` that was used last."""


def forget_functions() -> None:
    """Has later calls load their functions again, since modules have changed."""
    global _last
    _kept.clear()
    _last = None


def _function(head: bytes) -> Callable[..., Any]:
    """Loads the function from the beginning of a call, and keeps it if it may."""
    major, minor, flags, is_compressed, _ = _HEAD.unpack_from(head)
    if (major, minor) != _PYTHON:
        raise VersionMismatch(
            f"the client runs Python {major}.{minor} and the worker {_PYTHON[0]}.{_PYTHON[1]}: "
            "start both with the same version"
        )
    if StandIn.switch is not None and StandIn.is_used != bool(flags & _AS_DISTRIBUTED):
        StandIn.switch(bool(flags & _AS_DISTRIBUTED))
        # So the next call of the other kind comes here, too.
        forget_functions()
    pickled = memoryview(head)[_HEAD.size :]
    function: Callable[..., Any] = pickle.loads(function_pickles.decompress(pickled) if is_compressed else pickled)
    if flags & _MAY_BE_KEPT:
        if len(_kept) >= _KEPT_MAX:
            _kept.clear()
        _kept[head] = function
    return function


def load_call(call: Received, inputs: list[Received]) -> tuple[Callable[..., Any], tuple[Any, Any]]:
    """The function, with its arguments and its keyword arguments. Loads the inputs on first use."""
    global _last
    last = _last
    if last and not inputs and isinstance(call, bytes) and call.startswith(last[0]):
        return last[1], pickle.loads(call[len(last[0]) :])
    # A large call comes as the last input.
    pieces = wire.pieces_of(call) or wire.pieces_of(inputs.pop())
    length = _HEAD.unpack_from(pieces[0])[-1]
    at = _HEAD.size + length
    head = bytes(pieces[0][:at]) if length else serialization.loads(wire.pieces_of(inputs.pop()))
    function = _kept.get(head)
    if function is None:
        function = _function(head)
    else:
        _last = head, function
    pieces[0] = pieces[0][at:]
    outer, _loading.inputs = _loading.inputs, (inputs, {})
    try:
        return function, serialization.loads(pieces)
    finally:
        _loading.inputs = outer
