"""NumPy's side of the expressions in `expressions.rs`.

An expression is the index of an input, or a pair of a method and the expressions that it is applied to. A method is a
name, or an object with the name and its parameters. Functions here have the names of the methods.

Functions whose results are rounded are computed in a wider type where there is one. Their results are thus correctly
rounded, whichever SIMD instructions this machine's NumPy uses.
"""

import io

import numpy as np

WIDER = {"float32": np.float64, "float64": np.longdouble, "complex64": np.complex128, "complex128": np.clongdouble}

# Elementwise operations whose results are exact or correctly rounded.
EXACT = {
    "Add": np.add,
    "Sub": np.subtract,
    "Mul": np.multiply,
    "Div": np.divide,
    "FloorDiv": np.floor_divide,
    "Rem": np.remainder,
    "Min": np.minimum,
    "Max": np.maximum,
    "CopySign": np.copysign,
    "And": np.bitwise_and,
    "Or": np.bitwise_or,
    "Xor": np.bitwise_xor,
    "Shl": np.left_shift,
    "Shr": np.right_shift,
    "Eq": np.equal,
    "Ne": np.not_equal,
    "Lt": np.less,
    "Le": np.less_equal,
    "Gt": np.greater,
    "Ge": np.greater_equal,
    "Neg": np.negative,
    "Abs": np.absolute,
    "Sign": np.sign,
    "Square": np.square,
    "Floor": np.floor,
    "Ceil": np.ceil,
    "Trunc": np.trunc,
    "Round": np.round,
    "Not": np.invert,
    "Conj": np.conjugate,
    "Real": np.real,
    "Imag": np.imag,
    "IsNan": np.isnan,
    "IsFinite": np.isfinite,
    "IsInf": np.isinf,
    "SignBit": np.signbit,
    "Select": np.where,
    "Sqrt": np.sqrt,
}

# Operations whose results are rounded.
ROUNDED = {
    "Atan2": np.arctan2,
    "Hypot": np.hypot,
    "LogAddExp": np.logaddexp,
    "Pow": np.power,
    "Exp": np.exp,
    "Expm1": np.expm1,
    "Log": np.log,
    "Log1p": np.log1p,
    "Log2": np.log2,
    "Log10": np.log10,
    "Sin": np.sin,
    "Cos": np.cos,
    "Tan": np.tan,
    "Asin": np.arcsin,
    "Acos": np.arccos,
    "Atan": np.arctan,
    "Sinh": np.sinh,
    "Cosh": np.cosh,
    "Tanh": np.tanh,
    "Asinh": np.arcsinh,
    "Acosh": np.arccosh,
    "Atanh": np.arctanh,
}


# Operations whose results are rounded more than once for complex numbers.
COMPLEX_ROUNDED = {"Mul", "Div", "Square", "Sign", "Abs", "Sqrt"}


def dtype_of(name):
    """NumPy's type for a name such as `Float64`."""
    return np.dtype(name.lower())


def name_of(dtype):
    return dtype.name.capitalize().replace("Uint", "UInt")


def evaluate(expression, inputs):
    """The result of an expression."""
    if isinstance(expression, int):
        return inputs[expression]
    method, arguments = expression
    name, parameters = split_method(method)
    arrays = [evaluate(argument, inputs) for argument in arguments]
    with np.errstate(all="ignore"):
        return np.asarray(METHODS[name](*arrays, **parameters))


def split_method(method):
    return (method, {}) if isinstance(method, str) else next(iter(method.items()))


def method(function):
    METHODS[function.__name__.rstrip("_")] = function
    return function


METHODS = {}


@method
def map_(*arrays, op):
    if isinstance(op, dict):
        return arrays[0].astype(dtype_of(op["Cast"]))
    function, dtype = EXACT.get(op) or ROUNDED[op], arrays[-1].dtype
    is_rounded = op in ROUNDED or (dtype.kind == "c" and op in COMPLEX_ROUNDED)
    if dtype.name not in WIDER or not is_rounded:
        return function(*arrays)
    result = function(*(array.astype(WIDER[dtype.name]) for array in arrays))
    return result.astype(arrays[-1].real.dtype if result.dtype.kind == "f" else dtype)


@method
def clip(x, low, high):
    return np.clip(x, x.dtype.type(low), x.dtype.type(high))


@method
def isclose(x, y):
    return np.isclose(x, y)


@method
def nan_to_num(x):
    return np.nan_to_num(x)


@method
def slice_(x, parts):
    return x[numpy_index(x, parts)]


def numpy_index(x, parts):
    """The index that means the same as ndarray's `s![]`: a negative step reverses the range before it."""
    index, axis = [], 0
    for part in parts:
        if part == "new":
            index.append(np.newaxis)
            continue
        if "index" in part:
            index.append(part["index"])
        else:
            start, end, step = part["range"]
            selected = range(x.shape[axis])[start:end][::step]
            stop = selected.stop if selected.stop >= 0 else None
            index.append(slice(selected.start, stop, selected.step) if len(selected) else slice(0, 0))
        axis += 1
    return tuple(index)


@method
def at(x, axis, index):
    return np.take(x, index, axis)


@method
def take(x, indices, axis):
    return np.take(x, np.array(indices, dtype=np.int64), axis)


@method
def take_array(x, indices, axis):
    return np.take(x, indices, axis)


def axes_of(axes):
    return None if axes is None else tuple(axes)


@method
def flip(x, axes):
    return np.flip(x, axes_of(axes))


@method
def permute_dims(x, order):
    return np.transpose(x, order)


@method
def t(x):
    return x.T


@method
def matrix_transpose(x):
    return np.matrix_transpose(x)


@method
def swapaxes(x, one, other):
    return np.swapaxes(x, one, other)


@method
def moveaxis(x, one, other):
    return np.moveaxis(x, one, other)


@method
def squeeze(x, axes):
    return np.squeeze(x, axes_of(axes))


@method
def expand_dims(x, axis):
    return np.expand_dims(x, axis)


@method
def broadcast_to(x, shape):
    return np.broadcast_to(x, shape)


@method
def diagonal(x, offset):
    return np.linalg.diagonal(x, offset=offset)


@method
def with_slice(x, values, parts):
    result = x.copy()
    result[numpy_index(x, parts)] = values
    return result


@method
def with_where(x, mask, values):
    return np.where(mask, values, x)


@method
def rechunk(x, blocks):
    return x


@method
def reshape(x, shape):
    return np.reshape(x, shape)


@method
def ravel(x):
    return np.ravel(x)


@method
def roll(x, shift, axis):
    return np.roll(x, shift, axis)


@method
def pad(x, widths, mode):
    if isinstance(mode, dict):
        return np.pad(x, widths, constant_values=x.dtype.type(mode["constant"]))
    return np.pad(x, widths, mode)


@method
def repeat(x, count, axis):
    return np.repeat(x, count, axis)


@method
def tile(x, counts):
    return np.tile(x, counts)


@method
def sliding_windows(x, len, axis):
    return np.lib.stride_tricks.sliding_window_view(x, len, axis)


@method
def diff(x, axis):
    return np.diff(x, axis=axis)


@method
def tril(x, diagonal):
    return np.tril(x, diagonal)


@method
def triu(x, diagonal):
    return np.triu(x, diagonal)


@method
def diag(x):
    return np.diag(x)


@method
def split(x, parts, axis, part):
    return np.array_split(x, parts, axis)[part]


@method
def split_at(x, places, axis, part):
    return np.split(x, places, axis)[part]


@method
def unstack(x, axis, part):
    return np.unstack(x, axis=axis)[part]


@method
def concat(*arrays, axis):
    return np.concat(arrays, axis=axis)


@method
def stack(*arrays, axis):
    return np.stack(arrays, axis)


@method
def hstack(*arrays):
    return np.hstack(arrays)


@method
def vstack(*arrays):
    return np.vstack(arrays)


@method
def meshgrid(*arrays, is_xy, part):
    return np.meshgrid(*arrays, indexing="xy" if is_xy else "ij")[part]


@method
def full(shape, value, dtype):
    return np.full(shape, value, dtype_of(dtype))


@method
def full_like(x, value):
    return np.full_like(x, value)


@method
def arange(start, stop, step, dtype):
    return np.arange(start, stop, step, dtype_of(dtype))


@method
def linspace(start, stop, len, dtype):
    return np.linspace(start, stop, len, dtype=dtype_of(dtype))


@method
def eye(rows, columns, diagonal, dtype):
    return np.eye(rows, columns, diagonal, dtype_of(dtype))


def fold_of(fold):
    """The name of a fold, and the correction that variances have."""
    name, parameters = split_method(fold)
    return name, {"correction": parameters["correction"]} if parameters else {}


@method
def reduce(x, fold, skips_nan, axes, keeps_dims):
    axis = axes_of(axes)
    name, fold_options = fold_of(fold)
    function = getattr(np, ("nan" if skips_nan else "") + name.lower().replace("countnonzero", "count_nonzero"))
    if name in ("ArgMin", "ArgMax"):
        axis = None if axis is None or len(axis) == x.ndim else axis[0]
    return function(x, axis=axis, keepdims=keeps_dims, **fold_options)


@method
def cumulative_sum(x, axis):
    return np.cumsum(x, axis)


@method
def cumulative_prod(x, axis):
    return np.cumprod(x, axis)


@method
def nancumsum(x, axis):
    return np.nancumsum(x, axis)


@method
def nancumprod(x, axis):
    return np.nancumprod(x, axis)


@method
def cummax(x, axis):
    return np.maximum.accumulate(x, axis)


@method
def cummin(x, axis):
    return np.minimum.accumulate(x, axis)


@method
def sort(x, axis, is_descending):
    result = np.sort(x, axis)
    return np.flip(result, axis) if is_descending else result


@method
def argsort(x, axis, is_descending):
    if not is_descending:
        return np.argsort(x, axis, stable=True)
    # Equal elements keep their order in descending order, too.
    reversed_order = np.argsort(np.flip(x, axis), axis, stable=True)
    return np.flip(x.shape[axis] - 1 - reversed_order, axis)


@method
def topk(x, k, axis):
    return np.take(sort(x, axis, True), range(min(k, x.shape[axis])), axis)


@method
def search_sorted(x, values, is_right):
    return np.searchsorted(x, values, "right" if is_right else "left")


@method
def isin(x, elements):
    return np.isin(x, elements)


@method
def compress(x, mask):
    return x[mask]


@method
def compress_along(x, mask, axis):
    return np.compress(mask, x, axis)


@method
def argwhere(x):
    return np.argwhere(x)


@method
def unique(x, part):
    values, inverse, counts = np.unique(x, return_inverse=True, return_counts=True)
    return [values, counts, inverse.reshape(x.shape)][part]


@method
def quantiles(x, at, axes, skips_nan):
    result = (np.nanquantile if skips_nan else np.quantile)(x, at, axes_of(axes))
    return result.astype(x.dtype if x.dtype.kind == "f" else np.float64)


@method
def median(x, axes, skips_nan):
    return (np.nanmedian if skips_nan else np.median)(x, axes_of(axes))


@method
def bincount(x, weights=None, *, bins):
    return np.bincount(x.ravel(), None if weights is None else weights.ravel(), bins)


@method
def digitize(x, edges):
    return np.digitize(x, edges)


@method
def histogram(x, weights=None, *, bins, part):
    return np.histogram(x, bins, weights=weights)[part]


@method
def group_reduce(x, labels, groups, axis, fold):
    members = [np.compress(np.array(labels) == group, x, axis) for group in range(groups)]
    return np.stack([reduce(member, fold, False, [axis], False) for member in members], axis)


@method
def cov(x, correction):
    return np.cov(x, ddof=correction)


@method
def corrcoef(x):
    return np.corrcoef(x)


@method
def matmul(x, y):
    return np.matmul(x, y)


@method
def dot(x, y):
    return np.dot(x, y)


@method
def tensordot(x, y, axes, others):
    return np.tensordot(x, y, (axes, others))


@method
def einsum(*arrays, subscripts):
    return np.einsum(subscripts, *arrays)


@method
def outer(x, y):
    return np.outer(x, y)


@method
def vecdot(x, y, axis):
    return np.vecdot(x, y, axis=axis)


@method
def kron(x, y):
    return np.kron(x, y)


@method
def trace(x, offset):
    return np.linalg.trace(x, offset=offset)


@method
def linalg(*arrays, function):
    return getattr(np.linalg, function)(*arrays)


@method
def fft(x, function, axis):
    return getattr(np.fft, function)(x, axis=axis)


@method
def random(distribution, parameters, seed, len):
    """A large sample from the generator of NumPy, since only the distribution is compared."""
    return getattr(np.random.default_rng(seed), distribution)(*parameters, size=(1 << 21, 1))


@method
def permutation(len, seed):
    return np.random.default_rng(seed).permutation(len)


@method
def map_blocks(x):
    return x * 2 + 1


@method
def map_overlap(x):
    """The sum of each element and its neighbours along the first axis; the edges are repeated."""
    padded = np.pad(x, [(1, 1)] + [(0, 0)] * (x.ndim - 1), "edge")
    return padded[:-2] + padded[1:-1] + padded[2:]


@method
def from_npy(x):
    return np.load(io.BytesIO(x.tobytes()))
