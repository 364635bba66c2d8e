"""The rule for `merge`: the SQL join, and the row order and partitioning that Dask's tasks would give its result."""

from __future__ import annotations

import math
from dataclasses import replace
from typing import Any, Final, NamedTuple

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
from starling._frames.translate.partitioning import FIRST_PARTITION, hash_partition
from starling._frames.translate.translator import Translator, lookup, rule

_JOINS: Final = {"inner": "INNER", "left": "LEFT", "right": "RIGHT", "outer": "FULL", "leftsemi": "LEFT SEMI"}
_NULL_FILLERS: Final[dict[Kind | None, str]] = {Kind.STRING: "''", Kind.DATE: "DATE '1970-01-01'"}
"""An arbitrary value that stands in for NULL, for each kind of key to which 0 cannot be cast."""
_DEFAULT_BROADCAST_BIAS: Final = 0.5
"""The factor in Dask's `Merge.is_broadcast_join`, unless `broadcast` gives another."""


class _KeyPair(NamedTuple):
    """Two keys that a join compares."""

    left: Column
    right: Column


class _JoinSide:
    """One input of a join, wrapped in its own CTE so that self-joins work."""

    def __init__(self, translate: Translator, expr: Expr, on: Any, on_index: bool) -> None:
        require(expr.ndim == 2 and expr._meta.columns.nlevels == 1, "a merge of a series, or with levels of columns")
        frame = translate.input(expr)
        constant = Column("1", INT64, may_be_null=False)
        frame = translate.select(replace(frame, columns=(*frame.columns, constant)))
        self.matched = require_column(frame.columns[-1])
        """A constant column that is NULL in the rows of an outer join where this side has no match."""
        self.frame = replace(frame, columns=frame.columns[:-1])
        self.labels = labels_of(expr._meta)
        self.on = [] if on_index else as_list(on)
        """The labels of the key columns. It is empty for a join on the index."""
        keys = frame.index if on_index else [lookup(self.frame, expr._meta, label) for label in self.on]
        require(
            keys and all(label in self.labels for label in self.on),
            Reason("a merge on these levels of the index", Code.MERGE_ON_INDEX),
        )
        require(len(set(self.on)) == len(self.on), "a merge that names a key twice")
        self.keys = [require_key(key) for key in keys]

    def allow_unmatched(self, translate: Translator, side_id: str, join_clause: str) -> None:
        """Makes this side's columns nullable.

        pandas upcasts integers to float only if some row is unmatched. The first plan assumes that one is, and
        registers a query that looks for it. If the query finds none, the next plan leaves the columns as they are.
        """
        if side_id in translate.findings.fully_matched:
            return
        check_name = translate.ctes.new_name("gaps")
        check_query = f"SELECT 1 AS one {join_clause} WHERE {self.matched.sql} IS NULL LIMIT 1"
        translate.unmatched_checks[check_name] = (side_id, check_query)

        def make_nullable(column: Column) -> Value:
            if can_hold_missing(column.dtype):
                return replace(column, may_be_null=True)
            if column.kind is Kind.BOOLEAN:
                return UnsupportedColumn("booleans with missing values, which become objects", has_no_fallback=True)
            # The check runs only if its name occurs in the final SQL, that is, if the result needs this column.
            as_float = cast_to(f"{column.sql} /* {check_name} */", FLOAT64)
            return Column(as_float, FLOAT64, null_indicator=column.sql)

        columns = tuple(try_translate(make_nullable, value) for value in self.frame.columns)
        self.frame = replace(self.frame, columns=columns)


@rule("Merge")
def _merge(translate: Translator, expr: Expr) -> Frame:
    require(not expr.indicator, Reason("a merge with indicator", Code.MERGE_INDICATOR))
    require(expr.how in _JOINS, f"a merge with how={expr.how!r}")
    # The self-check compares the order of the rows, which is unsupported anyway if pandas may reorder them.
    if expr.how != "inner" or not pandas_quirks.REORDERS_INNER_JOINS:
        translate.require_unchanged(f"{expr.how} join")
    left = _JoinSide(translate, expr.left, expr.left_on, expr.left_index)
    right = _JoinSide(translate, expr.right, expr.right_on, expr.right_index)
    require(len(left.keys) == len(right.keys), "a merge on different numbers of keys")
    if expr.left_index or expr.right_index:
        _require_supported_index_join(expr, left, right)

    key_pairs = list(map(_make_comparable, left.keys, right.keys))
    condition = _build_join_condition(translate, key_pairs)
    join_clause = f"FROM {left.frame.relation} {_JOINS[expr.how]} JOIN {right.frame.relation} ON {condition}"
    if expr.how in ("right", "outer"):
        left.allow_unmatched(translate, f"left of {expr._name}", join_clause)
    if expr.how in ("left", "outer"):
        right.allow_unmatched(translate, f"right of {expr._name}", join_clause)

    columns = _list_result_columns(expr.how, left, right)
    layout = _join_layout(translate, expr, left, right)
    # The layout's columns pass through the CTE behind the result's own, and are then split off again.
    joined = replace(layout, columns=(*columns, *layout.columns), index=left.frame.index, origin=expr._name)
    joined = translate.select(joined, join_clause, is_costly=True)
    merge_call_ids = joined.columns[len(columns) :]
    joined = replace(joined, columns=joined.columns[: len(columns)])
    if expr.right_index:
        return joined
    # Each call of pandas' `merge` on columns labels its rows from 0.
    return translate.number_rows(expr, joined, within=merge_call_ids)


def _require_supported_index_join(expr: Expr, left: _JoinSide, right: _JoinSide) -> None:
    """Declines all index joins except those whose rows keep the index and keys of the left side."""
    require(expr.right_index and expr.how in ("inner", "left"), Reason("this merge on an index", Code.MERGE_ON_INDEX))
    for left_key, right_key in zip(left.keys, right.keys, strict=True):
        require(same_dtype(left_key.dtype, right_key.dtype), Reason("keys of two dtypes", Code.KEY_DTYPES))
    require(
        set(left.on).isdisjoint(right.labels),
        Reason("a merge on an index with the key in both frames", Code.MERGE_ON_INDEX),
    )
    if expr.left_index:
        require(expr.left._meta.index.names == expr.right._meta.index.names, "a merge of indexes with other names")
        divisions = divisions_of(expr)
        has_unknown_divisions = divisions is not None and divisions[0] is None
        require(has_unknown_divisions, Reason("a merge of sorted indexes", Code.MERGE_ON_INDEX))


def _make_comparable(left: Column, right: Column) -> _KeyPair:
    """Casts two keys to a common dtype if they need one. Declines if their dtypes do not go together."""
    if {str(left.dtype), str(right.dtype)} == {"int64", "float64"}:
        return _KeyPair(cast(left, FLOAT64), cast(right, FLOAT64))
    are_integers_or_strings = left.kind is right.kind and left.kind in (Kind.INTEGER, Kind.STRING)
    require(
        same_dtype(left.dtype, right.dtype) or are_integers_or_strings,
        Reason(f"a merge of {left.dtype} with {right.dtype}", Code.KEY_DTYPES),
    )
    return _KeyPair(left, right)


def _build_join_condition(translate: Translator, key_pairs: list[_KeyPair]) -> str:
    """Returns the SQL after `ON`. As in pandas, a missing key matches the missing keys of the other side.

    All keys are compared with the same operator. If a join has both `=` and `IS NOT DISTINCT FROM`, the engine hashes
    only the operands of `=`, and tests the rest for all pairs of rows that agree in those. A later filter that compares
    two columns may add such an `=`, so a query with one avoids `IS NOT DISTINCT FROM`.
    """
    may_match_missing_keys = any(left.may_be_missing and right.may_be_missing for left, right in key_pairs)
    if not may_match_missing_keys:
        conditions = [f"{left.sql} = {right.sql}" for left, right in key_pairs]
    elif any(map(_may_equate_columns, walk(translate.roots))):
        conditions = []
        for left, right in key_pairs:
            conditions.append(f"({left.without_nan} IS NULL) = ({right.without_nan} IS NULL)")
            conditions.append(f"{_fill_nulls(left)} = {_fill_nulls(right)}")
    else:
        conditions = [f"{left.without_nan} IS NOT DISTINCT FROM {right.without_nan}" for left, right in key_pairs]
    return " AND ".join(f"({condition})" for condition in conditions)


def _may_equate_columns(expr: Expr) -> bool:
    """True if the expression's SQL may test two columns for equality."""
    if operation_of(expr) in ("EQ", "NE", "EQSeries", "NESeries"):
        return all(is_expr(operand) and ndim_of(operand) for operand in (expr.left, expr.right))
    return operation_of(expr) in ("Query", "Eval")


def _fill_nulls(key: Column) -> str:
    filler = _NULL_FILLERS.get(key.kind) or cast_to("0", key.dtype)
    return f"coalesce({key.without_nan}, {filler})"


def _list_result_columns(how: str, left: _JoinSide, right: _JoinSide) -> list[Value]:
    """Returns the left columns followed by the right ones. A key with the same label on both sides appears once, in
    its place on the left."""
    merged_keys = [_merge_key(how, *keys) for keys in zip(left.keys, right.keys, strict=True)]
    shared_keys = {}
    # pandas also fills a left key from a right key with another label, unless both labels are strings.
    filled_keys = {}
    # A side that joins on its index has no labels in `on`, and then there is nothing to pair.
    for left_label, right_label, key in zip(left.on, right.on, merged_keys, strict=False):
        if left_label == right_label:
            shared_keys[left_label] = key
        elif not (isinstance(left_label, str) and isinstance(right_label, str)):
            filled_keys[left_label] = key
    # If the left key gets a suffix, pandas inserts the filled one as a further column.
    require(filled_keys.keys().isdisjoint(right.labels), "a merge on a numbered column that the other frame also has")

    left_may_be_unmatched = how in ("right", "outer")
    replacements = shared_keys | filled_keys if left_may_be_unmatched else shared_keys
    columns = []
    for label, column in zip(left.labels, left.frame.columns, strict=True):
        columns.append(replacements.get(label, column))
    for label, column in zip(right.labels, right.frame.columns, strict=True):
        if label not in shared_keys:
            columns.append(column)
    return columns


def _merge_key(how: str, left: Column, right: Column) -> Value:
    """Returns the key of each result row, taken from a side that has the row."""
    if not same_dtype(left.dtype, right.dtype):
        return UnsupportedColumn(f"the common key of {left.dtype} and {right.dtype}", has_no_fallback=True)
    if how == "outer":
        text = f"coalesce({left.without_nan}, {right.without_nan})"
        return Column(text, left.dtype, may_be_null=left.may_be_missing or right.may_be_missing)
    return right if how == "right" else left


def _join_layout(translate: Translator, expr: Expr, left: _JoinSide, right: _JoinSide) -> Frame:
    """Returns the row order and partitioning of a join. The frame's columns identify the call of pandas' `merge` that
    would produce each row in Dask's tasks."""
    order_within_call = _order_within_merge_call(expr.how, left, right)
    # The rows of a call follow the order of the leading side.
    leading = right.frame if expr.how == "right" else left.frame
    other = left.frame if expr.how == "right" else right.frame
    if other.npartitions == 1 and (leading.npartitions == 1 or expr.how != "outer"):
        # Dask merges each partition of the leading side with the whole other side.
        translate.broadcast_joins[expr._name] = (leading.origin, str(other.relation))
        merge_call_ids = (leading.partition,) if leading.partition else ()
        return replace(leading, columns=merge_call_ids, order=order_within_call)
    if leading.npartitions == 1 and expr.how == "inner":
        # Dask merges the whole leading side with each partition of the other side.
        translate.broadcast_joins[expr._name] = (other.origin, str(leading.relation))
        layout = replace(other, columns=(other.partition or FIRST_PARTITION,))
    else:
        layout = _distributed_layout(translate, expr, left, right)
    order_of_calls = [SortKey(column) for column in layout.columns]
    return replace(layout, order=(*order_of_calls, *order_within_call))


def _order_within_merge_call(how: str, left: _JoinSide, right: _JoinSide) -> tuple[SortKey, ...]:
    """Returns the row order of one call of pandas' `merge`."""
    if how == "leftsemi":
        return left.frame.order
    if how == "right":
        return (*right.frame.order, *left.frame.order)
    if how == "inner" and pandas_quirks.REORDERS_INNER_JOINS:
        reason = Reason("the order of an inner join before pandas 3.1", Code.OLD_PANDAS)
        return (SortKey(unsupported_layout(reason)),)
    by_keys = []
    if how == "outer":
        for left_key, right_key in zip(left.keys, right.keys, strict=True):
            # pandas sorts timestamps and categories as integers, where missing values are the smallest.
            nulls_first = left_key.kind in (Kind.TIMESTAMP, Kind.CATEGORY)
            by_keys.append(SortKey(_merge_key(how, left_key, right_key), nulls_first=nulls_first))
    return (*by_keys, *left.frame.order, *right.frame.order)


def _distributed_layout(translate: Translator, expr: Expr, left: _JoinSide, right: _JoinSide) -> Frame:
    """Like :func:`_join_layout`, for a join that Dask lowers to a broadcast or a shuffle. It has no order yet."""
    min_partitions, max_partitions = sorted((left.frame.npartitions, right.frame.npartitions))
    requested_partitions = expr.operand("_npartitions")
    npartitions = requested_partitions or max_partitions
    likely_shuffle = None if _predict_broadcast(expr, min_partitions, max_partitions) else Shuffle.JOIN
    if unknown := translate.unknown_layout(expr):
        # This must be an upper bound. Dask ignores the request if its optimizer leaves one side a single partition.
        partitions_max = max(npartitions, max_partitions)
        return _unsupported_join_layout(unknown, partitions_max, likely_shuffle)

    lowering = operation_of(expr._lower())
    is_broadcast = lowering == "BroadcastJoin"
    # If a semi join broadcasts its left side, Dask emits a row once for each right partition that matches it.
    is_supported_broadcast = not requested_partitions and (expr.how, expr.broadcast_side) != ("leftsemi", "left")
    if change := translate.find_change("broadcast join" if is_broadcast else "shuffled join"):
        return _unsupported_join_layout(unsupported_layout(change), expr.npartitions)
    if is_broadcast and is_supported_broadcast:
        return _broadcast_layout(translate, expr, left, right, npartitions, bucket_count=min_partitions)
    # If both sides are sorted by their keys, Dask aligns their divisions, and does not shuffle.
    if lowering == "BlockwiseMerge" and not (expr.merge_indexed_left and expr.merge_indexed_right):
        return _shuffle_layout(translate, expr, left, right, npartitions)
    return _unsupported_join_layout(unsupported_layout("the partitions of this merge"), expr.npartitions)


def _unsupported_join_layout(marker: UnsupportedColumn, npartitions: int, shuffle: Shuffle | None = None) -> Frame:
    return Frame(None, (marker,)).partitioned(marker, npartitions, shuffle)


def _broadcast_layout(
    translate: Translator, expr: Expr, left: _JoinSide, right: _JoinSide, npartitions: int, bucket_count: int
) -> Frame:
    """The layout of a join that merges each partition of the large side with each partition of the small side."""
    small = left if expr.broadcast_side == "left" else right
    large = right if expr.broadcast_side == "left" else left
    translate.broadcast_joins[expr._name] = (large.frame.origin, str(small.frame.relation))
    partition = large.frame.partition or FIRST_PARTITION
    if expr.how == "inner":
        bucket = small.frame.partition or FIRST_PARTITION
    else:
        # Dask shuffles the small side, and splits each large partition by the same hash.
        bucket = hash_partition(large.keys, bucket_count)
    return Frame(None, (partition, bucket)).partitioned(partition, npartitions)


def _shuffle_layout(translate: Translator, expr: Expr, left: _JoinSide, right: _JoinSide, npartitions: int) -> Frame:
    """The layout of a join that partitions both sides by the hash of their keys, and merges them pairwise."""

    def partition_of_present_side(left_partition: Column, right_partition: Column) -> Column:
        text = f"(CASE WHEN {left.matched.sql} IS NULL THEN {right_partition.sql} ELSE {left_partition.sql} END)"
        return replace(left_partition, sql=text)

    left_hash = hash_partition(left.keys, npartitions)
    right_hash = hash_partition(right.keys, npartitions)
    translate.shuffled_joins[expr._name] = {str(left.frame.relation): left_hash, str(right.frame.relation): right_hash}
    if expr.how == "outer":
        partition = try_translate(partition_of_present_side, left_hash, right_hash)
    elif expr.how == "right":
        partition = right_hash
    else:
        partition = left_hash
    return Frame(None, (partition,)).partitioned(partition, npartitions, Shuffle.JOIN)


def _predict_broadcast(expr: Expr, min_partitions: int, max_partitions: int) -> bool:
    """Predicts a broadcast join by Dask's formula, for the cost model. Asking Dask could start a computation."""
    if expr.how == "outer":
        return False
    if isinstance(expr.broadcast, bool):
        return expr.broadcast
    bias = float(expr.broadcast or _DEFAULT_BROADCAST_BIAS)
    return min_partitions < math.log2(max_partitions) * bias
