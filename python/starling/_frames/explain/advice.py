"""Advice for `starling.explain`: how the user can change a program so that a declined step runs on the engine."""

from __future__ import annotations

from typing import Final

from starling._frames.decline import Code, Reason
from starling._frames.translate.step_names import name_operation

_ADVICE_BY_CODE: Final = {
    Code.SMALL_INPUTS: "tasks are usually faster for small inputs; that setting lowers the limit",
    Code.UNSORTED_GROUPS: "leave out sort=False",
    Code.UNOBSERVED_GROUPS: "pass observed=True to groupby",
    Code.AGGREGATION_BY_FUNCTION: "name the aggregation with a string, such as 'sum'",
    Code.MERGE_INDICATOR: "leave out indicator, and test a column of the optional side with isna",
    Code.KEY_DTYPES: "give both keys the same dtype with astype",
    Code.MERGE_ON_INDEX: "call reset_index, and merge on columns",
    Code.OBJECT_DTYPE: "convert the column with astype, for example to 'string'",
    Code.CUSTOM_SORT: "leave out sort_function",
    Code.TIES: "add a second column to the keys",
    Code.SORT_SAMPLE: "sort as the last step",
    Code.REGULAR_EXPRESSION: "pass regex=False if the pattern is a plain string",
    Code.UNKNOWN_CATEGORIES: "call categorize, or pass a CategoricalDtype with the categories to astype",
    Code.EXTREME_BY_GROUP: "find the extreme of each group, and merge it with the frame",
    Code.STEPS_AFTER_REDUCTION: "compute the reduction first, or reduce single columns",
    Code.CSV_FUNCTIONS: "list the names in usecols, and convert the columns after reading",
    Code.STEPS_BEFORE_RESAMPLE: "call resample directly after set_index",
    Code.BESIDE_MEDIAN: "compute the median separately",
    Code.META_MISMATCH: "pass a meta with the columns and dtypes of the partitions",
    Code.MANY_COLUMNS: "select the columns that you need first",
    Code.SHARED_INPUT: "persist the input that both parts share",
    Code.FUTURES_OF_FUNCTIONS: "persist those rows first, or call compute on the collection",
    Code.MANY_SCANS: "combine the aggregations in one call of agg",
    Code.WRITE_OPTIONS: "leave out partition_on, write_metadata_file and pyarrow's own options",
    Code.WRITE_SCHEMA: "leave out schema",
    Code.OLD_PANDAS: "upgrade pandas",
    Code.UPSTREAM_CHANGE: "upgrade Starling, or install earlier releases of those packages",
}
_USE_COLUMN_METHODS: Final = "write the function with operators and methods of columns"
_ADVICE_BY_STEP: Final = {
    "groupby(...).apply": "use agg with named aggregations, such as 'sum', if they give the result",
    "groupby(...).transform": "aggregate by group, and merge the result with the frame",
    ".apply": _USE_COLUMN_METHODS,
    ".map_partitions": _USE_COLUMN_METHODS,
}
"""Steps that have no translation rule all have the code `NO_RULE`, so their advice is found by the step's name."""


def find_advice(reason: Reason) -> str | None:
    if reason.code is Code.NO_RULE:
        return _ADVICE_BY_STEP.get(name_operation(reason.operation))
    return _ADVICE_BY_CODE.get(reason.code)
