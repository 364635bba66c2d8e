"""Writes `cases.gz`: expressions, their inputs, and the results that NumPy gives.

Run it in an environment of its own:

    python3 -m venv /tmp/numpy && /tmp/numpy/bin/pip install numpy==2.4.6
    /tmp/numpy/bin/python -B crates/arrays/tests/numpy/record.py

The file is compressed. It has a line of JSON with the cases, followed by the raw data of all arrays.
"""

import gzip
import io
import itertools
import json
import warnings
from pathlib import Path

import numpy as np

from expressions import evaluate, name_of
from messages import ArrayBuffer
from tolerances import tolerance_for

VERSION = "2.4.6"
SEED = 2026

INTEGERS = ["int8", "int16", "int32", "int64", "uint8", "uint16", "uint32", "uint64"]
FLOATS = ["float32", "float64"]
COMPLEX = ["complex64", "complex128"]
REAL = INTEGERS + FLOATS
NUMBERS = REAL + COMPLEX
ALL = ["bool", *NUMBERS]

rng = np.random.default_rng(SEED)


def call(method, *arguments, **parameters):
    """An expression. Arrays among the arguments become inputs when the case is written."""
    return [{method: parameters} if parameters else method, list(arguments)]


def elementwise(op, *arguments):
    return call("map", *arguments, op=op)


def small_values(dtype, *shape):
    """Small numbers, whose sums and products are exact: integers, quarters and, if the type has a sign, negative
    ones."""
    dtype = np.dtype(dtype)
    if dtype.kind == "b":
        return rng.integers(0, 2, shape).astype(bool)
    if dtype.kind == "u":
        return rng.integers(0, 10, shape).astype(dtype)
    if dtype.kind == "i":
        return rng.integers(-9, 10, shape).astype(dtype)
    numbers = rng.integers(-36, 37, shape) / 4
    return (numbers + (1j * rng.integers(-36, 37, shape) / 4 if dtype.kind == "c" else 0)).astype(dtype)


SPECIAL = [np.nan, np.inf, -np.inf, 0.0, -0.0, 1.0, -1.0, 0.5, -2.5, 1.5]


def extreme_values(dtype, *shape):
    """Values from the dtype's full range. Inexact dtypes include NaN, infinities and signed zeros."""
    dtype = np.dtype(dtype)
    if dtype.kind == "c":
        x = np.empty(shape, dtype)
        x.real, x.imag = extreme_values(x.real.dtype, *shape), extreme_values(x.real.dtype, *shape)
        return x
    if dtype.kind != "f":
        info = None if dtype.kind == "b" else np.iinfo(dtype)
        x = (
            small_values(dtype, *shape)
            if info is None
            else rng.integers(info.min, info.max, shape, dtype, endpoint=True)
        )
        edge_values = [] if info is None else [info.min, info.max, 0, 1]
    else:
        digits = 30 if dtype == np.float32 else 250
        x = (rng.normal(size=shape) * 10.0 ** rng.uniform(-digits, digits, shape)).astype(dtype)
        edge_values = [*SPECIAL, np.finfo(dtype).max, np.finfo(dtype).smallest_subnormal]
    flat = x.reshape(-1)
    for index, value in zip(rng.permutation(flat.size)[: flat.size // 2], rng.permutation(edge_values), strict=False):
        flat[index] = value
    return flat.reshape(shape)


def non_overflowing_values(dtype, *shape):
    """Extreme values, except for complex dtypes, whose products would overflow in implementation-defined ways."""
    return (small_values if np.dtype(dtype).kind == "c" else extreme_values)(dtype, *shape)


def uniform_values(low, high, dtype, *shape):
    """Numbers, or parts of complex numbers, between two limits."""
    numbers = rng.uniform(low, high, shape)
    return (numbers + (1j * rng.uniform(low, high, shape) if np.dtype(dtype).kind == "c" else 0)).astype(dtype)


def every_second(cases):
    """Every second case. With an odd number of dtypes, consecutive operations get alternating halves of them."""
    return itertools.islice(cases, 0, None, 2)


def conversions():
    for old, new in every_second(itertools.permutations(ALL, 2)):
        x = extreme_values(old, 3, 5)
        if np.dtype(old).kind in "fc" and np.dtype(new).kind in "iu":
            # An out-of-range cast to an integer is undefined.
            x = uniform_values(-100 if new.startswith("int") else 0, 100, old, 3, 5)
        yield elementwise({"Cast": name_of(np.dtype(new))}, x)


# Shapes that broadcast to each other.
PAIRS = [((4, 5), (4, 5)), ((4, 1, 3), (5, 3)), ((7,), ()), ((0, 3), (3,)), ((1, 6), (5, 1)), ((), ())]


def operations():
    pairs = itertools.cycle(PAIRS)

    def binary_cases(op, dtypes, left=extreme_values, right=extreme_values):
        for dtype in dtypes:
            one, other = next(pairs)
            yield elementwise(op, left(dtype, *one), right(dtype, *other))

    def unary_cases(op, dtypes, numbers=extreme_values):
        for dtype in dtypes:
            yield elementwise(op, numbers(dtype, *next(pairs)[0]))

    bits = ["bool", *INTEGERS]
    for op, left in [
        ("Add", extreme_values),
        ("Mul", non_overflowing_values),
        ("Eq", small_values),
        ("Ne", small_values),
    ]:
        yield from binary_cases(op, ALL, left, small_values if left is non_overflowing_values else left)
    yield from binary_cases("Sub", NUMBERS)
    yield from binary_cases("Div", FLOATS + COMPLEX, non_overflowing_values, non_overflowing_values)
    for op in ["FloorDiv", "Rem"]:
        yield from binary_cases(op, REAL, extreme_values, small_values)
        yield from binary_cases(op, FLOATS)
    for op, dtype in every_second(itertools.product(["Min", "Max", "Lt", "Le", "Gt", "Ge"], ["bool", *REAL])):
        yield from binary_cases(op, [dtype])
    for op, dtype in every_second(itertools.product(["And", "Or", "Xor", "Not"], bits)):
        yield from binary_cases(op, [dtype]) if op != "Not" else unary_cases(op, [dtype])
    for op in ["Shl", "Shr"]:
        yield from binary_cases(
            op, INTEGERS, extreme_values, lambda dtype, *shape: uniform_values(0, 70, dtype, *shape)
        )
    yield from binary_cases("Pow", INTEGERS, extreme_values, lambda dtype, *shape: uniform_values(0, 9, dtype, *shape))
    yield from binary_cases("Pow", FLOATS, lambda dtype, *shape: uniform_values(0, 20, dtype, *shape), small_values)
    yield from binary_cases(
        "Pow", FLOATS + COMPLEX, small_values, lambda dtype, *shape: small_values("int8", *shape).astype(dtype)
    )
    for op in ["Atan2", "Hypot", "CopySign"]:
        yield from binary_cases(op, FLOATS)
    yield from binary_cases("LogAddExp", FLOATS, small_values, small_values)

    for op, dtype in every_second(itertools.product(["Neg", "Abs", "Sign", "Square"], [*REAL, "complex64"])):
        yield from unary_cases(op, [dtype], non_overflowing_values)
    for op in ["Floor", "Ceil", "Trunc", "Round"]:
        yield from unary_cases(op, ["int8", "uint64"])
        yield from unary_cases(op, FLOATS)
        yield from unary_cases(op, FLOATS, small_values)
    for op in ["Conj", "Real", "Imag", "IsNan", "IsFinite", "IsInf"]:
        yield from unary_cases(op, ["int16", *FLOATS, *COMPLEX])
    yield from unary_cases("SignBit", FLOATS)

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
            yield elementwise(op, np.concat([uniform_values(low, high, dtype, 40), extreme_values(dtype, 20)]))
        for dtype in COMPLEX:
            yield elementwise(op, uniform_values(0.3, 1.4, dtype, 2, 8))

    for number, dtype in enumerate(ALL):
        mask, shape = small_values("bool", 4, 1), [(4, 5), (5,), ()][number % 3]
        yield elementwise("Select", mask, extreme_values(dtype, *shape), extreme_values(dtype, 4, 5))
    for dtype in REAL:
        yield call("clip", extreme_values(dtype, 3, 4), low=2, high=100)
    for dtype in FLOATS:
        x = np.array([1.0, 1.0, 1e-9, np.nan, np.inf, np.inf, 100.0, 100.0], dtype)
        y = np.array([1.0, 1.001, 0.0, np.nan, np.inf, -np.inf, 100.0005, 100.5], dtype)
        yield call("isclose", x, y)
        yield call("nan_to_num", extreme_values(dtype, 4, 6))
    # Several operations, which are computed as one program.
    for dtype in FLOATS:
        x, y = extreme_values(dtype, 9, 7), extreme_values(dtype, 7)
        product = elementwise("Mul", elementwise("Add", x, y), elementwise("Sub", x, y))
        yield elementwise("Select", elementwise("Lt", x, y), elementwise("Sqrt", product), elementwise("Neg", x))


def complex_edge_cases():
    """Complex numbers where simple formulas lose digits or overflow, and on both sides of the branch cuts."""
    ill_conditioned = [3e-6 + 2e-6j, -4e5 + 7e5j, 400 - 1j, 1 + 400j, 1 + 1e-9j, 1e-9 - 1j]
    branch_cuts = [(2.0, 0.0), (2.0, -0.0), (-2.0, 0.0), (-2.0, -0.0), (0.0, 2.0), (-0.0, -2.0)]
    for op in ["Sqrt", "Log", "Asin", "Acos", "Atan", "Asinh", "Acosh", "Atanh", "Tan", "Tanh"]:
        yield elementwise(op, np.array(ill_conditioned + [complex(*parts) for parts in branch_cuts]))


def part(start=None, end=None, step=1):
    """A part of a slice; without an end, it goes to the end of the axis."""
    return {"range": [start or 0, end, step]}


ROWS, NEW = part(), "new"


def views():
    dtypes = itertools.cycle(ALL)

    def x(*shape):
        return extreme_values(next(dtypes), *shape)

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
        yield call("with_slice", extreme_values(dtype, 7, 6), extreme_values(dtype, *shape), parts=parts)
    for dtype in ALL:
        shape = [(5, 4), (4,), ()][ALL.index(dtype) % 3]
        yield call("with_where", extreme_values(dtype, 5, 4), small_values("bool", 5, 1), extreme_values(dtype, *shape))
        yield call("compress", extreme_values(dtype, 5, 4), small_values("bool", 5, 4))
    yield call("compress", extreme_values("int16", 3, 4), np.zeros((3, 4), bool))
    yield call("compress", extreme_values("float64", 0, 4), np.zeros((0, 4), bool))
    yield call("compress_along", extreme_values("int32", 6, 4), np.array([1, 0, 0, 1, 1, 0], bool), axis=0)
    yield call("compress_along", extreme_values("complex64", 3, 5), np.array([0, 0, 1, 0, 1], bool), axis=-1)
    for dtype in ["bool", "int8", "float32", "complex128"]:
        yield call("argwhere", small_values(dtype, 3, 4))
    yield call("argwhere", np.array([0.0, -0.0, np.nan, np.inf, 2.0]))


def manipulations():
    dtypes = itertools.cycle(ALL)

    def x(*shape):
        return extreme_values(next(dtypes), *shape)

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
        yield call("diff", extreme_values(dtype, 3, 6), axis=ALL.index(dtype) % 2)
    for diagonal in [0, -1, 2]:
        yield call("tril", x(4, 5), diagonal=diagonal)
        yield call("triu", x(2, 3, 3), diagonal=diagonal)
    yield call("diag", x(5))
    for part_index in range(3):
        yield call("split", x(7, 2), parts=3, axis=0, part=part_index)
        yield call("split_at", x(2, 7), places=[2, 2], axis=1, part=part_index)
    yield call("unstack", x(2, 3, 4), axis=1, part=2)

    for dtype in ALL:
        yield call(
            "concat", extreme_values(dtype, 2, 3), extreme_values(dtype, 0, 3), extreme_values(dtype, 4, 3), axis=0
        )
    for axis in [0, 1, -1]:
        yield call("stack", extreme_values("int16", 3, 2), extreme_values("int16", 3, 2), axis=axis)
    yield call("concat", extreme_values("float32", 2, 3), call("t", extreme_values("float32", 4, 2)), axis=1)
    for shapes in [((3,), (2,)), ((3, 2), (3, 1)), ((), ())]:
        yield call("hstack", *(extreme_values("uint32", *shape) for shape in shapes))
    for shapes in [((3,), (3,)), ((1, 2), (3, 2)), ((), ())]:
        yield call("vstack", *(extreme_values("complex64", *shape) for shape in shapes))
    for part_index, is_xy in itertools.product(range(2), [True, False]):
        yield call("meshgrid", extreme_values("float64", 3), extreme_values("float64", 4), is_xy=is_xy, part=part_index)


def creations():
    for dtype in map(name_of, map(np.dtype, ALL)):
        yield call("full", shape=[3, 4], value=1, dtype=dtype)
        yield call("eye", rows=4, columns=5, diagonal=-1, dtype=dtype)
    yield call("full", shape=[], value=2.5, dtype="Float64")
    yield call("full", shape=[0, 2], value=2.5, dtype="Float32")
    yield call("full_like", extreme_values("int32", 3, 2), value=7)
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
ORDERED_FOLDS = ["Min", "Max", "ArgMin", "ArgMax"]


def reduce_call(x, fold, axes=None, skips_nan=False, keeps_dims=False):
    return call("reduce", x, fold=fold, skips_nan=skips_nan, axes=axes, keeps_dims=keeps_dims)


def reductions():
    layouts = [((4, 5), None), ((4, 5), [0]), ((3, 4, 5), [1]), ((3, 4, 5), [-1]), ((40, 1), [0]), ((), None)]
    layouts = itertools.cycle(layouts)
    for fold, dtype in every_second(itertools.product(FOLDS, ALL)):
        if fold in ORDERED_FOLDS and np.dtype(dtype).kind == "c":
            continue
        shape, axes = next(layouts)
        # A product of few factors fits into every type.
        x = small_values(dtype, *(shape if fold != "Prod" else shape[-1:]))
        yield reduce_call(x, fold, axes if fold != "Prod" else None, keeps_dims=len(shape) > 2)
    for fold in FOLDS:
        for dtype in FLOATS:
            x = uniform_values(-5, 20, dtype, 11, 30)
            if dtype == "float64":
                yield reduce_call(x, fold, [0])
                yield reduce_call(call("slice", x, parts=[part(0, None, -2), part(3)]), fold, [1])
                yield reduce_call(call("t", x), fold)
            # NaN and infinities in some of the rows only.
            x[3, 4], x[3, 9], x[7, 2], x[8, 2] = np.nan, np.inf, -np.inf, np.nan
            yield reduce_call(x, fold, [1])
            if fold not in ("Any", "All", "CountNonzero"):
                yield reduce_call(x, fold, [1], skips_nan=True)
        if fold not in ORDERED_FOLDS:
            yield reduce_call(extreme_values("int32", 3, 0), fold, [1])
            yield reduce_call(
                call("slice", uniform_values(-1, 1, "complex128", 6, 5), parts=[part(0, None, -1)]), fold, [0]
            )
    for fold in ["Sum", "Prod", "Mean", {"Var": {"correction": 0}}]:
        x = small_values("complex64", 4, 6)
        x[1, 2] = complex(np.nan, 1)
        yield reduce_call(x, fold, [1], skips_nan=True)
    for axes in [[0, 2], [0, 1, 2], [-1, 0], []]:
        yield reduce_call(small_values("float64", 3, 4, 5), "Sum", axes)
        yield reduce_call(small_values("int16", 3, 4, 5), "Max", axes, keeps_dims=True)
    # A program that ends in a reduction, and one that continues after it.
    x = uniform_values(-9, 9, "float64", 20, 7)
    yield reduce_call(elementwise("Mul", elementwise("Add", x, x), x), "Sum", [0])
    yield elementwise(
        "Sub", small_values("float64", 8, 4), reduce_call(small_values("float64", 8, 4), "Max", [0], keeps_dims=True)
    )

    for name in ["cumulative_sum", "cumulative_prod"]:
        for dtype in ALL:
            yield call(name, small_values(dtype, 3, 8), axis=ALL.index(dtype) % 2)
    for name in ["cummax", "cummin"]:
        for dtype in REAL:
            yield call(name, extreme_values(dtype, 9, 3), axis=0)
    for name in ["nancumsum", "nancumprod"]:
        yield call(name, np.array([1.0, 2.0, np.nan, 3.0, np.nan, 0.5]), axis=0)
    yield call("cumulative_sum", extreme_values("float32", 0, 3), axis=0)


def sorting():
    for dtype in ALL:
        is_complex = np.dtype(dtype).kind == "c"
        x = small_values(dtype, 6, 7) if is_complex else extreme_values(dtype, 6, 7)
        number = ALL.index(dtype)
        yield call("sort", x, axis=number % 2, is_descending=number % 3 == 0)
        yield call("argsort", small_values(dtype, 9, 2), axis=0, is_descending=number % 3 != 0)
        yield call("topk", x, k=3, axis=0)
        yield call("unique", small_values(dtype, 4, 10), part=0)
        yield call("unique", small_values(dtype, 4, 10), part=1 + number % 2)
        sorted_values = np.sort(small_values(dtype, 8))
        yield call("search_sorted", sorted_values, small_values(dtype, 3, 4), is_right=is_complex)
        yield call("isin", small_values(dtype, 4, 5), small_values(dtype, 3))
    with_nan = np.array([3.0, np.nan, -np.inf, 3.0, np.nan, 0.0, np.inf])
    for part_index in range(2):
        yield call("unique", with_nan, part=part_index)
    yield call("search_sorted", np.sort(with_nan), np.array([np.nan, 0.0, np.inf, 5.0]), is_right=False)
    yield call("isin", with_nan, np.array([np.nan, 3.0]))
    yield call("argsort", with_nan, axis=0, is_descending=False)
    yield call("sort", extreme_values("int64", 0, 4), axis=0, is_descending=False)


def statistics():
    for dtype in REAL:
        x = small_values(dtype, 5, 8)
        yield call("quantiles", x, at=[0, 0.1, 0.5, 0.75, 1], axes=[REAL.index(dtype) % 2], skips_nan=False)
        yield call("median", x, axes=None, skips_nan=False)
        yield call("digitize", x, edges=[-3, 0, 0.5, 4])
        yield call("histogram", x, bins=[-5, -1, 0, 2.5, 9], part=0)
    x = uniform_values(-3, 3, "float64", 4, 5, 6)
    x[1, 2, 3] = x[2, 2, 2] = np.nan
    yield call("median", np.array([[1.0, np.inf], [-np.inf, 5.0], [np.inf, np.inf]]), axes=[1], skips_nan=False)
    for skips_nan in [False, True]:
        yield call("median", x, axes=[0, 2], skips_nan=skips_nan)
        yield call("quantiles", x, at=[0.3], axes=[-1], skips_nan=skips_nan)
    for part_index in range(2):
        yield call("histogram", uniform_values(-3, 8, "float64", 50), bins=7, part=part_index)
        yield call("histogram", small_values("int16", 6, 6), small_values("float64", 6, 6), bins=4, part=part_index)
    for dtype in INTEGERS:
        yield call("bincount", np.abs(small_values(dtype, 5, 6)), bins=12)
    yield call("bincount", np.abs(small_values("int32", 30)), small_values("float64", 30), bins=10)
    labels = [2, 0, 1, 0, 2, 2, 1, 0]
    for fold in ["Sum", "Mean", "Max", {"Var": {"correction": 0}}]:
        yield call("group_reduce", small_values("float64", 8, 3), labels=labels, groups=3, axis=0, fold=fold)
        yield call("group_reduce", small_values("int32", 3, 8), labels=labels, groups=3, axis=1, fold=fold)
    yield call("cov", uniform_values(-2, 2, "float64", 4, 9), correction=1)
    yield call("cov", small_values("int16", 3, 7), correction=0)
    yield call("corrcoef", uniform_values(-2, 2, "float64", 3, 12))


def products():
    for dtype in ALL:
        yield call("matmul", small_values(dtype, 4, 5), small_values(dtype, 5, 3))
    for one, other in [
        ((5,), (5,)),
        ((3, 5), (5,)),
        ((5,), (5, 2)),
        ((2, 3, 4), (4, 2)),
        ((2, 1, 3, 4), (5, 4, 3)),
        ((3, 0), (0, 2)),
    ]:
        yield call("matmul", uniform_values(-1, 1, "float64", *one), uniform_values(-1, 1, "float64", *other))
    yield call("matmul", call("t", uniform_values(-1, 1, "float32", 30, 20)), uniform_values(-1, 1, "float32", 30, 25))
    yield call("dot", small_values("int32", 2, 3, 4), small_values("int32", 5, 4, 2))
    yield call(
        "tensordot", small_values("float64", 3, 4, 5), small_values("float64", 5, 3, 2), axes=[0, 2], others=[1, 0]
    )
    for subscripts, *shapes in [
        ("ij,jk->ik", (3, 4), (4, 2)),
        ("ii->i", (4, 4)),
        ("ij->", (3, 4)),
        ("ai,bi,ci->abc", (2, 5), (3, 5), (2, 5)),
        ("...i,i", (2, 3, 4), (4,)),
        ("ij,ij->j", (3, 4), (3, 4)),
    ]:
        yield call("einsum", *(small_values("int64", *shape) for shape in shapes), subscripts=subscripts)
    yield call("outer", small_values("float32", 2, 3), small_values("float32", 4))
    yield call("vecdot", small_values("complex128", 3, 4), small_values("complex128", 4), axis=-1)
    yield call("kron", small_values("int8", 2, 3), small_values("int8", 2))
    for dtype in ["int16", "uint8", "float32", "complex64"]:
        yield call("trace", small_values(dtype, 5, 4), offset=1)


def blocks():
    for shape in [(9,), (5, 4), (0, 3)]:
        yield call("map_blocks", small_values("float64", *shape))
    for shape in [(9,), (6, 4)]:
        yield call("map_overlap", small_values("float64", *shape))


def files():
    def npy_bytes(x, version=None):
        """The bytes of an `.npy` file."""
        file = io.BytesIO()
        np.lib.format.write_array(file, x, version)
        return np.frombuffer(file.getvalue(), np.uint8)

    for dtype in ALL:
        yield call("from_npy", npy_bytes(extreme_values(dtype, 4, 3)))
    x = extreme_values("float64", 3, 4, 2)
    for version in [(1, 0), (2, 0), (3, 0)]:
        yield call("from_npy", npy_bytes(np.asfortranarray(x), version))
    # Byte-swapped results are compared in native byte order.
    yield call("from_npy", npy_bytes(x.astype(">f8")))
    yield call("from_npy", npy_bytes(np.asfortranarray(extreme_values("int16", 5, 4)).astype(">i2")))
    for shape in [(), (0, 3), (1,)]:
        yield call("from_npy", npy_bytes(extreme_values("int32", *shape)))


# The largest allowed difference between the empirical CDF of our random numbers and NumPy's.
CDF_TOLERANCE = 0.025


def distributions():
    """The empirical CDF of each distribution at a few quantiles."""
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
        is_integer = distribution in ("integers", "poisson", "binomial", "geometric")
        yield reduce_call(
            elementwise("Le", numbers, limits.astype(np.int64 if is_integer else np.float64)), "Mean", [0]
        )
    yield call("sort", call("permutation", len=50, seed=3), axis=0, is_descending=False)


def matrices():
    def well_conditioned(dtype, *shape):
        """Well-conditioned square matrices that need pivoting."""
        side = shape[-1]
        return uniform_values(-1, 1, dtype, *shape) + (2 * side * np.eye(side)[::-1]).astype(dtype)

    for dtype in FLOATS + COMPLEX:
        for shape in [(6, 6), (1, 1), (2, 3, 3)]:
            x = well_conditioned(dtype, *shape)
            yield call("linalg", x, uniform_values(-1, 1, dtype, *shape[:-1], 2), function="solve")
            yield call("linalg", x, function="inv")
            yield call("linalg", x, function="det")
            positive = x @ np.conj(np.matrix_transpose(x))
            yield call("linalg", positive, function="cholesky")
            yield call("linalg", positive, function="eigvalsh")
        yield call("linalg", well_conditioned(dtype, 5, 5), uniform_values(-1, 1, dtype, 5), function="solve")
        for shape in [(9, 4), (3, 7), (2, 5, 3)]:
            yield call("linalg", uniform_values(-1, 1, dtype, *shape), function="svdvals")
            yield call("linalg", uniform_values(-1, 1, dtype, *shape), function="pinv")


def transforms():
    for (shape, axis), (real, complex_) in itertools.product(
        [((16,), 0), ((7, 3), 0), ((2, 13), -1), ((3, 6, 2), 1)], zip(FLOATS, COMPLEX, strict=False)
    ):
        functions = [("fft", real), ("fft", complex_), ("ifft", complex_), ("rfft", real), ("irfft", complex_)]
        for function, dtype in functions:
            yield call("fft", uniform_values(-1, 1, dtype, *shape), function=function, axis=axis)


def with_inputs(expression, inputs):
    """The expression with input indices in place of its arrays, which are added to the inputs."""
    if not isinstance(expression, list):
        inputs.append(np.asarray(expression))
        return len(inputs) - 1
    method, arguments = expression
    return [method, [with_inputs(argument, inputs) for argument in arguments]]


def main():
    assert np.__version__ == VERSION, f"install numpy=={VERSION}"
    warnings.simplefilter("ignore")
    elements, cases = ArrayBuffer(), []
    topics = [
        conversions,
        operations,
        complex_edge_cases,
        views,
        assignments,
        manipulations,
        creations,
        reductions,
        sorting,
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
            tolerance = {"within": np.full(result.shape, CDF_TOLERANCE)} if topic is distributions else None
            tolerance = tolerance or tolerance_for(expression, inputs, result)
            if tolerance and "within" in tolerance:
                tolerance = {"within": elements.add(tolerance["within"])}
            case = {"expression": expression, "inputs": [elements.add(x) for x in inputs]}
            cases.append(case | {"result": elements.add(result), "near": tolerance})
        print(f"{topic.__name__}: {len(cases)} cases so far")
    path = Path(__file__).with_name("cases.gz")
    with open(path, "wb") as file, gzip.GzipFile("", "wb", 9, file, mtime=0) as packed:
        packed.write(json.dumps(cases, separators=(",", ":")).encode() + b"\n" + elements.bytes())
    print(f"{path}: {path.stat().st_size} bytes")


if __name__ == "__main__":
    main()
