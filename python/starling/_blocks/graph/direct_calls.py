"""Turns calls of Dask's `apply` into direct calls, so that the real function is recognized and can run natively.

Dask wraps some calls in `apply`, which hides the function among the arguments. Only a call without keyword arguments is
rewritten::

    before                      after

    apply(f, [x, y], {})        f(x, y)
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from starling._dask_compat.flat_tasks import FlatCall, Operand, OperandKind, Structure
from starling._dask_compat.known_functions import known_name

_CONTAINERS: Final = ("dask:NestedContainer.to_container", "dask:_identity_cast")


def direct_calls(structure: Structure, literals: Sequence[object]) -> dict[int, FlatCall]:
    """Returns the calls of a task by their indices, in execution order, with `apply` removed where possible."""
    calls = {index: structure.calls[index] for index in structure.call_order()}
    for index, (operands, keywords) in list(calls.items()):
        if len(operands) != 4 or keywords or known_name(literals[operands[0][1]]) != "dask:apply":
            continue
        _, function, args, kwargs = operands
        items = _items_of(args, structure, literals)
        if function[0] != OperandKind.LITERAL or items is None or _items_of(kwargs, structure, literals) != ():
            continue
        constructor = structure.calls[args[1]][0][-1]
        if literals[constructor[1]] is list:
            calls[index] = (function, *items), ()
            # Nothing else uses the nested calls that build the list and the dict.
            del calls[args[1]], calls[kwargs[1]]
    return calls


def _items_of(operand: Operand, structure: Structure, literals: Sequence[object]) -> tuple[Operand, ...] | None:
    """Returns the items of the container that the operand builds, or `None` for any other operand.

    A container is built by a nested call whose only keyword argument is the container's constructor.
    """
    kind, index = operand
    if kind != OperandKind.CALL:
        return None
    operands, keywords = structure.calls[index]
    is_container = known_name(literals[operands[0][1]]) in _CONTAINERS and len(keywords) == 1
    return operands[1:-1] if is_container else None
