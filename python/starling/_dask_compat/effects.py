"""Tells what a task does besides computing, from the functions that it calls or is given."""

from __future__ import annotations

import enum
import functools
import itertools
from collections.abc import Iterable
from typing import Any, Final

from starling._dask_compat import block_functions
from starling._dask_compat.flat_tasks import flatten_with_keys
from starling._dask_compat.function_names import WRITERS, name_of, named_object
from starling._dask_compat.known_functions import record_of
from starling._dask_compat.lazy_tasks import ChainTask, LayerTask
from starling._protocol import serialization


class Effect(enum.IntEnum):
    """That of a task is the largest of its functions."""

    COMPUTES = 0
    READS = 1
    UNKNOWN = 2
    WRITES = 3


_NAMES: Final = {
    Effect.COMPUTES: """builtins:sum cytoolz:count dask:AssignPartitioningIndex.operation dask:Dict.constructor
        dask:ProhibitReuse._identity dask:ReadParquetPyarrowFS._table_to_pandas dask:SetIndexBlockwise.operation
        dask:SortValuesBlockwise.operation dask:_concat dask:_read_csv dask:apply dask:apply_and_enforce dask:assign
        dask:check_meta dask:concat dask:decode dask:empty_safe_aggregate dask:empty_safe_apply dask:finalize_item
        dask:identity dask:itemgetter dask:merge_chunk dask:percentiles_summary dask:read_json_chunk dask:reify
        pandas:read_csv pandas:read_fwf pandas:read_json pandas:read_table starling:SortGroups.operation
        starling:_convert_table starling:_read_categories starling:_read_part starling:assign_targets
        starling:block_to_arrow starling:categories_to_arrow starling:frame_to_arrow starling:parse_columns
        starling:real_dtypes_to_arrow starling:run_program starling:shuffle_write starling:to_arrow toolz:count""",
    Effect.READS: """dask:FusedParquetIO._load_multiple_files dask:ORCFunctionWrapper dask:ParquetFunctionWrapper
        dask:ReadParquetPyarrowFS._fragment_to_table dask:file_to_blocks dask:getter dask:getter_inline
        dask:getter_nofancy dask:read_block_from_file dask:read_json_file""",
    Effect.WRITES: " ".join(itertools.chain(["starling:_finish_write"], *WRITERS.values())),
}
"""By `name_of`."""
_BY_NAME: Final = {name: effect for effect, names in _NAMES.items() for name in names.split()}
_COMPUTING_MODULES: Final = frozenset(
    f"dask.dataframe.{name}"
    for name in [
        "_pyarrow",
        "dask_expr._accessor",
        "dask_expr._expr",
        "dask_expr._groupby",
        "dask_expr._reductions",
        "groupby",
        "methods",
    ]
)
"""Their functions only compute. They get those of the user as arguments."""
_METHODS: Final = frozenset(
    [
        "abs",
        "all",
        "any",
        "astype",
        "between",
        "clip",
        "count",
        "drop",
        "drop_duplicates",
        "dropna",
        "fillna",
        "isin",
        "isna",
        "mask",
        "max",
        "mean",
        "min",
        "nlargest",
        "notnull",
        "nsmallest",
        "prod",
        "rename",
        "replace",
        "reset_index",
        "reshape",
        "round",
        "sort_index",
        "sort_values",
        "sum",
        "to_frame",
        "transpose",
        "value_counts",
        "where",
    ]
)
"""The methods of blocks and partitions that Dask calls by name, and that only compute."""
_LEAVES: Final = frozenset((*serialization.PLAIN, slice))


class EffectFinder:
    """Examines each layer's pattern, function and container once."""

    def __init__(self) -> None:
        # Each entry keeps its object alive, so that the id stays its own.
        self._by_id: dict[int, tuple[Effect, Any]] = {}

    def of_task(self, node: Any) -> Effect:
        if type(node) is ChainTask:
            return max(map(self.of_task, node.tasks))
        if type(node) is LayerTask and (pattern := node.layer.pattern) is not None and pattern.are_variables_immutable:
            return self._of_value(pattern.example.literals)
        try:
            task, _ = flatten_with_keys(node.expand() if type(node) is LayerTask else node)
        except ValueError:
            return Effect.WRITES
        return self._of_values(task.literals)

    def _of_values(self, values: Iterable[Any]) -> Effect:
        return max([self._of_value(it) for it in values if type(it) not in _LEAVES], default=Effect.COMPUTES)

    def _of_value(self, value: Any) -> Effect:
        if type(value) is tuple and _LEAVES.issuperset(map(type, value)):
            return Effect.COMPUTES
        if (entry := self._by_id.get(id(value))) is None:
            # A container may contain itself.
            self._by_id[id(value)] = Effect.UNKNOWN, value
            entry = self._by_id[id(value)] = self._examine(value), value
        return entry[0]

    def _examine(self, value: Any) -> Effect:
        kind = type(value)
        if kind in (tuple, list, dict):
            return self._of_values(value.values() if kind is dict else value)
        if kind is functools.partial or block_functions.is_toolz(value, "curry"):
            return self._of_values((value.func, *value.args, *(value.keywords or {}).values()))
        if block_functions.is_toolz(value, "Compose"):
            return self._of_values((value.first, *value.funcs))
        if kind.__name__ == "Aggregation" and kind.__module__ == "flox.aggregations":
            return self._of_values(vars(value).values())
        return _of_function(value) if callable(value) else Effect.COMPUTES


def _of_function(function: Any) -> Effect:
    if (effect := _BY_NAME.get(name := name_of(function))) is not None:
        return effect
    module, package = str(getattr(function, "__module__", None)), name.partition(":")[0]
    computes = (
        record_of(function)
        or (name == "dask:methodcaller" and function.method in _METHODS)
        or (named_object(function) is function and (module in _COMPUTING_MODULES or package == "flox"))
        or (isinstance(function, type) and package in ("builtins", "numpy"))
    )
    return Effect.COMPUTES if computes else Effect.UNKNOWN
