"""The rule of each known function, with an example on which it checks itself.

A rule takes the original function and its arguments, which may be lazy. It returns the original's result, perhaps as a
lazy block, or raises `Declined` before it has had any effect.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any, Final, NamedTuple

import numpy as np

from starling._blocks.comparison import Rounding
from starling._blocks.rules import elementwise, groups, layout, least_squares, partials, quantiles, reductions, storage
from starling._dask_compat.block_functions import UFUNC, find, is_toolz, name_of

Example = Callable[[Any, Any], tuple[tuple[Any, ...], dict[str, Any]]]
"""Takes the function and a small block with NaN. Returns arguments and keywords."""


class Rule(NamedTuple):
    replace: Callable[..., Any]
    example: Example | None
    """`None` for a rule that only calls others, or whose function needs a store or compiles itself."""
    rounding: Rounding = Rounding.EXACT
    is_for_any_size: bool = False


def _call(*args: Any, **kwargs: Any) -> tuple[tuple[Any, ...], dict[str, Any]]:
    return args, kwargs


def _operands(function: Any, x: Any) -> Any:
    ufunc = elementwise.OPERATORS.get(function.__name__, function)
    first = x if "f" * ufunc.nin + "->" in "".join(ufunc.types) else np.arange(x.size).reshape(x.shape)
    return _call(*(first, 3)[: ufunc.nin])


_ALONG: Final[dict[str, Any]] = {"axis": (1,), "keepdims": True}


def _skipping(function: Any, x: Any) -> Any:
    return _call(x, sum=np.nansum, numel=find("dask.nannumel"), dtype=x.dtype, **_ALONG)


def _means(function: Any, x: Any) -> Any:
    return _call([{"n": it * 0 + 2, "total": it} for it in np.split(x, 5, 1)], dtype=x.dtype, **_ALONG)


def _grouping(function: Any, x: Any) -> Any:
    options = {"fill_value": (0, 0, -np.inf), "dtype": (x.dtype, np.int64, x.dtype), "engine": "flox", "axis": (2,)}
    labels = np.array([3, 1, 3, 3, 1, 7])
    return _call(x, labels, func=("nansum", "nanlen", "max"), expected_groups=None, **options)


def _fitting(function: Any, x: Any) -> Any:
    return _call(x.reshape(20, 6), find("xarray.nanpolyfit_1d"), 0, (np.vander(np.linspace(-1, 1, 20), 2),), {})


def _weighting(function: Any, x: Any) -> Any:
    return _call(x, np.arange(5.0), subscripts="abc,b->ca", kernel_dtype=None, ncontract_inds=1)


def _quantiles(function: Any, x: Any) -> Any:
    return _call(x, np.array([0.3, 0.9]), axis=(2,))


_READ: Final = Rule(storage.read, None, is_for_any_size=True)
_LIST: Final = Rule(layout.make_list, None, is_for_any_size=True)
WRITE: Final = Rule(storage.write, None)
COMPOSED: Final = Rule(partials.concatenate_and_reduce, None, Rounding.REDUCTION)

RULES: Final[dict[str | None, Rule]] = {
    **{f"operator.{name}": Rule(elementwise.operator, _operands) for name in elementwise.OPERATORS},
    **dict.fromkeys(reductions.FOLDS, Rule(reductions.reduce, lambda _, x: _call(x, **_ALONG), Rounding.REDUCTION)),
    **dict.fromkeys(("dask.getter", "dask.getter_inline", "dask.getter_nofancy"), _READ),
    **dict.fromkeys(("dask.identity_cast", "dask.to_container"), _LIST),
    **dict.fromkeys(("numpy.cumsum", "numpy.nancumsum"), Rule(reductions.cumsum, lambda _, x: _call(np.tile(x, 9), 0))),
    **dict.fromkeys(("numpy.median", "numpy.nanmedian"), Rule(quantiles.median, lambda _, x: _call(x, axis=[1]))),
    **dict.fromkeys(("numpy.nanquantile", "numpy.quantile"), Rule(quantiles.quantile, _quantiles)),
    UFUNC: Rule(elementwise.ufunc, _operands),
    "dask.arg_chunk": Rule(reductions.arg_chunk, lambda _, x: _call(np.max, np.argmax, x, (1,), 10)),
    "dask.astype": Rule(elementwise.astype, lambda _, x: _call(x, astype_dtype="f8")),
    "dask.chunk_einsum": Rule(reductions.einsum, _weighting, Rounding.WEIGHTED_SUM),
    "dask.concatenate_axes": Rule(layout.concatenate_axes, lambda _, x: _call([[x]], (0, 2))),
    "dask.concatenate_shaped": Rule(layout.concatenate_shaped, lambda _, x: _call([x, x[:, 1:]], (1, 2, 1))),
    "dask.custom_nanquantile": Rule(quantiles.dask_nanquantile, _quantiles),
    "dask.getitem": Rule(layout.getitem, lambda _, x: _call(x, (1, None, slice(1, 3)))),
    "dask.inner_apply_along_axis": Rule(least_squares.polyfit, _fitting, Rounding.FIT),
    "dask.load_store_chunk": WRITE,
    "dask.mean_agg": Rule(partials.mean_agg, _means, Rounding.REDUCTION),
    "dask.mean_combine": Rule(partials.mean_combine, _means, Rounding.REDUCTION),
    "dask.mean_chunk": Rule(reductions.mean_chunk, _skipping, Rounding.REDUCTION),
    "dask.moment_chunk": Rule(reductions.moment_chunk, _skipping, Rounding.REDUCTION),
    "dask.sqrt": Rule(elementwise.sqrt, lambda _, x: _call(x)),
    "flox.aggregate": Rule(groups.aggregate, None, Rounding.REDUCTION),
    "flox.chunk_reduce": Rule(groups.chunk_reduce, _grouping, Rounding.REDUCTION, is_for_any_size=True),
    "flox.expand_dims": Rule(groups.expand_dims, None, is_for_any_size=True),
    "flox.reindex_intermediates": Rule(groups.reindex, None, is_for_any_size=True),
    "flox.reduce_blockwise": Rule(groups.reduce_blockwise, None, Rounding.REDUCTION, is_for_any_size=True),
    "flox.simple_combine": Rule(groups.simple_combine, None, Rounding.REDUCTION),
    "numbagg.nanmedian": Rule(quantiles.numbagg_median, None, is_for_any_size=True),
    "numpy.clip": Rule(elementwise.clip, lambda _, x: _call(x, 0.5, 2)),
    "numpy.sliding_window_view": Rule(layout.sliding_window_view, lambda _, x: _call(x, (3,), (1,))),
    "numpy.transpose": Rule(layout.transpose, lambda _, x: _call(x, axes=(1, 2, 0))),
    "numpy.where": Rule(elementwise.where, lambda _, x: _call(x > 1, x, np.nan)),
    "operator.pow": Rule(elementwise.power, lambda _, x: _call(x, 3)),
}


def rule_of(function: Any) -> Rule | None:
    """The rule of a function that is no partial one. A composition has one if it reduces a concatenation."""
    if is_toolz(function, "Compose"):
        first = function.first
        is_reduction = type(first) is functools.partial and name_of(first.func) == "dask.concatenate2"
        return COMPOSED if is_reduction and len(function.funcs) == 1 else None
    return RULES.get(name_of(function))


def is_worthwhile(function: Any) -> bool:
    """True if the function has a rule that does more than pass on lazy blocks."""
    rule = rule_of(function)
    return rule is not None and rule.replace.__module__ != layout.__name__
