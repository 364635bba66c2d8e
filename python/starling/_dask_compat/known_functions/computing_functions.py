"""The records of the functions of frames and bags that only compute, and of the helpers of Dask's tasks.

None has a native rule. They get the user's functions as arguments, and those have no record.
"""

from __future__ import annotations

from starling._dask_compat.known_functions.record import Access, KnownFunction, Waiting
from starling._dask_compat.known_functions.registry import register


def _register(*names: str, module: str | None = None) -> None:
    modules = () if module is None else (module,)
    register(*(KnownFunction(name, modules) for name in names))


# Any task.
register(KnownFunction("dask:Dict.constructor", changes_arguments=False))
_register(
    "dask:ProhibitReuse._identity",
    "dask:apply",
    "dask:identity",
    "dask:itemgetter",
    "operator:itemgetter",
)

# Bags.
_register(
    "builtins:sum",
    "cytoolz:count",
    "dask:decode",
    "dask:empty_safe_aggregate",
    "dask:empty_safe_apply",
    "dask:finalize_item",
    "dask:reify",
    "toolz:count",
)

# Parsers, which get what a reader has read.
_register("dask:ReadParquetPyarrowFS._table_to_pandas")
register(
    KnownFunction("dask:read_json_chunk", feeds_parser=True), KnownFunction("starling:parse_columns", feeds_parser=True)
)

# Partitions of frames.
_register(
    "dask:AssignPartitioningIndex.operation",
    "dask:SetIndexBlockwise.operation",
    "dask:SortValuesBlockwise.operation",
    "dask:_concat",
    "dask:apply_and_enforce",
    "dask:assign",
    "dask:check_meta",
    "dask:concat",
    "dask:merge_chunk",
    "dask:percentiles_summary",
    "pandas:to_numeric",
)
_register(
    "dask:_to_string_dtype",
    "dask:is_object_string_dtype",
    "dask:is_object_string_index",
    module="dask.dataframe._pyarrow",
)
_register(
    "dask:FunctionMap.operation",
    "dask:PropertyMap.operation",
    module="dask.dataframe.dask_expr._accessor",
)
_register(
    "dask:ColumnsSetter.operation",
    "dask:Drop.operation",
    "dask:Fused._execute_internal_graph",
    "dask:MethodOperator.operation",
    "dask:RenameFrame.operation",
    "dask:RenameSeries.operation",
    "dask:ToDatetime.operation",
    module="dask.dataframe.dask_expr._expr",
)
_register(
    "dask:assign_index",
    "dask:boundary_slice",
    "dask:drop_columns",
    "dask:iloc",
    "dask:index_count",
    "dask:loc",
    "dask:try_loc",
    "dask:unique",
    module="dask.dataframe.methods",
)

# The first steps of reductions, which Dask fuses with a read.
_register(
    "dask:ArrayReduction.chunk",
    "dask:Reduction.chunk",
    "dask:ReductionConstantDim.chunk",
    module="dask.dataframe.dask_expr._reductions",
)
_register(
    "dask:NUnique.chunk",
    "dask:SingleAggregation.chunk",
    "dask:_mean_chunk",
    module="dask.dataframe.dask_expr._groupby",
)
_register(
    "dask:_apply_chunk",
    "dask:_apply_func_to_column",
    "dask:_compute_sum_of_squares",
    "dask:_groupby_apply_funcs",
    "dask:_non_agg_chunk",
    "dask:_value_counts",
    "dask:_var_chunk",
    module="dask.dataframe.groupby",
)

# Their later steps, which join the reads of many partitions.
_register(
    "dask:Aggregate._call_with_list_arg",
    "dask:ArrayReduction.combine",
    "dask:DecomposableGroupbyAggregation.combine",
    "dask:Reduction.aggregate",
    "dask:Reduction.combine",
    "dask:SingleAggregation.aggregate",
    "dask:_mean_agg",
    "dask:_mean_combine",
)

# The methods of partitions that Dask calls by name.
_register(
    "dask:M.abs",
    "dask:M.all",
    "dask:M.any",
    "dask:M.astype",
    "dask:M.between",
    "dask:M.clip",
    "dask:M.count",
    "dask:M.cumsum",
    "dask:M.drop",
    "dask:M.drop_duplicates",
    "dask:M.dropna",
    "dask:M.fillna",
    "dask:M.first",
    "dask:M.isin",
    "dask:M.isna",
    "dask:M.last",
    "dask:M.map",
    "dask:M.mask",
    "dask:M.max",
    "dask:M.mean",
    "dask:M.min",
    "dask:M.nlargest",
    "dask:M.notnull",
    "dask:M.nsmallest",
    "dask:M.prod",
    "dask:M.query",
    "dask:M.rename",
    "dask:M.replace",
    "dask:M.reset_index",
    "dask:M.round",
    "dask:M.size",
    "dask:M.sort_index",
    "dask:M.sort_values",
    "dask:M.sum",
    "dask:M.to_frame",
    "dask:M.value_counts",
    "dask:M.where",
)

# Starling's shuffles, and its handover of partitions to the SQL engine.
_register(
    "starling:SortGroups.operation",
    "starling:_convert_table",
    "starling:assign_targets",
    "starling:block_to_arrow",
    "starling:categories_to_arrow",
    "starling:frame_to_arrow",
    "starling:mark_intermediate",
    "starling:read_bundle",
    "starling:read_items",
    "starling:read_targets",
    "starling:real_dtypes_to_arrow",
    "starling:shuffle_read",
    "starling:shuffle_write",
    "starling:to_arrow",
)

# Starling's shortcuts for functions of frames. Dask's own function is among their arguments.
_register(
    "starling:aggregate_with_shortcuts",
    "starling:call_shortcut",
    "starling:finalize_std",
    "starling:finalize_var",
    "starling:parse_times",
    "starling:slice_sorted",
    "starling:sort_by_index",
)

# Starling's runners of fused tasks. The functions of the first two are among their arguments, and those of the others
# may be pickled.
register(
    KnownFunction("starling:run_branches", waiting=Waiting.IN_STEPS),
    KnownFunction("starling:run_program", waiting=Waiting.IN_STEPS),
    KnownFunction("starling:FusedSteps", access=Access.UNKNOWN, waiting=Waiting.IN_STEPS),
    KnownFunction("starling:run_batch", access=Access.UNKNOWN, waiting=Waiting.IN_STEPS),
    KnownFunction("starling:run_template", access=Access.UNKNOWN, waiting=Waiting.IN_STEPS),
)

# The members of flox's aggregations.
_register(
    "flox:_pick_second",
    "flox:_std_finalize",
    "flox:_var_combine",
    "flox:_var_finalize",
    "flox:argreduce_preprocess",
    "flox:blockwise_or_numpy_var",
    "flox:returns_empty_tuple",
    module="flox.aggregations",
)
