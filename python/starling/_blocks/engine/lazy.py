"""A lazy block is a tree of elementwise steps over arrays. It is computed in one pass, when something needs it."""

from __future__ import annotations

import enum
import math
from collections.abc import Callable, Sequence
from typing import Any, Final

import numpy as np

from starling._blocks.decline import require
from starling._blocks.engine import library
from starling._blocks.program import load_partial

_FIRST_TWO: Final = (slice(2),) * 64


class Operation(enum.IntEnum):
    """The numbers are those of the library."""

    COPY = 0
    LOOP = 1
    CAST = 2
    SELECT = 3
    WINDOWS = -1
    """The sliding windows of its input. Steps on these move below it, where they run once for each element."""


class Lazy:
    """The inputs are arrays that broadcast to its shape, and lazy blocks of its size. Nothing may change them before it
    has been computed."""

    __slots__ = ("array", "cost", "held", "inputs", "operation", "parameter", "sample", "shape")

    def __init__(
        self,
        operation: Operation,
        inputs: Sequence[Any],
        shape: tuple[int, ...],
        sample: Any,
        parameter: Any = None,
        cost: int = 1,
    ) -> None:
        self.operation, self.inputs, self.shape = operation, inputs, shape
        self.parameter = parameter
        """The loop, or the lengths and axes of the windows."""
        self.sample = sample
        """What the original function gives for the first two elements along each axis. It has the block's dtype, and
        its order of axes in memory."""
        self.cost: int = cost + sum(it.cost if type(it) is Lazy else it.size > 1 for it in inputs)
        """The time of computing it, in additions."""
        if operation is Operation.WINDOWS:
            self.cost = 1
        self.held: dict[int, int] = {}
        """The bytes of each array that it keeps alive, by its id."""
        for it in inputs:
            self.held |= it.held if type(it) is Lazy else {id(it): it.nbytes if all(it.strides) else 0}
        self.array: Any = None
        """Set once it has been computed."""

    @property
    def dtype(self) -> Any:
        return self.sample.dtype

    @property
    def ndim(self) -> int:
        return len(self.shape)

    @property
    def size(self) -> int:
        return math.prod(self.shape)


class LazyList(list[Any]):
    """A list that may have lazy blocks, or such lists."""


class Partial(dict[str, Any]):
    """A partial result of Dask or flox. Its values may be lazy copies, or casts of smaller integers, also in lists."""

    def map(self, function: Callable[[Any], Any]) -> dict[str, Any]:
        """Applies a function to each item."""
        return {
            name: type(value)(map(function, value)) if type(value) in (list, tuple) else function(value)
            for name, value in self.items()
        }

    def __reduce__(self) -> tuple[Any, ...]:
        return load_partial, (self.map(_pack),)


def _pack(item: Any) -> Any:
    """An array travels with its axes in their order in memory. Otherwise its pickle would transpose it."""
    if type(item) is not Lazy and not is_plain(item):
        return item
    narrow = narrow_of(item)
    axes = sorted(range(narrow.ndim), key=lambda axis: -abs(narrow.strides[axis]))
    return slice(narrow.transpose(axes), np.argsort(axes).tolist(), item.dtype)


def narrow_of(block: Any) -> Any:
    """The array that a lazy block only casts or copies. Any other value is returned as it is."""
    if type(block) is not Lazy:
        return block
    is_cast = (
        block.array is None
        and block.operation in (Operation.CAST, Operation.COPY)
        and type(block.inputs[0]) is np.ndarray
    )
    return block.inputs[0] if is_cast else block if block.array is None else block.array


def widen(narrow: Any, dtype: Any) -> Any:
    """The inverse of :func:`narrow_of`."""
    if narrow.dtype == dtype:
        return narrow
    return Lazy(Operation.CAST, (narrow,), narrow.shape, np.zeros_like(sample_of(narrow), dtype))


def is_plain(value: Any) -> bool:
    """True for an array that the library can read."""
    return (
        type(value) is np.ndarray and value.dtype in library.TYPES and not value.dtype.metadata and value.flags.aligned
    )


def as_block(value: Any) -> Any:
    """A lazy block or a plain array, with at least one axis and one element. Declines anything else."""
    if type(value) is Lazy:
        return value if value.array is None else value.array
    require(is_plain(value), "the block is not a NumPy array of real numbers or booleans")
    require(value.ndim and value.size, "the block is empty, or a scalar")
    return value


def sample_of(value: Any) -> Any:
    """See :attr:`Lazy.sample`. Scalars are their own samples."""
    if type(value) is Lazy:
        return value.sample
    return value[_FIRST_TWO[: value.ndim]] if type(value) is np.ndarray and value.ndim else value


def borrow(view: Any) -> Lazy:
    """Stands for `view.copy()`. Passes read the view itself."""
    library.load()
    return Lazy(Operation.COPY, (view,), view.shape, sample_of(view).copy(), cost=0)
