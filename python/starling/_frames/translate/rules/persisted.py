"""Persisted frames. They keep pandas' format, and a task for each partition hands the needed columns to the engine."""

from __future__ import annotations

import weakref
from collections.abc import Sequence
from typing import Any, Final

from starling._frames.convert import Field, MetaMismatch, to_arrow
from starling._frames.decline import require
from starling._frames.dtypes import labels_of
from starling._frames.expressions import Expr, ndim_of, operation_of
from starling._frames.tasks.source_tasks import categories_to_arrow, has_provisional_fields
from starling._frames.translate.categories import Categories, TableCategories
from starling._frames.translate.frame import Frame
from starling._frames.translate.translator import TaskSource, Translator, rule
from starling._protocol.portable_functions import PortableFunction
from starling.future import Future

_categories: Final[weakref.WeakKeyDictionary[Future, dict[str, Categories]]] = weakref.WeakKeyDictionary()
"""By a frame's first partition, whose lifetime bounds the entry."""


class PersistedTable(TaskSource):
    """The partitions of a persisted frame."""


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
    categories = TableCategories(translate, expr, _categories.setdefault(futures[0], {}))
    fields = categories.resolve_fields(fields) if ndim == 2 else fields

    def calls(needed: list[Field]) -> list[tuple[Any, ...]]:
        mixed = categories.mixed_dtypes(needed)
        convert = (categories_to_arrow, labels) if has_provisional_fields(needed) else (to_arrow, ndim)
        hand_over = (_hand_over_united, mixed) if mixed else (_hand_over,)
        return [(*hand_over, future, number, needed, ndim, labels, *convert) for number, future in enumerate(futures)]

    table = PersistedTable(fields, calls, f"{len(futures)} persisted partitions", expr)
    return categories.mark(translate.scan_fields(expr, table), fields, range(len(futures) + 1))


@PortableFunction
def _hand_over_united(dtypes: dict[Any, Any], partition: Any, *arguments: Any) -> object:
    """Gives these columns the categories of all partitions."""
    partition = partition.copy(deep=False)
    for label, dtype in dtypes.items():
        if len(partition) and not partition[label].cat.categories.isin(dtype.categories).all():
            raise MetaMismatch(f"the categories of {label!r} have changed")
        partition[label] = partition[label].cat.set_categories(dtype.categories)
    return _hand_over(partition, *arguments)


@PortableFunction
def _hand_over(
    partition: Any, number: int, fields: Sequence[Field], ndim: int, labels: list[Any], convert: Any, shape: Any
) -> object:
    table = convert(partition, number, fields, shape)
    # The order matters too, since some steps rename columns by position.
    actual = partition.columns.tolist() if ndim == 2 else [partition.name]
    if len(partition) and actual != labels:
        raise MetaMismatch(f"the columns are {actual} in partition {number}, but {labels} in meta")
    return table
