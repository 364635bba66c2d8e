"""A plan: the steps that copy one value, and the functions of which they consist."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import types
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple, TypeAlias

from starling._core.garbage_collection import paused_gc
from starling._protocol.wire import Buffer
from starling._worker.cloning.indexes import SharedHashTable

FUNCTION_ATTRIBUTES: Final = (
    *("__name__", "__qualname__", "__module__", "__doc__"),
    *("__defaults__", "__kwdefaults__", "__annotations__", "__dict__"),
)

Step: TypeAlias = Callable[[list[Any], Sequence[Buffer]], None]
"""Takes the copies of the objects, by their numbers, and the buffers of the task's input."""
Setter: TypeAlias = Callable[[Any, Any, Any], object]
Link: TypeAlias = tuple[Setter, int, Any, int]
"""Makes the copy of one object refer, under a key, to the copy of another."""


@dataclasses.dataclass
class ClonePlan:
    """Holds the original, which must never reach a task."""

    objects: list[Any] = dataclasses.field(default_factory=list)
    """The mutable objects of the value, and what contains them. The first is a list that holds only the value."""
    copiers: list[Callable[[Any], Any]] = dataclasses.field(default_factory=list)
    """For each object, what makes its shallow copy, or `None` in place of one that a step builds."""
    steps: list[Step] = dataclasses.field(default_factory=list)
    class_steps: list[Step] = dataclasses.field(default_factory=list)
    """The steps that reset the attributes of the classes that were pickled with their code."""
    pieces: set[int] = dataclasses.field(default_factory=set)
    """The numbers of the buffers that the steps use."""
    hash_tables: list[SharedHashTable] = dataclasses.field(default_factory=list)
    nbytes: int = 0
    """An estimate of the private memory of the original."""

    def clone(self, pieces: Sequence[Buffer]) -> Any:
        """A copy of the value. Its arrays share memory with the buffers."""
        return self.finish(self.build(pieces))

    def build(self, pieces: Sequence[Buffer]) -> list[Any]:
        """The first half of :meth:`clone`, which changes nothing in the process."""
        with paused_gc():
            clones = [copy(each) for copy, each in zip(self.copiers, self.objects, strict=True)]
            for step in self.steps:
                step(clones, pieces)
        return clones

    def finish(self, clones: list[Any]) -> Any:
        for step in self.class_steps:
            step(clones, ())
        return clones[0].pop()


class Items(NamedTuple):
    """A sequence of which some items are replaced by their copies."""

    shared: list[Any]
    """The items, with `None` in place of those that are copied."""
    numbers: list[tuple[int, int]]
    """The position and the number of each item that is copied."""

    def resolve(self, clones: list[Any]) -> list[Any]:
        items = self.shared.copy()
        for position, number in self.numbers:
            items[position] = clones[number]
        return items


def link_step(links: list[Link]) -> Step:
    def step(clones: list[Any], _: Sequence[Buffer]) -> None:
        for setter, parent, key, child in links:
            setter(clones[parent], key, clones[child])

    return step


def build_step(number: int, build: Callable[[list[Any]], Any], items: Items) -> Step:
    def step(clones: list[Any], _: Sequence[Buffer]) -> None:
        clones[number] = build(items.resolve(clones))

    return step


def update_step(number: int, update: Callable[[Any, list[Any]], object], items: Items) -> Step:
    def step(clones: list[Any], _: Sequence[Buffer]) -> None:
        update(clones[number], items.resolve(clones))

    return step


def fill_step(number: int, keys: Items, values: Items) -> Step:
    def step(clones: list[Any], _: Sequence[Buffer]) -> None:
        for key, value in zip(keys.resolve(clones), values.resolve(clones), strict=True):
            clones[number][key] = value

    return step


def buffer_step(number: int, build: Callable[[Buffer], Any], piece: int) -> Step:
    def step(clones: list[Any], pieces: Sequence[Buffer]) -> None:
        clones[number] = build(pieces[piece])

    return step


def copy_instance(slots: list[Any], original: Any) -> Any:
    clone = object.__new__(type(original))
    for slot in slots:
        with contextlib.suppress(AttributeError):
            slot.__set__(clone, slot.__get__(original))
    return clone


def copy_cell(cell: types.CellType) -> types.CellType:
    try:
        return types.CellType(cell.cell_contents)
    except ValueError:
        return types.CellType()


def build_function(parts: list[Any]) -> types.FunctionType:
    code, variables, closure, *attributes = parts
    function = types.FunctionType(code, variables, None, None, closure)
    for name, value in zip(FUNCTION_ATTRIBUTES, attributes, strict=True):
        setattr(function, name, value)
    return function


def build_partial(parts: list[Any]) -> Any:
    function: Any = functools.partial(print)
    # Unlike the constructor, this keeps the dicts themselves.
    function.__setstate__(tuple(parts))
    return function


def build_reduced(parts: list[Any]) -> Any:
    """Builds an object from the result of a reducer."""
    make, args, state = parts
    value = make(*args)
    if state is None:
        return value
    if hasattr(value, "__setstate__"):
        value.__setstate__(state)
    else:
        vars(value).update(state)
    return value
