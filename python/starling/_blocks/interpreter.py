"""Runs a program on a worker, and decides when its lazy blocks are computed."""

from __future__ import annotations

import functools
from collections.abc import Sequence
from typing import Any, Final

from starling._blocks.chunks.fetching import task_fetcher
from starling._blocks.counts import report_counts
from starling._blocks.dispatch import Dispatcher
from starling._blocks.engine.lazy import Lazy, Partial
from starling._blocks.engine.passes import force
from starling._blocks.program import NO_RESULT, Call, Program, StoredProgram
from starling._blocks.rules import storage
from starling._blocks.selections.pushing import push_selections
from starling._dask_compat.foreign_sources import is_foreign_source
from starling._dask_compat.known_functions import Access, CallRole, record_of
from starling._fallbacks import Attempt
from starling._protocol import unneeded
from starling._protocol.task_keys import step_reporter

_SHARED_COST_MAX: Final = 5
"""A block that several calls take is computed again in each of their passes, unless it costs more than this."""


def interpret(stored: StoredProgram, values: Sequence[object]) -> object:
    """The pickles of `run_program` name this function."""
    program, values = push_selections(Program.load(stored), values)
    dispatcher = Dispatcher(program.size_min, program.compares)
    prefetch = Attempt("the prefetching of chunks")
    try:
        with task_fetcher():
            _announce_reads(program, values, prefetch)
            registers = _run_calls(program, values, dispatcher)
    finally:
        report_counts(dispatcher.counts)
    prefetch.report_failure()
    results = []
    for register in program.results:
        result = None if register == NO_RESULT else registers[register]
        stays_narrow = type(result) is Partial and register in program.private_results
        results.append(result if stays_narrow else force(result))
    return tuple(results) if len(results) > 1 else results[0]


def _run_calls(program: Program, values: Sequence[object], dispatcher: Dispatcher) -> list[object]:
    """Returns the registers."""
    registers: list[Any] = list(values)
    report_step = step_reporter()
    last_foreign_read = _find_last_foreign_read(program, values)
    for number, call in enumerate(program.calls):
        if report_step:
            report_step()
        dispatcher.precedes_foreign_read = number < last_foreign_read
        if _may_have_effect(call, registers):
            # Pending steps must neither see what the call does to their inputs, nor fail after it.
            registers = list(map(force, registers))
        function = registers[call.function]
        if unneeded.tasks:
            unneeded.check()
        args, kwargs = call.arguments(registers)
        for register in call.released:
            registers[register] = None
        if call.preserves_inputs:
            result = dispatcher.call(function, args, kwargs)
        else:
            result = dispatcher.call_unknown(function, args, kwargs)
        del args, kwargs
        if type(result) is Lazy:
            is_shared = call.uses > 1 and result.cost > _SHARED_COST_MAX
            if is_shared or len(registers) in program.results:
                result = force(result)
        registers.append(result)
        del result
    return registers


def _find_last_foreign_read(program: Program, values: Sequence[object]) -> int:
    """The number of the last call that reads from a source of the user, or else 0."""
    known_sources: set[int] = set()
    for number in range(len(program.calls) - 1, 0, -1):
        call = program.calls[number]
        if call.function >= len(values):
            continue
        function = values[call.function]
        while type(function) is functools.partial:
            function = function.func
        record = record_of(function)
        if record is None or record.role is not CallRole.READS_BLOCK:
            continue
        source = call.operands[1]
        if source >= len(values):
            return number
        if id(values[source]) not in known_sources and is_foreign_source(values[source]):
            return number
        known_sources.add(id(values[source]))
    return 0


def _may_have_effect(call: Call, registers: Sequence[object]) -> bool:
    if not call.preserves_inputs:
        return True
    function = registers[call.function]
    while type(function) is functools.partial:
        function = function.func
    record = record_of(function)
    return record is not None and record.access is Access.WRITES


def _announce_reads(program: Program, values: Sequence[object], attempt: Attempt) -> None:
    """Lets the reads whose arguments are known be fetched ahead."""
    reads = []
    for call in program.calls:
        if _may_have_effect(call, values):
            # A later read must see what this call writes.
            break
        if not call.keywords and max(call.operands) < len(values):
            record = record_of(values[call.function])
            if record is not None and record.role is CallRole.READS_BLOCK:
                reads.append(call)
    if len(reads) < 2:
        # A single read has nothing to overlap with.
        return
    skipped_sources: set[int] = set()
    for call in reads:
        args, _ = call.arguments(values)
        source = id(args[0])
        if source not in skipped_sources and not storage.announce(args, attempt):
            skipped_sources.add(source)
