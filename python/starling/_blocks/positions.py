"""A part of an array is the outer product of some positions along each of its axes."""

from __future__ import annotations

import bisect
import math
from collections.abc import Sequence
from typing import Any, Final, NamedTuple, TypeAlias

import numpy as np
from numpy.typing import NDArray

Positions: TypeAlias = "range | NDArray[np.intp]"
"""None is negative. Those of a part ascend, and are distinct."""
Part: TypeAlias = "tuple[Positions, ...]"
AxisIndex: TypeAlias = "slice | NDArray[np.intp]"

EVERYTHING: Final = slice(None)


class Sorted(NamedTuple):
    ascending: Positions
    order: AxisIndex
    """Gives the original positions from the ascending ones."""


def whole(shape: Sequence[int]) -> Part:
    return tuple(map(range, shape))


def size_of(part: Part) -> int:
    return math.prod(map(len, part))


def is_integer(item: object) -> bool:
    return type(item) is int or isinstance(item, np.integer)


def selected_by(item: Any, length: int) -> Positions | None:
    """For an integer, a slice or a list of integers. `None` for anything else, or if it is invalid or empty."""
    try:
        if type(item) is slice:
            return range(length)[item] or None
        if is_integer(item):
            position = range(length)[item]
            return range(position, position + 1)
        points = np.asarray(item) if type(item) is list else item
    except (IndexError, TypeError, ValueError):
        return None
    if type(points) is not np.ndarray or points.ndim != 1 or points.dtype.kind not in "iu" or not points.size:
        return None
    if int(points.min()) < -length or int(points.max()) >= length:
        return None
    return points.astype(np.intp) % length


def as_index(positions: Positions, origin: int = 0) -> AxisIndex:
    """Selects ascending positions from an array that begins at `origin`."""
    if isinstance(positions, range):
        return slice(positions.start - origin, positions[-1] + 1 - origin, positions.step)
    return positions - origin


def compose(outer: Positions, inner: Positions) -> Positions:
    """Returns the positions of `outer` at the ascending indices `inner`."""
    if isinstance(inner, range):
        return outer[inner.start : inner.stop : inner.step]
    if isinstance(outer, range):
        return outer.start + outer.step * inner
    return outer[inner]


def sort(positions: Positions) -> Sorted:
    if not isinstance(positions, range):
        # For a few points, this is faster than `numpy.unique`.
        ascending = np.sort(positions)
        distinct = np.concatenate((ascending[:1], ascending[1:][ascending[1:] != ascending[:-1]]))
        return Sorted(_as_range_if_dense(distinct), distinct.searchsorted(positions))
    if positions.step > 0:
        return Sorted(positions, EVERYTHING)
    return Sorted(positions[::-1], slice(None, None, -1))


def union(first: Positions, second: Positions) -> Positions:
    if isinstance(first, range) and isinstance(second, range):
        if first == second:
            return first
        if first.step == second.step == 1 and max(first.start, second.start) <= min(first.stop, second.stop):
            return range(min(first.start, second.start), max(first.stop, second.stop))
    return _as_range_if_dense(np.union1d(_as_array(first), _as_array(second)))


def locate(subset: Positions, positions: Positions) -> AxisIndex:
    """Selects the subset from an array that has only these positions."""
    if len(subset) == len(positions):
        return EVERYTHING
    if isinstance(positions, range) and positions.step == 1:
        return as_index(subset, positions.start)
    return as_index(_as_range_if_dense(np.searchsorted(_as_array(positions), _as_array(subset))))


def within(positions: Positions, interval: range) -> Positions:
    """Returns the positions that lie in the interval, counted from its start."""
    inside = positions[bisect.bisect_left(positions, interval.start) : bisect.bisect_left(positions, interval.stop)]
    if isinstance(inside, range):
        return range(inside.start - interval.start, inside.stop - interval.start, inside.step)
    return inside - interval.start


def bounds_of(positions: Positions) -> range:
    return range(int(positions[0]), int(positions[-1]) + 1)


def crop(array: NDArray[Any], index: tuple[AxisIndex, ...]) -> NDArray[Any]:
    """Indexes each axis by itself, whereas NumPy pairs the items of several lists."""
    listed_axes = [axis for axis, item in enumerate(index) if type(item) is not slice]
    if len(listed_axes) <= 1:
        return array[index]
    array = array[tuple(item if type(item) is slice else EVERYTHING for item in index)]
    for axis in listed_axes:
        array = array[(EVERYTHING,) * axis + (index[axis],)]
    return array


def _as_array(positions: Positions) -> NDArray[np.intp]:
    return np.arange(positions.start, positions.stop, positions.step) if isinstance(positions, range) else positions


def _as_range_if_dense(points: NDArray[np.intp]) -> Positions:
    bounds = bounds_of(points)
    return bounds if len(bounds) == len(points) else points
