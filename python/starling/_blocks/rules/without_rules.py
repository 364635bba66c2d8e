"""Registers array functions as pure, which allows their tasks to be fused.

A pure function does not modify its arguments and has no other side effects. The functions here have no *rule* (a native
implementation). A function that is related to one with a rule is registered in the module of that rule instead.
"""

from __future__ import annotations

from starling._blocks.rules.declaring import pure


def _all_pure(module: str, names: str, positional_max: int | None = None) -> None:
    """Registers the functions in `names`, which are separated by spaces.

    A call with more than `positional_max` positional arguments may still modify an array, since one may be `out`.
    """
    for name in names.split():
        pure(module, name, positional_max=positional_max)


_all_pure(
    "numpy",
    "angle argsort bincount concatenate diag diagonal eye flip hstack isclose iscomplex isreal outer ravel repeat sinc "
    "sort std tile tril triu var vstack nanstd nanvar",
)
_all_pure("numpy", "moveaxis roll searchsorted swapaxes", positional_max=3)
# The second parameter of these functions is `out` or `copy`, and either can make them write to an existing array.
_all_pure("numpy", "fix isneginf isposinf nan_to_num", positional_max=1)
_all_pure(
    "numpy.fft", "fft fft2 fftn hfft ifft ifft2 ifftn ihfft irfft irfft2 irfftn rfft rfft2 rfftn", positional_max=4
)

_all_pure("dask.array.chunk", "argtopk argtopk_aggregate argtopk_preprocess topk topk_aggregate trim view")
_all_pure("dask.array.core", "_numpy_vindex")
_all_pure("dask.array.reductions", "_cumprod_merge")
_all_pure(
    "dask.array.routines",
    "_asarray_isnull _bincount_agg _chunk_sum _linspace _matmul _searchsorted_block _select _tensordot "
    "_unique_internal variadic_choose",
)
_all_pure("dask.array.slicing", "getitem_variadic")

_all_pure("xarray.core.duck_array_ops", "_first_last_wrapper")
_all_pure("xarray.core.nputils", "nanfirst nanlast")
