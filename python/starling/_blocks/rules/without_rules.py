"""The records of functions of arrays that have no rule, and no related one. A record lets their tasks be fused.

None changes an array that it gets, or has another effect.
"""

from __future__ import annotations

from starling._blocks.rules.declaring import pure


def _all_pure(module: str, names: str, positional_max: int | None = None) -> None:
    for name in names.split():
        pure(module, name, positional_max=positional_max)


_all_pure(
    "numpy",
    "angle argsort bincount concatenate diag diagonal eye flip hstack isclose iscomplex isreal outer ravel repeat sinc "
    "sort std tile tril triu var vstack nanstd nanvar",
)
_all_pure("numpy", "moveaxis roll searchsorted swapaxes", positional_max=3)
# Their second argument is an output, or `copy`.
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
