"""Persisted frames. They keep pandas' format, and a task for each partition hands the needed columns to the engine."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from starling._frames.by_value import pickled_by_value
from starling._frames.categories import find_categories, mark_categories, unite_categories
from starling._frames.convert import Field, MetaMismatch, to_arrow
from starling._frames.decline import require
from starling._frames.dtypes import labels_of
from starling._frames.expressions import Expr, ndim_of, operation_of
from starling._frames.frame import Frame
from starling._frames.translator import TaskTable, Translator, rule
from starling.future import Future


@dataclass(frozen=True)
class PersistedTable(TaskTable):
    expr: Expr


def persisted_futures(expr: Expr) -> list[Future]:
    """The future of each partition of a persisted frame. Empty for any other expression."""
    if operation_of(expr) != "FromGraph":
        return []
    layer = expr.operand("layer")
    values = [layer.get(key) for key in expr.operand("keys")]
    return values if all(isinstance(value, Future) for value in values) else []


@rule("FromGraph")
def _persisted(translate: Translator, expr: Expr) -> Frame:
    futures = persisted_futures(expr)
    require(ndim_of(expr) and len(futures) == expr.npartitions, "a collection that is built from a graph")
    require(all(future.status not in ("error", "cancelled") for future in futures), "a partition that has failed")
    fields, ndim, labels = translate.fields_of(expr._meta), expr.ndim, labels_of(expr._meta)
    found = find_categories(translate, expr, futures)
    fields = [
        it._replace(dtype=found[it.key].dtype) if it.source == "column" and it.key in found else it for it in fields
    ]

    def calls(needed: list[Field]) -> list[tuple[Any, ...]]:
        keys = [field.key for field in needed if field.source == "column"]
        mixed = {key: found[key].dtype for key in keys if key in found and not found[key].is_uniform}
        hand_over = (_hand_over_united, mixed) if mixed else (_hand_over,)
        return [(*hand_over, future, number, needed, ndim, labels) for number, future in enumerate(futures)]

    table = PersistedTable(fields, calls, f"{len(futures)} persisted partitions", expr)
    return mark_categories(expr, translate.scan_fields(expr, table), found)


@pickled_by_value
def _hand_over_united(dtypes: dict[Any, Any], partition: Any, *arguments: Any) -> object:
    return _hand_over(unite_categories(partition, dtypes), *arguments)


@pickled_by_value
def _hand_over(partition: Any, number: int, fields: Sequence[Field], ndim: int, labels: list[Any]) -> object:
    table = to_arrow(partition, number, fields, ndim)
    # The order matters too, since some steps rename columns by position.
    actual = partition.columns.tolist() if ndim == 2 else [partition.name]
    if len(partition) and actual != labels:
        raise MetaMismatch(f"the columns are {actual} in partition {number}, but {labels} in meta")
    return table
