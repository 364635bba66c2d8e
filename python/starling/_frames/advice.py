"""The change to a program that would keep a step on the engine."""

from __future__ import annotations

import re
from typing import Final

_ADVICE: Final = (
    ("below starling.native-min-size", "tasks are usually faster for small inputs; that setting lowers the limit"),
    ("sort=False", "leave out sort=False"),
    ("observed=False", "pass observed=True to groupby"),
    ("an aggregation by a function", "name the aggregation with a string, such as 'sum'"),
    (r"^groupby\(\.\.\.\)\.apply", "use agg with named aggregations, such as 'sum', if they give the result"),
    (r"^groupby\(\.\.\.\)\.transform", "aggregate by group, and merge the result with the frame"),
    (r"^\.(apply|map_partitions)\b", "write the function with operators and methods of columns"),
    ("a merge with indicator", "leave out indicator, and test a column of the optional side with isna"),
    (r"a merge of \S+ with \S+$|keys of two dtypes", "give both keys the same dtype with astype"),
    ("a merge on these levels|merge on an index|a merge of sorted indexes", "call reset_index, and merge on columns"),
    ("the dtype object", "convert the column with astype, for example to 'string'"),
    ("a custom sort", "leave out sort_function"),
    ("ties in a sort|ties of nlargest", "add a second column to the keys"),
    ("the sample of a sort", "sort as the last step"),
    ("a regular expression that", "pass regex=False if the pattern is a plain string"),
    (
        "categories that differ|unknown categories",
        "call categorize, or give astype a CategoricalDtype with the categories",
    ),
    ("of which Dask uses only the first", "find the extreme of each group, and merge it with the frame"),
    ("further steps on the reduction of a frame", "compute the reduction first, or reduce single columns"),
    ("read_csv with functions", "list the names in usecols, and convert the columns after reading"),
    ("resample with other steps between", "call resample directly after set_index"),
    ("beside a median", "compute the median separately"),
    ("differed from their meta", "give a meta with the columns and dtypes of the partitions"),
    ("too many columns", "select the columns that you need first"),
    ("Python computes the same input", "persist the input that both parts share"),
    ("come from the program's functions", "persist those rows first, or call compute on the collection"),
    ("many results of one table", "combine the aggregations in one call of agg"),
    ("to_parquet with these options", "leave out partition_on, write_metadata_file and pyarrow's own options"),
    ("to_parquet with this schema", "leave out schema"),
    ("pandas 3", "upgrade pandas"),
    ("^a change in Dask or pandas", "upgrade Starling, or install earlier releases of those packages"),
)
"""Patterns for the reasons that `explain` shows. The first match counts."""


def advice_for(reason: str) -> str | None:
    return next((advice for pattern, advice in _ADVICE if re.search(pattern, reason)), None)
