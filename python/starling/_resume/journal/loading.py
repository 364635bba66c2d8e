"""Reads saved values, in the tasks that take the place of finished ones."""

from __future__ import annotations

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
"""Occurs in a pickle that contains the code of a class."""
LOAD_FAILURE: Final = "a saved result can no longer be read"


def find_intact(location: str, extents: Sequence[Extent]) -> list[bool]:
    """A task: says for each value whether it can be read."""
    return [_read(location, extent) is not None for extent in extents]


def load(location: str, extent: Extent, classes: Mapping[str, type], modules: object = None) -> Any:
    """A task: returns a value. `modules` only makes the client send them."""
    if (pieces := _read(location, extent)) is None:
        raise ResumeError(f"{LOAD_FAILURE} from {location}/{extent.file}: run the program again to compute it")
    return unpickle(pieces, classes)


def _read(location: str, extent: Extent) -> list[bytearray] | None:
    try:
        pieces = open_folder(location).read_pieces(extent.file, extent.offset, extent.lengths)
    except OSError:
        return None
    return pieces if records.checksum_of(pieces) == extent.checksum else None


def unpickle(pieces: Sequence[Buffer], classes: Mapping[str, type]) -> Any:
    """Loads a value whose objects become instances of this run's `classes`, instead of copies of an earlier run's."""
    if not classes:
        return pickle.loads(pieces[0], buffers=pieces[1:])
    return _Unpickler(pieces, classes).load()


class _Unpickler(pickle.Unpickler):
    def __init__(self, pieces: Sequence[Buffer], classes: Mapping[str, type]) -> None:
        super().__init__(io.BytesIO(pieces[0]), buffers=pieces[1:])
        self._classes = classes

    def find_class(self, module: str, name: str) -> Any:
        found: Callable[..., Any] = super().find_class(module, name)
        classes = self._classes
        if module.startswith("cloudpickle") and name in ("_make_skeleton_class", "_make_skeleton_enum"):
            return lambda *args: classes[args[1]] if args[1] in classes else found(*args)
        if module.startswith("cloudpickle") and name == "_class_setstate":
            return lambda cls, state: cls if classes.get(cls.__name__) is cls else found(cls, state)
        return found
