"""The kinds of calls through which a selection passes. Each tells how to compute only a part of its result."""

from __future__ import annotations

import dataclasses
import itertools
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple, TypeAlias

import numpy as np

from starling._blocks import positions
from starling._blocks.positions import EVERYTHING, Part, Positions
from starling._blocks.rules import parts

Shape: TypeAlias = tuple[int, ...]


class Operand(NamedTuple):
    """An array in a register."""

    register: int
    shape: Shape


class Need(NamedTuple):
    operand: Operand
    part: Part


@dataclasses.dataclass(frozen=True)
class NewCall:
    function: object
    args: Sequence[object]
    """Each is a `Need`, another new call, or a value."""
    kwargs: Mapping[str, object] = dataclasses.field(default_factory=dict)

    def needs(self) -> list[Need]:
        needs = []
        for argument in self.args:
            if type(argument) is Need:
                needs.append(argument)
            elif type(argument) is NewCall:
                needs += argument.needs()
        return needs


class ReadNode(NamedTuple):
    shape: Shape
    source: Any
    block_index: tuple[int | slice, ...]
    options: Sequence[object]
    named_options: Mapping[str, object]

    def narrow(self, part: Part) -> NewCall:
        index = parts.BlockPart(self.block_index, part)
        return NewCall(parts.getter, [self.source, index, *self.options], self.named_options)


class Elementwise(NamedTuple):
    shape: Shape
    function: Callable[..., Any]
    args: Sequence[object]
    """Operands and scalars."""
    kwargs: Mapping[str, object]

    def narrow(self, part: Part) -> NewCall:
        args = [_broadcast_need(value, part) if type(value) is Operand else value for value in self.args]
        return NewCall(self.function, args, self.kwargs)


class Broadcast(NamedTuple):
    shape: Shape
    operand: Operand

    def narrow(self, part: Part) -> NewCall:
        return NewCall(np.broadcast_to, [_broadcast_need(self.operand, part), tuple(map(len, part))])


def _broadcast_need(operand: Operand, part: Part) -> Need:
    aligned = zip(part[len(part) - len(operand.shape) :], operand.shape, strict=True)
    return Need(operand, tuple(range(1) if length == 1 else selected for selected, length in aligned))


class Transposition(NamedTuple):
    shape: Shape
    operand: Operand
    axes: tuple[int, ...]

    def narrow(self, part: Part) -> NewCall:
        needed = tuple(part[self.axes.index(axis)] for axis in range(len(part)))
        return NewCall(np.transpose, [Need(self.operand, needed), self.axes])


class Reshape(NamedTuple):
    """A reshape that only adds and drops axes of length 1."""

    shape: Shape
    operand: Operand

    def narrow(self, part: Part) -> NewCall:
        longer = (selected for selected, length in zip(part, self.shape, strict=True) if length != 1)
        needed = tuple(range(1) if length == 1 else next(longer) for length in self.operand.shape)
        return NewCall(np.reshape, [Need(self.operand, needed), tuple(map(len, part))])


class BlockList(NamedTuple):
    """The call that builds the argument of a concatenation."""

    function: object
    blocks: Sequence[Operand]
    kwargs: Mapping[str, object]


class Concatenation(NamedTuple):
    shape: Shape
    function: object
    block_list: BlockList
    intervals: Sequence[Sequence[range]]
    """The intervals of the blocks along each axis."""

    def narrow(self, part: Part) -> NewCall:
        """Leaves out the blocks that have none of the part."""
        sides = []
        for selected, intervals in zip(part, self.intervals, strict=True):
            sides.append([positions.within(selected, interval) for interval in intervals])
        needs = map(Need, self.block_list.blocks, itertools.product(*sides))
        kept = [need for need in needs if positions.size_of(need.part)]
        grid = [sum(len(side) > 0 for side in axis) for axis in sides]
        return NewCall(self.function, [NewCall(self.block_list.function, kept, self.block_list.kwargs), grid])


class Item(NamedTuple):
    """One of an index."""

    selected: Positions | None
    """`None` for a new axis. It is an array for all and only lists."""
    drops_axis: bool = False

    @property
    def is_list(self) -> bool:
        return isinstance(self.selected, np.ndarray)


class SelectionNode(NamedTuple):
    shape: Shape | None
    """`None` if NumPy pairs a list with others or with integers. No further selection passes through that."""
    function: object
    operand: Operand
    items: Sequence[Item]
    options: Sequence[object]

    def narrow(self, part: Part | None) -> NewCall:
        """Needs the selected positions of each axis, and gives them the order and the axes of the result."""
        needed = []
        index: list[object] = []
        axis = 0
        for selected, drops_axis in self.items:
            if selected is None:
                index.append(None)
            elif drops_axis:
                needed.append(selected)
                index.append(0)
            else:
                ascending, order = positions.sort(selected if part is None else positions.compose(selected, part[axis]))
                needed.append(ascending)
                index.append(order)
            axis += not drops_axis
        need = Need(self.operand, tuple(needed))
        if self.shape is None:
            return NewCall(self.function, [need, tuple(index), *self.options])
        return NewCall(self.function, [need, _with_slices_for_sorted_lists(index)])


def _with_slices_for_sorted_lists(index: Sequence[object]) -> tuple[object, ...]:
    """Among these are all lists that a part has made of slices, which NumPy would pair."""
    simplified: list[object] = []
    for item in index:
        if isinstance(item, np.ndarray) and (np.diff(item) == 1).all():
            simplified.append(EVERYTHING)
        elif isinstance(item, np.ndarray) and (np.diff(item) == -1).all():
            simplified.append(slice(None, None, -1))
        else:
            simplified.append(item)
    return tuple(simplified)


ArrayNode: TypeAlias = ReadNode | Elementwise | Broadcast | Transposition | Reshape | Concatenation | SelectionNode
Node: TypeAlias = ArrayNode | BlockList
