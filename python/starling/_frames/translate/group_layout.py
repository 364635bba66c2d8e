"""Reproduces the output partitioning (`split_out`) of Dask's group-by aggregations and `drop_duplicates`."""

from __future__ import annotations

import math
from dataclasses import replace
from typing import Final

from starling._dask_compat.expressions import GroupByBase, default_split_out, is_decomposable
from starling._frames.decline import Code, Reason, require, unsupported_layout
from starling._frames.dtypes import INT64, has_unknown_categories, index_dtypes
from starling._frames.expressions import Expr, divisions_of, is_expr, operation_of, options_of, partition_bound, walk
from starling._frames.translate.column import Column, Value, try_translate
from starling._frames.translate.frame import Frame, Shuffle, SortKey
from starling._frames.translate.partitioning import FIRST_PARTITION, hash_partition, merge_partitions
from starling._frames.translate.translator import DEPENDS_ON_SAMPLE, Translator

SHUFFLES_AGAIN: Final = unsupported_layout("the partitions of agg, if an earlier groupby has shuffled by its keys")
_KEEP_LABELS: Final = {
    *("Assign", "ColumnsSetter", "Projection", "RenameFrame", "ToFrame"),
    *("Filter", "Head", "NLargest", "NSmallest", "SortValues"),
}


def group_layout(translate: Translator, expr: Expr, rows: Frame) -> Frame:
    """Returns the order and partitioning of the groups, as a frame without columns. The index of `rows` holds the group
    keys.

    Dask shuffles groups into buckets, aggregates each bucket with one pandas call, and concatenates buckets into
    partitions. If there are several buckets, the returned frame is ordered by bucket number.
    """
    options, groups = options_of(expr), Frame(None, ())
    if operation_of(expr) == "groupby.Median":
        partition = translate.unknown_layout(expr, "shuffled groups") or _median_partition(expr, rows)
        return groups.partitioned(partition, rows.npartitions, Shuffle.GROUPS)
    count = _split_out(translate, expr, rows.npartitions)
    if options.get("sort"):
        # Dask computes a median by sorting the rows.
        return groups if is_decomposable(expr) else groups.partitioned(DEPENDS_ON_SAMPLE, count)
    if _is_tree_reduction(expr, count, rows):
        return groups
    bucket, bucket_count = (
        (unsupported, count)
        if (unsupported := translate.unknown_layout(expr, "shuffled groups"))
        else _shuffle_buckets(expr, rows, count)
    )
    count = min(count, bucket_count)
    return replace(groups, order=(SortKey(bucket),)).partitioned(
        merge_partitions(bucket, bucket_count, count), count, Shuffle.GROUPS
    )


def may_shuffle(translate: Translator, expr: Expr, rows: Frame) -> bool:
    """False if Dask concatenates the partial groups of all partitions."""
    if operation_of(expr) == "groupby.Median" or not is_decomposable(expr):
        return True
    return not (expr.operand("sort") or _is_tree_reduction(expr, _split_out(translate, expr, rows.npartitions), rows))


def uncertain_shuffles(expr: Expr) -> list[Expr]:
    """For an `agg` whose input an earlier reduction has shuffled by its keys: the steps that say so. Otherwise empty.

    Dask decides whether `agg` shuffles only after it has lowered these steps once, which may make them forget that.
    """
    if operation_of(expr) != "groupby.GroupbyAggregation":
        return []
    inputs = list(walk([expr.frame]))
    if not any(map(_is_reduction, inputs)):
        return []
    if divisions_of(expr.frame) is None:
        # Dask might need a computation to answer.
        return inputs if expr.operand("split_out") is True or expr.operand("split_out") not in (None, 1) else []
    if expr._lower().need_to_shuffle:
        return []
    steps, stack = dict[str, Expr](), [expr.frame]
    while stack:
        step = stack.pop()
        if step._name not in steps and getattr(step, "unique_partition_mapping_columns_from_shuffle", None):
            steps[step._name] = step
            is_shuffled_join = operation_of(step) == "Merge" and min(step.left.npartitions, step.right.npartitions) > 1
            stack += () if is_shuffled_join else step.dependencies()
    return list(steps.values()) if any(map(_is_reduction, steps.values())) else []


def has_labels_of_partitions(expr: Expr) -> bool:
    """True if the labels of an unoptimized frame come from a `merge` or from a `reset_index` of groups, and count the
    rows of several partitions. Dask's optimizer may fuse files, and so choose fewer. It may also move a filter before a
    `reset_index`. This needs no translation."""
    if _filters_new_labels(expr):
        return True
    if operation_of(merge := _origin_of_labels(expr)) == "Merge":
        return not merge.right_index and max(map(partition_bound, (merge.left, merge.right))) > 1
    if (groups := _numbered_groups(expr)) is None:
        return False
    split_out, inputs = options_of(groups).get("split_out", 1), partition_bound(groups.frame)
    return (default_split_out(inputs, groups.by) if split_out is None else inputs if split_out is True else 1) > 1


def likely_tree_reduction(expr: Expr) -> Expr | None:
    """The grouping that gives a frame its labels, if it needs no shuffle once Dask has fused the Parquet files."""
    groups = None if _filters_new_labels(expr) else _numbered_groups(expr)
    if groups is None or options_of(groups).get("split_out", 1) is not None or any(map(is_expr, groups.by)):
        return None
    reads = [item.npartitions for item in walk([groups]) if operation_of(item) == "ReadParquetFSSpec"]
    inputs = partition_bound(groups.frame)
    # Dask fuses at most as many files as the square root of their number.
    fused = math.ceil(inputs / math.ceil(math.sqrt(inputs)))
    return groups if inputs in reads and default_split_out(fused, groups.by) == 1 else None


def is_tree_reduction_in(optimized: list[Expr], groups: Expr) -> bool:
    """True if the optimizer has left no grouping by these keys a shuffle of its own choice."""
    found = [it for it in walk(optimized) if type(it) is type(groups) and callable(it.operand("split_out"))]
    found = [it for it in found if not any(map(is_expr, it.by)) and it.by == groups.by]
    return bool(found) and all(divisions_of(it.frame) is not None and it.split_out == 1 for it in found)


def _numbered_groups(expr: Expr) -> Expr | None:
    """The grouping without `sort` whose `reset_index` gives a frame its labels."""
    expr = _origin_of_labels(expr)
    groups = _origin_of_labels(expr.frame) if operation_of(expr) == "ResetIndex" else None
    return groups if isinstance(groups, GroupByBase) and not options_of(groups).get("sort") else None


def _filters_new_labels(expr: Expr) -> bool:
    origin = _origin_of_labels(expr)
    while expr is not origin and operation_of(expr) != "Filter":
        expr = expr.frame
    return expr is not origin and operation_of(origin) == "ResetIndex"


def _origin_of_labels(expr: Expr) -> Expr:
    while operation_of(expr) in _KEEP_LABELS and not options_of(expr).get("ignore_index"):
        expr = expr.frame
    return expr


def _is_reduction(expr: Expr) -> bool:
    return hasattr(type(expr), "need_to_shuffle")


def _is_tree_reduction(expr: Expr, count: int, rows: Frame) -> bool:
    return count == 1 and (expr.operand("split_out") is not True or rows.npartitions == 1)


def _split_out(translate: Translator, expr: Expr, inputs: int) -> int:
    """The number of output partitions. It is an upper bound if `inputs` is an upper bound."""
    split_out = expr.operand("split_out")
    if split_out is None:
        is_single = translate.is_optimized or expr is translate.assumed_tree_reduction
        return 1 if is_single else int(default_split_out(inputs, expr.by))
    if callable(split_out):
        require(getattr(split_out, "func", None) is default_split_out, "a function as split_out")
        return int(split_out(inputs))
    require(split_out is True or (type(split_out) is int and split_out > 0), "this split_out")
    return inputs if split_out is True else split_out


def _shuffle_buckets(expr: Expr, rows: Frame, count: int) -> tuple[Value, int]:
    """The bucket number of each group, and the number of buckets."""
    require(not uncertain_shuffles(expr), SHUFFLES_AGAIN)
    if not (expr._lower() if operation_of(expr) == "groupby.GroupbyAggregation" else expr).need_to_shuffle:
        return _input_partition(rows), rows.npartitions
    bucket_count = max(rows.npartitions // (expr.operand("split_every") or rows.npartitions), count)
    return hash_partition(rows.index, bucket_count), bucket_count


def _median_partition(expr: Expr, rows: Frame) -> Value:
    if any(map(is_expr, expr.by)) or expr.operand("split_every") not in (None, 1):
        return unsupported_layout("the partitions of this median")
    if any(map(has_unknown_categories, index_dtypes(expr._meta.index))):
        # Dask replaces a partition without groups by `meta`, which has none of the categories.
        return unsupported_layout(Reason("the partitions of a median by unknown categories", Code.UNKNOWN_CATEGORIES))
    return hash_partition(rows.index[:1], rows.npartitions) if expr.need_to_shuffle else _input_partition(rows)


def _input_partition(rows: Frame) -> Value:
    """The partition of a group whose rows an earlier shuffle has already co-located."""
    return try_translate(lambda item: Column(f"min({item.sql})", INT64, False), rows.partition or FIRST_PARTITION)
