"""Offers calls to the rules as a worker does, but with stand-ins for the blocks. Equal calls share one trial."""

from __future__ import annotations

import copy
import enum
import math
from collections import Counter
from collections.abc import Hashable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from starling._blocks.counts import Outcome
from starling._blocks.decline import dry_run, require
from starling._blocks.dispatch import NO_RULE, UNKNOWN_CALL, Dispatcher, label_of
from starling._blocks.engine.lazy import Lazy
from starling._blocks.explain import stand_ins
from starling._blocks.explain.stand_ins import UNKNOWN, signature_of, stand_in_for
from starling._blocks.graph.preserved_inputs import call_preserves_inputs, parts_of
from starling._blocks.program import Call
from starling._blocks.rules.declaring import Original
from starling._dask_compat.known_functions import Access, CallRole, KnownFunction, record_of

_TRIALS_MAX: Final = 20_000
_ELEMENTS_MAX: Final = 4_000_000_000
"""The total size of the blocks that trials compute. With the limit on trials, it keeps `explain` to seconds."""
_BLOCK_ELEMENTS_MAX: Final = 128 * 1024 * 1024
"""The client may have far less memory than a worker."""
_UNKNOWN_INPUT: Final = "the type of an input is not known before"
_SEED: Final = 2
_SHAPE: Final = 3
"""The positions of these among the arguments of a function that generates a block."""


class TrialVerdict(enum.IntEnum):
    """In the order of the report."""

    NATIVE = enum.auto()
    UNDECIDED = enum.auto()
    DECLINED = enum.auto()


class TrialFinding(NamedTuple):
    function: str
    verdict: TrialVerdict
    reason: str
    """For a native call: the conditions on its elements, if it has any."""


class _Trial(NamedTuple):
    result: object
    findings: list[TrialFinding]
    operands: object = None
    """Keeps the objects alive whose ids are in its signature."""


class Trials:
    def __init__(self, size_min: int) -> None:
        self._size_min = size_min
        self._trials: dict[Hashable, _Trial] = {}
        self._elements = 0
        self.findings: Counter[TrialFinding] = Counter()

    def judge(self, call: Call, registers: Sequence[Any], is_in_program: bool) -> object:
        """Adds the findings for a call, and returns the stand-in for its result."""
        function = registers[call.function]
        args, kwargs = call.arguments(registers)
        if not call.preserves_inputs:
            trial = _Trial(UNKNOWN, [TrialFinding(label_of(function), TrialVerdict.DECLINED, UNKNOWN_CALL)])
        elif any(registers[operand] is UNKNOWN for operand in call.operands):
            trial = _undecided(function, _UNKNOWN_INPUT)
        else:
            trial = self._find_trial(function, args, kwargs, is_in_program)
        self.findings.update(trial.findings)
        return trial.result

    def _find_trial(self, function: Original, args: list[Any], kwargs: dict[str, Any], is_in_program: bool) -> _Trial:
        record = record_of(function)
        try:
            signature = signature_of((function, _deciding_arguments(record, args), kwargs, is_in_program))
            if signature not in self._trials:
                if len(self._trials) >= _TRIALS_MAX or self._elements >= _ELEMENTS_MAX:
                    return _undecided(function, "the graph has too many different calls to try them all")
                self._trials[signature] = self._try(function, args, kwargs, is_in_program)
        except Exception:
            return _undecided(function, "the call fails without the real blocks")
        return self._trials[signature]

    def _try(self, function: Original, args: list[Any], kwargs: dict[str, Any], is_in_program: bool) -> _Trial:
        if any(_stored_elements(block) > _BLOCK_ELEMENTS_MAX for block in stand_ins.blocks_in(args)):
            return _undecided(function, "the block is too large to try here")
        with dry_run() as undecided:
            dispatcher = _DryDispatcher(self._size_min, is_in_program, undecided)
            result = dispatcher.call(function, args, kwargs)
        if type(result) is not Lazy:
            if not isinstance(result, list):
                self._elements += sum(map(_stored_elements, stand_ins.blocks_in(result)))
            result = stand_in_for(result)
        return _Trial(result, dispatcher.findings, (function, args, kwargs))


def _stored_elements(block: Any) -> int:
    """Sliding windows share their elements."""
    if type(block) is Lazy and block.windows is not None and block.inputs:
        return _stored_elements(block.inputs[0])
    return int(block.size)


def _deciding_arguments(record: KnownFunction | None, args: list[Any]) -> list[Any]:
    """Leaves out what differs between blocks, but affects neither the decision nor the form of the result."""
    role = CallRole.OTHER if record is None else record.role
    if role is CallRole.GENERATES_BLOCK:
        return [*args[:_SEED], *args[_SEED + 1 :]]
    if role is CallRole.READS_BLOCK and type(args[1]) is tuple:
        source, index, *options = args
        kinds = [item.step if type(item) is slice else type(item) for item in index]
        return [source, stand_ins.shape_of_read(source, index), kinds, *options]
    return args


def _undecided(function: Original, reason: str) -> _Trial:
    findings = []
    parts = list(parts_of(function))
    for part in parts:
        record = record_of(part.function)
        if record is not None and record.role is CallRole.COLLECTS:
            continue
        # A composition may have a rule as a whole.
        if len(parts) > 1 or (record is not None and record.rule is not None):
            findings.append(TrialFinding(label_of(part.function), TrialVerdict.UNDECIDED, reason))
        else:
            findings.append(TrialFinding(label_of(part.function), TrialVerdict.DECLINED, NO_RULE))
    return _Trial(UNKNOWN, findings)


class _DryDispatcher(Dispatcher):
    """A dispatcher for dry runs. It calls only the originals that just compute, to learn the form of their results."""

    def __init__(self, size_min: int, is_in_program: bool, undecided: set[str]) -> None:
        super().__init__(size_min, compares=False)
        self._is_in_program = is_in_program
        self._undecided = undecided
        self.findings: list[TrialFinding] = []

    def call(self, function: Any, args: Sequence[object], kwargs: Mapping[str, object]) -> object:
        # It may be a later part of a composition.
        if any(value is UNKNOWN for value in args):
            self.findings += _undecided(function, _UNKNOWN_INPUT).findings
            return UNKNOWN
        # The decoders of a read are called within it, and have their own conditions.
        outer_conditions = set(self._undecided)
        result = super().call(function, args, kwargs)
        self._undecided.clear()
        self._undecided.update(outer_conditions)
        return result

    def _offer(
        self, record: KnownFunction | None, function: Any, args: Sequence[object], kwargs: Mapping[str, object]
    ) -> object:
        self._undecided.clear()
        has_rule = record is not None and record.rule is not None
        require(self._is_in_program or not has_rule, "its task has no step that would gain")
        return super()._offer(record, function, args, kwargs)

    def _call_original(self, function: Original, args: Sequence[object], kwargs: Mapping[str, object]) -> object:
        record = record_of(function)
        if record is not None and record.role is CallRole.READS_BLOCK:
            return stand_ins.stand_in_for_read(*args[:2])
        if record is not None and record.access is not Access.NONE:
            return UNKNOWN
        # A decoder may be any function.
        if not call_preserves_inputs(function, 0, (), args[:1]):
            return UNKNOWN
        if stand_ins.is_foreign([*args, *kwargs.values()]):
            return UNKNOWN
        # The original may copy each sliding window.
        if sum(block.size for block in stand_ins.blocks_in(args)) > _BLOCK_ELEMENTS_MAX:
            return UNKNOWN
        own_args: list[Any] = list(map(stand_in_for, args))
        if record is not None and record.role is CallRole.GENERATES_BLOCK:
            if math.prod(own_args[_SHAPE]) > _BLOCK_ELEMENTS_MAX:
                return UNKNOWN
            # Drawing would advance a generator of the user's graph.
            own_args[_SEED] = copy.deepcopy(args[_SEED])
        return super()._call_original(function, own_args, kwargs)

    def _count(self, record: KnownFunction | None, function: Original, outcome: Outcome, reason: str) -> None:
        if record is not None and record.role is CallRole.COLLECTS:
            return
        if outcome == "native":
            self.findings.append(
                TrialFinding(label_of(function), TrialVerdict.NATIVE, ", or ".join(sorted(self._undecided)))
            )
        elif outcome == "failed":
            self.findings.append(
                TrialFinding(label_of(function), TrialVerdict.UNDECIDED, f"its trial has failed ({reason!r})")
            )
        else:
            self.findings.append(TrialFinding(label_of(function), TrialVerdict.DECLINED, reason))
