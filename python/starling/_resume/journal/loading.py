"""Reads saved values, in the tasks that take the place of finished ones."""

from __future__ import annotations

import functools
import io
import pickle
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from starling._protocol.wire import Buffer
from starling._resume.journal import records
from starling._resume.journal.folder import open_folder
from starling._resume.journal.records import Extent
from starling.errors import ResumeError

CLASS_BY_VALUE: Final = b"_make_skeleton_"
"""The bytes that occur in each pickle in which cloudpickle has stored the code of a class."""
LOAD_FAILURE: Final = "a saved result can no longer be read"
"""`FailureKind.SAVED_RESULT_LOST` recognizes the error by these words."""


def find_intact(location: str, extents: Sequence[Extent]) -> list[bool]:
    """Runs on a worker. Returns for each value whether it can be read, and has the correct checksum."""
    return [_read_pieces(location, extent) is not None for extent in extents]


def load(location: str, extent: Extent, classes: Mapping[str, type], modules: object = None) -> Any:
    """Runs as a task, and returns a saved value.

    `modules` is unused. Having the user's modules among the arguments makes the client send them to the worker.
    """
    pieces = _read_pieces(location, extent)
    if pieces is None:
        raise ResumeError(f"{LOAD_FAILURE} from {location}/{extent.file}: run the program again to compute it")
    return unpickle(pieces, classes)


def _read_pieces(location: str, extent: Extent) -> list[bytearray] | None:
    """Returns `None` if the value is unreadable or damaged."""
    try:
        pieces = open_folder(location).read_pieces(extent.file, extent.offset, extent.lengths)
    except OSError:
        return None
    return pieces if records.checksum_of(pieces) == extent.checksum else None


def unpickle(pieces: Sequence[Buffer], classes: Mapping[str, type]) -> Any:
    """Loads a value whose objects become instances of this run's `classes`, instead of copies of an earlier run's."""
    if not classes:
        return pickle.loads(pieces[0], buffers=pieces[1:])
    return _ClassReusingUnpickler(pieces, classes).load()


class _ClassReusingUnpickler(pickle.Unpickler):
    """Intercepts the two steps in which cloudpickle rebuilds a class: creating it empty, and setting its members."""

    def __init__(self, pieces: Sequence[Buffer], classes: Mapping[str, type]) -> None:
        super().__init__(io.BytesIO(pieces[0]), buffers=pieces[1:])
        self._classes = classes

    def find_class(self, module: str, name: str) -> Any:
        found = super().find_class(module, name)
        if module.startswith("cloudpickle"):
            if name in ("_make_skeleton_class", "_make_skeleton_enum"):
                return functools.partial(_reuse_or_create_class, self._classes, found)
            if name == "_class_setstate":
                return functools.partial(_set_members_unless_reused, self._classes, found)
        return found


def _reuse_or_create_class(classes: Mapping[str, type], create: Callable[..., type], *args: Any) -> type:
    name = args[1]
    if name in classes:
        return classes[name]
    return create(*args)


def _set_members_unless_reused(
    classes: Mapping[str, type], set_members: Callable[[type, Any], Any], cls: type, state: Any
) -> Any:
    if classes.get(cls.__name__) is cls:
        return cls
    return set_members(cls, state)
