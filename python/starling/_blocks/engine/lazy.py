"""A lazy block is a tree of elementwise steps over arrays. It is computed in one pass, when something needs it."""

from __future__ import annotations

import enum
import math
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple, TypeAlias, TypeGuard, final

import numpy as np
from numpy.typing import DTypeLike, NDArray

from starling._blocks.decline import Declined, require
from starling._blocks.engine import library
from starling._blocks.program import load_partial

Array: TypeAlias = NDArray[Any]
DType: TypeAlias = np.dtype[Any]
Block: TypeAlias = "Lazy | Array"

_FIRST_TWO: Final = (slice(2),) * 64


class EngineOperation(enum.IntEnum):
    """The numbers are those of the library."""

    COPY = 0
    LOOP = 1
    CAST = 2
    SELECT = 3
    WINDOWS = -1
    """The sliding windows of its input. Steps on these move below it, where they run once for each element."""


class Windows(NamedTuple):
    lengths: tuple[int, ...]
    axes: tuple[int, ...]


@final
class Lazy:
    """The inputs are arrays that broadcast to its shape, and lazy blocks of its size. Nothing may change them before it
    has been computed."""

    __slots__ = ("array", "cost", "held", "inputs", "loop", "operation", "sample", "shape", "windows")

    def __init__(
        self,
        operation: EngineOperation,
        inputs: Sequence[Block],
        shape: tuple[int, ...],
        sample: Array,
        *,
        loop: library.Loop | None = None,
        windows: Windows | None = None,
        cost: int = 1,
    ) -> None:
        self.operation = operation
        self.inputs = inputs
        self.shape = shape
        self.loop = loop
        """Set for `EngineOperation.LOOP`."""
        self.windows = windows
        """Set for `EngineOperation.WINDOWS`."""
        self.sample = sample
        """What the original function gives for the first two elements along each axis. It has the block's dtype, and
        its order of axes in memory. Blocks share samples, so the elements mean nothing."""
        self.cost: int = cost
        """The time of computing it, in additions."""
        self.held: dict[int, int] = {}
        """The bytes of each array that it keeps alive, by its id."""
        self.array: Array | None = None
        """Set once it has been computed."""
        for block in inputs:
            if type(block) is Lazy:
                self.cost += block.cost
                self.held |= block.held
            else:
                self.cost += block.size > 1
                is_broadcast = not all(block.strides)
                self.held[id(block)] = 0 if is_broadcast else block.nbytes
        if operation is EngineOperation.WINDOWS:
            # Its input is computed once, and then only read.
            self.cost = 1

    def set_array(self, array: Array) -> None:
        """Keeps the computed block, and frees its inputs."""
        self.array = array
        self.inputs = ()
        self.cost = 1
        self.held = {id(array): array.nbytes}

    @property
    def dtype(self) -> DType:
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


def _pack(item: object) -> object:
    """An array travels with its axes in their order in memory. Otherwise its pickle would transpose it."""
    if type(item) is not Lazy and not is_plain(item):
        return item
    narrow = narrow_of(item)
    assert type(narrow) is not Lazy, "a partial result has only lazy casts and copies"
    axes = axes_in_memory(narrow)
    # A partial result has no other slices, and every release can load one.
    return slice(narrow.transpose(axes), np.argsort(axes).tolist(), item.dtype)


def axes_in_memory(array: Array) -> list[int]:
    """The slowest one first."""
    return sorted(range(array.ndim), key=lambda axis: -abs(array.strides[axis]))


def zeros_for(block: Block) -> Array:
    """Zeros with the shape, the dtype and the order of axes of a block. They take no memory until they are changed."""
    axes = axes_in_memory(sample_of(block))
    stored_shape = [block.shape[axis] for axis in axes]
    zeros: Array = np.zeros(stored_shape, block.dtype).transpose(np.argsort(axes).tolist())
    return zeros


def narrow_of(block: Block) -> Block:
    """The array that a lazy block only casts or copies. Any other block is returned as it is."""
    if type(block) is not Lazy:
        return block
    if block.array is not None:
        return block.array
    if block.operation in (EngineOperation.CAST, EngineOperation.COPY) and type(block.inputs[0]) is np.ndarray:
        return block.inputs[0]
    return block


def widen(narrow: Array, dtype: DTypeLike) -> Block:
    """The inverse of :func:`narrow_of`."""
    if narrow.dtype == dtype:
        return narrow
    return Lazy(EngineOperation.CAST, (narrow,), narrow.shape, np.zeros_like(sample_of(narrow), dtype))


def is_plain(value: object) -> TypeGuard[Array]:
    """True for an array that the library can read."""
    return (
        type(value) is np.ndarray and value.dtype in library.TYPES and not value.dtype.metadata and value.flags.aligned
    )


def as_block(value: object) -> Block:
    """A lazy block or a plain array, with at least one axis and one element. Declines anything else."""
    if type(value) is Lazy:
        return value if value.array is None else value.array
    if not is_plain(value):
        raise Declined("the block is not a NumPy array of real numbers or booleans")
    require(value.ndim and value.size, "the block is empty, or a scalar")
    return value


def sample_of(block: Block) -> Array:
    """See :attr:`Lazy.sample`."""
    if type(block) is Lazy:
        return block.sample
    return block[_FIRST_TWO[: block.ndim]] if block.ndim else block


def borrow(view: Block) -> Lazy:
    """Stands for `view.copy()`. Passes read the view itself."""
    library.require_kernels()
    return Lazy(EngineOperation.COPY, (view,), view.shape, sample_of(view).copy(), cost=0)
