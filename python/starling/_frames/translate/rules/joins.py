"""Rules for `merge` and `concat`."""

from __future__ import annotations

import itertools
import math
from dataclasses import replace
from typing import Any, Final

from starling._frames.checks import pandas_quirks
from starling._frames.decline import (
    Code,
    Reason,
    UnsupportedColumn,
    require,
    unsupported_layout,
)
from starling._frames.dtypes import FLOAT64, INT64, Kind, can_hold_missing, labels_of, same_dtype
from starling._frames.expressions import Expr, as_list, divisions_of, is_expr, ndim_of, operation_of, walk
from starling._frames.translate.column import Column, Value, cast, cast_to, require_column, require_key, try_translate
from starling._frames.translate.frame import Frame, Shuffle, SortKey
from starling._frames.translate.partitioning import FIRST_PARTITION, hash_partition, position
from starling._frames.translate.translator import Translator, lookup, rule

_JOINS: Final = {"inner": "INNER", "left": "LEFT", "right": "RIGHT", "outer": "FULL", "leftsemi": "LEFT SEMI"}
_ANY_VALUE: Final[dict[Kind | None, str]] = {Kind.STRING: "''", Kind.DATE: "DATE '1970-01-01'"}


class _JoinSide:
    """One input of a join, wrapped in its own CTE so that self-joins work."""

    def __init__(self, translate: Translator, expr: Expr, on: Any, on_index: bool) -> None:
        require(expr.ndim == 2 and expr._meta.columns.nlevels == 1, "a merge of a series, or with levels of columns")
        frame = translate.input(expr)
        frame = translate.select(replace(frame, columns=(*frame.columns, Column("1", INT64, False))))
        self.matched = require_column(frame.columns[-1])
        """A constant column that is NULL in the rows of an outer join where this side has no match."""
        self.frame = replace(frame, columns=frame.columns[:-1])
        self.labels = labels_of(expr._meta)
        self.on = [] if on_index else as_list(on)
        keys = frame.index if on_index else [lookup(self.frame, expr._meta, label) for label in self.on]
        require(
            keys and all(label in self.labels for label in self.on),
            Reason("a merge on these levels of the index", Code.MERGE_ON_INDEX),
        )
        require(len(set(self.on)) == len(self.on), "a merge that names a key twice")
        self.keys = [require_key(key) for key in keys]

    def allow_unmatched(self, translate: Translator, side_id: str, join: str) -> None:
        """Makes this side's columns nullable. pandas upcasts integers to float if any row is unmatched. This assumes
        that one is, and registers a query that checks the assumption."""
        if side_id in translate.findings.fully_matched:
            return
        check = translate.ctes.new_name("gaps")
        translate.unmatched_checks[check] = side_id, f"SELECT 1 AS one {join} WHERE {self.matched.sql} IS NULL LIMIT 1"

        def make_nullable(column: Column) -> Value:
            if can_hold_missing(column.dtype):
                return replace(column, may_be_null=True)
            if column.kind is Kind.BOOLEAN:
                return UnsupportedColumn("booleans with missing values, which become objects", has_no_fallback=True)
            return Column(cast_to(f"{column.sql} /* {check} */", FLOAT64), FLOAT64, null_indicator=column.sql)

        self.frame = replace(
            self.frame, columns=tuple(try_translate(make_nullable, value) for value in self.frame.columns)
        )


@rule("Merge")
def _merge(translate: Translator, expr: Expr) -> Frame:
    require(not expr.indicator, Reason("a merge with indicator", Code.MERGE_INDICATOR))
    require(expr.how in _JOINS, f"a merge with how={expr.how!r}")
    if expr.how != "inner" or not pandas_quirks.REORDERS_INNER_JOINS:
        translate.require_unchanged(f"{expr.how} join")
    left = _JoinSide(translate, expr.left, expr.left_on, expr.left_index)
    right = _JoinSide(translate, expr.right, expr.right_on, expr.right_index)
    require(len(left.keys) == len(right.keys), "a merge on different numbers of keys")
    if expr.left_index or expr.right_index:
        _require_supported_index_join(expr, left, right)
    conditions = _keys_match(translate, list(map(_comparable_keys, left.keys, right.keys)))
    join = f"FROM {left.frame.relation} {_JOINS[expr.how]} JOIN {right.frame.relation} ON {conditions}"
    if expr.how in ("right", "outer"):
        left.allow_unmatched(translate, f"left of {expr._name}", join)
    if expr.how in ("left", "outer"):
        right.allow_unmatched(translate, f"right of {expr._name}", join)

    keys = [_merged_key(expr.how, *pair) for pair in zip(left.keys, right.keys, strict=True)]
    shared = {label: key for label, other, key in zip(left.on, right.on, keys, strict=False) if label == other}
    left_keys = shared | _filled_keys(expr.how, left, right, keys)
    columns = [left_keys.get(label, value) for label, value in zip(left.labels, left.frame.columns, strict=True)]
    columns += [value for label, value in zip(right.labels, right.frame.columns, strict=True) if label not in shared]
    frame = _join_layout(translate, expr, left, right)
    frame = replace(frame, columns=(*columns, *frame.columns), index=left.frame.index, origin=expr._name)
    frame = translate.select(frame, join, is_costly=True)
    frame, merge_call_ids = replace(frame, columns=frame.columns[: len(columns)]), frame.columns[len(columns) :]
    return frame if expr.right_index else translate.number_rows(expr, frame, merge_call_ids)


def _filled_keys(how: str, left: _JoinSide, right: _JoinSide, keys: list[Value]) -> dict[Any, Value]:
    """The left keys that pandas fills from right keys with other labels. It does so unless both labels are strings."""
    filled = {
        label: key
        for label, other, key in zip(left.on, right.on, keys, strict=False)
        if label != other and not (isinstance(label, str) and isinstance(other, str))
    }
    # If the left key gets a suffix, pandas inserts the filled one as a further column.
    require(filled.keys().isdisjoint(right.labels), "a merge on a numbered column that the other frame also has")
    return filled if how in ("right", "outer") else {}


def _require_supported_index_join(expr: Expr, left: _JoinSide, right: _JoinSide) -> None:
    """Declines all index joins except those whose rows keep the index and keys of the left side."""
    require(expr.right_index and expr.how in ("inner", "left"), Reason("this merge on an index", Code.MERGE_ON_INDEX))
    require(
        all(same_dtype(a.dtype, b.dtype) for a, b in zip(left.keys, right.keys, strict=True)),
        Reason("keys of two dtypes", Code.KEY_DTYPES),
    )
    require(
        not (set(left.on) & set(right.labels)),
        Reason("a merge on an index with the key in both frames", Code.MERGE_ON_INDEX),
    )
    if expr.left_index:
        require(expr.left._meta.index.names == expr.right._meta.index.names, "a merge of indexes with other names")
        divisions = divisions_of(expr)
        require(
            divisions is not None and divisions[0] is None, Reason("a merge of sorted indexes", Code.MERGE_ON_INDEX)
        )


def _comparable_keys(left: Column, right: Column) -> tuple[Column, Column]:
    is_compatible = same_dtype(left.dtype, right.dtype) or {left.kind, right.kind} in ({Kind.INTEGER}, {Kind.STRING})
    if {str(left.dtype), str(right.dtype)} == {"int64", "float64"}:
        left, right, is_compatible = cast(left, FLOAT64), cast(right, FLOAT64), True
    require(is_compatible, Reason(f"a merge of {left.dtype} with {right.dtype}", Code.KEY_DTYPES))
    return left, right


def _keys_match(translate: Translator, pairs: list[tuple[Column, Column]]) -> str:
    """In pandas a missing key matches the missing keys of the other side.

    If a join has both `=` and `IS NOT DISTINCT FROM`, the engine hashes only the operands of `=`, and tests the rest
    for all pairs of rows that agree in those. A later filter that compares two columns may add such an `=`.
    """
    if not any(left.may_be_missing and right.may_be_missing for left, right in pairs):
        conditions = [f"{left.sql} = {right.sql}" for left, right in pairs]
    elif any(map(_may_equate_columns, walk(translate.roots))):
        conditions = [f"{a} = {b}" for pair in pairs for a, b in zip(*map(_parts_without_null, pair), strict=True)]
    else:
        conditions = [f"{left.without_nan} IS NOT DISTINCT FROM {right.without_nan}" for left, right in pairs]
    return " AND ".join(f"({condition})" for condition in conditions)


def _may_equate_columns(expr: Expr) -> bool:
    if operation_of(expr) in ("EQ", "NE", "EQSeries", "NESeries"):
        return all(is_expr(operand) and ndim_of(operand) for operand in (expr.left, expr.right))
    return operation_of(expr) in ("Query", "Eval")


def _parts_without_null(key: Column) -> tuple[str, str]:
    filler = _ANY_VALUE.get(key.kind) or cast_to("0", key.dtype)
    return f"({key.without_nan} IS NULL)", f"coalesce({key.without_nan}, {filler})"


def _merged_key(how: str, left: Column, right: Column) -> Value:
    if not same_dtype(left.dtype, right.dtype):
        return UnsupportedColumn(f"the common key of {left.dtype} and {right.dtype}", has_no_fallback=True)
    if how != "outer":
        return right if how == "right" else left
    text = f"coalesce({left.without_nan}, {right.without_nan})"
    return Column(text, left.dtype, left.may_be_missing or right.may_be_missing)


def _join_layout(translate: Translator, expr: Expr, left: _JoinSide, right: _JoinSide) -> Frame:
    """The row order and partitioning of a join. The frame's columns identify which pandas `merge` call would produce
    each row."""
    order = _order_of_merge(expr.how, left, right)
    major, minor = (right.frame, left.frame) if expr.how == "right" else (left.frame, right.frame)
    if minor.npartitions == 1 and (major.npartitions == 1 or expr.how != "outer"):
        translate.broadcast_joins[expr._name] = major.origin, str(minor.relation)
        return replace(major, columns=(major.partition,) if major.partition else (), order=order)
    if major.npartitions == 1 and expr.how == "inner":
        translate.broadcast_joins[expr._name] = minor.origin, str(major.relation)
        frame = replace(minor, columns=(minor.partition or FIRST_PARTITION,))
    else:
        frame = _distributed_layout(translate, expr, left, right)
    return replace(frame, order=(*map(SortKey, frame.columns), *order))


def _order_of_merge(how: str, left: _JoinSide, right: _JoinSide) -> tuple[SortKey, ...]:
    """The row order within one pandas `merge` call."""
    if how in ("leftsemi", "right"):
        return left.frame.order if how == "leftsemi" else (*right.frame.order, *left.frame.order)
    if how == "inner" and pandas_quirks.REORDERS_INNER_JOINS:
        return (SortKey(unsupported_layout(Reason("the order of an inner join before pandas 3.1", Code.OLD_PANDAS))),)
    keys = zip(left.keys, right.keys, strict=True) if how == "outer" else ()
    # pandas sorts timestamps and categories as integers, where missing values are the smallest.
    by_keys = [SortKey(_merged_key(how, a, b), nulls_first=a.kind in (Kind.TIMESTAMP, Kind.CATEGORY)) for a, b in keys]
    return (*by_keys, *left.frame.order, *right.frame.order)


def _distributed_layout(translate: Translator, expr: Expr, left: _JoinSide, right: _JoinSide) -> Frame:
    """As :func:`_join_layout`, for a broadcast or a shuffle. It has no order yet."""
    min_partitions, max_partitions = sorted((left.frame.npartitions, right.frame.npartitions))
    count, shuffle = (
        expr.operand("_npartitions") or max_partitions,
        None if _is_broadcast(expr, min_partitions, max_partitions) else Shuffle.JOIN,
    )
    if unsupported := translate.unknown_layout(expr):
        return Frame(None, (unsupported,)).partitioned(unsupported, count, shuffle)
    lowered = expr._lower()
    is_supported = not expr.operand("_npartitions") and (expr.how, expr.broadcast_side) != ("leftsemi", "left")
    if change := translate.find_change(
        "broadcast join" if operation_of(lowered) == "BroadcastJoin" else "shuffled join"
    ):
        unsupported = unsupported_layout(change)
        return Frame(None, (unsupported,)).partitioned(unsupported, expr.npartitions)
    if operation_of(lowered) == "BroadcastJoin" and is_supported:
        small, large = (left, right) if expr.broadcast_side == "left" else (right, left)
        translate.broadcast_joins[expr._name] = large.frame.origin, str(small.frame.relation)
        partition = large.frame.partition or FIRST_PARTITION
        bucket = (
            (small.frame.partition or FIRST_PARTITION)
            if expr.how == "inner"
            else hash_partition(large.keys, min_partitions)
        )
        return Frame(None, (partition, bucket)).partitioned(partition, count)
    if operation_of(lowered) != "BlockwiseMerge" or (expr.merge_indexed_left and expr.merge_indexed_right):
        unsupported = unsupported_layout("the partitions of this merge")
        return Frame(None, (unsupported,)).partitioned(unsupported, expr.npartitions)

    def matched_partition(left_partition: Column, right_partition: Column) -> Column:
        return replace(
            left_partition,
            sql=f"(CASE WHEN {left.matched.sql} IS NULL THEN {right_partition.sql} ELSE {left_partition.sql} END)",
        )

    hashes = [hash_partition(side.keys, count) for side in (left, right)]
    translate.shuffled_joins[expr._name] = {str(left.frame.relation): hashes[0], str(right.frame.relation): hashes[1]}
    partition = try_translate(matched_partition, *hashes) if expr.how == "outer" else hashes[expr.how == "right"]
    return Frame(None, (partition,)).partitioned(partition, count, Shuffle.JOIN)


def _is_broadcast(expr: Expr, min_partitions: int, max_partitions: int) -> bool:
    """Predicts a broadcast join, for the cost model. Querying Dask could start a computation."""
    if expr.how == "outer" or isinstance(expr.broadcast, bool):
        return expr.how != "outer" and bool(expr.broadcast)
    return min_partitions < math.log2(max_partitions) * float(expr.broadcast or 0.5)


@rule("Concat")
def _concat(translate: Translator, expr: Expr) -> Frame:
    inputs = expr.dependencies()
    require(expr.axis == 0 and not expr.interleave_partitions and not expr._kwargs, "concat with these arguments")
    has_same_columns = all(item.ndim == expr.ndim and labels_of(item._meta) == labels_of(expr._meta) for item in inputs)
    require(has_same_columns, "concat of different columns")
    # In tasks, each partition keeps the name of its index.
    require(len({tuple(item._meta.index.names) for item in inputs}) == 1, "concat of different indexes")
    frames = list(map(translate, inputs))
    *starts, count = itertools.accumulate((frame.npartitions for frame in frames), initial=0)
    frames = list(map(_as_concat_input, frames, starts))
    require(len({len(frame.index) for frame in frames}) == 1, "concat of different indexes")
    rows = list(zip(*(frame.values() for frame in frames), strict=True))
    union_columns = [try_translate(_union_column, *row) for row in rows]
    supported_rows = [row for row, value in zip(rows, union_columns, strict=True) if isinstance(value, Column)]
    selects = [
        ([require_column(row[i]).sql for row in supported_rows], frame.from_clause()) for i, frame in enumerate(frames)
    ]
    cte = translate.ctes.add(selects, is_costly=False, is_nondeterministic=False)
    names = iter(cte.columns)
    values = (replace(value, sql=next(names)) if isinstance(value, Column) else value for value in union_columns)
    frame = replace(frames[0].map_values(lambda _: next(values)), relation=cte.name, filters=(), origin=expr._name)
    return frame.partitioned(frame.partition, count)


def _as_concat_input(frame: Frame, start: int) -> Frame:
    """Gives a `concat` input its order and partition numbers in the result, where its first partition is `start`."""
    order = (SortKey(Column(f"({start})", INT64, False)), SortKey(position(frame)))
    partition = try_translate(
        lambda item: Column(f"({item.sql} + {start})", INT64, False), frame.partition or FIRST_PARTITION
    )
    return replace(frame, order=order, partition=partition)


def _union_column(*columns: Column) -> Column:
    require(all(same_dtype(column.dtype, columns[0].dtype) for column in columns), "concat of different dtypes")
    return Column(
        "", columns[0].dtype, any(item.may_be_null for item in columns), any(item.may_be_nan for item in columns)
    )
