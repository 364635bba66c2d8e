"""The globals and attributes that the bytecode of a function reads and writes."""

from __future__ import annotations

import dis
import functools
import types
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

ANY_ATTRIBUTE: Final = "*"
"""Among attributes: the code computes their names."""
_COMPUTES_NAMES: Final = frozenset(("getattr", "globals", "vars"))
_ATTRIBUTE_LOADS: Final = ("LOAD_ATTR", "LOAD_METHOD")
_NAME_STORES: Final = ("STORE_GLOBAL", "DELETE_GLOBAL", "STORE_ATTR", "DELETE_ATTR")
_ITEM_STORES: Final = {"STORE_SUBSCR": 1, "DELETE_SUBSCR": 1, "STORE_SLICE": 2}
"""With the number of operands above the container."""
_MUTATORS: Final = frozenset(
    """add append appendleft clear discard extend insert move_to_end pop popitem popleft remove setdefault sort subtract
    update""".split()  # noqa: SIM905
)
_STATEMENT_STEPS_MAX: Final = 40


class NameUses(NamedTuple):
    globals: frozenset[str]
    attributes: frozenset[str]
    written: frozenset[str]
    """The globals and attributes that are assigned, or whose values are changed in place."""


@functools.lru_cache(4096)
def uses_of(code: types.CodeType) -> NameUses:
    """Includes the functions in the code. What a constructor sets in its new object does not count as written."""
    loaded, attributes, written = set[str](), set[str](), set[str]()
    for each in nested_code(code):
        steps = [step for step in dis.get_instructions(each) if step.opname != "EXTENDED_ARG"]
        initialized = set()
        for at, step in enumerate(steps):
            if step.opname == "LOAD_GLOBAL" or step.opname in _ATTRIBUTE_LOADS:
                (loaded if step.opname == "LOAD_GLOBAL" else attributes).add(step.argval)
                written.update([step.argval] * _is_changed(steps, at))
            elif step.opname in _NAME_STORES:
                written.add(step.argval)
                is_own = step.opname == "STORE_ATTR" and "LOAD_FAST" in steps[at - 1].opname
                initialized.update([step.argval] * is_own)
        written -= initialized if each.co_name in ("__init__", "__post_init__") else set()
    attributes.update([ANY_ATTRIBUTE] * bool(loaded & _COMPUTES_NAMES))
    return NameUses(frozenset(loaded), frozenset(attributes), frozenset(written))


def _is_changed(steps: Sequence[dis.Instruction], at: int, follows_alias: bool = True) -> bool:
    """True if the code changes the container that this step loads, or one of its items."""
    above = 0
    for before, step in zip(steps[at:], steps[at + 1 : at + _STATEMENT_STEPS_MAX], strict=False):
        if not above and step.opname in _ATTRIBUTE_LOADS:
            return step.argval in _MUTATORS
        if not above and step.opname == "STORE_FAST" and before is steps[at] and follows_alias:
            loads = (index for index, it in enumerate(steps) if "LOAD_FAST" in it.opname and it.argval == step.argval)
            return any(_is_changed(steps, index, follows_alias=False) for index in loads)
        if step.opname in _ITEM_STORES:
            # An augmented assignment has moved the value below the container.
            return above - before.opname.startswith(("SWAP", "ROT_")) == _ITEM_STORES[step.opname]
        effect = dis.stack_effect(step.opcode, step.arg, jump=False)
        above += effect
        is_item = step.opname == "BINARY_SUBSCR" or step.argrepr == "[]"
        if above < 0 or (not above and effect and not is_item):
            break
    return False


def nested_code(code: types.CodeType) -> Iterator[types.CodeType]:
    """The code, and that of the functions and classes in it."""
    yield code
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            yield from nested_code(constant)
