"""Finds the `Facts` of each task: the side effects from which `may_join` decides whether fusing it is safe.

A task's code shows that it reads, but not whether the source is a local array, a remote store or an unknown object.
That determines whether the read is safe to repeat and how long it may take, so this module examines the sources too.
"""

from __future__ import annotations

from collections.abc import Hashable

from starling._blocks.graph.table import TaskTable
from starling._dask_compat.joins import Facts, Join, Reads, Verdict, may_join
from starling._dask_compat.known_functions import file_functions
from starling._dask_compat.sources import Repeat, class_name, repeat_for


class TaskFacts:
    """The facts of the tasks that have forms. Each source is examined only once."""

    def __init__(self, table: TaskTable, has_retries: bool) -> None:
        self._table = table
        self.has_retries = has_retries
        self._by_reads: dict[Hashable, Facts] = {}
        # Each entry keeps its source alive, so that the id is not reused.
        self._by_source: dict[int, tuple[Reads, object]] = {}

    def may_join_any(self, task: int, join: Join) -> Verdict:
        """Decides whether the task may be fused with any other task that passes this same check."""
        facts = self.of(task)
        return may_join(facts, facts, join, self.has_retries, self._table.keys[task])

    def of(self, task: int) -> Facts:
        form = self._table.forms[task]
        assert form is not None
        code = form.code
        if not code.reads:
            return code.facts
        # The tasks of a form mostly have the same sources, which are then constant literals or the same inputs.
        entry: list[Hashable] = [form]
        for register in code.source_registers:
            if register < code.input_count:
                entry.append(self._table.inputs[task][register])
            elif register - code.input_count in form.variables:
                return self._examine(task, code.facts)
        key = tuple(entry)
        if key not in self._by_reads:
            self._by_reads[key] = self._examine(task, code.facts)
        return self._by_reads[key]

    def has_unknown_cost(self, task: int) -> bool:
        """True if the task has a read that may take any time, and that a worker cannot prefetch."""
        if self.of(task).reads is not Reads.ANY_SOURCE:
            return False
        for source in self._table.read_sources(task):
            if self._by_source[id(source)][0] is Reads.ANY_SOURCE and not _is_remote_netcdf(source):
                return True
        return False

    def _examine(self, task: int, facts: Facts) -> Facts:
        reads = Reads.NOTHING
        for source in self._table.read_sources(task):
            if id(source) not in self._by_source:
                self._by_source[id(source)] = _classify(source), source
            reads = max(reads, self._by_source[id(source)][0])
        return facts._replace(reads=reads)


def _is_remote_netcdf(source: object) -> bool:
    """True for a remote netCDF variable.

    Starling reads the chunks of such a variable itself, although the library's own read is not known to be safe to
    repeat.
    """
    # A failure is reported by the worker that reads from this source.
    access = file_functions.GET_BLOCK.classify_call((source, ()), {}).access
    return access is not None and access.netcdf_manager is not None


def _classify(source: object) -> Reads:
    if class_name(source) == "numpy.ndarray":
        return Reads.LOCAL
    repeat = repeat_for(source)
    if repeat is Repeat.NOTHING:
        return Reads.ANY_SOURCE
    return Reads.LOCAL if repeat is Repeat.TASK else Reads.REMOTE
