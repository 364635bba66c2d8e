"""Writes `cases.gz`: expressions, their inputs, and the results that NumPy gives.

Run it in an environment of its own:

    python3 -m venv /tmp/numpy && /tmp/numpy/bin/pip install numpy==2.4.6
    /tmp/numpy/bin/python -B crates/arrays/tests/numpy/record.py

The file is compressed. It has a line of JSON with the cases, and behind it the elements of all arrays.
"""

import gzip
import io
import itertools
import json
import warnings
from pathlib import Path

import numpy as np

from expressions import evaluate, name_of
from messages import Elements
from nearness import nearness

VERSION = "2.4.6"
SEED = 2026

INTEGERS = ["int8", "int16", "int32", "int64", "uint8", "uint16", "uint32", "uint64"]
FLOATS = ["float32", "float64"]
COMPLEX = ["complex64", "complex128"]
REAL = INTEGERS + FLOATS
NUMBERS = REAL + COMPLEX
ALL = ["bool", *NUMBERS]

random = np.random.default_rng(SEED)


def call(method, *arguments, **parameters):
    """An expression. Arrays among the arguments become inputs when the case is written."""
    return [{method: parameters} if parameters else method, list(arguments)]


def elementwise(op, *arguments):
    return call("map", *arguments, op=op)


def plain(dtype, *shape):
    """Small numbers, whose sums and products are exact: integers, quarters and, if the type has a sign, negative
    ones."""
    dtype = np.dtype(dtype)
    if dtype.kind == "b":
        return random.integers(0, 2, shape).astype(bool)
    if dtype.kind == "u":
        return random.integers(0, 10, shape).astype(dtype)
    if dtype.kind == "i":
        return random.integers(-9, 10, shape).astype(dtype)
    numbers = random.integers(-36, 37, shape) / 4
    return (numbers + (1j * random.integers(-36, 37, shape) / 4 if dtype.kind == "c" else 0)).astype(dtype)


SPECIAL = [np.nan, np.inf, -np.inf, 0.0, -0.0, 1.0, -1.0, 0.5, -2.5, 1.5]


def wild(dtype, *shape):
    """Any numbers: all bits for integers; for others all magnitudes, with NaN, infinities and both zeros."""
    dtype = np.dtype(dtype)
    if dtype.kind == "c":
        x = np.empty(shape, dtype)
        x.real, x.imag = wild(x.real.dtype, *shape), wild(x.real.dtype, *shape)
        return x
    if dtype.kind != "f":
        info = None if dtype.kind == "b" else np.iinfo(dtype)
        x = plain(dtype, *shape) if info is None else random.integers(info.min, info.max, shape, dtype, endpoint=True)
        ends = [] if info is None else [info.min, info.max, 0, 1]
    else:
        digits = 30 if dtype == np.float32 else 250
        x = (random.normal(size=shape) * 10.0 ** random.uniform(-digits, digits, shape)).astype(dtype)
        ends = [*SPECIAL, np.finfo(dtype).max, np.finfo(dtype).smallest_subnormal]
    flat = x.reshape(-1)
    for index, value in zip(random.permutation(flat.size)[: flat.size // 2], random.permutation(ends), strict=False):
        flat[index] = value
    return flat.reshape(shape)


def tame(dtype, *shape):
    """Any numbers, but small ones if they are complex: products of others overflow in one way or another."""
    return (plain if np.dtype(dtype).kind == "c" else wild)(dtype, *shape)


def within(low, high, dtype, *shape):
    """Numbers, or parts of complex numbers, between two limits."""
    numbers = random.uniform(low, high, shape)
    return (numbers + (1j * random.uniform(low, high, shape) if np.dtype(dtype).kind == "c" else 0)).astype(dtype)


def thinned(cases):
    """Every second one. In a product with an odd number of types, neighbours get different halves of these."""
    return itertools.islice(cases, 0, None, 2)


def conversions():
    for old, new in thinned(itertools.permutations(ALL, 2)):
        x = wild(old, 3, 5)
        if np.dtype(old).kind in "fc" and np.dtype(new).kind in "iu":
            # An out-of-range cast to an integer is undefined.
            x = within(-100 if new.startswith("int") else 0, 100, old, 3, 5)
        yield elementwise({"Cast": name_of(np.dtype(new))}, x)


# Shapes that broadcast to each other.
PAIRS = [((4, 5), (4, 5)), ((4, 1, 3), (5, 3)), ((7,), ()), ((0, 3), (3,)), ((1, 6), (5, 1)), ((), ())]


def operations():
    pairs = itertools.cycle(PAIRS)

    def both(op, dtypes, left=wild, right=wild):
        for dtype in dtypes:
            one, other = next(pairs)
            yield elementwise(op, left(dtype, *one), right(dtype, *other))

    def each(op, dtypes, numbers=wild):
        for dtype in dtypes:
            yield elementwise(op, numbers(dtype, *next(pairs)[0]))

    bits = ["bool", *INTEGERS]
    for op, left in [("Add", wild), ("Mul", tame), ("Eq", plain), ("Ne", plain)]:
        yield from both(op, ALL, left, plain if left is tame else left)
    yield from both("Sub", NUMBERS)
    yield from both("Div", FLOATS + COMPLEX, tame, tame)
    for op in ["FloorDiv", "Rem"]:
        yield from both(op, REAL, wild, plain)
        yield from both(op, FLOATS)
    for op, dtype in thinned(itertools.product(["Min", "Max", "Lt", "Le", "Gt", "Ge"], ["bool", *REAL])):
        yield from both(op, [dtype])
    for op, dtype in thinned(itertools.product(["And", "Or", "Xor", "Not"], bits)):
        yield from both(op, [dtype]) if op != "Not" else each(op, [dtype])
    for op in ["Shl", "Shr"]:
        yield from both(op, INTEGERS, wild, lambda dtype, *shape: within(0, 70, dtype, *shape))
    yield from both("Pow", INTEGERS, wild, lambda dtype, *shape: within(0, 9, dtype, *shape))
    yield from both("Pow", FLOATS, lambda dtype, *shape: within(0, 20, dtype, *shape), plain)
    yield from both("Pow", FLOATS + COMPLEX, plain, lambda dtype, *shape: plain("int8", *shape).astype(dtype))
    for op in ["Atan2", "Hypot", "CopySign"]:
        yield from both(op, FLOATS)
    yield from both("LogAddExp", FLOATS, plain, plain)

    for op, dtype in thinned(itertools.product(["Neg", "Abs", "Sign", "Square"], [*REAL, "complex64"])):
        yield from each(op, [dtype], tame)
    for op in ["Floor", "Ceil", "Trunc", "Round"]:
        yield from each(op, ["int8", "uint64"])
        yield from each(op, FLOATS)
        yield from each(op, FLOATS, plain)
    for op in ["Conj", "Real", "Imag", "IsNan", "IsFinite", "IsInf"]:
        yield from each(op, ["int16", *FLOATS, *COMPLEX])
    yield from each("SignBit", FLOATS)

    # The range in which each function is sampled, in addition to arbitrary numbers.
    ranges = {
        "Sqrt": (0, 9),
        "Exp": (-700, 700),
        "Expm1": (-1e-3, 1e-3),
        "Log": (0, 9),
        "Log1p": (-1e-3, 1e-3),
        "Log2": (0, 9),
        "Log10": (0, 9),
        "Sin": (-1e3, 1e3),
        "Cos": (-1e3, 1e3),
        "Tan": (-1e3, 1e3),
        "Asin": (-1, 1),
        "Acos": (-1, 1),
        "Atan": (-9, 9),
        "Sinh": (-9, 9),
        "Cosh": (-9, 9),
        "Tanh": (-3, 3),
        "Asinh": (-9, 9),
        "Acosh": (1, 9),
        "Atanh": (-1, 1),
    }
    for op, (low, high) in ranges.items():
        for dtype in FLOATS:
            low, high = (low / 10, high / 10) if high == 700 and dtype == "float32" else (low, high)
            yield elementwise(op, np.concat([within(low, high, dtype, 40), wild(dtype, 20)]))
        for dtype in COMPLEX:
            yield elementwise(op, within(0.3, 1.4, dtype, 2, 8))

    for number, dtype in enumerate(ALL):
        mask, shape = plain("bool", 4, 1), [(4, 5), (5,), ()][number % 3]
        yield elementwise("Select", mask, wild(dtype, *shape), wild(dtype, 4, 5))
    for dtype in REAL:
        yield call("clip", wild(dtype, 3, 4), low=2, high=100)
    for dtype in FLOATS:
        x = np.array([1.0, 1.0, 1e-9, np.nan, np.inf, np.inf, 100.0, 100.0], dtype)
        y = np.array([1.0, 1.001, 0.0, np.nan, np.inf, -np.inf, 100.0005, 100.5], dtype)
        yield call("isclose", x, y)
        yield call("nan_to_num", wild(dtype, 4, 6))
    # Several operations, which are computed as one program.
    for dtype in FLOATS:
        x, y = wild(dtype, 9, 7), wild(dtype, 7)
        product = elementwise("Mul", elementwise("Add", x, y), elementwise("Sub", x, y))
        yield elementwise("Select", elementwise("Lt", x, y), elementwise("Sqrt", product), elementwise("Neg", x))


def far_complex():
    """Complex numbers where simple formulas lose digits or overflow, and on both sides of the branch cuts."""
    far = [3e-6 + 2e-6j, -4e5 + 7e5j, 400 - 1j, 1 + 400j, 1 + 1e-9j, 1e-9 - 1j]
    cuts = [(2.0, 0.0), (2.0, -0.0), (-2.0, 0.0), (-2.0, -0.0), (0.0, 2.0), (-0.0, -2.0)]
    for op in ["Sqrt", "Log", "Asin", "Acos", "Atan", "Asinh", "Acosh", "Atanh", "Tan", "Tanh"]:
        yield elementwise(op, np.array(far + [complex(*parts) for parts in cuts]))


def part(start=None, end=None, step=1):
    """A part of a slice; without an end, it goes to the end of the axis."""
    return {"range": [start or 0, end, step]}


ROWS, NEW = part(), "new"


def views():
    dtypes = itertools.cycle(ALL)

    def x(*shape):
        return wild(next(dtypes), *shape)

    slices = [
        [part(1, 4)],
        [ROWS, part(0, None, 2)],
        [part(0, None, -1)],
        [part(1, 6, -2), part(2)],
        [{"index": 2}],
        [{"index": -1}, part(-4, -1)],
        [ROWS, {"index": 0}],
        [NEW, ROWS, NEW, part(1, 3)],
        [part(3, 3)],
        [part(6, None, 3), part(0, None, -3)],
        [{"index": 1}, {"index": -2}],
        [part(0, None, 9), part(4, None, -9)],
    ]
    for parts in slices:
        yield call("slice", x(7, 6), parts=parts)
    yield call("slice", x(), parts=[NEW, NEW])
    yield call("slice", x(0, 3), parts=[part(0, None, -1), part(1)])
    yield call("slice", x(3, 4, 5), parts=[{"index": 1}, NEW, part(0, None, -1), part(1, None, 2)])
    twice = call("slice", call("t", x(7, 6)), parts=[part(1, None, 2), part(0, None, -2)])
    yield call("slice", twice, parts=[part(1), part(1, 3, -1)])

    for axis, index in [(0, 3), (1, -1), (-1, 0)]:
        yield call("at", x(4, 5), axis=axis, index=index)
    for indices in [[4, 0, 0, -1], [], [1, 3], [2, 1, 0], [3], [5, 5, 5], [-6, 5, 2, 2, 0, 1]]:
        yield call("take", x(6, 3), indices=indices, axis=0)
        yield call("take_array", x(2, 6), np.array(indices, np.int64), axis=-1)
    for axes in [None, [0], [0, 2], [-2]]:
        yield call("flip", x(3, 4, 2), axes=axes)
    for order in [[2, 0, 1], [0, 1, 2], [-1, 1, 0]]:
        yield call("permute_dims", x(3, 4, 2), order=order)
    for shape in [(), (5,), (4, 7), (2, 3, 4), (0, 2)]:
        yield call("t", x(*shape))
    yield call("matrix_transpose", x(2, 3, 4))
    yield call("swapaxes", x(2, 3, 4), one=0, other=-1)
    yield call("moveaxis", x(2, 3, 4), one=0, other=-1)
    yield call("moveaxis", x(2, 3, 4, 2), one=3, other=1)
    yield call("squeeze", x(1, 5, 1), axes=None)
    yield call("squeeze", x(1, 5, 1), axes=[-1])
    for axis in [0, 1, -1]:
        yield call("expand_dims", x(4, 3), axis=axis)
    for shape, larger in [((4, 1), (4, 5)), ((3,), (2, 4, 3)), ((), (3, 2)), ((1, 1), (0, 3)), ((2, 3), (2, 3))]:
        yield call("broadcast_to", x(*shape), shape=larger)
    for offset in [0, 2, -3, 9]:
        yield call("diagonal", x(7, 5), offset=offset)
    yield call("diagonal", x(3, 4, 4), offset=1)


def assignments():
    dtypes = itertools.cycle(ALL)
    slices = [
        ([part(1, 4)], (3, 6)),
        ([ROWS, part(0, None, 2)], (3,)),
        ([part(1, 6, -2), part(2)], (3, 4)),
        ([{"index": -1}, part(1, 3)], ()),
        ([ROWS, {"index": 0}], (7,)),
        ([part(3, 3)], (6,)),
        ([], (7, 6)),
        ([{"index": 2}, {"index": 3}], ()),
        ([NEW, part(0, None, 3), part(0, None, -1)], (3, 6)),
    ]
    for parts, shape in slices:
        dtype = next(dtypes)
        yield call("with_slice", wild(dtype, 7, 6), wild(dtype, *shape), parts=parts)
    for dtype in ALL:
        shape = [(5, 4), (4,), ()][ALL.index(dtype) % 3]
        yield call("with_where", wild(dtype, 5, 4), plain("bool", 5, 1), wild(dtype, *shape))
        yield call("compress", wild(dtype, 5, 4), plain("bool", 5, 4))
    yield call("compress", wild("int16", 3, 4), np.zeros((3, 4), bool))
    yield call("compress", wild("float64", 0, 4), np.zeros((0, 4), bool))
    yield call("compress_along", wild("int32", 6, 4), np.array([1, 0, 0, 1, 1, 0], bool), axis=0)
    yield call("compress_along", wild("complex64", 3, 5), np.array([0, 0, 1, 0, 1], bool), axis=-1)
    for dtype in ["bool", "int8", "float32", "complex128"]:
        yield call("argwhere", plain(dtype, 3, 4))
    yield call("argwhere", np.array([0.0, -0.0, np.nan, np.inf, 2.0]))


def arrangements():
    dtypes = itertools.cycle(ALL)

    def x(*shape):
        return wild(next(dtypes), *shape)

    for shape, other in [
        ((12,), (3, 4)),
        ((6, 4), (2, 3, 4)),
        ((6, 4), (-1,)),
        ((4, 6), (8, 3)),
        ((2, 3, 4), (6, 4)),
        ((1,), ()),
        ((0, 3), (3, 0, 2)),
        ((), (1, 1)),
        ((5, 4), (4, -1)),
        ((3, 1, 4), (3, 4)),
    ]:
        yield call("reshape", x(*shape), shape=other)
    yield call("ravel", call("t", x(5, 7)))
    yield call("reshape", call("slice", x(7, 6), parts=[part(0, None, -1), part(0, None, 2)]), shape=[3, 7])
    for blocks in [[1, 5], [4, 0], [2, 2]]:
        yield call("rechunk", x(6, 5), blocks=blocks)
    for shift, axis in [(2, 0), (-1, 1), (100, 0), (0, -1)]:
        yield call("roll", x(7, 4), shift=shift, axis=axis)
    for mode in [{"constant": 3}, "edge", "reflect", "symmetric", "wrap"]:
        yield call("pad", x(5, 3), widths=[[2, 1], [0, 4]], mode=mode)
        yield call("pad", x(4), widths=[[9, 7]], mode=mode)
    yield call("pad", x(0, 2), widths=[[1, 1], [0, 0]], mode={"constant": 1})
    yield call("repeat", x(4, 3), count=3, axis=0)
    yield call("repeat", x(4, 3), count=0, axis=-1)
    for counts in [[2], [2, 3], [2, 1, 2], [0]]:
        yield call("tile", x(3, 4), counts=counts)
    yield call("sliding_windows", x(6, 3), len=3, axis=0)
    yield call("sliding_windows", x(2, 5), len=5, axis=-1)
    for dtype in ALL:
        yield call("diff", wild(dtype, 3, 6), axis=ALL.index(dtype) % 2)
    for diagonal in [0, -1, 2]:
        yield call("tril", x(4, 5), diagonal=diagonal)
        yield call("triu", x(2, 3, 3), diagonal=diagonal)
    yield call("diag", x(5))
    for which in range(3):
        yield call("split", x(7, 2), parts=3, axis=0, part=which)
        yield call("split_at", x(2, 7), places=[2, 2], axis=1, part=which)
    yield call("unstack", x(2, 3, 4), axis=1, part=2)

    for dtype in ALL:
        yield call("concat", wild(dtype, 2, 3), wild(dtype, 0, 3), wild(dtype, 4, 3), axis=0)
    for axis in [0, 1, -1]:
        yield call("stack", wild("int16", 3, 2), wild("int16", 3, 2), axis=axis)
    yield call("concat", wild("float32", 2, 3), call("t", wild("float32", 4, 2)), axis=1)
    for shapes in [((3,), (2,)), ((3, 2), (3, 1)), ((), ())]:
        yield call("hstack", *(wild("uint32", *shape) for shape in shapes))
    for shapes in [((3,), (3,)), ((1, 2), (3, 2)), ((), ())]:
        yield call("vstack", *(wild("complex64", *shape) for shape in shapes))
    for which, is_xy in itertools.product(range(2), [True, False]):
        yield call("meshgrid", wild("float64", 3), wild("float64", 4), is_xy=is_xy, part=which)


def creations():
    for dtype in map(name_of, map(np.dtype, ALL)):
        yield call("full", shape=[3, 4], value=1, dtype=dtype)
        yield call("eye", rows=4, columns=5, diagonal=-1, dtype=dtype)
    yield call("full", shape=[], value=2.5, dtype="Float64")
    yield call("full", shape=[0, 2], value=2.5, dtype="Float32")
    yield call("full_like", wild("int32", 3, 2), value=7)
    for start, stop, step, dtype in [
        (0, 10, 1, "Int64"),
        (10, 0, -3, "Int16"),
        (-100, 100, 50, "Int8"),
        (5, 5, 1, "UInt8"),
        (0, 5, 0.5, "Float64"),
        (1, -1, -0.1, "Float64"),
        (0, 3, 0.25, "Float32"),
        (3, 0, 1, "Float32"),
        (0, 200, 7, "UInt64"),
    ]:
        yield call("arange", start=start, stop=stop, step=step, dtype=dtype)
    for start, stop, len, dtype in [
        (0, 1, 7, "Float64"),
        (-3, 5, 50, "Float32"),
        (2, 2, 3, "Float64"),
        (1, 5, 1, "Float64"),
        (1, 5, 0, "Float32"),
    ]:
        yield call("linspace", start=start, stop=stop, len=len, dtype=dtype)


FOLDS = [
    "Sum",
    "Prod",
    "Min",
    "Max",
    "Any",
    "All",
    "CountNonzero",
    "ArgMin",
    "ArgMax",
    "Mean",
    {"Var": {"correction": 0}},
    {"Std": {"correction": 1}},
]
ORDERS = ["Min", "Max", "ArgMin", "ArgMax"]


def folded(x, fold, axes=None, skips_nan=False, keeps_dims=False):
    return call("reduce", x, fold=fold, skips_nan=skips_nan, axes=axes, keeps_dims=keeps_dims)


def reductions():
    ways = [((4, 5), None), ((4, 5), [0]), ((3, 4, 5), [1]), ((3, 4, 5), [-1]), ((40, 1), [0]), ((), None)]
    ways = itertools.cycle(ways)
    for fold, dtype in thinned(itertools.product(FOLDS, ALL)):
        if fold in ORDERS and np.dtype(dtype).kind == "c":
            continue
        shape, axes = next(ways)
        # A product of few factors fits into every type.
        x = plain(dtype, *(shape if fold != "Prod" else shape[-1:]))
        yield folded(x, fold, axes if fold != "Prod" else None, keeps_dims=len(shape) > 2)
    for fold in FOLDS:
        for dtype in FLOATS:
            x = within(-5, 20, dtype, 11, 30)
            if dtype == "float64":
                yield folded(x, fold, [0])
                yield folded(call("slice", x, parts=[part(0, None, -2), part(3)]), fold, [1])
                yield folded(call("t", x), fold)
            # NaN and infinities in some of the rows only.
            x[3, 4], x[3, 9], x[7, 2], x[8, 2] = np.nan, np.inf, -np.inf, np.nan
            yield folded(x, fold, [1])
            if fold not in ("Any", "All", "CountNonzero"):
                yield folded(x, fold, [1], skips_nan=True)
        if fold not in ORDERS:
            yield folded(wild("int32", 3, 0), fold, [1])
            yield folded(call("slice", within(-1, 1, "complex128", 6, 5), parts=[part(0, None, -1)]), fold, [0])
    for fold in ["Sum", "Prod", "Mean", {"Var": {"correction": 0}}]:
        x = plain("complex64", 4, 6)
        x[1, 2] = complex(np.nan, 1)
        yield folded(x, fold, [1], skips_nan=True)
    for axes in [[0, 2], [0, 1, 2], [-1, 0], []]:
        yield folded(plain("float64", 3, 4, 5), "Sum", axes)
        yield folded(plain("int16", 3, 4, 5), "Max", axes, keeps_dims=True)
    # A program that ends in a reduction, and one that continues after it.
    x = within(-9, 9, "float64", 20, 7)
    yield folded(elementwise("Mul", elementwise("Add", x, x), x), "Sum", [0])
    yield elementwise("Sub", plain("float64", 8, 4), folded(plain("float64", 8, 4), "Max", [0], keeps_dims=True))

    for name in ["cumulative_sum", "cumulative_prod"]:
        for dtype in ALL:
            yield call(name, plain(dtype, 3, 8), axis=ALL.index(dtype) % 2)
    for name in ["cummax", "cummin"]:
        for dtype in REAL:
            yield call(name, wild(dtype, 9, 3), axis=0)
    for name in ["nancumsum", "nancumprod"]:
        yield call(name, np.array([1.0, 2.0, np.nan, 3.0, np.nan, 0.5]), axis=0)
    yield call("cumulative_sum", wild("float32", 0, 3), axis=0)


def orders():
    for dtype in ALL:
        is_complex = np.dtype(dtype).kind == "c"
        x = plain(dtype, 6, 7) if is_complex else wild(dtype, 6, 7)
        number = ALL.index(dtype)
        yield call("sort", x, axis=number % 2, is_descending=number % 3 == 0)
        yield call("argsort", plain(dtype, 9, 2), axis=0, is_descending=number % 3 != 0)
        yield call("topk", x, k=3, axis=0)
        yield call("unique", plain(dtype, 4, 10), part=0)
        yield call("unique", plain(dtype, 4, 10), part=1 + number % 2)
        borders = np.sort(plain(dtype, 8))
        yield call("search_sorted", borders, plain(dtype, 3, 4), is_right=is_complex)
        yield call("isin", plain(dtype, 4, 5), plain(dtype, 3))
    holes = np.array([3.0, np.nan, -np.inf, 3.0, np.nan, 0.0, np.inf])
    for which in range(2):
        yield call("unique", holes, part=which)
    yield call("search_sorted", np.sort(holes), np.array([np.nan, 0.0, np.inf, 5.0]), is_right=False)
    yield call("isin", holes, np.array([np.nan, 3.0]))
    yield call("argsort", holes, axis=0, is_descending=False)
    yield call("sort", wild("int64", 0, 4), axis=0, is_descending=False)


def statistics():
    for dtype in REAL:
        x = plain(dtype, 5, 8)
        yield call("quantiles", x, at=[0, 0.1, 0.5, 0.75, 1], axes=[REAL.index(dtype) % 2], skips_nan=False)
        yield call("median", x, axes=None, skips_nan=False)
        yield call("digitize", x, edges=[-3, 0, 0.5, 4])
        yield call("histogram", x, bins=[-5, -1, 0, 2.5, 9], part=0)
    x = within(-3, 3, "float64", 4, 5, 6)
    x[1, 2, 3] = x[2, 2, 2] = np.nan
    yield call("median", np.array([[1.0, np.inf], [-np.inf, 5.0], [np.inf, np.inf]]), axes=[1], skips_nan=False)
    for skips_nan in [False, True]:
        yield call("median", x, axes=[0, 2], skips_nan=skips_nan)
        yield call("quantiles", x, at=[0.3], axes=[-1], skips_nan=skips_nan)
    for which in range(2):
        yield call("histogram", within(-3, 8, "float64", 50), bins=7, part=which)
        yield call("histogram", plain("int16", 6, 6), plain("float64", 6, 6), bins=4, part=which)
    for dtype in INTEGERS:
        yield call("bincount", np.abs(plain(dtype, 5, 6)), bins=12)
    yield call("bincount", np.abs(plain("int32", 30)), plain("float64", 30), bins=10)
    labels = [2, 0, 1, 0, 2, 2, 1, 0]
    for fold in ["Sum", "Mean", "Max", {"Var": {"correction": 0}}]:
        yield call("group_reduce", plain("float64", 8, 3), labels=labels, groups=3, axis=0, fold=fold)
        yield call("group_reduce", plain("int32", 3, 8), labels=labels, groups=3, axis=1, fold=fold)
    yield call("cov", within(-2, 2, "float64", 4, 9), correction=1)
    yield call("cov", plain("int16", 3, 7), correction=0)
    yield call("corrcoef", within(-2, 2, "float64", 3, 12))


def products():
    for dtype in ALL:
        yield call("matmul", plain(dtype, 4, 5), plain(dtype, 5, 3))
    for one, other in [
        ((5,), (5,)),
        ((3, 5), (5,)),
        ((5,), (5, 2)),
        ((2, 3, 4), (4, 2)),
        ((2, 1, 3, 4), (5, 4, 3)),
        ((3, 0), (0, 2)),
    ]:
        yield call("matmul", within(-1, 1, "float64", *one), within(-1, 1, "float64", *other))
    yield call("matmul", call("t", within(-1, 1, "float32", 30, 20)), within(-1, 1, "float32", 30, 25))
    yield call("dot", plain("int32", 2, 3, 4), plain("int32", 5, 4, 2))
    yield call("tensordot", plain("float64", 3, 4, 5), plain("float64", 5, 3, 2), axes=[0, 2], others=[1, 0])
    for subscripts, *shapes in [
        ("ij,jk->ik", (3, 4), (4, 2)),
        ("ii->i", (4, 4)),
        ("ij->", (3, 4)),
        ("ai,bi,ci->abc", (2, 5), (3, 5), (2, 5)),
        ("...i,i", (2, 3, 4), (4,)),
        ("ij,ij->j", (3, 4), (3, 4)),
    ]:
        yield call("einsum", *(plain("int64", *shape) for shape in shapes), subscripts=subscripts)
    yield call("outer", plain("float32", 2, 3), plain("float32", 4))
    yield call("vecdot", plain("complex128", 3, 4), plain("complex128", 4), axis=-1)
    yield call("kron", plain("int8", 2, 3), plain("int8", 2))
    for dtype in ["int16", "uint8", "float32", "complex64"]:
        yield call("trace", plain(dtype, 5, 4), offset=1)


def blocks():
    for shape in [(9,), (5, 4), (0, 3)]:
        yield call("map_blocks", plain("float64", *shape))
    for shape in [(9,), (6, 4)]:
        yield call("map_overlap", plain("float64", *shape))


def files():
    def saved(x, version=None):
        """The bytes of an `.npy` file."""
        file = io.BytesIO()
        np.lib.format.write_array(file, x, version)
        return np.frombuffer(file.getvalue(), np.uint8)

    for dtype in ALL:
        yield call("from_npy", saved(wild(dtype, 4, 3)))
    x = wild("float64", 3, 4, 2)
    for version in [(1, 0), (2, 0), (3, 0)]:
        yield call("from_npy", saved(np.asfortranarray(x), version))
    # Byte-swapped results are compared in native byte order.
    yield call("from_npy", saved(x.astype(">f8")))
    yield call("from_npy", saved(np.asfortranarray(wild("int16", 5, 4)).astype(">i2")))
    for shape in [(), (0, 3), (1,)]:
        yield call("from_npy", saved(wild("int32", *shape)))


# The largest difference between the share of our random numbers below a limit, and NumPy's.
SHARE_ERROR = 0.025


def distributions():
    """The share of random numbers that are not above some limits."""
    for distribution, *parameters in [
        ("uniform", -1.0, 3.0),
        ("normal", 3.0, 2.0),
        ("exponential", 2.5),
        ("gamma", 0.5, 2.0),
        ("gamma", 7.0, 1.0),
        ("integers", -5, 12),
        ("poisson", 0.7),
        ("poisson", 80.0),
        ("binomial", 10, 0.3),
        ("binomial", 500, 0.6),
        ("geometric", 0.2),
    ]:
        numbers = call("random", distribution=distribution, parameters=parameters, seed=7, len=20_000)
        limits = np.quantile(evaluate(numbers, []), [0.03, 0.25, 0.5, 0.75, 0.97])
        is_whole = distribution in ("integers", "poisson", "binomial", "geometric")
        yield folded(elementwise("Le", numbers, limits.astype(np.int64 if is_whole else np.float64)), "Mean", [0])
    yield call("sort", call("permutation", len=50, seed=3), axis=0, is_descending=False)


def matrices():
    def regular(dtype, *shape):
        """Well-conditioned square matrices that need pivoting."""
        side = shape[-1]
        return within(-1, 1, dtype, *shape) + (2 * side * np.eye(side)[::-1]).astype(dtype)

    for dtype in FLOATS + COMPLEX:
        for shape in [(6, 6), (1, 1), (2, 3, 3)]:
            x = regular(dtype, *shape)
            yield call("linalg", x, within(-1, 1, dtype, *shape[:-1], 2), function="solve")
            yield call("linalg", x, function="inv")
            yield call("linalg", x, function="det")
            positive = x @ np.conj(np.matrix_transpose(x))
            yield call("linalg", positive, function="cholesky")
            yield call("linalg", positive, function="eigvalsh")
        yield call("linalg", regular(dtype, 5, 5), within(-1, 1, dtype, 5), function="solve")
        for shape in [(9, 4), (3, 7), (2, 5, 3)]:
            yield call("linalg", within(-1, 1, dtype, *shape), function="svdvals")
            yield call("linalg", within(-1, 1, dtype, *shape), function="pinv")


def transforms():
    for (shape, axis), (real, complex_) in itertools.product(
        [((16,), 0), ((7, 3), 0), ((2, 13), -1), ((3, 6, 2), 1)], zip(FLOATS, COMPLEX, strict=False)
    ):
        functions = [("fft", real), ("fft", complex_), ("ifft", complex_), ("rfft", real), ("irfft", complex_)]
        for function, dtype in functions:
            yield call("fft", within(-1, 1, dtype, *shape), function=function, axis=axis)


def with_inputs(expression, inputs):
    """The expression with numbers in place of its arrays, which are added to the inputs."""
    if not isinstance(expression, list):
        inputs.append(np.asarray(expression))
        return len(inputs) - 1
    method, arguments = expression
    return [method, [with_inputs(argument, inputs) for argument in arguments]]


def main():
    assert np.__version__ == VERSION, f"install numpy=={VERSION}"
    warnings.simplefilter("ignore")
    elements, cases = Elements(), []
    topics = [
        conversions,
        operations,
        far_complex,
        views,
        assignments,
        arrangements,
        creations,
        reductions,
        orders,
        statistics,
        products,
        blocks,
        files,
        distributions,
        matrices,
        transforms,
    ]
    for topic in topics:
        for expression in topic():
            inputs = []
            expression = with_inputs(expression, inputs)
            result = evaluate(expression, inputs)
            result = result.astype(result.dtype.newbyteorder("="))
            near = {"within": np.full(result.shape, SHARE_ERROR)} if topic is distributions else None
            near = near or nearness(expression, inputs, result)
            if near and "within" in near:
                near = {"within": elements.add(near["within"])}
            case = {"expression": expression, "inputs": [elements.add(x) for x in inputs]}
            cases.append(case | {"result": elements.add(result), "near": near})
        print(f"{topic.__name__}: {len(cases)} cases so far")
    path = Path(__file__).with_name("cases.gz")
    with open(path, "wb") as file, gzip.GzipFile("", "wb", 9, file, mtime=0) as packed:
        packed.write(json.dumps(cases, separators=(",", ":")).encode() + b"\n" + elements.bytes())
    print(f"{path}: {path.stat().st_size} bytes")


if __name__ == "__main__":
    main()
