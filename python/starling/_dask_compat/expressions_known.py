"""The signatures of the expression classes that the engine knows, and how the installed ones differ from them."""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from starling._dask_compat.expressions import PACKAGE, import_private, is_missing


class Signature(NamedTuple):
    module: str
    name: str
    parameters: list[str]
    """The class's `_parameters`, in their order."""
    members: list[str]
    """The attributes that the engine reads, besides the parameters and those of every expression."""


class _Classes(NamedTuple):
    """Classes of one module with the same parameters and members. Each field lists names, separated by spaces."""

    names: str
    parameters: str
    members: str = ""


_BINARY_OPERATORS: Final = "Add Sub Mul Div FloorDiv Mod Pow And Or XOr LT LE GT GE EQ NE"
_GROUP_PARAMETERS: Final = "chunk_kwargs aggregate_kwargs _slice split_every split_out sort shuffle_method"
_RESAMPLINGS: Final = (
    "ResampleSum ResampleCount ResampleSize ResampleNUnique ResampleMean ResampleMedian ResampleMin ResampleMax "
    "ResampleFirst ResampleLast ResampleVar ResampleStd"
)
_MERGE_PARAMETERS: Final = "left right how left_on right_on left_index right_index suffixes indicator"

_CLASSES_BY_MODULE: Final = {
    "_categorical": [
        _Classes("Categorize", parameters="frame categories index"),
        _Classes("GetCategories", parameters="frame columns index split_every"),
    ],
    "_accessor": [
        _Classes("PropertyMap", parameters="frame accessor attr"),
        _Classes("FunctionMap", parameters="frame accessor attr args kwargs", members="operation _args _kwargs"),
    ],
    "_concat": [
        _Classes("Concat", parameters="join ignore_order axis ignore_unknown_divisions interleave_partitions _kwargs"),
    ],
    "_expr": [
        _Classes("Elemwise", parameters=""),
        _Classes(
            "Abs Neg Invert IsNa NotNull Assign DropnaSeries Index ClearDivisions ArrowStringConversion _DeepCopy",
            parameters="frame",
        ),
        _Classes(_BINARY_OPERATORS, parameters="left right"),
        _Classes("LTSeries LESeries GTSeries GESeries EQSeries NESeries", parameters="left right level fill_value"),
        _Classes("Projection ColumnsSetter RenameFrame", parameters="frame columns"),
        _Classes("Where Mask", parameters="frame cond other"),
        _Classes("AddPrefix", parameters="frame prefix"),
        _Classes("AddSuffix", parameters="frame suffix"),
        _Classes("Apply", parameters="frame function args meta kwargs"),
        _Classes("AsType", parameters="frame dtypes"),
        _Classes("CaseWhen", parameters="frame"),
        _Classes("CombineFirst", parameters="frame other"),
        _Classes("Map", parameters="frame arg na_action meta is_monotonic"),
        _Classes(
            "MapPartitions",
            parameters="frame func meta enforce_metadata transform_divisions clear_divisions align_dataframes "
            "parent_meta token kwargs",
            members="args",
        ),
        _Classes("MethodOperator", parameters="name left right axis level fill_value"),
        _Classes("Query Eval", parameters="frame _expr expr_kwargs"),
        _Classes("Replace", parameters="frame to_replace value regex", members="_defaults"),
        _Classes("ToDatetime", parameters="frame kwargs meta"),
        _Classes("ToNumeric", parameters="frame errors downcast meta"),
        _Classes("ToTimedelta", parameters="frame unit errors"),
        _Classes("UFuncElemwise", parameters="frame func meta transform_divisions kwargs", members="args"),
        _Classes("VarColumns", parameters="frame skipna ddof numeric_only"),
        _Classes("Between", parameters="frame left right inclusive"),
        _Classes("Clip", parameters="frame lower upper axis"),
        _Classes("Drop", parameters="frame columns errors"),
        _Classes("DropnaFrame", parameters="frame how subset thresh"),
        _Classes("Fillna", parameters="frame value"),
        _Classes("Filter", parameters="frame predicate"),
        _Classes("Head", parameters="frame n npartitions"),
        _Classes("Isin", parameters="frame values"),
        _Classes("RenameAxis", parameters="frame mapper index columns axis"),
        _Classes("RenameSeries", parameters="frame index sorted_index"),
        _Classes("ResetIndex", parameters="frame drop name"),
        _Classes("Round", parameters="frame decimals"),
        _Classes("Tail", parameters="frame n"),
        _Classes("ToFrame", parameters="frame name"),
        _Classes("_DelayedExpr", parameters="obj"),
    ],
    "_groupby": [
        _Classes(
            "Sum Mean Min Max Count Size NUnique Head Tail",
            parameters=f"frame observed dropna {_GROUP_PARAMETERS}",
            members="by need_to_shuffle",
        ),
        _Classes(
            "First Last IdxMin IdxMax ValueCounts",
            parameters=f"frame observed dropna {_GROUP_PARAMETERS}",
            members="by need_to_shuffle",
        ),
        _Classes(
            "Var Std",
            parameters="frame ddof numeric_only split_out split_every sort dropna observed shuffle_method",
            members="by",
        ),
        _Classes(
            "Median",
            parameters="frame observed dropna _slice group_keys func meta args kwargs shuffle_method split_every",
            members="by",
        ),
        _Classes(
            "GroupbyAggregation",
            parameters="frame arg observed dropna split_every split_out sort shuffle_method _slice",
            members="by spec _is_decomposable",
        ),
    ],
    "_merge": [
        _Classes(
            "Merge BlockwiseMerge",
            parameters=f"{_MERGE_PARAMETERS} shuffle_method _npartitions broadcast",
            members="broadcast_side merge_indexed_left merge_indexed_right",
        ),
        _Classes("BroadcastJoin", parameters=f"{_MERGE_PARAMETERS} _partitions"),
    ],
    "_quantiles": [
        _Classes("RepartitionQuantiles", parameters="frame input_npartitions upsample random_state"),
    ],
    "_reductions": [
        _Classes("Len Size", parameters="frame"),
        _Classes("Sum Mean Min Max", parameters="frame skipna numeric_only split_every axis"),
        _Classes("IdxMin IdxMax", parameters="frame skipna numeric_only split_every"),
        _Classes("PivotTable", parameters="frame columns index values aggfunc"),
        _Classes("Any All", parameters="frame skipna split_every"),
        _Classes("Count", parameters="frame numeric_only split_every"),
        _Classes("Var", parameters="frame skipna ddof numeric_only split_every"),
        _Classes("NFirst NLast", parameters="frame n _columns ascending split_every"),
        _Classes("NLargest NSmallest", parameters="frame n _columns split_every"),
        _Classes(
            "ValueCounts",
            parameters="frame sort ascending dropna normalize split_every split_out total_length",
            members="need_to_shuffle",
        ),
        _Classes("Unique", parameters="frame split_every split_out shuffle_method", members="need_to_shuffle"),
        _Classes(
            "DropDuplicates",
            parameters="frame subset ignore_index split_every split_out shuffle_method keep",
            members="need_to_shuffle",
        ),
        _Classes("Chunk", parameters="frame kind chunk chunk_kwargs"),
        _Classes(
            "TreeReduce", parameters="frame kind _meta combine aggregate combine_kwargs aggregate_kwargs split_every"
        ),
    ],
    "_repartition": [
        _Classes("Repartition", parameters="frame new_partitions new_divisions force partition_size"),
    ],
    "_shuffle": [
        _Classes(
            "SortValues",
            parameters="frame by ascending na_position npartitions partition_size sort_function sort_function_kwargs "
            "upsample ignore_index shuffle_method options",
        ),
        _Classes(
            "SetIndex",
            parameters="frame _other drop user_divisions partition_size ascending npartitions upsample "
            "shuffle_method append options",
        ),
        _Classes(
            "SetPartition",
            parameters="frame _other drop npartitions ascending upsample user_divisions shuffle_method options",
        ),
        _Classes("SortIndexBlockwise", parameters="frame", members="_kwargs"),
        _Classes("_SetPartitionsPreSetIndex", parameters="frame new_divisions ascending na_position"),
        _Classes(
            "TaskShuffle",
            parameters="frame partitioning_index npartitions_out ignore_index options original_partitioning_index "
            "_partitions",
            members="_filtered",
        ),
    ],
    "dask.dataframe.tseries.resample": [
        _Classes(_RESAMPLINGS, parameters="frame rule kwargs how_args how_kwargs"),
    ],
    "_str_accessor": [
        _Classes("SplitMap", parameters="frame accessor attr args kwargs"),
        _Classes("CatBlockwise", parameters="frame sep na_rep"),
    ],
    "io.io": [
        _Classes("FromGraph", parameters="layer _meta divisions keys name_prefix"),
        _Classes("FusedIO FusedParquetIO", parameters="_expr", members="_fusion_buckets"),
        _Classes(
            "FromMapProjectable",
            parameters="func iterables columns args kwargs columns_arg_required user_meta enforce_metadata "
            "user_divisions label _partitions _series",
        ),
    ],
    "io.parquet": [
        _Classes(
            "ReadParquetFSSpec",
            parameters="path columns filters categories index storage_options calculate_divisions "
            "ignore_metadata_file metadata_task_size split_row_groups blocksize aggregate_files "
            "parquet_file_extension filesystem engine kwargs _partitions _series _dataset_info_cache",
            members="_dataset_info _plan _fusion_compression_factor",
        ),
        _Classes(
            "ReadParquetPyarrowFS",
            parameters="path columns filters categories index storage_options filesystem ignore_metadata_file "
            "calculate_divisions arrow_to_pandas pyarrow_strings_enabled kwargs _partitions _series "
            "_dataset_info_cache",
            members="_dataset_info _filtered_task",
        ),
        _Classes(
            "ToParquet",
            parameters="frame path fs fmd engine offset partition_on write_metadata_file name_function "
            "write_kwargs append",
        ),
    ],
}
"""A module's name is relative to Dask's package of expressions, unless it begins with `dask.`."""

_CACHE_PARAMETERS: Final = {"_pq_length_stats", "required_columns", "nargs"}
"""Only some releases have these, and they do not affect the results that the engine computes."""


def operation_name(module: str, name: str) -> str:
    """The name of a class in rules and plans, such as `Merge` or `groupby.Sum`."""
    return f"groupby.{name}" if module.endswith("._groupby") else name


def _list_signatures() -> dict[str, Signature]:
    signatures = {}
    for short_name, groups in _CLASSES_BY_MODULE.items():
        module = short_name if short_name.startswith("dask.") else f"{PACKAGE}.{short_name}"
        for classes in groups:
            for name in classes.names.split():
                signature = Signature(module, name, classes.parameters.split(), classes.members.split())
                signatures[operation_name(module, name)] = signature
    return signatures


SIGNATURES: Final = _list_signatures()
"""The signature of each known class, by its :func:`operation_name`."""


def installed_class(operation: str) -> Any:
    """Returns Dask's class, or None if it has been removed, renamed or moved, even if an alias keeps the old name."""
    known = SIGNATURES[operation]
    installed = import_private(known.module, known.name)
    if not isinstance(installed, type):
        return None
    is_same = installed.__module__ == known.module and installed.__name__ == known.name
    return installed if is_same and not is_missing(installed) else None


def signature_change(operation: str) -> str | None:
    """Describes how the installed class differs from the known one. Returns None if it does not."""
    known = SIGNATURES[operation]
    installed = installed_class(operation)
    if installed is None:
        return f"{known.module} no longer defines {known.name}"
    parameters = [name for name in getattr(installed, "_parameters", ()) if name not in _CACHE_PARAMETERS]
    if added := [name for name in parameters if name not in known.parameters]:
        return f"{operation} has the new parameter {', '.join(added)}"
    if removed := [name for name in known.parameters if name not in parameters]:
        return f"{operation} no longer has the parameter {', '.join(removed)}"
    if parameters != known.parameters:
        return f"{operation} has its parameters in another order"
    for member in known.members:
        if not hasattr(installed, member):
            return f"{operation} no longer has {member}"
    return None
