"""Finds the shapes of a program's results without running it, and the calls through which a selection may pass.

A call whose arguments are invalid gets no node, so it runs as it is, and raises its own error.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import math
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

import numpy as np

from starling._blocks import positions
from starling._blocks.chunks import xarray_sources
from starling._blocks.decline import Declined
from starling._blocks.positions import EVERYTHING
from starling._blocks.program import Call
from starling._blocks.rules import parts
from starling._blocks.rules.elementwise import OPERATORS
from starling._blocks.selections import nodes
from starling._blocks.selections.nodes import BlockList, Item, Node, Operand
from starling._dask_compat.known_functions import UFUNC, known_name
from starling._dask_compat.sources import class_name

_TAKE: Final = "dask:_getitem"
_POINTS: Final = "dask:_vindex_slice_and_transpose"
SELECTIONS: Final = ("_operator:getitem", "dask:getitem", _TAKE, _POINTS)

_REAL_KINDS: Final = "biuf"
"""For other kinds, the dtype of a result or its last bit may depend on the other elements."""
_SCALARS: Final = (bool, int, float, type(None))
_PLAIN_SOURCES: Final = ("h5py.Dataset", "numpy.ndarray", "zarr.Array")
_TAKE_CONSTANTS: Final = ("around", "clip", "pow", "power", "round")
"""Further arguments must be scalars. Their loops change the formula for one that a selection has made constant."""


class _Bound(NamedTuple):
    """A call whose arrays are operands."""

    name: str
    function: Any
    args: list[Any]
    kwargs: dict[str, Any]


class Analysis:
    def __init__(self, values: Sequence[object]) -> None:
        self.nodes: dict[int, Node] = {}
        """By the register of their result."""
        self._values = values
        # Only a concatenation needs those of the nodes.
        self._dtypes: dict[int, np.dtype[Any]] = {}

    def add(self, register: int, call: Call) -> None:
        bound = self._bind(call) if call.preserves_inputs else None
        if bound is None:
            return
        # These come from arguments of another form.
        with contextlib.suppress(ArithmeticError, Declined, LookupError, TypeError, ValueError):
            node = _BUILDERS[bound.name](bound)
            # A concatenation has the dtype of its first block, which may be left out.
            if isinstance(node, nodes.Concatenation) and not self._have_one_dtype(node.block_list.blocks):
                return
            if node is not None:
                self.nodes[register] = node

    def _have_one_dtype(self, blocks: Sequence[Operand]) -> bool:
        for register, node in self.nodes.items():
            if register not in self._dtypes and not isinstance(node, BlockList):
                self._dtypes[register] = self._infer_dtype(node)
        return len({self._dtypes[block.register] for block in blocks}) == 1

    def _infer_dtype(self, node: nodes.ArrayNode) -> np.dtype[Any]:
        if isinstance(node, nodes.ReadNode):
            dtype: np.dtype[Any] = node.source.dtype
        elif isinstance(node, nodes.Elementwise):
            args = [np.empty(0, self._dtypes[arg.register]) if type(arg) is Operand else arg for arg in node.args]
            with np.errstate(all="ignore"):
                dtype = node.function(*args, **node.kwargs).dtype
        elif isinstance(node, nodes.Concatenation):
            dtype = self._dtypes[node.block_list.blocks[0].register]
        else:
            dtype = self._dtypes[node.operand.register]
        return dtype

    def _bind(self, call: Call) -> _Bound | None:
        function: Any = self._values[call.function]
        kwargs: dict[str, Any] = {}
        while type(function) is functools.partial and not function.args:
            kwargs = function.keywords | kwargs
            function = function.func
        name = known_name(function)
        if name is None or name not in _BUILDERS:
            return None
        first_keyword = len(call.operands) - len(call.keywords)
        for keyword, register in zip(call.keywords, call.operands[first_keyword:], strict=True):
            if register >= len(self._values):
                return None
            kwargs[keyword] = self._values[register]
        args: list[object] = []
        for register in call.operands[1:first_keyword]:
            node = self.nodes.get(register)
            if register < len(self._values):
                args.append(self._values[register] if _BUILDERS[name] is _read else self._as_argument(register))
            elif node is None or _BUILDERS[name] is _read:
                return None
            elif isinstance(node, BlockList):
                args.append(node)
            elif node.shape is None or 0 in node.shape:
                return None
            else:
                args.append(Operand(register, node.shape))
        return _Bound(name, function, args, kwargs)

    def _as_argument(self, register: int) -> object:
        value = self._values[register]
        if type(value) is not np.ndarray or value.dtype.kind not in _REAL_KINDS or not value.size:
            return value
        self._dtypes[register] = value.dtype
        return Operand(register, value.shape)


def _read(call: _Bound) -> Node | None:
    source, index, *options = call.args
    if class_name(source) not in _PLAIN_SOURCES and not xarray_sources.unwrap(source).takes_any_slices():
        return None
    gives_array = options[0] if options else call.kwargs.get("asarray", True)
    if not gives_array or source.dtype.kind not in _REAL_KINDS or type(index) is not tuple:
        return None
    shape = []
    for item, length in zip(index, source.shape, strict=True):
        selected = positions.selected_by(item, length)
        if not isinstance(selected, range) or selected.step < 0:
            return None
        if type(item) is slice:
            shape.append(len(selected))
    return nodes.ReadNode(tuple(shape), source, index, options, call.kwargs)


def _is_scalar(value: object) -> bool:
    return type(value) in _SCALARS or (isinstance(value, np.generic) and value.dtype.kind in _REAL_KINDS)


def _elementwise(call: _Bound) -> Node | None:
    shapes = [value.shape for value in call.args if type(value) is Operand]
    if not shapes or len(shapes) + sum(map(_is_scalar, call.args)) < len(call.args):
        return None
    if call.name == "dask:astype":
        # For NaN, a cast to an unsigned integer differs between NumPy's vector loop and its tail.
        if np.dtype(call.kwargs["astype_dtype"]).kind not in "bfi" or call.kwargs.get("casting") == "same_value":
            return None
    elif call.kwargs.keys() - {"decimals"} or (call.name == "numpy:where" and len(call.args) != 3):
        return None
    if call.function.__name__ in _TAKE_CONSTANTS and not all(map(_is_scalar, call.args[1:])):
        return None
    shape = shapes[0] if len(set(shapes)) == 1 else np.broadcast_shapes(*shapes)
    return nodes.Elementwise(shape, call.function, call.args, call.kwargs)


def _operand_and_integers(call: _Bound, keyword: str) -> tuple[Operand, tuple[int, ...]]:
    operand, integers = *call.args, *call.kwargs.values()
    if type(operand) is not Operand or call.kwargs.keys() - {keyword} or not all(map(positions.is_integer, integers)):
        raise TypeError(f"{call.name} has other arguments")
    return operand, tuple(map(int, integers))


def _broadcast(call: _Bound) -> Node | None:
    operand, shape = _operand_and_integers(call, "shape")
    return nodes.Broadcast(shape, operand) if np.broadcast_shapes(operand.shape, shape) == shape else None


def _transposition(call: _Bound) -> Node | None:
    operand, axes = _operand_and_integers(call, "axes")
    if sorted(axes) != list(range(len(operand.shape))):
        return None
    return nodes.Transposition(tuple(operand.shape[axis] for axis in axes), operand, axes)


def _reshape(call: _Bound) -> Node | None:
    operand, shape = _operand_and_integers(call, "shape")
    keeps_axes = [length for length in shape if length != 1] == [length for length in operand.shape if length != 1]
    return nodes.Reshape(shape, operand) if keeps_axes else None


def _block_list(call: _Bound) -> Node | None:
    (container,) = call.kwargs.values()
    if container is not list or not all(type(value) is Operand for value in call.args):
        return None
    return BlockList(call.function, call.args, call.kwargs)


def _concatenation(call: _Bound) -> Node | None:
    block_list, grid = call.args
    if type(block_list) is not BlockList or call.kwargs:
        return None
    shapes = [block.shape for block in block_list.blocks]
    lengths = []
    for axis, count in enumerate(grid):
        stride = math.prod(grid[axis + 1 :])
        lengths.append([shapes[position * stride][axis] for position in range(count)])
    if shapes != list(itertools.product(*lengths)):
        return None
    intervals = []
    for sizes in lengths:
        edges = itertools.accumulate(sizes, initial=0)
        intervals.append(list(itertools.starmap(range, itertools.pairwise(edges))))
    return nodes.Concatenation(tuple(map(sum, lengths)), call.function, block_list, intervals)


def _selection(call: _Bound) -> Node | None:
    operand, index, *options = call.args
    if call.name == _TAKE:
        _, index = index
    if type(operand) is not Operand or type(index) is not tuple or call.kwargs:
        return None
    items = _parse_index(index, operand.shape)
    if call.name == _POINTS:
        (axis,) = options
        return nodes.SelectionNode(None, call.function, operand, items, options) if positions.is_integer(axis) else None
    if options:
        return None
    list_count = sum(item.is_list for item in items)
    if list_count > 1 or (list_count and any(item.drops_axis for item in items)):
        return nodes.SelectionNode(None, parts.getitem, operand, items, ())
    shape = tuple(1 if item.selected is None else len(item.selected) for item in items if not item.drops_axis)
    return nodes.SelectionNode(shape, parts.getitem, operand, items, ())


def _parse_index(index: tuple[object, ...], shape: tuple[int, ...]) -> list[Item]:
    """Raises `IndexError` if it is invalid, selects nothing, or has another kind of item."""
    lengths = list(shape)
    omitted = len(shape) - sum(item is not None for item in index)
    items = []
    for item in (*index, *[EVERYTHING] * omitted):
        selected = None if item is None else positions.selected_by(item, lengths.pop(0))
        if selected is None and item is not None:
            raise IndexError(item)
        items.append(Item(selected, positions.is_integer(item)))
    if len({len(item.selected) for item in items if isinstance(item.selected, np.ndarray)}) > 1:
        raise IndexError("the lists differ in their lengths")
    return items


_ELEMENTWISE: Final = (
    *(f"_operator:{name}" for name in (*OPERATORS, "pos", "pow")),
    *(f"numpy:{name}" for name in ("around", "clip", "round", "where")),
    "dask:astype",
    UFUNC,
)
_BUILDERS: Final[dict[str, Callable[[_Bound], Node | None]]] = {
    **dict.fromkeys(("dask:getter", "dask:getter_inline", "dask:getter_nofancy"), _read),
    **dict.fromkeys(_ELEMENTWISE, _elementwise),
    **dict.fromkeys(SELECTIONS, _selection),
    **dict.fromkeys(("dask:_identity_cast", "dask:NestedContainer.to_container"), _block_list),
    "dask:concatenate_shaped": _concatenation,
    "dask:M.reshape": _reshape,
    "numpy:broadcast_to": _broadcast,
    "numpy:transpose": _transposition,
}
"""By the name of a function's record."""
