"""Robust pickling of one exception, without its traceback and the exceptions that it is linked to.

Pickle recreates an exception by calling its class with its `args`, which fails if the constructor takes different
arguments. Such exceptions are rebuilt without calling the constructor.
"""

from __future__ import annotations

import contextlib
import dataclasses
import io
import pickle
import reprlib
import sys
import types
from typing import Any, AnyStr, Final, NamedTuple

import cloudpickle

from starling._protocol.reducers import LoadsAs

_REPR_LENGTH_MAX: Final = 2048
_CUT_LENGTH_MIN: Final = 64
_CUTS_NAMED_MAX: Final = 10
_PARTS_MAX: Final = 1000


class PickledException(NamedTuple):
    data: bytes
    """Empty if the exception cannot be pickled within the limit."""
    notes: list[str]
    """The notes that the pickle lacks, and one that says what was cut."""


def dumps(error: BaseException, max_bytes: int) -> PickledException:
    """Pickles an exception into at most `max_bytes`. It cuts the largest arguments and attributes as far as needed."""
    # The user's class may raise anything when it is pickled, loaded or printed. Its parts may still be sent.
    with contextlib.suppress(Exception):
        data = _dumps_within(error, max_bytes)
        loaded = pickle.loads(data)
        has_constructor = isinstance(type(error).__init__, types.FunctionType)
        if isinstance(loaded, BaseException) and (not has_constructor or str(loaded) == str(error)):
            # A class's own `__reduce__` may leave out the notes.
            return PickledException(data, [note for note in notes_of(error) if note not in notes_of(loaded)])
    # Nothing may replace the user's exception. Without a pickle, the client still gets its text.
    with contextlib.suppress(Exception):
        return _dumps_by_parts(error, max_bytes)
    return PickledException(b"", [])


def cut_middle(text: AnyStr, length: int) -> AnyStr:
    """Keeps this much of a string or of bytes, half from each end, with a mark between them."""
    if len(text) <= length:
        return text
    head, tail = text[: length // 2], text[len(text) - length // 2 :]
    count = len(text) - len(head) - len(tail)
    if isinstance(text, bytes):
        return head + f" [... {count:,} bytes cut ...] ".encode() + tail
    return f"{head} [... {count:,} characters cut ...] {tail}"


def add_note(error: BaseException, note: str) -> None:
    """Like the method of Python 3.11, also for frozen classes."""
    object.__setattr__(error, "__notes__", [*notes_of(error), note])


def notes_of(error: BaseException) -> list[str]:
    """The notes that are strings."""
    notes = vars(error).get("__notes__")
    return [note for note in notes if isinstance(note, str)] if isinstance(notes, (list, tuple)) else []


class _TooLarge(Exception):
    pass


class _BoundedBuffer(io.BytesIO):
    """Stops a pickler early, since an exception may refer to gigabytes."""

    def __init__(self, max_bytes: int) -> None:
        super().__init__()
        self._max_bytes = max_bytes

    def write(self, data: Any) -> int:
        if self.tell() + memoryview(data).nbytes > self._max_bytes:
            raise _TooLarge
        # The buffer of an array may be in Fortran's order.
        return super().write(data.raw() if isinstance(data, pickle.PickleBuffer) else data)


class _Pickler(cloudpickle.Pickler):  # type: ignore[misc]
    """Names an exception class that only pretends to be built in, as those of `pytest.fail` and `pytest.skip` do.
    cloudpickle would send a copy of the class, which no `except` clause of the client catches."""

    def reducer_override(self, value: Any) -> Any:
        if isinstance(value, type) and issubclass(value, BaseException) and value.__module__ == "builtins":
            name = value.__name__
            # Such a class is usually defined beside its base class.
            for module in (base.__module__ for base in value.__mro__ if base.__module__ != "builtins"):
                if getattr(sys.modules.get(module), name, None) is value:
                    import pkgutil

                    return pkgutil.resolve_name, (f"{module}:{name}",)
        return super().reducer_override(value)


def _dumps_within(value: object, max_bytes: int) -> bytes:
    buffer = _BoundedBuffer(max_bytes)
    _Pickler(buffer, protocol=5).dump(value)
    return buffer.getvalue()


@dataclasses.dataclass
class _Part:
    """An argument or an attribute."""

    label: str
    value: Any
    nbytes: int | None
    """The size of its pickle, or any size above the exception's limit. `None` if it cannot be pickled and loaded."""

    @classmethod
    def measure(cls, label: str, value: Any, max_bytes: int) -> _Part:
        try:
            data = _dumps_within(value, max_bytes)
            pickle.loads(data)
        except _TooLarge:
            return cls(label, value, max_bytes + 1)
        except Exception:
            return cls(label, value, None)
        return cls(label, value, len(data))

    def fits(self, max_bytes: int) -> bool:
        return self.nbytes is not None and self.nbytes <= max_bytes

    def within(self, max_bytes: int) -> Any:
        """The value, or a substitute of about this size. A named tuple, such as the request in an error of aiohttp,
        keeps its fields."""
        value = self.value
        if self.fits(max_bytes):
            return value
        if isinstance(value, (str, bytes)):
            # A slice has the built-in class, which a subclass that cannot be pickled needs.
            text: Any = value[:]
            return cut_middle(text, max_bytes // 2)
        if self._has_items():
            items = [_Part.measure("", item, max_bytes).within(max_bytes // 2) for item in value]
            return items if isinstance(value, list) else tuple.__new__(type(value), items)
        return cut_middle(_describe(value), min(max_bytes // 2, _REPR_LENGTH_MAX))

    def describe_cut(self) -> str:
        problem = "cannot be pickled" if self.nbytes is None else "is too large"
        if isinstance(self.value, (str, bytes)):
            return f"{self.label} {problem}, and keeps both ends"
        if self._has_items():
            return f"{self.label} {problem}, and has cut items"
        return f"{self.label} {problem}, and is replaced by its repr"

    def _has_items(self) -> bool:
        if isinstance(self.value, list):
            return self.label == "the attribute __notes__"
        return isinstance(self.value, tuple) and hasattr(self.value, "_fields")


def _describe(value: object) -> str:
    """The `repr`, abbreviated for large containers. It does not raise."""
    abbreviating = reprlib.Repr()
    abbreviating.maxstring = abbreviating.maxother = _REPR_LENGTH_MAX
    return abbreviating.repr(value)


def _dumps_by_parts(error: BaseException, max_bytes: int) -> PickledException:
    """The pickle calls no constructor. Halves the limit of each argument and attribute until all of them fit."""
    _, args, *state = _builtin_base(type(error)).__reduce__(error)
    named = state[0] if state else {}
    if len(args) + len(named) > _PARTS_MAX:
        return PickledException(b"", [])
    arguments = [_Part.measure(f"args[{index}]", value, max_bytes) for index, value in enumerate(args)]
    attributes = {name: _Part.measure(f"the attribute {name}", value, max_bytes) for name, value in named.items()}
    part_bytes = max_bytes
    while True:
        cut_arguments = tuple(part.within(part_bytes) for part in arguments)
        cut_attributes = {name: part.within(part_bytes) for name, part in attributes.items()}
        try:
            data = _dumps_within(LoadsAs(_assemble, type(error), cut_arguments, cut_attributes), max_bytes)
            break
        except _TooLarge:
            part_bytes //= 2
            if part_bytes < _CUT_LENGTH_MIN:
                raise
    # Its `__str__` may need the members of an attribute that is now a string.
    if not _can_print(pickle.loads(data)) and _can_print(error):
        return PickledException(b"", [])
    cuts = [part.describe_cut() for part in [*arguments, *attributes.values()] if not part.fits(part_bytes)]
    if len(cuts) > _CUTS_NAMED_MAX:
        cuts[_CUTS_NAMED_MAX:] = [f"and {len(cuts) - _CUTS_NAMED_MAX} more"]
    return PickledException(data, [f"Starling has cut this exception: {'; '.join(cuts)}."] if cuts else [])


def _can_print(error: BaseException) -> bool:
    try:
        str(error)
    except Exception:
        return False
    return True


def _builtin_base(kind: type[BaseException]) -> Any:
    return next(base for base in kind.__mro__ if base.__module__ == "builtins" and issubclass(base, BaseException))


def _assemble(kind: type[BaseException], args: tuple[Any, ...], attributes: dict[str, Any]) -> BaseException:
    """Referenced by pickles: creates an exception without calling its class's constructor."""
    error: BaseException = _builtin_base(kind).__new__(kind, *args)
    _builtin_base(kind).__init__(error, *args)
    for name, value in attributes.items():
        # The class may be frozen.
        object.__setattr__(error, name, value)
    return error
