"""Names expressions as the user has written them, such as `.dt.to_period` or `groupby(...).apply`.

A name is derived from the class: without case, underscores and Dask's usual affixes, it is that of a public method. So
new rules need no entry here.
"""

from __future__ import annotations

import contextlib
import functools
import re
from typing import Final

import dask.dataframe as dd

from starling._dask_compat.expressions import InternalsChanged, fused_members
from starling._dask_compat.frames import csv_read
from starling._frames.expressions import Expr, operation_of, options_of

_INTERNAL: Final = frozenset(("ArrowStringConversion", "ClearDivisions", "DelayedsExpr", "Literal", "ScalarToSeries"))
"""Dask inserts these by itself."""
_OPERATORS: Final = dict(
    zip(
        "Add Sub Mul Div FloorDiv Mod Pow And Or XOr LT LE GT GE EQ NE Invert Neg Pos".split(),  # noqa: SIM905
        "+ - * / // % ** & | ^ < <= > >= == != ~ - +".split(),  # noqa: SIM905
        strict=True,
    )
)
_IRREGULAR: Final = {
    "AsUnknown": ".cat.as_unknown",
    "AssignIndex": ".index = ...",
    "ColumnsSetter": ".columns = ...",
    "Concat": "concat",
    "CustomReduction": ".reduction",
    "Filter": "[mask]",
    "FromGraph": "persisted partitions",
    "JoinRecursive": ".join",
    "Len": "len",
    "LocElement": ".loc",
    "LocList": ".loc",
    "LocSlice": ".loc",
    "LocUnknown": ".loc",
    "NFirst": ".sort_values(...).head",
    "NLast": ".sort_values(...).tail",
    "OpAlignPartitions": "an operator on two frames",
    "Projection": "[columns]",
    "ReadParquetFSSpec": "read_parquet",
    "ReadParquetPyarrowFS": "read_parquet",
    "RearrangeByColumn": ".shuffle",
    "SemiMerge": ".merge",
    "SeriesQuantile": ".quantile",
    "SetPartition": ".set_index",
    "Split": ".random_split",
    "SplitTake": ".random_split",
    "TaskShuffle": ".shuffle",
    "Timeseries": "timeseries",
    "UFuncElemwise": "a NumPy ufunc",
}
_AFFIXES: Final = re.compile(r"^Blockwise|(Frame|Series|Index|Columns|Align|Blockwise|(Non)?Numeric|Divisions)$")
_FAMILIES: Final = re.compile(r"(groupby\.(?:Group[Bb]y|DecomposableGroupby|HolisticGroupby)?|Resample|Rolling)(\w+)")
_FAMILY_METHODS: Final = {"aggregation": "agg", "getgroup": "get_group"}


def step_name(expr: Expr) -> str | None:
    """None for an expression that the user has not asked for."""
    expr = fused_members(expr)[0]
    operation, options = operation_of(expr), options_of(expr)
    if operation.startswith("_") or operation in _INTERNAL:
        return None
    if operation.startswith("Fused"):
        return step_name(options["_expr"])
    if isinstance(accessor := options.get("accessor"), str) and isinstance(attribute := options.get("attr"), str):
        return f".{accessor}[...]" if attribute == "__getitem__" else f".{accessor}.{attribute}"
    if operation.startswith("MethodOperator"):
        return f".{options.get('name') or options.get('op')}"
    if operation == "FromMapProjectable":
        return _name_from_map(expr)
    return name_operation(operation)


def _name_from_map(expr: Expr) -> str:
    """The options of `read_csv` are named without their values, which may be long or secret."""
    with contextlib.suppress(InternalsChanged):
        if read := csv_read(expr):
            names = [name for name, value in read.options.items() if name != "header" or value not in ("infer",)]
            arguments = ", ".join(f"{name}=..." for name in names)
            return getattr(read.reader, "__name__", "read_csv") + (f"({arguments})" if names else "")
    return "from_map"


@functools.lru_cache(maxsize=1024)
def name_operation(operation: str) -> str:
    if match := _FAMILIES.fullmatch(operation.rpartition("resample.")[2]):
        family, method = match[1].partition(".")[0].lower(), match[2].lower()
        return f"{family}(...).{_FAMILY_METHODS.get(method) or _public_names().get(method, method).lstrip('.')}"
    name = stem = operation.rpartition(".")[2]
    while True:
        if stem in _OPERATORS:
            return f"operator {_OPERATORS[stem]}"
        if found := _IRREGULAR.get(stem) or _public_names().get(stem.lower()):
            return found
        if stem == (stem := _AFFIXES.sub("", stem, count=1)):
            return re.sub("(?<=[a-z])(?=[A-Z])", "_", name).lower()


@functools.cache
def _public_names() -> dict[str, str]:
    """The functions and methods of dask.dataframe, by their letters."""
    functions = {name: name for name in dir(dd) if name.islower()}
    methods = {name: f".{name}" for kind in (dd.Index, dd.Series, dd.DataFrame) for name in dir(kind)}
    return {name.replace("_", ""): text for name, text in (functions | methods).items() if not name.startswith("_")}
