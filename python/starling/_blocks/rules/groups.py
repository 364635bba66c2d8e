"""Rules for flox's grouped reductions, which serve xarray's `groupby` and `resample`.

They run copies of flox's own functions, which call our folds in place of its engines. So flox still decides on groups,
fill values and shapes.
"""

from __future__ import annotations

import functools
import math
import sys
import types
from collections.abc import Callable
from typing import Any, Final

import numpy as np

from starling._blocks.decline import Declined, require
from starling._blocks.engine import steps
from starling._blocks.engine.folds import count_dtype_for, fold
from starling._blocks.engine.lazy import (
    Array,
    Block,
    EngineOperation,
    Lazy,
    LazyList,
    Partial,
    as_block,
    is_plain,
    narrow_of,
    widen,
)
from starling._blocks.engine.passes import MAX, MIN, SUM, Groups, force
from starling._blocks.rules.declaring import Original, example, pure
from starling._blocks.rules.group_statistics import combine_variances, group_quantiles
from starling._blocks.rules.partials import Stack, keep_lazy
from starling._dask_compat import block_functions
from starling._dask_compat.block_functions import helper_of, with_helpers
from starling._dask_compat.known_functions import CallRole, Example, Rounding, Rule, find_function, known_name
from starling._dask_compat.releases import version_of

_EXTREMES: Final = {"min": MIN, "max": MAX, "all": MIN, "any": MAX}
_FOLDS: Final = dict.fromkeys(("len", "sum", "mean", "var", "std"), SUM) | _EXTREMES
_QUANTILES: Final = ("median", "quantile")
_VARIANCES: Final = ("flox:var_chunk", "flox:blockwise_or_numpy_var")
_ENGINES: Final = ("flox", "numbagg", "numpy")
_CODES_MIN: Final = 4096


def _check_aggregations(func: Any) -> list[Any]:
    """Returns them as a list. Declines those that are not known."""
    functions = [func] if isinstance(func, str) or callable(func) else list(func)
    for function in functions:
        if isinstance(function, str):
            is_known = function.removeprefix("nan") in (*_FOLDS, *_QUANTILES) and function != "len"
            require(is_known, f"the aggregation is {function}")
        else:
            require(known_name(getattr(function, "func", function)) in _VARIANCES, "the aggregation is not one of flox")
    return functions


def chunk_reduce(
    original: Original,
    block: object,
    labels: Any,
    *,
    func: Any,
    engine: str = "numpy",
    narrows_counts: bool = True,
    **options: Any,
) -> Any:
    require(engine in _ENGINES, f"flox uses the engine {engine}")
    functions = _check_aggregations(func)
    labels = force(labels)
    aggregator = _Aggregator()
    require(type(labels) is np.ndarray and np.size(options["axis"]) == labels.ndim, "the labels have further axes")
    replaced = tuple(map(aggregator.replace, functions))
    block = as_block(block)
    if block.dtype.kind != "f" and block.dtype != np.int64:
        require(block.dtype != np.uint64, "flox's engines differ for uint64")
        require(engine != "numbagg" or version_of("numbagg") >= (0, 10), "numbagg may sum in the small dtype")
    factorize = helper_of(original, "factorize_")
    copy = with_helpers(
        original,
        generic_aggregate=aggregator.aggregate,
        factorize_=factorize if aggregator.variances else functools.partial(_factorize, factorize),
        # `aggregate` fills the groups without members for every engine.
        unique=lambda codes: None,
        postprocess_numbagg=lambda result, **_: result,
        prepare_for_flox=lambda codes, array: (codes, array, None),
        **aggregator.variance_helpers(original),
    )
    operand = force(block) if aggregator.variances or labels.ndim > 1 else _Operand(block)
    dtypes = options.get("dtype")
    if not narrows_counts or not isinstance(dtypes, tuple):
        return copy(operand, labels, func=replaced, engine=engine, **options)
    count_max = math.prod(block.shape[-labels.ndim :])
    options["dtype"] = tuple(
        count_dtype_for(count_max, dtype) if name == "nanlen" else dtype
        for name, dtype in zip(functions, dtypes, strict=True)
    )
    result = Partial(copy(operand, labels, func=replaced, engine=engine, **options))
    items = zip(functions, result["intermediates"], dtypes, options["dtype"], strict=True)
    result["intermediates"] = [
        widen(array, wide) if name == "nanlen" and array.dtype == narrow else array
        for name, array, wide, narrow in items
    ]
    return result


def expand_dims(original: Original, partial: Any) -> Any:
    require(type(partial) is Partial, "the partial result has no lazy counts")
    return _map_intermediates(partial, lambda array: original({"intermediates": [array]})["intermediates"][0])


def reindex(_: Original, partial: Any, *, agg: Any, unique_groups: Any, array_type: Any) -> Any:
    """Selects groups that the partial result has. Consecutive ones need no copy."""
    require(array_type.name != "SPARSE_COO", "the result is sparse")
    require(all(type(array) in (np.ndarray, Lazy) for array in partial["intermediates"]), "the result is of a variance")
    present, wanted = partial["groups"], np.asarray(unique_groups)
    require(present.dtype.kind == wanted.dtype.kind == "i", "the groups are not integers")
    positions = {group: position for position, group in enumerate(present.ravel().tolist())}
    require(len(positions) == present.shape[-1] and positions.keys() >= {*wanted.tolist()}, "a group is missing")
    chosen = [positions[group] for group in wanted.tolist()]
    index = slice(chosen[0], chosen[-1] + 1) if chosen == list(range(chosen[0], chosen[-1] + 1)) else chosen
    require(all(fill == fill for fill in agg.fill_value["intermediate"]), "flox promotes the dtype")
    groups = np.broadcast_to(wanted, (*present.shape[:-1], len(wanted)))
    return _map_intermediates(partial | {"groups": groups}, lambda array: array[..., index])


def _map_intermediates(partial: Any, move: Callable[[Any], Any]) -> Partial:
    moved = (
        widen(move(narrow_of(array)), array.dtype) if type(array) is Lazy else move(array)
        for array in partial["intermediates"]
    )
    return Partial(partial, intermediates=tuple(moved))


def reduce_blockwise(original: Original, block: object, labels: Any, **options: Any) -> Any:
    replacement = functools.partial(chunk_reduce, helper_of(original, "chunk_reduce"), narrows_counts=False)
    return with_helpers(original, chunk_reduce=replacement)(block, labels, **options)


def simple_combine(original: Original, partials: Any, agg: Any, *args: Any, **options: Any) -> Any:
    require(all(map(known_name, agg.simple_combine)), "the partial results are combined in another way")

    def stack(nested: Any, key1: Any, key2: Any, axis: Any) -> Any:
        def pick(item: Any) -> Any:
            return list(map(pick, item)) if isinstance(item, list) else item[key1][key2]

        if known_name(agg.simple_combine[key2]) == "flox:_var_combine":
            require(len(axis) == 1 and isinstance(nested, list), "the variances are combined along several axes")
            # flox's function then finds nothing left to combine.
            return combine_variances(pick(nested))
        if not options.get("is_aggregate"):
            return _GroupStack(pick(nested), axis, keep_lazy)
        return _GroupStack(pick(nested), axis, _keep_narrow if key2 and _takes_narrow_counts(agg) else force)

    def reindex_any(partial: Any, **keywords: Any) -> Any:
        reindex_original = helper_of(original, "reindex_intermediates")
        try:
            return reindex(reindex_original, partial, **keywords)
        except Declined:
            return reindex_original(force(partial), **keywords)

    combine = with_helpers(original, conc2=stack, reindex_intermediates=reindex_any)
    return Partial(combine(partials, agg, *args, **options))


def _takes_narrow_counts(agg: Any) -> bool:
    """True if the counts are only compared, or divide floats of the final dtype. A quotient of `float32` has the same
    bits as one that was computed in `float64`."""
    final, divides = agg.dtype["final"], known_name(agg.finalize) == "flox:_mean_finalize"
    return agg.finalize is None or (divides and final.kind == "f" and agg.dtype["intermediate"][0] == final)


def _keep_narrow(counts: Any) -> Any:
    """The counts in their small dtype. Any other lazy block is copied, since other tasks may read its array."""
    is_widened = type(counts) is Lazy and counts.operation is EngineOperation.CAST
    return narrow_of(counts) if is_widened else force(counts)


def aggregate(original: Original, partials: Any, *, combine: Any, **options: Any) -> Any:
    require(
        known_name(getattr(combine, "func", None)) == "flox:_simple_combine", "flox groups the partial results again"
    )
    replacement = functools.partial(simple_combine, combine.func, *combine.args, **combine.keywords)
    return original(partials, combine=replacement, **options)


class _GroupStack(Stack):
    def _ufunc_of(self, function: Original) -> Original | None:
        # flox ignores the warning of these functions.
        if function is np.nanmax:
            return np.fmax
        if function is np.nanmin:
            return np.fmin
        return super()._ufunc_of(function)


class _Operand:
    """Stands for a block with pending steps in flox's function, which only keeps its shape."""

    def __init__(self, block: Block) -> None:
        self.block, self.shape, self.ndim = block, block.shape, block.ndim

    def reshape(self, shape: tuple[int, ...], order: str = "C") -> _Operand:
        require(shape == self.shape, "flox reshapes the block")
        return self

    def __array_function__(self, function: Any, kinds: Any, args: Any, kwargs: Any) -> Any:
        require(function is np.full, "flox computes with the block")
        return function(*args, **kwargs)


class _Aggregator:
    """Computes the aggregations of one block. A fold also counts, so the count needs no pass of its own."""

    def __init__(self) -> None:
        self.variances: list[Any] = []
        self._counted: tuple[Any, Any] = None, None

    def replace(self, function: Any) -> Any:
        if isinstance(function, str):
            return function
        inner, keywords = getattr(function, "func", function), getattr(function, "keywords", {})
        if known_name(inner) == "flox:var_chunk":
            copy = with_helpers(inner, generic_aggregate=self.aggregate)
        else:
            copy = with_helpers(inner, var_chunk=self.replace(helper_of(inner, "var_chunk")))
        self.variances.append(functools.partial(copy, **keywords))
        return self.variances[-1]

    def variance_helpers(self, original: Original) -> dict[str, Original]:
        """Lets flox recognize the copies of its function for variances. Its earlier releases have neither."""
        if not self.variances:
            return {}
        is_variance = helper_of(original, "is_var_chunk_reduction")
        return {"is_var_chunk_reduction": lambda function: function in self.variances or is_variance(function)}

    def aggregate(
        self,
        codes: Any,
        array: Any,
        *,
        engine: str,
        func: str,
        axis: int,
        size: int,
        fill_value: Any,
        dtype: Any,
        ddof: int = 0,
        q: Any = 0.5,
    ) -> Any:
        block = array.block if type(array) is _Operand else as_block(array)
        require(
            axis == -1 and codes.shape == block.shape[-1:] and codes.dtype == np.int64, "the codes have another form"
        )
        require(np.isscalar(fill_value) and dtype is not None, "the aggregation has no fill value or dtype")
        name, skips_nan, dtype = func.removeprefix("nan"), func.startswith("nan"), np.dtype(dtype)
        if name in ("all", "any"):
            require(block.dtype.kind == dtype.kind == "b", "the block is not of booleans")
        else:
            require(name in ("len", "sum", "min", "max") or dtype.kind == "f", "the result is not of floats")
        if name != "len" and block.dtype.kind != "f" and block.dtype != np.int64:
            require(np.can_cast(block.dtype, dtype), "flox's engines differ for a smaller dtype")
            require(name != "sum" or dtype.kind == "f" or dtype.itemsize == 8, "flox's engines differ if a sum wraps")
        groups, axes = Groups(codes, size), (block.ndim - 1,)
        if name in _QUANTILES:
            require(engine == "flox", f"flox uses the engine {engine}")
            return group_quantiles(block, groups, q, skips_nan, fill_value, dtype)
        if name == "len" and self._counted[0] is array:
            result = self._counted[1]
        else:
            values = block if name == "len" else steps.cast(block, np.promote_types(block.dtype, dtype))
            result, counts = fold(values, axes, _FOLDS[name], skips_nan, count_dtype_for(len(codes), np.int64), groups)
            self._counted = array, counts
            if name in ("mean", "var", "std"):
                result = _finish_moment(name, values, result, counts, groups, skips_nan, ddof)
            elif name == "len":
                result = counts
            elif name != "sum" and skips_nan and result.dtype.kind == "f" and engine != "numbagg":
                np.copyto(result, fill_value, where=_lacks_extreme(result, name, engine))
        result = result[..., 0, :].astype(dtype, copy=False)
        if fill_value != 0 or name not in ("len", "sum"):
            result = result.copy("K") if name == "len" else result
            result[..., _count_members(groups) == 0] = fill_value
        return result


def _lacks_extreme(extremes: Array, name: str, engine: str) -> Array:
    """True for the groups of only NaN, as over land. flox's own engine takes an infinity as the sign of those."""
    is_missing: Array = np.isnan(extremes)
    if engine == "flox":
        is_missing |= extremes == (-np.inf if name == "max" else np.inf)
    return is_missing


def _finish_moment(
    name: str, block: Block, sums: Array, counts: Array, groups: Groups, skips_nan: bool, ddof: int
) -> Any:
    counts = counts if skips_nan else _count_members(groups)
    with np.errstate(divide="ignore", invalid="ignore"):
        counts = counts.astype(np.int64, copy=False)
        means = sums / counts
        if name == "mean":
            return means
        deviations = steps.apply(np.subtract, block, means[..., 0, groups.codes.clip(0, groups.total - 1)])
        squares, _ = fold(steps.apply(np.square, deviations), (block.ndim - 1,), SUM, skips_nan, None, groups)
        variances = np.where(counts > ddof, squares / (counts - ddof), np.nan)
    return np.sqrt(variances) if name == "std" else variances


def _factorize(original: Original, by: Any, axes: Any, *, expected_groups: Any, reindex: bool, sort: bool) -> Any:
    """Labels that flox has already turned into codes need no copy, since a fold drops those that have no group."""
    (labels,), (expected,) = by, expected_groups
    are_codes = type(expected).__name__ == "RangeIndex" and expected.start == 0 < len(expected) and expected.step == 1
    if not (are_codes and reindex and is_plain(labels) and labels.dtype == np.int64 and labels.size >= _CODES_MIN):
        return original(by, axes, expected_groups=expected_groups, reindex=reindex, sort=sort)
    size = len(expected)
    return labels, (expected,), (size,), size, size, types.SimpleNamespace(nanmask=np.False_)


def _count_members(groups: Groups) -> Any:
    return np.bincount(groups.codes[(groups.codes >= 0) & (groups.codes < groups.total)], minlength=groups.total)


_EXAMPLE_LABELS: Final = (3, 1, 3, 3, 1, 7)


def _chunk_example(_: Original, block: Array) -> Example:
    return example(
        block,
        np.array(_EXAMPLE_LABELS),
        func=("nansum", "nanlen", "max"),
        fill_value=(0, 0, -np.inf),
        dtype=(block.dtype, np.int64, block.dtype),
        expected_groups=None,
        engine="flox",
        axis=(2,),
    )


def _mean_options(block: Array, is_reindexed: bool) -> dict[str, Any]:
    """The arguments that all steps of a grouped mean take."""
    return {
        "agg": block_functions.flox_aggregation("nanmean", block.dtype),
        "axis": (2,),
        "reindex": sys.modules["flox.core"].ReindexStrategy(blockwise=is_reindexed),
    }


def _partial_mean(sums: Array) -> Partial:
    """With one group for each index of the last axis."""
    counts = widen(1 + (sums > 1).astype("u1"), np.int64)
    return Partial(groups=np.arange(sums.shape[-1]), intermediates=(sums, counts))


def _blockwise_example(_: Original, block: Array) -> Example:
    options = _mean_options(block, is_reindexed=False)
    labels = np.array(_EXAMPLE_LABELS)
    return example(
        np.nan_to_num(block), labels, expected_groups=None, fill_value=np.nan, engine="flox", sort=True, **options
    )


def _reindex_example(_: Original, block: Array) -> Example:
    options = _mean_options(block, is_reindexed=False)
    return example(
        _partial_mean(block),
        agg=options["agg"],
        unique_groups=np.array([1, 4]),
        array_type=options["reindex"].array_type,
    )


def _combine_example(_: Original, block: Array) -> Example:
    sums = block[..., None, :]
    partials = LazyList([_partial_mean(sums), _partial_mean(sums[::-1])])
    return example(partials, keepdims=True, **_mean_options(block, is_reindexed=False))


def _aggregate_example(original: Original, block: Array) -> Example:
    (partials,) = _combine_example(original, block).args
    options = _mean_options(block, is_reindexed=True)
    combine = functools.partial(find_function("flox:_simple_combine"), reindex=options["reindex"])
    return example(partials, combine=combine, expected_groups=None, keepdims=True, fill_value=np.nan, **options)


pure("flox.aggregations", "_mean_finalize")
pure("flox.aggregations", "var_chunk")
pure(
    "flox.core",
    "chunk_reduce",
    Rule(
        chunk_reduce,
        _chunk_example,
        helpers=("factorize_", "generic_aggregate", "postprocess_numbagg", "prepare_for_flox", "unique"),
        later_helpers=("is_var_chunk_reduction",),
        rounding=Rounding.REDUCTION,
        is_for_any_size=True,
    ),
)
pure(
    "flox.core",
    "_reduce_blockwise",
    Rule(
        reduce_blockwise,
        _blockwise_example,
        helpers=("chunk_reduce",),
        rounding=Rounding.REDUCTION,
        is_for_any_size=True,
    ),
)

_moved: Final = functools.partial(pure, earlier_module="flox.core")
_moved(
    "flox.dask",
    "_aggregate",
    Rule(aggregate, _aggregate_example, rounding=Rounding.REDUCTION),
    role=CallRole.COMBINES_PARTIALS,
)
_moved(
    "flox.dask",
    "_simple_combine",
    Rule(simple_combine, _combine_example, helpers=("conc2", "reindex_intermediates"), rounding=Rounding.REDUCTION),
    role=CallRole.COMBINES_PARTIALS,
)
_moved(
    "flox.dask", "_expand_dims", Rule(expand_dims, lambda _, block: example(_partial_mean(block)), is_for_any_size=True)
)
_moved("flox.dask", "_extract_result")
_moved("flox.dask", "reindex_intermediates", Rule(reindex, _reindex_example, is_for_any_size=True))
_moved("flox.factorize", "_lazy_factorize_wrapper", role=CallRole.FACTORIZES)
_moved("flox.factorize", "_ravel_factorized")
