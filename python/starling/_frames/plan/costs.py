"""The cost model: estimates whether the engine would be faster than Python tasks."""

from __future__ import annotations

import contextlib
import os
from collections import Counter
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, Final

import numpy as np
from fsspec.implementations.local import LocalFileSystem

from starling import _os
from starling._core.journal_hooks import PlanVersion, has_plan
from starling._dask_compat.expressions import Elemwise, InternalsChanged, fused_members
from starling._dask_compat.frames import CsvRead, from_pandas_data, parquet_dataset
from starling._dask_compat.parquet_reads import arrow_files
from starling._frames.checks import pandas_quirks
from starling._frames.decline import Code, Decline, Reason, require
from starling._frames.dtypes import dtypes_of, index_dtypes, same_dtype
from starling._frames.expressions import REDUCTIONS, Expr, ndim_of, operation_of, walk
from starling._frames.plan.fragment import Fragment
from starling._frames.plan.selectivity import estimate_selectivity
from starling._frames.tasks.csv_tasks import csv_bytes
from starling._frames.tasks.file_inspection import CLIENT_FILES_MAX
from starling._frames.translate.categories import CategoryColumn
from starling._frames.translate.column import Column
from starling._frames.translate.failures import has_many_values, has_mismatch
from starling._frames.translate.frame import Shuffle
from starling._frames.translate.python_steps import KEY_KINDS, Evaluation, PythonStep
from starling._frames.translate.rules.aggregates import GROUPINGS, picks_rows
from starling._frames.translate.rules.csv import CsvTable, require_csv
from starling._frames.translate.rules.parquet_tasks import ParquetTasks
from starling._frames.translate.rules.persisted import PersistedTable, persisted_futures
from starling._frames.translate.rules.resample import RESAMPLINGS
from starling._frames.translate.translator import Translator
from starling._frames.write.writing import WritePlan
from starling._sql.arrow_exchange import CsvFiles

if TYPE_CHECKING:
    from starling.client import Client

_DISTINCT: Final = {"ValueCounts", "groupby.ValueCounts", "DropDuplicates", "Unique", "GetCategories"}
_GROUPING: Final = {*GROUPINGS, *RESAMPLINGS, *_DISTINCT, "PivotTable"}
_TOP_K: Final = {"NLargest", "NSmallest", "NFirst", "TopK", "Head", "IdxMin", "IdxMax"}
_REDUCING: Final = {*_GROUPING, *REDUCTIONS, *_TOP_K, "Len", "Size"}
_HASHING: Final = {*_GROUPING, "Merge"}
HEAVY_OPERATIONS: Final = {*_REDUCING, "Merge", "SortValues", "SetIndex"}
"""The operations that make the engine worth using."""
_LOWERED_HEAVY: Final = {"TreeReduce", "BlockwiseMerge", "BroadcastJoin", "TaskShuffle", "DiskShuffle"}
"""The lowered forms of `HEAVY_OPERATIONS`. Before Dask 2025.4, a scheduler sees only lowered and fused expressions."""
_UNKNOWN_PARTITION_BYTES: Final = 2**20
_UNKNOWN_SOURCES: Final = ("FromMap", "FromMapProjectable", "FromGraph", "FromDelayed", "DelayedsExpr", "_DelayedExpr")
_PENDING_FRAME_BYTES: Final = 2**30
"""For a persisted frame without a finished partition. Its tasks then take longer than the fixed cost of a query."""
_SMALL_CSV_BYTES: Final = 64 * 2**20
"""Parsing this takes less time than a new worker process needs to import dask.dataframe."""
_SCANS_MAX: Final = 8
_NARROW_COLUMNS_MAX: Final = 32
"""Up to this number of columns, a query pays from the minimum size on."""
_FORMULA_STEPS_MAX: Final = 4
"""Likewise for the steps of a formula that is only reduced."""
_SELECTIVITY_MAX: Final = 0.05
"""The engine takes half of pandas' time to return 1% of the rows, about as long for 10%, and twice as long for all."""
_FED_SHARE_MAX: Final = 0.4
_SPARE_MEMORY_DIVISOR: Final = 8
_HELD_PARTITION_BYTES: Final = 100_000_000 // _SPARE_MEMORY_DIVISOR
"""With this guess, partitions of unknown size are held if the cluster's whole memory could hold them at the 100 MB
that Dask recommends. Most are far smaller, so a stricter guess would cost many programs the engine."""
_REMOTE_FILES_MAX: Final = 8
"""The sample for the size of a remote table. Each file costs a request, unless its listing is cached."""

_ROWS_OF_JOIN: Final = "all rows of a join are faster in Python"
_LARGE_RESULT: Final = "too little work for the size of the result"
_HANDOVER: Final = "too little work for handing the partitions over"
_CONVERTS_CSV: Final = "converting large CSV is faster in Python"
_MANY_VALUES: Final = "a cheap step in Python on many distinct values"


class CostModel:
    """Raises `Decline` for plans that are not worth running on the engine. A minimum size of 0 accepts all of them."""

    def __init__(self, nbytes_min: int, may_feed: Callable[[], bool] = bool) -> None:
        """`may_feed` tells whether a mere filter may give its rows to steps in Python. By default none does."""
        self._nbytes_min, self._may_feed = nbytes_min, may_feed
        self._sizes: dict[str, int] = {}
        self._selectivities: dict[str, float] = {}

    def check_inputs(self, roots: list[Expr]) -> None:
        """A quick check before translation: requires a heavy operation, and large enough inputs."""
        if self._nbytes_min:
            operations = {operation_of(item) for expr in walk(roots) for item in fused_members(expr)}
            require(
                operations & (HEAVY_OPERATIONS | _LOWERED_HEAVY),
                Reason("no join, groupby, reduction or sort", Code.NO_HEAVY_WORK),
            )
        self.check_size(roots)

    def check_plan(self, roots: list[Expr]) -> None:
        """Declines before translation, and before Dask's optimizer, if :meth:`check` would accept no fragment."""
        if not self._nbytes_min or any(map(self._is_selective, roots)):
            return
        try:
            self._check_operations(roots)
        except Decline:
            if not any(map(self._is_selective_input, walk(roots))):
                raise

    def _check_operations(self, roots: list[Expr]) -> None:
        self.check_inputs(roots)
        require(not (_is_glance(roots) and has_plan(PlanVersion.V1)), "tasks read only the first rows")
        operations = set(map(operation_of, walk(roots)))
        sorts_join = "Merge" in operations and operations & {"SortValues", "SetIndex"}
        require(operations & _REDUCING or sorts_join, _ROWS_OF_JOIN if "Merge" in operations else _LARGE_RESULT)
        if all(persisted_futures(leaf) or operation_of(leaf) == "_DelayedExpr" for leaf in _leaves(roots)):
            require(operations & _HASHING, _HANDOVER)
        if "Filter" not in operations and operations & HEAVY_OPERATIONS <= set(REDUCTIONS):
            self._check_formulas(roots)

    def _check_formulas(self, roots: list[Expr]) -> None:
        """NumPy is about as fast at arithmetic, so only the read pays for the time to plan and check each step."""
        steps = max(sum(map(_is_arithmetic, walk([root]))) for root in roots)
        nbytes_min = self._nbytes_min * steps / _FORMULA_STEPS_MAX
        require(self.input_bytes(roots) >= nbytes_min, "too long a formula for the size of the inputs")

    def check_result_width(self, expr: Expr) -> None:
        """:meth:`check` for the number of columns alone, which saves the translation of a wide frame."""
        rows = expr.frame if operation_of(expr) in REDUCTIONS else expr
        if self._nbytes_min and ndim_of(rows) == 2:
            self._check_width(expr, len(rows._meta.columns))

    def _check_width(self, expr: Expr, columns: int) -> None:
        # DataFusion finds columns by a linear search, so the time to plan a query grows with their square.
        if columns > _NARROW_COLUMNS_MAX:
            nbytes_min = self._nbytes_min * (columns / _NARROW_COLUMNS_MAX) ** 2
            require(
                self.input_bytes([expr]) >= nbytes_min,
                Reason("too many columns for the size of the inputs", Code.MANY_COLUMNS),
            )

    def _is_selective(self, expr: Expr) -> bool:
        """True for a filter of large files that keeps so few rows that it pays not to convert the others to pandas."""
        if expr._name not in self._selectivities:
            has_filter = any(operation_of(item) == "Filter" for item in walk([expr]))
            is_large = has_filter and self.input_bytes([expr]) >= self._nbytes_min
            self._selectivities[expr._name] = estimate_selectivity(expr) if is_large else 1.0
        return self._selectivities[expr._name] <= _SELECTIVITY_MAX

    def _is_selective_input(self, expr: Expr) -> bool:
        """True for such a filter, and the steps on its rows, if Python may continue from them."""
        while isinstance(expr, Elemwise) and expr.dependencies():
            expr = expr.dependencies()[0]
        is_candidate = self._nbytes_min and operation_of(expr) == "Filter" and self._may_feed()
        return bool(is_candidate) and self._is_selective(expr)

    def check_fed_read(self, read: CsvRead, columns: int) -> None:
        """For a third of the columns, the engine and the conversion take 0.5 to 0.8 of pandas' time."""
        if self._nbytes_min:
            require(columns <= _FED_SHARE_MAX * len(read.sample.columns), "tasks parse so many columns faster")
            # Each file has a query of its own.
            nbytes_min = self._nbytes_min * max(len(read.blocks) / 2, 1)
            require(csv_bytes(read) >= nbytes_min, "files that are too small for a query each")

    def check_broadcast_write(self, write: Expr) -> None:
        """The engine writes no faster than pyarrow, and must number and sort the rows. So it gains only in a filter."""
        sides = (side for expr in walk([write]) if operation_of(expr) == "Merge" for side in expr.dependencies())
        require(not self._nbytes_min or any(map(self._is_selective, sides)), "tasks write a broadcast join faster")

    def check_size(self, roots: list[Expr]) -> None:
        if self._nbytes_min:
            require(
                self.input_bytes(roots) >= self._nbytes_min,
                Reason("inputs below starling.native-min-size", Code.SMALL_INPUTS),
            )

    def check(self, fragment: Fragment, translate: Translator) -> None:
        sources = {table.expr._name: table.expr for table in fragment.python_tables.values()}
        native = [expr for expr in walk([fragment.expr], sources) if expr._name not in sources]
        operations = set(map(operation_of, native))
        tables = [table for name, table in translate.tables.items() if name in fragment.names]
        if not operations & HEAVY_OPERATIONS:
            is_worthwhile = fragment.goes_to_client and (not self._nbytes_min or self._is_selective(fragment.expr))
            is_worthwhile = is_worthwhile or (self._is_selective_input(fragment.expr) and _has_dtypes_of_meta(fragment))
            has_tasks = any(isinstance(it, ParquetTasks if self._nbytes_min else PersistedTable) for it in tables)
            require(is_worthwhile and not has_tasks, Reason("only a scan", Code.NO_HEAVY_WORK))
            require(not self._nbytes_min or not translate.python_steps.steps_for(fragment.names), _HANDOVER)
        if not self._nbytes_min:
            return
        self.check_size([fragment.expr])
        self._check_width(fragment.expr, translate.ctes.width(fragment.names))
        if not operations & HEAVY_OPERATIONS:
            return
        # Storing, numbering and sorting all rows of a join takes longer than pandas' merge, and more memory.
        exports_rows = fragment.partition_column and fragment.frame.shuffle is not Shuffle.GROUPS
        require(not exports_rows and fragment.frame.shuffle is not Shuffle.JOIN, _ROWS_OF_JOIN)
        shuffles = any(_shuffles(expr, translate) for expr in native)
        reduces = bool(operations & _REDUCING)
        require(shuffles or reduces, _LARGE_RESULT)
        # The engine takes twice as long as pandas to pick rows by their order. Only other work makes up for that.
        hashing = [expr for expr in native if operation_of(expr) in _HASHING]
        require(
            len(hashing) != 1 or not picks_rows(hashing[0]),
            "first, last, idxmin and idxmax by group are faster in Python",
        )

        def is_most_input(exprs: Iterable[Expr]) -> bool:
            return 2 * self.input_bytes(exprs) > self.input_bytes([fragment.expr])

        steps = translate.python_steps.steps_for(fragment.names, Evaluation.ALL_ROWS)
        if is_most_input([*sources.values(), *(step.expr for step in steps)]):
            require(shuffles and reduces, _HANDOVER)
        # With many distinct values, a round trip through Python costs about as much as the engine gains in a grouping.
        steps = translate.python_steps.steps_for(fragment.names)
        if is_most_input(step.expr for step in steps):
            require(operations & _HASHING, _HANDOVER)
            if all(step.is_cheap for step in steps) and not (shuffles and reduces):
                require(all(map(_may_be_lookup, steps)), _MANY_VALUES)
                translate.python_steps.needs_lookup.update(steps)
        # pandas reduces a column in memory, or finds its largest values, in less time than it takes to hand it over.
        if is_most_input(table.expr for table in tables if isinstance(table, PersistedTable)):
            require(reduces and operations & _HASHING, _HANDOVER)
        if is_most_input(table.expr for table in tables if isinstance(table, ParquetTasks)):
            # Dask takes the length of whole files from their footers.
            counts_matches = "Filter" in operations and operations & {"Len", "Size"}
            require(reduces and (counts_matches or operations & {*_HASHING, *REDUCTIONS}), _HANDOVER)
        if len(hashing) == 1 and not operations & {"Filter", "Merge"}:
            _check_grouping_of_categories(hashing[0], fragment, translate)
        if len(hashing) == 1 and not shuffles and not operations & {"Filter", "Merge"}:
            self._check_grouping_of_csv(fragment, tables)
        for table in tables:
            if isinstance(table, (PersistedTable, ParquetTasks)):
                fields = [field for field in table.fields if field.name in fragment.names]
                require(
                    not has_mismatch(table.expr._name, fields),
                    Reason("partitions that have differed from their meta", Code.META_MISMATCH),
                )

    def _check_grouping_of_csv(self, fragment: Fragment, tables: list[Any]) -> None:
        """If tasks must parse every column anyway, the engine saves only the fixed cost of Dask's graph."""
        if len(tables) == 1 and isinstance(table := tables[0], CsvTable):
            fields = {field.name for field in table.fields if field.source == "column"}
            needs_all = len(fields & fragment.names) == len(require_csv(table.expr).sample.columns)
            require(not needs_all or self.input_bytes([table.expr]) <= _SMALL_CSV_BYTES, _HANDOVER)

    def check_write(self, write: WritePlan, translate: Translator) -> None:
        """The engine takes up to a fifth longer than tasks to convert CSV, unless it skips most columns."""
        source = write.table.source
        is_close = isinstance(source, CsvFiles) and not pandas_quirks.PARSES_CSV_SLOWLY
        if self._nbytes_min and is_close and translate.inspector.can_run_tasks():
            is_narrow = 2 * len(write.target.schema) < len(source.schema)
            require(is_narrow or self.input_bytes([write.expr]) <= _SMALL_CSV_BYTES, _CONVERTS_CSV)

    def check_scans(self, fragments: Iterable[Fragment], translate: Translator) -> None:
        """Declines plans that scan one table many times: each query scans it again, while Dask's tasks share one
        read."""
        shared, queries = translate.ctes.statements([fragment.select for fragment in fragments])
        scans = Counter(
            name for statement in (*shared, *queries) for name in statement.names if name in translate.tables
        )
        require(
            not self._nbytes_min or max(scans.values(), default=0) <= _SCANS_MAX,
            Reason("many results of one table", Code.MANY_SCANS),
        )

    def input_bytes(self, roots: Iterable[Expr]) -> int:
        leaves = _leaves(roots)
        self._sizes.update({leaf._name: _estimate_bytes(leaf) for leaf in leaves if leaf._name not in self._sizes})
        return sum(self._sizes[leaf._name] for leaf in leaves)

    def held_bytes(self, roots: Iterable[Expr]) -> int:
        """Like :meth:`input_bytes`, for the memory that the inputs take: unknown partitions count for more, and
        columns that are not read do not count."""
        total = 0
        for leaf in _leaves(roots):
            operation = operation_of(leaf)
            if operation in _UNKNOWN_SOURCES and not persisted_futures(leaf) and not _is_csv(leaf):
                total += int(getattr(leaf, "npartitions", 1)) * _HELD_PARTITION_BYTES
            else:
                total += int(self.input_bytes([leaf]) * _share_of_columns(leaf))
        return total


def _is_csv(leaf: Expr) -> bool:
    with contextlib.suppress(Decline, InternalsChanged):
        return operation_of(leaf) == "FromMapProjectable" and require_csv(leaf) is not None
    return False


def _share_of_columns(leaf: Expr) -> float:
    """The share of its files' columns that a read selects."""
    with contextlib.suppress(Decline, InternalsChanged):
        if operation_of(leaf) == "ReadParquetFSSpec":
            all_columns = parquet_dataset(leaf).meta.columns
        elif _is_csv(leaf):
            all_columns = require_csv(leaf).sample.columns
        else:
            return 1.0
        return min(max(len(leaf.columns), 1) / max(len(all_columns), 1), 1.0)
    return 1.0


def spare_bytes(client: Client) -> int:
    """The memory of the cluster that may hold rows only to save time. Until a worker joins, this machine counts."""
    workers = client._select_workers(None)
    limits = [worker["memory_limit"] or _os.memory_limit() // len(workers) for worker in workers]
    return int(sum(limits) or _os.memory_limit()) // _SPARE_MEMORY_DIVISOR


def _is_glance(roots: list[Expr]) -> bool:
    """True for `head` of files, after steps that keep all rows."""
    for step in walk(roots):
        is_read = operation_of(step) in ("ReadParquetFSSpec", "FromMapProjectable")
        if not (is_read or operation_of(step) == "Head" or isinstance(step, Elemwise)):
            return False
    return all(operation_of(root) == "Head" for root in roots)


def _has_dtypes_of_meta(fragment: Fragment) -> bool:
    """Integers with nulls are floats on the engine, but Dask's partitions without nulls have integers."""
    meta, shape = fragment.expr._meta, fragment.shape
    if not ndim_of(fragment.expr):
        return False
    has_same_labels = all(map(same_dtype, shape.index_dtypes, index_dtypes(meta.index)))
    return has_same_labels and all(map(same_dtype, shape.dtypes, dtypes_of(meta)))


def _check_grouping_of_categories(grouping: Expr, fragment: Fragment, translate: Translator) -> None:
    """Tasks read unknown categories into pandas, which counts and groups their codes as fast as it hands them over."""
    for name, check in translate.category_checks.items():
        if name in fragment.names and isinstance(check, CategoryColumn) and check.cache is None:
            is_parquet = isinstance(translate.tables[check.table], ParquetTasks)
            is_cheap = operation_of(grouping) == "ValueCounts" or (is_parquet and not _shuffles(grouping, translate))
            require(not is_cheap, _HANDOVER)


def _may_be_lookup(step: PythonStep) -> bool:
    has_keys = all(value.kind in KEY_KINDS for value in step.operands if isinstance(value, Column))
    return has_keys and not has_many_values(step.expr._name)


def _is_arithmetic(expr: Expr) -> bool:
    is_step = isinstance(expr, Elemwise) and operation_of(expr) != "Projection" and ndim_of(expr) == 1
    return is_step and getattr(expr._meta.dtype, "kind", None) == "f"


def _leaves(roots: Iterable[Expr]) -> list[Expr]:
    leaves = [item for expr in walk(roots) for item in fused_members(expr) if not item.dependencies()]
    return [leaf.operand("_expr") if operation_of(leaf).startswith("Fused") else leaf for leaf in leaves]


def _shuffles(expr: Expr, translate: Translator) -> bool:
    """True if Dask would exchange rows between all partitions."""
    with contextlib.suppress(Decline):
        is_candidate = operation_of(expr) in ("Merge", *_GROUPING)
        return is_candidate and translate(expr).shuffle is not None
    return False


def _estimate_bytes(leaf: Expr) -> int:
    operation = operation_of(leaf)
    with contextlib.suppress(OSError, Decline, InternalsChanged):
        if operation == "ReadParquetFSSpec":
            info = parquet_dataset(leaf)
            return _estimate_file_bytes(info.dataset.files, info.filesystem)
        if operation == "ReadParquetPyarrowFS" and all(file_sizes := arrow_files(leaf).sizes):
            return sum(filter(None, file_sizes))
        if operation == "FromMapProjectable":
            return csv_bytes(require_csv(leaf))
        if operation in ("FromPandas", "FromPandasDivisions"):
            return int(np.sum(from_pandas_data(leaf).memory_usage()))
    if futures := persisted_futures(leaf):
        finished = [future._task.number for future in futures if future.done()]
        sizes = futures[0]._task._session.rpc("nbytes", tasks=finished) if finished else []
        return sum(int(size) for _, size in sizes) * len(futures) // len(sizes) if sizes else _PENDING_FRAME_BYTES
    return 0 if operation == "_DelayedExpr" else int(getattr(leaf, "npartitions", 1)) * _UNKNOWN_PARTITION_BYTES


def _estimate_file_bytes(paths: list[str], filesystem: Any = None) -> int:
    """The total size of the files, from a sample if there are many."""
    is_local = filesystem is None or type(filesystem) is LocalFileSystem
    sample = paths[:: len(paths) // ((CLIENT_FILES_MAX if is_local else _REMOTE_FILES_MAX) + 1) + 1]
    sizes = map(os.path.getsize, sample) if is_local else filesystem.sizes(sample)
    return sum(size or _UNKNOWN_PARTITION_BYTES for size in sizes) * len(paths) // max(len(sample), 1)
