"""The functions that tasks of arrays call, and the private members that `_blocks/` needs of their packages."""

from __future__ import annotations

import functools
import sys
import types
from collections.abc import Callable
from typing import Any, Final

from starling._dask_compat.releases import Version, format_version, name_release, version_of

VERSIONS: Final[dict[str, tuple[Version, Version]]] = {
    "dask": ((2025, 4), (2028,)),
    "flox": ((0, 10), (1,)),
    "numbagg": ((0, 8), (1,)),
    "numpy": ((2,), (3,)),
    "xarray": ((2025, 1), (2028,)),
    "zarr": ((3, 1), (4,)),
}
"""The first known release of each package, and the first one that is not."""

_NAMES_BY_MODULE: Final = {
    "_operator": """abs add and_ eq floordiv ge getitem gt invert le lshift lt mod mul ne neg or_ pos pow rshift sub
        truediv xor""",
    "dask._task_spec": "NestedContainer.to_container _identity_cast",
    "dask.array._shuffle": "_getitem concatenate_arrays",
    "dask.array.chunk": "astype getitem",
    "dask.array.core": """_concatenate2 concatenate3 concatenate_axes concatenate_shaped finalize getter getter_inline
        getter_nofancy load_store_chunk _enforce_dtype _np_vindex _pass_extra_kwargs""",
    "dask.array.einsumfuncs": "chunk_einsum",
    "dask.array.reductions": """_custom_nanquantile _nanargmax _nanargmin _nanmax_skip _nanmin_skip _sqrt arg_agg
        arg_chunk arg_combine chunk_max chunk_min mean_agg mean_chunk mean_combine moment_agg moment_chunk
        moment_combine nanarg_agg nannumel numel""",
    "dask.array.overlap": "_trim",
    "dask.array.random": "_apply_random _apply_random_func",
    "dask.array.reshape": "_reshape_blockwise",
    "dask.array.routines": "_inner_apply_along_axis",
    "dask.array.wrap": "_broadcast_trick_inner",
    "flox.aggregations": "_mean_finalize var_chunk",
    "flox.core": """_aggregate _expand_dims _extract_result _lazy_factorize_wrapper _ravel_factorized _reduce_blockwise
        _simple_combine chunk_reduce reindex_intermediates""",
    "flox.dask": "_aggregate _expand_dims _extract_result _simple_combine reindex_intermediates",
    "flox.factorize": "_lazy_factorize_wrapper _ravel_factorized",
    "numbagg.funcs": "nanmedian",
    "numpy": """all any argmax argmin around broadcast_to clip cumprod cumsum empty_like expand_dims full_like imag max
        median min nancumprod nancumsum nanmax nanmedian nanmin nanprod nanquantile nansum ones_like prod quantile real
        reshape round squeeze sum transpose where zeros_like""",
    "numpy.lib.stride_tricks": "sliding_window_view",
    "starling._shuffle.arrays.rechunk": "read_boxes write_block",
    "starling._shuffle.arrays.shuffle": "read_positions write_positions",
    "xarray.coding.variables": "_apply_mask _scale_offset_decoding",
    "xarray.core.nputils": "_nanpolyfit_1d",
}
"""None of these changes an argument, unless it gets `out` or `overwrite_input`. `load_store_chunk` changes its
target."""

_NAMES: Final = {
    (module, name): f"{module.partition('.')[0].lstrip('_')}.{name.rpartition('.')[2].lstrip('_')}"
    for module, names in _NAMES_BY_MODULE.items()
    for name in names.split()
} | {("dask.array._shuffle", "_getitem"): "dask.take"}
UFUNC: Final = "numpy.ufunc"
_found: Final[dict[int, tuple[str, Any]]] = {}


def name_of(function: Any) -> str | None:
    """The package and the name of a known function, such as `dask.mean_chunk`, without leading underscores. All of
    NumPy's elementwise functions are called `UFUNC`."""
    if (entry := _found.get(id(function))) is None and (name := _look_up(function)) is not None:
        entry = _found[id(function)] = name, function
    return entry and entry[0]


def _look_up(function: Any) -> str | None:
    if type(function) is getattr(numpy := sys.modules.get("numpy"), "ufunc", None):
        is_elementwise = function.signature is None and function.nout == 1
        return UFUNC if is_elementwise and getattr(numpy, function.__name__, None) is function else None
    module, path = (
        getattr(function, "__module__", None),
        getattr(function, "__qualname__", getattr(function, "__name__", None)),
    )
    if type(module) is not str or type(path) is not str or (name := _NAMES.get((module, path))) is None:
        return None
    found = functools.reduce(lambda owner, part: getattr(owner, part, None), path.split("."), sys.modules.get(module))
    # Dask curries some of its functions.
    return name if function is found or function is getattr(found, "func", None) else None


def is_toolz(value: Any, name: str) -> bool:
    """True for an instance of `Compose` or `curry`, of toolz or cytoolz."""
    return type(value).__name__ == name and type(value).__module__ in ("toolz.functoolz", "cytoolz.functoolz")


def find(name: str) -> Any:
    """The known function with this name, whose module has been imported."""
    places = (place for place, known in _NAMES.items() if known == name)
    return next(filter(None, (getattr(sys.modules.get(module), member, None) for module, member in places)))


@functools.cache
def why_unknown(package: str) -> str | None:
    """A reason if the installed release is not among the known ones."""
    if package not in VERSIONS or VERSIONS[package][0] <= version_of(package) < VERSIONS[package][1]:
        return None
    first, end = map(format_version, VERSIONS[package])
    return f"{name_release(package)} is not among the known releases, from {first} and before {end}"


def with_helpers(function: Any, **helpers: Any) -> Callable[..., Any]:
    """A copy of a function that calls these helpers instead of those of its module, which stays as it is. Their names
    lack leading underscores."""
    scope = function.__globals__ | {prefix + name: helper for name, helper in helpers.items() for prefix in ("", "_")}
    copy = types.FunctionType(function.__code__, scope, function.__name__, function.__defaults__, function.__closure__)
    copy.__kwdefaults__ = function.__kwdefaults__
    return copy


def helper_of(function: Any, name: str) -> Any:
    """The original of one of those helpers."""
    return function.__globals__.get(name) or function.__globals__[f"_{name}"]


def clip_ufunc() -> Any:
    return sys.modules["numpy._core.umath"].clip


def strided_loop(ufunc: Any, dtypes: tuple[Any, ...]) -> object:
    """A capsule with the inner loop that NumPy would call for these types of inputs and output."""
    _, capsule = ufunc._resolve_dtypes_and_context(dtypes)
    ufunc._get_strided_loop(capsule)
    return capsule


def zarr_array_of(wrapper: Any) -> Any:
    return wrapper._array


def netcdf_location_of(store: Any) -> tuple[Any, str | None]:
    """The file manager and the group of one of xarray's stores, whose file need not be open."""
    return store._manager, store._group


def compressor_of(codec: Any) -> Any:
    """The codec of numcodecs behind one of Zarr's format 3, if it has one."""
    return getattr(codec, "_zstd_codec", None) or getattr(codec, "_blosc_codec", None)
