"""The rule for `concat` along the rows, which becomes a `UNION ALL`."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from starling._frames.decline import require
from starling._frames.dtypes import INT64, labels_of, same_dtype
from starling._frames.expressions import Expr
from starling._frames.translate.column import Column, require_column, try_translate
from starling._frames.translate.frame import Frame, SortKey
from starling._frames.translate.partitioning import FIRST_PARTITION, position
from starling._frames.translate.translator import Translator, rule


@rule("Concat")
def _concat(translate: Translator, expr: Expr) -> Frame:
    inputs = expr.dependencies()
    _require_supported_concat(expr, inputs)
    frames = [translate(item) for item in inputs]
    placed_frames = []
    npartitions = 0
    for frame in frames:
        placed_frames.append(_place_input(frame, first_partition=npartitions))
        npartitions += frame.npartitions
    require(len({len(frame.index) for frame in frames}) == 1, "concat of different indexes")
    union = replace(_union_all(translate, placed_frames), origin=expr._name)
    return union.partitioned(union.partition, npartitions)


def _require_supported_concat(expr: Expr, inputs: Sequence[Expr]) -> None:
    require(expr.axis == 0 and not expr.interleave_partitions and not expr._kwargs, "concat with these arguments")
    for item in inputs:
        has_same_columns = item.ndim == expr.ndim and labels_of(item._meta) == labels_of(expr._meta)
        require(has_same_columns, "concat of different columns")
    # In tasks, each partition keeps the name of its index.
    index_names = {tuple(item._meta.index.names) for item in inputs}
    require(len(index_names) == 1, "concat of different indexes")


def _place_input(frame: Frame, first_partition: int) -> Frame:
    """Gives an input the row order and the partition numbers that it has in the result."""

    def shift_partition(partition: Column) -> Column:
        return Column(f"({partition.sql} + {first_partition})", INT64, may_be_null=False)

    input_rank = Column(f"({first_partition})", INT64, may_be_null=False)
    order = (SortKey(input_rank), SortKey(position(frame)))
    partition = try_translate(shift_partition, frame.partition or FIRST_PARTITION)
    return replace(frame, order=order, partition=partition)


def _union_all(translate: Translator, frames: Sequence[Frame]) -> Frame:
    """Adds a CTE with the rows of all frames. Their columns, with the hidden ones, must correspond one to one."""
    values_by_frame = [frame.values() for frame in frames]
    union_values = [try_translate(_union_column, *values) for values in zip(*values_by_frame, strict=True)]
    supported_positions = [number for number, value in enumerate(union_values) if isinstance(value, Column)]

    selects = []
    for frame, values in zip(frames, values_by_frame, strict=True):
        expressions = [require_column(values[number]).sql for number in supported_positions]
        selects.append((expressions, frame.from_clause()))
    cte = translate.ctes.add(selects, is_costly=False, is_nondeterministic=False)
    for number, name in zip(supported_positions, cte.columns, strict=True):
        union_values[number] = replace(require_column(union_values[number]), sql=name)

    # `map_values` visits the columns in the order of `values`.
    remaining = iter(union_values)
    union = frames[0].map_values(lambda _: next(remaining))
    return replace(union, relation=cte.name, filters=())


def _union_column(*columns: Column) -> Column:
    """Returns the type of the union of these columns. Its SQL stays empty until the CTE has given it a name."""
    dtype = columns[0].dtype
    require(all(same_dtype(column.dtype, dtype) for column in columns), "concat of different dtypes")
    may_be_null = any(column.may_be_null for column in columns)
    may_be_nan = any(column.may_be_nan for column in columns)
    return Column("", dtype, may_be_null, may_be_nan)
