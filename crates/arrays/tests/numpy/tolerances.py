"""Tolerances for comparing a result with NumPy's. The arguments of the outermost method count as exact."""

import numpy as np

from expressions import COMPLEX_ROUNDED, METHODS, ROUNDED, evaluate, fold_of, reduce, split_method

# Methods that may return either signed zero.
SIGNED_ZERO_METHODS = {"clip", "sort", "topk", "cummax", "cummin", "unique"}

# Sums of products. Their errors are limited by the same sums of the absolute values.
SUM_METHODS = {
    "cumulative_sum",
    "nancumsum",
    "matmul",
    "dot",
    "tensordot",
    "einsum",
    "outer",
    "vecdot",
    "kron",
    "trace",
}


def tolerance_for(expression, inputs, result):
    """`None` for the same bits, `{"ulps": n}` for units in the last place, or `{"within": differences}`."""
    if isinstance(expression, int) or result.dtype.kind not in "fc":
        return None
    method, arguments = expression
    name, parameters = split_method(method)
    arrays = [evaluate(argument, inputs) for argument in arguments]
    if name == "map":
        return None if isinstance(parameters["op"], dict) else elementwise_tolerance(parameters["op"], result, arrays)
    if name in SIGNED_ZERO_METHODS:
        return {"ulps": 0}
    with np.errstate(all="ignore"):
        bound = error_bound(name, parameters, result, arrays)
    if bound is None:
        return None
    # Infinities and NaN must match exactly.
    bound = np.where(np.isfinite(result) & np.isfinite(bound), bound, 0.0)
    return {"within": bound.astype(np.float64)}


def elementwise_tolerance(op, result, arrays):
    is_complex = "c" in (result.dtype.kind, arrays[-1].dtype.kind)
    if op in ROUNDED:
        return {"ulps": 32 if is_complex else 2}
    if is_complex and op in COMPLEX_ROUNDED:
        return {"ulps": 4}
    return {"ulps": 0} if op in ("Min", "Max") else None


def magnitude(x):
    """The absolute values, in a type in which their sums do not overflow."""
    return np.abs(x).astype(np.float64)


def largest(x):
    return np.max(magnitude(x)[np.isfinite(magnitude(x))], initial=0.0)


def error_bound(name, parameters, result, arrays):
    """The absolute error that rounding may cause; `None` if the method is exact."""
    epsilon = float(np.finfo(result.dtype).eps)
    count = max(sum(array.size for array in arrays), 1)
    if name == "reduce":
        return epsilon * reduction_error_bound(result, count, *arrays, **parameters)
    if name in SUM_METHODS:
        return epsilon * count * METHODS[name](*map(magnitude, arrays), **parameters)
    if name in ("cumulative_prod", "nancumprod"):
        return epsilon * count * magnitude(result)
    if name in ("quantiles", "median", "group_reduce"):
        return 8 * epsilon * largest(arrays[0])
    if name in ("cov", "corrcoef"):
        return 8 * epsilon * count * (largest(arrays[0]) ** 2 if name == "cov" else 1.0)
    if name == "linalg":
        return epsilon * count * float(np.max(np.linalg.cond(arrays[0]))) * largest(result)
    if name == "fft":
        return 4 * epsilon * count * largest(arrays[0])
    if name == "arange":
        return 4 * epsilon * max(abs(parameters["start"]), abs(parameters["stop"]))
    return None


def reduction_error_bound(result, count, x, fold, skips_nan, axes, keeps_dims):
    """The error bound of a reduction, in multiples of the machine epsilon."""
    name, _ = fold_of(fold)
    if name in ("Min", "Max"):
        return 0.0
    if name == "Prod":
        return count * magnitude(result)
    if name in ("Sum", "Mean"):
        return (count + 1) * reduce(magnitude(x), name, skips_nan, axes, keeps_dims)
    # The distance of an element from the mean is at most twice the largest element.
    squares = 8 * count * (2 * largest(x)) ** 2
    if name == "Var":
        return squares
    return squares / np.maximum(magnitude(result), 1e-6 * largest(x) + 1e-300)
