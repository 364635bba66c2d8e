"""The signatures of the expression classes that the engine knows, and how the installed ones differ from them."""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from starling._dask_compat.expressions import PACKAGE, import_private, is_missing


class Signature(NamedTuple):
    module: str
    name: str
    parameters: list[str]
    members: list[str]
    """The attributes that the engine reads, besides the parameters and those of every expression."""


_BINARY: Final = "Add Sub Mul Div FloorDiv Mod Pow And Or XOr LT LE GT GE EQ NE"
_GROUP_OPTIONS: Final = "chunk_kwargs aggregate_kwargs _slice split_every split_out sort shuffle_method"
_RESAMPLINGS: Final = "Sum Count Size NUnique Mean Median Min Max First Last Var Std"
_MERGE: Final = "left right how left_on right_on left_index right_index suffixes indicator"

_CLASSES: Final[dict[str, dict[str, str]]] = {
    "_categorical": {"Categorize": "frame categories index", "GetCategories": "frame columns index split_every"},
    "_accessor": {
        "PropertyMap": "frame accessor attr",
        "FunctionMap": "frame accessor attr args kwargs; operation _args _kwargs",
    },
    "_concat": {"Concat": "join ignore_order axis ignore_unknown_divisions interleave_partitions _kwargs"},
    "_expr": {
        "Elemwise": "",
        "Abs Neg Invert IsNa NotNull Assign DropnaSeries Index ClearDivisions ArrowStringConversion _DeepCopy": "frame",
        _BINARY: "left right",
        "LTSeries LESeries GTSeries GESeries EQSeries NESeries": "left right level fill_value",
        "Projection ColumnsSetter RenameFrame": "frame columns",
        "Where Mask": "frame cond other",
        "AddPrefix": "frame prefix",
        "AddSuffix": "frame suffix",
        "Apply": "frame function args meta kwargs",
        "AsType": "frame dtypes",
        "CaseWhen": "frame",
        "CombineFirst": "frame other",
        "Map": "frame arg na_action meta is_monotonic",
        "MapPartitions": (
            "frame func meta enforce_metadata transform_divisions clear_divisions align_dataframes parent_meta token "
            "kwargs; args"
        ),
        "MethodOperator": "name left right axis level fill_value",
        "Query Eval": "frame _expr expr_kwargs",
        "Replace": "frame to_replace value regex; _defaults",
        "ToDatetime": "frame kwargs meta",
        "ToNumeric": "frame errors downcast meta",
        "ToTimedelta": "frame unit errors",
        "UFuncElemwise": "frame func meta transform_divisions kwargs; args",
        "VarColumns": "frame skipna ddof numeric_only",
        "Between": "frame left right inclusive",
        "Clip": "frame lower upper axis",
        "Drop": "frame columns errors",
        "DropnaFrame": "frame how subset thresh",
        "Fillna": "frame value",
        "Filter": "frame predicate",
        "Head": "frame n npartitions",
        "Isin": "frame values",
        "RenameAxis": "frame mapper index columns axis",
        "RenameSeries": "frame index sorted_index",
        "ResetIndex": "frame drop name",
        "Round": "frame decimals",
        "Tail": "frame n",
        "ToFrame": "frame name",
        "_DelayedExpr": "obj",
    },
    "_groupby": {
        "Sum Mean Min Max Count Size NUnique Head Tail": f"frame observed dropna {_GROUP_OPTIONS}; by need_to_shuffle",
        "First Last IdxMin IdxMax ValueCounts": f"frame observed dropna {_GROUP_OPTIONS}; by need_to_shuffle",
        "Var Std": "frame ddof numeric_only split_out split_every sort dropna observed shuffle_method; by",
        "Median": "frame observed dropna _slice group_keys func meta args kwargs shuffle_method split_every; by",
        "GroupbyAggregation": (
            "frame arg observed dropna split_every split_out sort shuffle_method _slice; by spec _is_decomposable"
        ),
    },
    "_merge": {
        "Merge BlockwiseMerge": (
            f"{_MERGE} shuffle_method _npartitions broadcast; broadcast_side merge_indexed_left merge_indexed_right"
        ),
        "BroadcastJoin": f"{_MERGE} _partitions",
    },
    "_quantiles": {"RepartitionQuantiles": "frame input_npartitions upsample random_state"},
    "_reductions": {
        "Len Size": "frame",
        "Sum Mean Min Max": "frame skipna numeric_only split_every axis",
        "IdxMin IdxMax": "frame skipna numeric_only split_every",
        "PivotTable": "frame columns index values aggfunc",
        "Any All": "frame skipna split_every",
        "Count": "frame numeric_only split_every",
        "Var": "frame skipna ddof numeric_only split_every",
        "NFirst NLast": "frame n _columns ascending split_every",
        "NLargest NSmallest": "frame n _columns split_every",
        "ValueCounts": "frame sort ascending dropna normalize split_every split_out total_length; need_to_shuffle",
        "Unique": "frame split_every split_out shuffle_method; need_to_shuffle",
        "DropDuplicates": "frame subset ignore_index split_every split_out shuffle_method keep; need_to_shuffle",
        "Chunk": "frame kind chunk chunk_kwargs",
        "TreeReduce": "frame kind _meta combine aggregate combine_kwargs aggregate_kwargs split_every",
    },
    "_repartition": {"Repartition": "frame new_partitions new_divisions force partition_size"},
    "_shuffle": {
        "SortValues": (
            "frame by ascending na_position npartitions partition_size sort_function sort_function_kwargs upsample "
            "ignore_index shuffle_method options"
        ),
        "SetIndex": (
            "frame _other drop user_divisions partition_size ascending npartitions upsample shuffle_method append "
            "options"
        ),
        "SetPartition": "frame _other drop npartitions ascending upsample user_divisions shuffle_method options",
        "SortIndexBlockwise": "frame; _kwargs",
        "_SetPartitionsPreSetIndex": "frame new_divisions ascending na_position",
        "TaskShuffle": (
            "frame partitioning_index npartitions_out ignore_index options original_partitioning_index _partitions; "
            "_filtered"
        ),
    },
    "dask.dataframe.tseries.resample": {
        " ".join(f"Resample{name}" for name in _RESAMPLINGS.split()): "frame rule kwargs how_args how_kwargs"
    },
    "_str_accessor": {"SplitMap": "frame accessor attr args kwargs", "CatBlockwise": "frame sep na_rep"},
    "io.io": {
        "FromGraph": "layer _meta divisions keys name_prefix",
        "FusedIO FusedParquetIO": "_expr; _fusion_buckets",
        "FromMapProjectable": (
            "func iterables columns args kwargs columns_arg_required user_meta enforce_metadata user_divisions label "
            "_partitions _series"
        ),
    },
    "io.parquet": {
        "ReadParquetFSSpec": (
            "path columns filters categories index storage_options calculate_divisions ignore_metadata_file "
            "metadata_task_size split_row_groups blocksize aggregate_files parquet_file_extension filesystem engine "
            "kwargs _partitions _series _dataset_info_cache; _dataset_info _plan _fusion_compression_factor"
        ),
        "ReadParquetPyarrowFS": (
            "path columns filters categories index storage_options filesystem ignore_metadata_file "
            "calculate_divisions arrow_to_pandas pyarrow_strings_enabled kwargs _partitions _series "
            "_dataset_info_cache; _dataset_info _filtered_task"
        ),
        "ToParquet": (
            "frame path fs fmd engine offset partition_on write_metadata_file name_function write_kwargs append"
        ),
    },
}
"""By module and by class names: the parameters in their order, and after a semicolon the other members."""

_CACHE_PARAMETERS: Final = {"_pq_length_stats", "required_columns", "nargs"}
"""Only some releases have these, and they do not affect the results that the engine computes."""


def operation_name(module: str, name: str) -> str:
    """The name of a class in rules and plans, such as `Merge` or `groupby.Sum`."""
    return f"groupby.{name}" if module.endswith("._groupby") else name


SIGNATURES: Final = {
    operation_name(f"{PACKAGE}.{module}", name): Signature(
        module if module.startswith("dask.") else f"{PACKAGE}.{module}",
        name,
        text.partition(";")[0].split(),
        text.partition(";")[2].split(),
    )
    for module, classes in _CLASSES.items()
    for names, text in classes.items()
    for name in names.split()
}


def installed_class(operation: str) -> Any:
    """None if the class has been removed, renamed or moved, also if its old name remains as an alias."""
    module, name, _, _ = SIGNATURES[operation]
    installed = import_private(module, name)
    is_same = isinstance(installed, type) and (installed.__module__, installed.__name__) == (module, name)
    return installed if is_same and not is_missing(installed) else None


def signature_change(operation: str) -> str | None:
    """How the installed class differs from the known one, or None."""
    known, installed = SIGNATURES[operation], installed_class(operation)
    if installed is None:
        return f"{known.module} no longer defines {known.name}"
    parameters = [name for name in getattr(installed, "_parameters", ()) if name not in _CACHE_PARAMETERS]
    if added := [name for name in parameters if name not in known.parameters]:
        return f"{operation} has the new parameter {', '.join(added)}"
    if removed := [name for name in known.parameters if name not in parameters]:
        return f"{operation} no longer has the parameter {', '.join(removed)}"
    if parameters != known.parameters:
        return f"{operation} has its parameters in another order"
    return next((f"{operation} no longer has {name}" for name in known.members if not hasattr(installed, name)), None)
