"""The serialized form of a function call, as sent from a client to a worker process.

A call is a list of buffers ("pieces"). The first holds the header below, the pickled function and the pickled
arguments, and the rest are out-of-band buffers. Futures at any depth in the arguments are replaced by indices into the
task's inputs. A large function shared by many calls is omitted: it is the output of a separate task, and the last input
of each call.
"""

from __future__ import annotations

import functools
import hashlib
import itertools
import os
import pickle
import struct
import sys
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, Protocol, TypeAlias

from starling._protocol import bundle_format, fingerprints, function_pickles, serialization, wire
from starling._protocol.wire import Buffer, Received, Value
from starling.errors import VersionMismatch

_HEAD: Final = struct.Struct("<BBBBI")
"""Python's major and minor version, the flags below, whether the function's pickle is compressed, and the length of
that pickle, which is 0 if the function is an input."""
_CACHEABLE: Final = 1
_AS_DISTRIBUTED: Final = 2
"""The flag of a client that has called `as_distributed`."""
HAS_SAVE_REQUEST: Final = 8
"""The flag of a call that is recorded in a journal. See `_resume/journal/save_requests.py`."""
SAVE_REQUEST_FLAGS: Final = HAS_SAVE_REQUEST | 4
"""The save requests of protocol 11 have the flag 4, and are ignored."""
GUARDED: Final = 16
"""The flag of :data:`GUARD`. `call_bundles.py` has the higher flags."""
_PYTHON: Final = sys.version_info[:2]
_HEAD_WITHOUT_FUNCTION: Final = _HEAD.pack(*_PYTHON, 0, 0, 0)
_EXEC: Final = b"cbuiltins\nexec\n."
_REFUSAL: Final = b"raise RuntimeError('this worker cannot build the environment of a client: upgrade its Starling')"
GUARD: Final = _HEAD.pack(*_PYTHON, GUARDED, 0, len(_EXEC)) + _EXEC + b"((V%b\nt}t." % _REFUSAL
"""A call that raises an error, and that precedes one which needs the client's environment. A worker that knows
environments skips it. Its length is part of the protocol."""
_CACHE_ENTRIES_MAX: Final = 512
_CACHEABLE_BYTES_MAX: Final = 64 * 1024
_key_numbers: Iterator[int]


def _seed_key_counter() -> None:
    """Seeds this process's key counter randomly. Counting is several times faster than `uuid.uuid4`."""
    global _key_numbers
    _key_numbers = itertools.count(int.from_bytes(os.urandom(16), "little") >> 1)


_seed_key_counter()
os.register_at_fork(after_in_child=_seed_key_counter)


class Input(Protocol):
    """A task whose output is an input of a call."""

    key: Any
    number: int
    serial: int
    is_named: bool
    code: Any

    @property
    def _session(self) -> object: ...


class StandIn:
    """Whether the `distributed` shim is active. Tasks inherit this from their client."""

    is_used = False
    switch: Callable[[bool], None] | None = None
    """In a slot: switches between the shim and the real package, if that is installed."""


class PickledFunction:
    """A pickled function, from which calls and their keys are built."""

    __slots__ = ("_digest", "head", "holder", "name", "original")

    def __init__(self, name: str, pickled: bytes, is_cacheable: bool, original: object = None) -> None:
        self.name = name
        self.original = original
        """The function itself, for messages."""
        flags = is_cacheable * _CACHEABLE | StandIn.is_used * _AS_DISTRIBUTED
        self.head = _HEAD.pack(*_PYTHON, flags, 0, len(pickled)) + pickled
        """The header and the pickled function: the prefix of the first buffer of each call."""
        self.holder: Input | None = None
        """The task whose output is `head`, if calls omit it."""
        self._digest = hashlib.blake2b(pickled, digest_size=16)

    @property
    def is_cacheable(self) -> bool:
        """True if a process unpickles the function only once, however it is sent."""
        return bool(_HEAD.unpack_from(self.head)[2] & _CACHEABLE)

    def compress(self) -> None:
        """Compresses `head`, if workers can cache the function. This pays off only for many calls."""
        _, _, flags, is_compressed, length = _HEAD.unpack_from(self.head)
        if flags & _CACHEABLE and not is_compressed:
            compressed = function_pickles.compress(self.head[_HEAD.size :])
            if len(compressed) < length:
                self.head = _HEAD.pack(*_PYTHON, flags, True, len(compressed)) + compressed

    def vary_keys(self, salt: bytes) -> None:
        """Makes the keys differ from those with another salt."""
        self._digest.update(salt)

    def call(self, arguments: PickledCall) -> PickledCall:
        """Combines the output of :func:`pickle_arguments` with this function into a call."""
        pieces, inputs = arguments
        if self.holder is None:
            pieces[0] = self.head + pieces[0]
        else:
            pieces[0] = _HEAD_WITHOUT_FUNCTION + pieces[0]
            inputs.append(self.holder)
        return arguments

    def key(self, pieces: Iterable[Buffer], inputs: Iterable[Input] = ()) -> str:
        """A deterministic key, shared by calls with equal arguments."""
        digest = self._digest.copy()
        for piece in pieces:
            digest.update(piece)
        for task in inputs:
            # A user-chosen key may refer to different values over time.
            digest.update(repr((task.key, task.serial) if task.is_named else task.key).encode())
        return f"{self.name}-{digest.hexdigest()}"

    def keys(self, pickles: Iterable[bytes]) -> list[str]:
        """Like :meth:`key` for each of several calls with plain arguments."""
        keys = []
        for pickled in pickles:
            digest = self._digest.copy()
            digest.update(pickled)
            keys.append(f"{self.name}-{digest.hexdigest()}")
        return keys

    def new_keys(self, count: int) -> list[str]:
        """Generates unique keys."""
        numbers = itertools.islice(_key_numbers, count)
        return [f"{self.name}-{number.to_bytes(16, 'big').hex()}" for number in numbers]


PickledCall: TypeAlias = tuple[list[Buffer], list[Input]]
"""The buffers of a serialized call, and its input tasks."""


def with_save_request(piece: Buffer, request: bytes) -> bytes:
    """Appends a save request to the first buffer of a call. Its first byte has the flags that announce it."""
    return b"".join((piece[:2], bytes((piece[2] | request[0],)), piece[3:], request))


class Parts:
    """A result split into parts, of which each dependent task receives only one."""

    __slots__ = ("fingerprint", "parts")

    def __init__(self, parts: Sequence[Any]) -> None:
        self.parts = parts
        self.fingerprint = fingerprints.of_parts(parts)


def result_pieces(result: Any) -> tuple[list[Buffer], int]:
    """Serializes a task's result. Returns the buffers and the frame flags."""
    if type(result) in serialization.PLAIN:
        return [pickle.dumps(result, 5)], 0
    if not isinstance(result, Parts):
        return pickle_result(result), 0
    parts = list(map(pickle_result, result.parts))
    lengths = struct.pack(f"<{len(parts)}I", *map(len, parts))
    return [lengths, *itertools.chain.from_iterable(parts), struct.pack("<Q", result.fingerprint)], wire.PARTS


def pickle_result(result: Any) -> list[Buffer]:
    """Serializes a task's result, or one part of it."""
    return serialization.dumps_result(_make_contiguous(result))


def _make_contiguous(result: Any) -> Any:
    """Makes a non-contiguous array contiguous, so that other tasks can read it without a copy."""
    numpy = sys.modules.get("numpy")
    is_array = numpy is not None and type(result) is getattr(numpy, "ndarray", None)
    return result.copy() if is_array and not result.flags.forc else result


InputLoader: TypeAlias = Callable[[Value, Callable[[Sequence[Buffer]], Any]], Any]
"""Returns what the function returns for the buffers of an input."""


def _load_uncached(value: Value, loads: Callable[[Sequence[Buffer]], Any]) -> Any:
    return loads(value.pieces())


class _Loading(threading.local):
    """The inputs of the call that this thread loads."""

    inputs: tuple[list[Received], dict[int, Any], InputLoader] | None = None
    """The serialized inputs, a cache of the deserialized ones by index, and their loader."""


_loading = _Loading()


def name_of(function: Callable[..., Any]) -> str:
    """The function's name, for keys and messages."""
    while hasattr(function, "func") and not hasattr(function, "__name__"):
        function = function.func
    name = getattr(function, "__name__", None) or type(function).__name__
    return str(name).strip("<>") or "call"


def pickle_function(function: Callable[..., Any]) -> PickledFunction:
    """Pickles a function. A function with mutable state is unpickled again for each task, so that tasks do not see each
    other's changes."""
    if not callable(function):
        raise TypeError(f"a {type(function).__qualname__} is not callable: the first argument is the function to call")
    pickled, is_constant = function_pickles.dumps(function)
    return PickledFunction(name_of(function), pickled, is_constant and len(pickled) <= _CACHEABLE_BYTES_MAX, function)


class FutureList:
    """A compact replacement for a list of futures in a call's arguments, which is much faster to pickle."""

    __slots__ = ("tasks",)

    def __init__(self, tasks: list[Input]) -> None:
        self.tasks = tasks

    def __reduce__(self) -> tuple[Any, ...]:
        assert serialization.pickling.reduce_future is not None
        return serialization.pickling.reduce_future(self)


class _Inputs(dict[Input, int]):
    """Assigns an index to each input of a call."""

    __slots__ = ()

    def reduce(self, future: Any) -> tuple[Any, ...]:
        if type(future) is FutureList:
            return _input_list, ([self.setdefault(task, len(self)) for task in future.tasks],)
        return _input, (self.setdefault(future._task, len(self)),)


def pickle_arguments(args: Any, kwargs: Any, first: Iterable[Input] = (), function: object = None) -> PickledCall:
    """Pickles a call's arguments. The futures among them become its inputs, after the tasks in `first`. An error names
    the `function` and its argument, or those of a task of Dask among the arguments."""
    inputs = _Inputs()
    for task in first:
        inputs[task] = len(inputs)
    try:
        return serialization.dumps_with_futures((args, kwargs), inputs.reduce), list(inputs)
    except TypeError as error:
        from starling._protocol import unpicklable

        call = args if function is None else unpicklable.CallAsTask(function, args, kwargs or {})
        dumps = functools.partial(serialization.dumps_with_futures, reduce_future=inputs.reduce)
        if error.__cause__ and (message := unpicklable.explain(call, error.__cause__, dumps, name_of)):
            error.args = (message,)
        raise


def pickle_call(function: PickledFunction, args: Any, kwargs: Any, first: Iterable[Input] = ()) -> PickledCall:
    """Pickles a call, with inputs as in :func:`pickle_arguments`."""
    return function.call(pickle_arguments(args, kwargs, first, function.original))


class InputSet:
    """One part of each member of an input set, which a task receives as a list. `task` stands for the set."""

    __slots__ = ("size", "task")

    def __init__(self, task: Any, size: int) -> None:
        self.task, self.size = task, size

    def __reduce__(self) -> tuple[Any, ...]:
        assert serialization.pickling.reduce_future is not None
        return serialization.pickling.reduce_future(self)


def pickle_shuffle_read(
    function: PickledFunction, args: Any, first: Iterable[Input], sets: Iterable[InputSet]
) -> PickledCall:
    """Pickles a call whose inputs begin with `first` and these sets. The worker replaces each set by its members."""
    numbers = {task: number for number, task in enumerate(first)}
    members: dict[InputSet, range] = {}
    extra_inputs = 0
    for each in sets:
        start = numbers[each.task] = len(numbers) + extra_inputs
        members[each] = range(start, start + each.size)
        extra_inputs += each.size - 1

    def number_of(task: Input) -> int:
        return numbers.setdefault(task, len(numbers) + extra_inputs)

    def reduce(future: Any) -> tuple[Any, ...]:
        if type(future) is InputSet:
            return _input_list, (members[future],)
        if type(future) is FutureList:
            return _input_list, (list(map(number_of, future.tasks)),)
        return _input, (number_of(future._task),)

    pieces = serialization.dumps_with_futures((args, {}), reduce)
    return function.call((pieces, list(numbers)))


def _input(number: int) -> Any:
    """Referenced by pickles: returns the task's input with this index."""
    return _input_list((number,))[0]


def _input_list(numbers: Sequence[int]) -> list[Any]:
    """Referenced by pickles: returns the task's inputs with these indices. Each is deserialized once."""
    if _loading.inputs is None:
        raise RuntimeError("the pickle of a call can only be loaded by the task that it belongs to")
    inputs, loaded, load_input = _loading.inputs
    for number in numbers:
        if number not in loaded:
            # Drop the serialized form, so that its memory is freed as soon as it has been copied.
            value, inputs[number] = inputs[number], b""
            loaded[number] = pickle.loads(value) if isinstance(value, bytes) else load_input(value, serialization.loads)
    return list(map(loaded.__getitem__, numbers))


_function_cache: dict[bytes, Callable[..., Any]] = {}
"""Unpickled functions, keyed by the `head` of their calls and the hash of their bundle, if any."""
_last_function: tuple[bytes, Callable[..., Any]] | None = None
"""The most recently used cache entry."""
after_forgetting: Final[list[Callable[[], None]]] = []
"""The callbacks that clear other caches of unpickled objects."""


def forget_functions() -> None:
    """Clears the function cache, after modules have changed."""
    global _last_function
    _function_cache.clear()
    _last_function = None
    for clear in after_forgetting:
        clear()


def _load_function(head: bytes, cache_key: bytes) -> Callable[..., Any]:
    """Unpickles the function in a call's `head`, and caches it if allowed."""
    major, minor, flags, is_compressed, _ = _HEAD.unpack_from(head)
    if (major, minor) != _PYTHON:
        raise VersionMismatch(
            f"the client runs Python {major}.{minor} and the worker {_PYTHON[0]}.{_PYTHON[1]}: "
            "start both with the same version"
        )
    if StandIn.switch is not None and StandIn.is_used != bool(flags & _AS_DISTRIBUTED):
        StandIn.switch(bool(flags & _AS_DISTRIBUTED))
        # Otherwise the next call that needs the other package would hit the cache, and skip the switch.
        forget_functions()
    pickled = memoryview(head)[_HEAD.size :]
    function: Callable[..., Any] = pickle.loads(function_pickles.decompress(pickled) if is_compressed else pickled)
    if flags & _CACHEABLE:
        if len(_function_cache) >= _CACHE_ENTRIES_MAX:
            _function_cache.clear()
        _function_cache[cache_key] = function
    return function


def _function_of(head: bytes) -> Callable[..., Any]:
    global _last_function
    bundle = bundle_format.running.get()
    cache_key = head if bundle is None else head + bundle.digest
    function = _function_cache.get(cache_key)
    if function is None:
        function = _load_function(head, cache_key)
    elif bundle is None:
        _last_function = head, function
    return function


def _load_shared_function(pieces: Sequence[Buffer]) -> Callable[..., Any]:
    return _function_of(pickle.loads(pieces[0]))


def load_call(
    call: Received, inputs: list[Received], load_input: InputLoader = _load_uncached
) -> tuple[Callable[..., Any], tuple[Any, Any]]:
    """Deserializes a call into `(function, (args, kwargs))`. Inputs are deserialized on first use."""
    last = _last_function
    if last and not inputs and isinstance(call, bytes) and call.startswith(last[0]):
        return last[1], pickle.loads(call[len(last[0]) :])
    # A large call comes as the last input.
    pieces = wire.pieces_of(call) or wire.pieces_of(inputs.pop())
    _, _, flags, _, length = _HEAD.unpack_from(pieces[0])
    if flags & GUARDED:
        pieces[0] = pieces[0][len(GUARD) :]
        length = _HEAD.unpack_from(pieces[0])[-1]
    at = _HEAD.size + length
    if length:
        function = _function_of(bytes(pieces[0][:at]))
    elif isinstance(holder := inputs.pop(), bytes):
        function = _load_shared_function([holder])
    else:
        function = load_input(holder, _load_shared_function)
    pieces[0] = pieces[0][at:]
    outer, _loading.inputs = _loading.inputs, (inputs, {}, load_input)
    try:
        return function, serialization.loads(pieces)
    finally:
        _loading.inputs = outer
