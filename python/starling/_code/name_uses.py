"""The globals and attributes that the bytecode of a function reads and writes."""

from __future__ import annotations

import dis
import functools
import types
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

ANY_ATTRIBUTE: Final = "*"
"""Among attributes: the code computes their names."""
SELF_NAMES: Final = frozenset(("self", "cls"))
_COMPUTES_NAMES: Final = frozenset(("getattr", "vars"))
_CONSTANT_LOADS: Final = ("LOAD_CONST", "LOAD_SMALL_INT")
_ATTRIBUTE_LOADS: Final = ("LOAD_ATTR", "LOAD_METHOD")
_NAME_STORES: Final = ("STORE_GLOBAL", "DELETE_GLOBAL", "STORE_ATTR", "DELETE_ATTR")
_ITEM_STORES: Final = {"STORE_SUBSCR": 1, "DELETE_SUBSCR": 1, "STORE_SLICE": 2}
"""With the number of operands above the container."""
_MUTATORS: Final = frozenset(
    """add append appendleft clear discard extend insert move_to_end pop popitem popleft remove setdefault sort subtract
    update""".split()  # noqa: SIM905
)
_COMBINED_STEPS: Final = {
    "LOAD_FAST_LOAD_FAST": ("LOAD_FAST", "LOAD_FAST"),
    "LOAD_FAST_BORROW_LOAD_FAST_BORROW": ("LOAD_FAST", "LOAD_FAST"),
    "STORE_FAST_LOAD_FAST": ("STORE_FAST", "LOAD_FAST"),
    "STORE_FAST_STORE_FAST": ("STORE_FAST", "STORE_FAST"),
}
"""Since Python 3.13, one instruction may load or store two local variables."""
_STATEMENT_STEPS_MAX: Final = 40


class NameUses(NamedTuple):
    globals: frozenset[str]
    attributes: frozenset[str]
    written: frozenset[str]
    """The globals and attributes that are assigned, or whose values are changed in place."""
    accesses: frozenset[str]
    """How each global and attribute is used: `NAME.attribute`, `NAME['key']`, or `NAME` for the whole value. `self`
    and `cls` are among them if they are used as a whole."""
    computed: frozenset[str]
    """The written names whose new value comes from a call or a local variable, and not just from arguments."""
    changes_argument: bool
    """True if the code changes a container in place that is one of its arguments, or in its closure."""


@functools.lru_cache(4096)
def uses_of(code: types.CodeType) -> NameUses:
    """Includes the functions in the code. What a constructor sets in its new object does not count as written."""
    loaded, attributes, written = set[str](), set[str](), set[str]()
    accesses, computed, changes_argument = set[str](), set[str](), False
    for each in nested_code(code):
        parameters = each.co_varnames[: each.co_argcount + each.co_kwonlyargcount]
        steps = list(_steps_of(each))
        initialized = set()
        for at, step in enumerate(steps):
            if step.opname == "LOAD_GLOBAL" and (name := _name_in_lookup(steps, at)) is not None:
                (loaded if step.argval == "globals" else attributes).add(name)
                accesses.add(name)
                if step.argval == "globals" and _is_changed(steps, _end_of_call(steps, at)):
                    written.add(name)
            elif step.opname == "LOAD_GLOBAL" or step.opname in _ATTRIBUTE_LOADS:
                (loaded if step.opname == "LOAD_GLOBAL" else attributes).add(step.argval)
                accesses.add(step.argval + _part_after(steps, at))
                if _is_changed(steps, at):
                    written.add(step.argval)
                    computed.update([step.argval] * _is_computed(steps, at, parameters))
            elif step.opname == "LOAD_DEREF" or step.opname.startswith("LOAD_FAST"):
                is_whole = steps[at + 1].opname != "STORE_ATTR" and not _part_after(steps, at)
                if is_whole and step.argval in SELF_NAMES:
                    accesses.add(step.argval)
                if step.argval in parameters or step.argval in each.co_freevars:
                    changes_argument |= _is_changed(steps, at)
            elif step.opname in _NAME_STORES:
                written.add(step.argval)
                computed.update([step.argval] * _is_computed(steps, at, parameters))
                is_own = step.opname == "STORE_ATTR" and "LOAD_FAST" in steps[at - 1].opname
                initialized.update([step.argval] * is_own)
        written -= initialized if each.co_name in ("__init__", "__post_init__") else set()
    attributes.update([ANY_ATTRIBUTE] * bool(loaded & _COMPUTES_NAMES))
    if "setattr" in loaded:
        written.add("__dict__")
    sets = map(frozenset, (loaded, attributes, written, accesses, computed))
    return NameUses._make((*sets, changes_argument))


def _steps_of(code: types.CodeType) -> Iterator[dis.Instruction]:
    """The instructions of the code, each with a single operand."""
    for step in dis.get_instructions(code):
        if step.opname in _COMBINED_STEPS:
            for opname, variable in zip(_COMBINED_STEPS[step.opname], step.argval, strict=True):
                yield step._replace(opname=opname, opcode=dis.opmap[opname], arg=0, argval=variable)
        elif step.opname != "EXTENDED_ARG":
            yield step


def key_part(key: str | int) -> str:
    """What follows a name in an access to one of its items."""
    return f"[{key!r}]"


def _part_after(steps: Sequence[dis.Instruction], at: int) -> str:
    """The attribute or the constant key that the code takes from the value which this step loads, if any."""
    first, second, third = (steps[min(at + offset, len(steps) - 1)] for offset in (1, 2, 3))
    if first.opname in _ATTRIBUTE_LOADS:
        # A constant before any other step may be only the start of an expression.
        is_lookup = first.argval == "get" and _is_key(second)
        if is_lookup and _is_last_argument(steps, at + 2 + (third.opname in _CONSTANT_LOADS)):
            return key_part(second.argval)
        return f".{first.argval}"
    return key_part(first.argval) if _is_key(first) and _is_item_load(second) else ""


def _is_key(step: dis.Instruction) -> bool:
    return step.opname in _CONSTANT_LOADS and type(step.argval) in (str, int)


def _is_item_load(step: dis.Instruction) -> bool:
    return step.opname == "BINARY_SUBSCR" or step.argrepr == "[]"


def _is_last_argument(steps: Sequence[dis.Instruction], at: int) -> bool:
    return at + 1 < len(steps) and "CALL" in steps[at + 1].opname


def _end_of_call(steps: Sequence[dis.Instruction], at: int) -> int:
    """The position of the step that calls, without arguments, the function which this step loads."""
    while steps[at + 1].opname in ("PUSH_NULL", "PRECALL"):
        at += 1
    return at + 1


def _name_in_lookup(steps: Sequence[dis.Instruction], at: int) -> str | None:
    """The constant name in `globals()["name"]`, `"name" in globals()` or `getattr(value, "name")`, if this step loads
    the function of such an expression."""
    constant = None
    if steps[at].argval == "globals":
        end = _end_of_call(steps, at)
        if end + 2 >= len(steps):
            return None
        if steps[end + 1].opname == "CONTAINS_OP":
            constant = steps[at - 1]
        elif _part_after(steps, end).startswith("[") or steps[end + 2].opname == "STORE_SUBSCR":
            constant = steps[end + 1 + (steps[end + 1].opname in _ATTRIBUTE_LOADS)]
    elif steps[at].argval == "getattr":
        position = at + 2
        while position < len(steps) and steps[position].opname == "LOAD_ATTR":
            position += 1
        if position + 1 < len(steps):
            has_default = steps[position + 1].opname in _CONSTANT_LOADS
            constant = steps[position] if _is_last_argument(steps, position + has_default) else None
    return constant.argval if constant and _is_key(constant) and isinstance(constant.argval, str) else None


def _is_computed(steps: Sequence[dis.Instruction], at: int, parameters: Sequence[str]) -> bool:
    """True if the statement has a call or another local variable than a parameter before this step."""
    for step in reversed(steps[max(at - _STATEMENT_STEPS_MAX, 0) : at]):
        if "CALL" in step.opname:
            return True
        if "LOAD_FAST" in step.opname and step.argval not in parameters:
            return True
        if step.opname.startswith(("STORE_", "POP_")):
            break
    return False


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
        if above < 0 or (not above and effect and not _is_item_load(step)):
            break
    return False


def nested_code(code: types.CodeType) -> Iterator[types.CodeType]:
    """The code, and that of the functions and classes in it."""
    yield code
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            yield from nested_code(constant)
