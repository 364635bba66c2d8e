"""Compiles the pattern of a layer into a call list for `fused_steps.run_template`, which describes the format."""

from __future__ import annotations

import functools
import operator
import sys
import types
from typing import Any, Final

from toolz import curry  # type: ignore[import-untyped]

from starling._dask_compat.flat_tasks import Operand, OperandKind, Pattern
from starling._dask_compat.known_functions import unwrap_creation
from starling._protocol import call_format, function_pickles, fused_steps, serialization
from starling._protocol.call_format import PickledFunction
from starling._protocol.fused_steps import CallList
from starling._protocol.load_hooks import may_load_slowly
from starling._protocol.portable_functions import PortableFunction
from starling._protocol.reducers import LoadsAs

_CACHEABLE_BYTES_MAX: Final = 64 * 1024


def compile_pattern(pattern: Pattern) -> CallList | None:
    """`None` if a literal contains a future."""
    structure, literals, inputs = pattern.example
    constants = sorted(set(range(len(literals))).difference(pattern.variables))
    immutable = [at for at in constants if _is_immutable(literals[at])]
    mutable = sorted(set(constants).difference(immutable))
    pieces, futures = call_format.pickle_arguments([literals[at] for at in mutable], None)
    if futures:
        return None
    operands: list[Operand] = [(OperandKind.INPUT, at) for at in range(len(inputs))]
    operands += [(OperandKind.LITERAL, at) for at in (*pattern.variables, *mutable, *immutable)]
    operands += [(OperandKind.CALL, at) for at in range(len(structure.calls))]
    registers = {operand: number for number, operand in enumerate(operands)}
    result = registers[structure.resolve(structure.result)]
    # Going backwards, the first use of a register is its last.
    used, instructions = {result}, []
    for index in reversed(structure.call_order()):
        call, keywords = structure.calls[index]
        function, *arguments = (registers[structure.resolve(operand)] for operand in call)
        count = len(arguments) - len(keywords)
        released = tuple(at for at in set(arguments) - used if operands[at][0] != OperandKind.LITERAL)
        used.update(arguments)
        named = tuple(zip(keywords, arguments[count:], strict=True))
        instructions.append((registers[OperandKind.CALL, index], function, tuple(arguments[:count]), named, released))
    initial = (*[literals[at] for at in immutable], *[None] * len(structure.calls))
    kind = _SlowPieces if mutable and may_load_slowly([literals[at] for at in mutable]) else list
    return kind(map(bytes, pieces if mutable else ())), initial, tuple(reversed(instructions)), result


class _SlowPieces(list[bytes]):
    """The pickle of literals that may be slow to load."""


def _preload(call_list: CallList) -> Any:
    """Makes slow literals load with the template, of which each task then gets a copy from its process's cache. They
    load again for each use of the call list, since steps share no argument."""
    pieces, initial, *others = call_list
    if type(pieces) is not _SlowPieces:
        return call_list
    loaded = LoadsAs(serialization.loads, [pieces[0], *(LoadsAs(bytearray, piece) for piece in pieces[1:])])
    return [], LoadsAs(operator.add, LoadsAs(tuple, LoadsAs(operator.getitem, loaded, 0)), initial), *others


def _is_immutable(value: Any) -> bool:
    """True if no task could tell a shared value from its own copy."""
    kind = type(value)
    if kind in serialization.PLAIN or kind is PortableFunction:
        return True
    if kind is tuple:
        return all(map(_is_immutable, value))
    if kind is slice:
        return _is_immutable((value.start, value.stop, value.step))
    if kind is functools.partial:
        return not vars(value) and _is_immutable((value.func, *value.args, *value.keywords.values()))
    if kind is curry:
        return _is_immutable((value.func, *value.args, *value.keywords.values()))
    if (numpy := sys.modules.get("numpy")) is not None:
        if isinstance(value, numpy.dtype):
            return value.kind in "biufcmM" and value.metadata is None
        if kind.__module__ == "numpy" and isinstance(value, (numpy.number, numpy.bool_, numpy.ufunc)):
            return True
    if not callable(value) or serialization.has_modules_by_value():
        return False
    if (creation := unwrap_creation(value)) is not value:
        return _is_immutable(creation)
    try:
        return _is_pickled_by_name(value) or (kind is types.FunctionType and function_pickles.dumps(value)[1])
    except TypeError:
        # The function refers to a future.
        return False


def _is_pickled_by_name(value: Any) -> bool:
    module, name = getattr(value, "__module__", None), getattr(value, "__qualname__", None)
    if type(module) is not str or type(name) is not str or module == "__main__":
        return False
    found = functools.reduce(lambda owner, part: getattr(owner, part, None), name.split("."), sys.modules.get(module))
    # An object that decorates a function has its name too, but is pickled with its state.
    return found is value and (isinstance(value, (type, types.FunctionType)) or type(value.__reduce_ex__(5)) is str)


def pickle_template(steps: list[Any]) -> PickledFunction:
    """The function that runs these steps."""
    steps = [(name, sources, list(map(_preload, chain))) for name, sources, chain in steps]
    pickled = serialization.dumps_by_value(LoadsAs(functools.partial, fused_steps.run_template, steps))
    has_state = any(isinstance(call_list[1], LoadsAs) for _, _, chain in steps for call_list in chain)
    function = PickledFunction("dask", pickled, len(pickled) <= _CACHEABLE_BYTES_MAX and not has_state)
    function.compress()
    return function
