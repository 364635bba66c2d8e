"""Recognizes a user's functions of one string that have no effects, such as `lambda code: code.split(".")[0]`.

Nobody can tell how often or where such a function is called, so it needs to see each distinct value only once. Its
bytecode proves that it can reach only its argument, its constants, and some methods and built-in functions.
"""

from __future__ import annotations

import builtins
import dis
import inspect
import types
from typing import Final

_PLAIN_INSTRUCTIONS: Final = """RESUME NOP NOT_TAKEN EXTENDED_ARG POP_TOP COPY SWAP DUP_TOP ROT_TWO ROT_THREE
    RETURN_VALUE RETURN_CONST LOAD_CONST LOAD_SMALL_INT LOAD_FAST LOAD_FAST_CHECK LOAD_FAST_BORROW LOAD_FAST_LOAD_FAST
    LOAD_FAST_BORROW_LOAD_FAST_BORROW STORE_FAST STORE_FAST_LOAD_FAST STORE_FAST_STORE_FAST UNPACK_SEQUENCE PUSH_NULL
    PRECALL KW_NAMES CALL CALL_KW CALL_FUNCTION CALL_FUNCTION_KW CALL_METHOD BINARY_OP BINARY_ADD BINARY_SUBTRACT
    BINARY_MULTIPLY BINARY_SUBSCR BINARY_SLICE BUILD_SLICE BUILD_TUPLE UNARY_NOT UNARY_NEGATIVE TO_BOOL COMPARE_OP
    CONTAINS_OP FORMAT_VALUE FORMAT_SIMPLE BUILD_STRING JUMP_FORWARD JUMP_IF_FALSE_OR_POP JUMP_IF_TRUE_OR_POP
    POP_JUMP_IF_FALSE POP_JUMP_IF_TRUE POP_JUMP_IF_NONE POP_JUMP_IF_NOT_NONE POP_JUMP_FORWARD_IF_FALSE
    POP_JUMP_FORWARD_IF_TRUE POP_JUMP_FORWARD_IF_NONE POP_JUMP_FORWARD_IF_NOT_NONE"""
"""The instructions of Python 3.10 to 3.14 that are allowed. None of them stores outside the function's frame."""
_METHODS: Final = """capitalize casefold center count endswith find index isalnum isalpha isascii isdecimal isdigit
    islower isnumeric isspace istitle isupper join ljust lower lstrip partition removeprefix removesuffix replace rfind
    rindex rjust rpartition rsplit rstrip split splitlines startswith strip swapcase title upper zfill"""
_BUILTINS: Final = frozenset(("bool", "float", "int", "isinstance", "len", "str"))
_OTHER_PARAMETERS: Final = inspect.CO_VARARGS | inspect.CO_VARKEYWORDS


def is_pure_on_strings(function: object) -> bool:
    """True if the function gives equal results for equal strings or missing values, and does nothing else."""
    if type(function) is not types.FunctionType or function.__closure__:
        return False
    code = function.__code__
    if code.co_argcount != 1 or code.co_kwonlyargcount or code.co_flags & _OTHER_PARAMETERS:
        return False
    return all(_is_harmless(instruction, function) for instruction in dis.get_instructions(code))


def _is_harmless(instruction: dis.Instruction, function: types.FunctionType) -> bool:
    name = instruction.argval
    if instruction.opname in ("LOAD_ATTR", "LOAD_METHOD"):
        return name in _METHODS.split()
    if instruction.opname == "LOAD_GLOBAL":
        return name in _BUILTINS and name not in function.__globals__ and function.__builtins__ is vars(builtins)
    return instruction.opname in _PLAIN_INSTRUCTIONS.split()
