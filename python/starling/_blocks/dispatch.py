"""Gives a call to its rule, or else to the original function with computed arguments, and counts which it was."""

from __future__ import annotations

import functools
import itertools
import logging
import math
import types
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any, Final

import numpy as np

from starling._blocks import checks
from starling._blocks.comparison import OriginalCall, difference
from starling._blocks.counts import CallKind, Outcome
from starling._blocks.decline import Declined, RuleFailed, StoreFailed, is_dry_run, require
from starling._blocks.engine.lazy import Lazy
from starling._blocks.engine.passes import can_report_errors, force
from starling._blocks.rules.declaring import Original
from starling._blocks.rules.partials import COMPOSED, reduces_concatenation
from starling._blocks.rules.storage import Encoded, split_decoders
from starling._dask_compat.block_functions import is_toolz
from starling._dask_compat.foreign_sources import is_foreign_source
from starling._dask_compat.known_functions import Access, CallRole, KnownFunction, Rule, record_of, unwrap
from starling._fallbacks import Failure
from starling._protocol import main_thread
from starling._protocol.fused_steps import to_owned
from starling.errors import FutureCancelledError, NativeError

NO_RULE: Final = "it has no native form"
UNKNOWN_CALL: Final = "Starling does not know the function, or one of its arguments"

_DEFERRING_FACTOR: Final = 4
"""A step becomes lazy only for a block that is so many times the least size. Describing it to a pass takes as long as
NumPy needs to compute a smaller one."""
_PLAIN_FUNCTIONS: Final = (types.FunctionType, types.BuiltinFunctionType, np.ufunc, type(np.sum))
_logger: Final = logging.getLogger("starling.blocks")
_kind_of: Final = functools.lru_cache(1024)(CallKind)


class Dispatcher:
    def __init__(self, size_min: int, compares: bool) -> None:
        self._size_min = size_min
        # The size 1 asks for rules at any size.
        self._deferred_size_min = size_min * _DEFERRING_FACTOR if size_min > 1 else size_min
        self._compares = compares
        self.counts: Counter[CallKind] = Counter()
        self.precedes_foreign_read = False
        """True while a later call reads from a source that may overwrite what the user's code has returned."""

    def call(self, function: Any, args: Sequence[object], kwargs: Mapping[str, object]) -> object:
        """For a call that changes no array. The arguments and the result may be lazy."""
        function = unwrap(function)
        while type(function) is functools.partial:
            args = [*function.args, *args]
            kwargs = {**function.keywords, **kwargs}
            function = unwrap(function.func)
        record = record_of(function)
        if record is None and reduces_concatenation(function):
            record = COMPOSED
        unexpected = None
        try:
            result = self._offer(record, function, args, kwargs)
        except StoreFailed as failure:
            raise failure.error from failure.error.__cause__
        except Declined as declined:
            outcome: Outcome = "failed" if isinstance(declined, RuleFailed) else "declined"
            reason = str(declined)
            if isinstance(declined, RuleFailed):
                unexpected = declined.failure
        else:
            self._count(record, function, "native", "")
            return result
        if is_toolz(function, "Compose"):
            result = self.call(function.first, args, kwargs)
            for later in function.funcs:
                result = self.call(later, [result], {})
            if outcome == "declined":
                # Its parts have been counted.
                return result
        elif record is not None and record.role is CallRole.READS_BLOCK:
            result = self._read_by_library(function, args, kwargs)
        else:
            result = self._call_original(function, args, kwargs)
        # If the original has raised an error too, the fault was not the rule's.
        self._count(record, function, outcome, reason)
        if unexpected is not None and not is_dry_run():
            unexpected.report()
        return result

    def call_unknown(self, function: Original, args: Sequence[object], kwargs: Mapping[str, object]) -> object:
        """For a call that may do anything."""
        holder = [self._call_original(main_thread.routed_step(function), args, kwargs)]
        self._count(None, function, "declined", UNKNOWN_CALL)
        return to_owned(holder) if self.precedes_foreign_read else holder.pop()

    def _read_by_library(self, function: Original, args: Sequence[object], kwargs: Mapping[str, object]) -> object:
        decoders: Sequence[Original] = ()
        if not kwargs:
            args, decoders = split_decoders(args)
        holder = [self._call_original(function, args, kwargs)]
        may_be_overwritten = self.precedes_foreign_read and is_foreign_source(args[0])
        return self._decode(to_owned(holder) if may_be_overwritten else holder.pop(), decoders)

    def _offer(
        self, record: KnownFunction | None, function: Any, args: Sequence[object], kwargs: Mapping[str, object]
    ) -> object:
        """The rule's result. Raises `Declined` if the original has to run."""
        if record is None or record.rule is None:
            raise Declined(NO_RULE)
        rule = record.rule
        try:
            is_worthwhile = rule.is_for_any_size or self._is_large(rule, args)
            require(is_worthwhile, "the block is small, or not a plain NumPy array")
            require(
                record.role is CallRole.COLLECTS or can_report_errors(), "numpy.errstate asks for more than warnings"
            )
            # Each task has its own composition, and all share the check.
            checks.require_checked(record, function.first.func if record is COMPOSED else function)
            result = self._apply(rule, function, args, kwargs)
        except (Declined, FutureCancelledError, MemoryError, NativeError, Warning, StoreFailed):
            raise
        except Exception as error:
            checks.require_signature(rule, args, kwargs)
            _logger.debug("the rule of %s has failed", record.name, exc_info=True)
            failure = Failure.of(f"the native form of {record.name}", error)
            raise RuleFailed(f"{type(error).__name__}: {error}", failure) from None
        if self._compares and record.access is not Access.WRITES:
            result = force(result)
            original = _with_computed_arguments(function, args, kwargs)
            problem = difference(result, function(*original.args, **original.kwargs), rule.rounding, original)
            if problem:
                raise NativeError(f"the native form of {record.name} differs: {problem}")
        return result

    def _apply(self, rule: Rule, function: Original, args: Sequence[object], kwargs: Mapping[str, object]) -> object:
        result = rule.replace(function, *args, **kwargs)
        return self._decode(result.block, result.decoders) if type(result) is Encoded else result

    def _decode(self, block: object, decoders: Sequence[Original]) -> object:
        if not decoders:
            return block
        for decoder in decoders:
            block = self.call(decoder, [block], {})
        return block if type(block) is Lazy or is_dry_run() else np.asarray(block)

    def _call_original(self, function: Original, args: Sequence[object], kwargs: Mapping[str, object]) -> object:
        if kwargs:
            kwargs = {name: force(value) for name, value in kwargs.items()}
        return function(*map(force, args), **kwargs)

    def _count(self, record: KnownFunction | None, function: Original, outcome: Outcome, reason: str) -> None:
        if record is not None and record.role is CallRole.COLLECTS and outcome != "failed":
            return
        label = label_of(function)
        self.counts[_kind_of(label, outcome, reason)] += 1
        if outcome == "declined" and record is not None and record.rule is not None:
            _logger.debug("the rule of %s declines: %s", record.name, reason)

    def _is_large(self, rule: Rule, args: Sequence[object]) -> bool:
        """True if an argument is large, or the outer product of two. Of partial results, it looks at the first one."""
        size_min = self._deferred_size_min if rule.only_defers else self._size_min
        shapes = set()
        for value in args:
            if isinstance(value, (list, tuple, dict)):
                value = _first_item(value)
            if type(value) is Lazy:
                return True
            if type(value) is np.ndarray:
                if value.size >= size_min:
                    return True
                shapes.add(value.shape[::-1])
        if not rule.broadcasts or len(shapes) != 2:
            return False
        return bool(math.prod(map(max, itertools.zip_longest(*shapes, fillvalue=1))) >= size_min)


def _first_item(value: Any) -> object:
    while isinstance(value, (list, tuple, dict)) and value:
        value = list(value.values())[-1] if isinstance(value, dict) else value[0]
    # That class has the parts of flox's variance.
    return value.arrays[0] if type(value).__name__ == "MultiArray" else value


def label_of(function: Any) -> str:
    """The name of a function in reports. A composition has that of its last part."""
    if type(function) in _PLAIN_FUNCTIONS:
        return str(function.__name__).lstrip("_")
    if type(function) is functools.partial:
        return label_of(function.func)
    if is_toolz(function, "Compose"):
        return label_of(function.funcs[-1])
    if type(function).__name__ == "methodcaller" and type(function).__module__ == "dask.utils":
        return str(function.method)
    return str(getattr(function, "__name__", type(function).__name__)).lstrip("_")


def _with_computed_arguments(function: Original, args: Sequence[object], kwargs: Mapping[str, object]) -> OriginalCall:
    return OriginalCall(function, list(map(force, args)), {name: force(value) for name, value in kwargs.items()})
