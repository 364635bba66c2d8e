"""The cost model: estimates whether the engine would be faster than Python tasks."""

from __future__ import annotations

import contextlib
import os
from collections import Counter
from collections.abc import Iterable
from typing import Final

import numpy as np
from fsspec.implementations.local import LocalFileSystem

from starling._dask_compat.expressions import InternalsChanged, fused_members
from starling._dask_compat.frames import from_pandas_data, parquet_dataset
from starling._frames.decline import Decline, require
from starling._frames.expressions import Expr, operation_of, walk
from starling._frames.file_inspection import CLIENT_FILES_MAX
from starling._frames.fragment import Fragment
from starling._frames.frame import Shuffle
from starling._frames.rules.aggregates import GROUPINGS, REDUCTIONS
from starling._frames.rules.csv import csv_files
from starling._frames.translator import Translator
from starling.future import Future

_GROUPING: Final = {*GROUPINGS, "ValueCounts", "DropDuplicates", "Unique"}
_REDUCING: Final = {*_GROUPING, *REDUCTIONS, "Len", "Size", "NLargest", "NSmallest", "NFirst", "TopK", "Head"}
HEAVY_OPERATIONS: Final = {*_REDUCING, "Merge", "SortValues", "SetIndex"}
"""The operations that make the engine worth using."""
_LOWERED_HEAVY: Final = {"TreeReduce", "BlockwiseMerge", "BroadcastJoin", "TaskShuffle", "DiskShuffle"}
"""The lowered forms of `HEAVY_OPERATIONS`. Before Dask 2025.4, a scheduler sees only lowered and fused expressions."""
_UNKNOWN_PARTITION_BYTES: Final = 2**20
_SCANS_MAX: Final = 8


class CostModel:
    """Raises `Decline` for plans that are not worth running on the engine. A minimum size of 0 accepts all of them."""

    def __init__(self, nbytes_min: int) -> None:
        self._nbytes_min = nbytes_min
        self._sizes: dict[str, int] = {}

    def check_inputs(self, roots: list[Expr]) -> None:
        """A quick check before translation: requires a heavy operation, and large enough inputs."""
        if self._nbytes_min:
            operations = {operation_of(item) for expr in walk(roots) for item in fused_members(expr)}
            require(operations & (HEAVY_OPERATIONS | _LOWERED_HEAVY), "no join, grouping, reduction or sort")
        self.check_size(roots)

    def check_size(self, roots: list[Expr]) -> None:
        if self._nbytes_min:
            require(self._input_bytes(roots) >= self._nbytes_min, "inputs below starling.native-min-size")

    def check(self, fragment: Fragment, translate: Translator) -> None:
        sources = {table.expr._name: table.expr for table in fragment.python_tables.values()}
        native = [expr for expr in walk([fragment.expr], sources) if expr._name not in sources]
        operations = set(map(operation_of, native))
        require(operations & HEAVY_OPERATIONS or (not self._nbytes_min and fragment.goes_to_client), "only a scan")
        if not self._nbytes_min:
            return
        self.check_inputs([fragment.expr])
        # Storing, numbering and sorting all rows of a join takes longer than pandas' merge, and more memory.
        exports_rows = fragment.partition_column and fragment.frame.shuffle is not Shuffle.GROUPS
        require(
            not exports_rows and fragment.frame.shuffle is not Shuffle.JOIN,
            "all rows of a join are faster in Python",
        )
        shuffles = any(_shuffles(expr, translate) for expr in native)
        reduces = bool(operations & _REDUCING)
        require(shuffles or reduces, "too little work for the size of the result")
        if 2 * self._input_bytes(sources.values()) > self._input_bytes([fragment.expr]):
            require(shuffles and reduces, "too little work for handing the partitions over")

    def check_scans(self, fragments: Iterable[Fragment], translate: Translator) -> None:
        """Declines plans that scan one table many times: each query scans it again, while Dask's tasks share one
        read."""
        shared, queries = translate.ctes.statements([fragment.select for fragment in fragments])
        scans = Counter(
            name for statement in (*shared, *queries) for name in statement.names if name in translate.tables
        )
        require(not self._nbytes_min or max(scans.values(), default=0) <= _SCANS_MAX, "many results of one table")

    def _input_bytes(self, roots: Iterable[Expr]) -> int:
        leaves = [item for expr in walk(roots) for item in fused_members(expr) if not item.dependencies()]
        leaves = [leaf.operand("_expr") if operation_of(leaf).startswith("Fused") else leaf for leaf in leaves]
        self._sizes.update({leaf._name: _estimate_bytes(leaf) for leaf in leaves if leaf._name not in self._sizes})
        return sum(self._sizes[leaf._name] for leaf in leaves)


def _shuffles(expr: Expr, translate: Translator) -> bool:
    """True if Dask would exchange rows between all partitions."""
    with contextlib.suppress(Decline):
        is_candidate = operation_of(expr) in ("Merge", *_GROUPING)
        return is_candidate and translate(expr).shuffle is not None
    return False


def _estimate_bytes(leaf: Expr) -> int:
    operation = operation_of(leaf)
    with contextlib.suppress(OSError, Decline, InternalsChanged):
        if operation == "ReadParquetFSSpec" and type((info := parquet_dataset(leaf)).filesystem) is LocalFileSystem:
            return _estimate_file_bytes(info.dataset.files)
        if operation == "FromMapProjectable":
            return _estimate_file_bytes(csv_files(leaf))
        if operation in ("FromPandas", "FromPandasDivisions"):
            return int(np.sum(from_pandas_data(leaf).memory_usage()))
    if (futures := persisted_futures(leaf)) and all(future.done() for future in futures):
        sizes = futures[0]._task._session.rpc("nbytes", tasks=[future._task.number for future in futures])
        return int(sum(size for _, size in sizes))
    return 0 if operation == "_DelayedExpr" else int(getattr(leaf, "npartitions", 1)) * _UNKNOWN_PARTITION_BYTES


def _estimate_file_bytes(paths: list[str]) -> int:
    """The total size of the files, from a sample if there are many."""
    sample = paths[:: len(paths) // (CLIENT_FILES_MAX + 1) + 1]
    return sum(map(os.path.getsize, sample)) * len(paths) // max(len(sample), 1)


def persisted_futures(expr: Expr) -> list[Future]:
    """The futures of a persisted frame. Empty for any other expression."""
    values = list(expr.operand("layer").values()) if operation_of(expr) == "FromGraph" else []
    return values if all(isinstance(value, Future) for value in values) else []
