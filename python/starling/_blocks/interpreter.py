"""Runs a program on a worker. Each call goes to its rule, or to the original function with computed arguments."""

from __future__ import annotations

import functools
import itertools
import logging
import math
from collections.abc import Sequence
from typing import Any, Final

import numpy as np

from starling._blocks import checks
from starling._blocks.chunks.fetching import task_fetcher
from starling._blocks.comparison import OriginalCall, difference
from starling._blocks.decline import Declined
from starling._blocks.engine.lazy import Lazy, Partial
from starling._blocks.engine.passes import can_report_errors, force
from starling._blocks.program import Program
from starling._blocks.rules import elementwise, storage
from starling._blocks.rules.table import COMPOSED, WRITE, Rule, rule_of
from starling._dask_compat.block_functions import is_toolz, name_of
from starling._protocol.task_keys import step_reporter
from starling.errors import FutureCancelledError, NativeError

_logger: Final = logging.getLogger("starling.blocks")
_BROADCASTING: Final = (elementwise.operator, elementwise.ufunc)
_SHARED_COST_MAX: Final = 5
"""A block that several calls take is computed again in each of their passes, unless it costs more than this."""


def interpret(program: Program, values: Sequence[Any]) -> Any:
    calls, results, private, size_min, compares = program
    registers, interpreter = list(values), _Interpreter(size_min, compares)
    report_step = step_reporter()
    with task_fetcher():
        _announce_reads(program, values)
        for operands, keywords, released, uses in calls:
            if report_step:
                report_step()
            function, *args = map(registers.__getitem__, operands)
            kwargs = dict(zip(keywords, args[len(args) - len(keywords) :], strict=True))
            del args[len(args) - len(keywords) :]
            if uses < 0:
                # Pending steps must not see what the function does to their inputs.
                registers = list(map(force, registers))
            for at in released:
                registers[at] = None
            result = interpreter.call(function, args, kwargs) if uses >= 0 else _call_original(function, args, kwargs)
            del args, kwargs
            is_shared = type(result) is Lazy and uses > 1 and result.cost > _SHARED_COST_MAX
            registers.append(
                force(result) if is_shared or (type(result) is Lazy and len(registers) in results) else result
            )
            del result
    outputs = (None if at < 0 else registers[at] for at in results)
    final = tuple(
        it if type(it) is Partial and at in private else force(it) for at, it in zip(results, outputs, strict=True)
    )
    return final if len(final) > 1 else final[0]


def _announce_reads(program: Program, values: Sequence[Any]) -> None:
    """Only a program with several reads gains from fetching ahead."""
    ready = (
        operands
        for operands, keywords, _, uses in program[0]
        if uses >= 0 and not keywords and max(operands) < len(values)
    )
    reads = [it for it in ready if getattr(rule_of(values[it[0]]), "replace", None) is storage.read]
    skipped: set[int] = set()
    for _, source, *others in reads if len(reads) > 1 else ():
        if source not in skipped and not storage.announce(values[source], *map(values.__getitem__, others)):
            skipped.add(source)


def _call_original(function: Any, args: Sequence[Any], kwargs: dict[str, Any]) -> Any:
    return function(*map(force, args), **{name: force(value) for name, value in kwargs.items()})


class _Interpreter:
    def __init__(self, size_min: int, compares: bool) -> None:
        self._size_min, self._compares = size_min, compares

    def call(self, function: Any, args: list[Any], kwargs: dict[str, Any]) -> Any:
        while type(function) is functools.partial:
            function, args, kwargs = function.func, [*function.args, *args], function.keywords | kwargs
        rule = rule_of(function)
        if rule is not None and (rule.is_for_any_size or self._is_large(rule, args)) and can_report_errors():
            try:
                if not checks.why_disabled(rule, None if rule is COMPOSED else function):
                    return self._apply(rule, function, args, kwargs)
            except Declined as reason:
                _logger.debug("the rule of %s declines: %s", name_of(function), reason)
            except (FutureCancelledError, MemoryError, NativeError, Warning):
                raise
            except Exception:
                # The arguments are of an unknown form, or invalid. Then the original has the right result, or error.
                _logger.debug("the rule of %s has failed", name_of(function), exc_info=True)
        if not is_toolz(function, "Compose"):
            return _call_original(function, args, kwargs)
        result = self.call(function.first, args, kwargs)
        for later in function.funcs:
            result = self.call(later, [result], {})
        return result

    def _apply(self, rule: Rule, function: Any, args: list[Any], kwargs: dict[str, Any]) -> Any:
        result = rule.replace(function, *args, **kwargs)
        if self._compares and rule is not WRITE:
            result, expected = force(result), _call_original(function, args, kwargs)
            keywords = {name: force(value) for name, value in kwargs.items()}
            call = OriginalCall(function, list(map(force, args)), keywords)
            if problem := difference(result, expected, rule.rounding, call):
                raise NativeError(f"the native form of {name_of(function) or function} differs: {problem}")
        return result

    def _is_large(self, rule: Rule, values: Sequence[Any]) -> bool:
        """True if an argument is large, or the outer product of two. Of partial results, it looks at the first one."""
        for value in values:
            while isinstance(value, (list, tuple, dict)) and value:
                value = list(value.values())[-1] if isinstance(value, dict) else value[0]
            if type(value) is Lazy or (type(value) is np.ndarray and value.size >= self._size_min):
                return True
        if rule.replace not in _BROADCASTING or list(map(type, values)) != [np.ndarray] * 2:
            return False
        lengths = itertools.zip_longest(values[0].shape[::-1], values[1].shape[::-1], fillvalue=1)
        return bool(math.prod(map(max, lengths)) >= self._size_min)
