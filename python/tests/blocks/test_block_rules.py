"""Property tests of the rules against their originals. `BLOCK_CASES` sets the number of cases, and `BLOCK_SEED` the
first."""

import functools
import operator
import os
import warnings

import numpy as np
import pytest
from block_runs import OTHER_DTYPES, REAL_DTYPES, call, load_kernels, observe, outcomes, random_block, random_shape
from dask.array import chunk, core, einsumfuncs, reductions, routines
from toolz import compose
from xarray.core import nputils

from starling._blocks.dispatch import Dispatcher
from starling._blocks.engine.passes import force
from starling._blocks.rules import elementwise

pytestmark = pytest.mark.linux_only
CASES, SEED = int(os.environ.get("BLOCK_CASES", 150)), int(os.environ.get("BLOCK_SEED", 0))
UFUNCS = sorted({it for it in vars(np).values() if type(it) is np.ufunc and it.nout == 1 and not it.signature}, key=str)
OPERATORS = [getattr(operator, name) for name in (*elementwise.OPERATORS, "pow", "pow")]
SCALARS = [0, 1, 2, 3, -1, 300, 2**70, 0.5, 2.0, -0.0, 1e300, np.nan, True, np.float32(3), np.int64(2), np.uint8(7)]
ZERO_SIGN_VARIES = (np.fmax, np.fmin, np.maximum, np.minimum, np.clip)
"""NumPy's vector loops and their scalar tails choose differently between 0.0 and -0.0."""


@pytest.fixture(autouse=True, scope="module")
def _kernels():
    load_kernels()


def check_cases(case, *rules, factor=1):
    """Runs the cases, of which the rules must take a good share. A rule may fail only where its original does."""
    with outcomes() as counts:
        for seed in range(SEED, SEED + int(CASES * factor)):
            try:
                is_error = case(np.random.default_rng(seed))
                assert is_error or not counts.failed, counts.failed[0]
                counts.failed.clear()
            except AssertionError as error:
                raise AssertionError(f"with BLOCK_SEED={seed}: {error}") from error
    assert {rule: counts[rule] for rule in rules if counts[rule] < CASES / 40} == {}


def pick(rng, options):
    return options[rng.integers(len(options))]


def any_block(rng, shape, dtypes=REAL_DTYPES + ["f4", "f8"] * 5, **options):
    if rng.random() < 0.04:
        block = random_block(rng, shape, "f8", **options)
        return (
            np.ma.masked_greater(block, 1) if rng.random() < 0.5 else random_block(rng, shape, pick(rng, OTHER_DTYPES))
        )
    return random_block(rng, shape, pick(rng, dtypes), **options)


def some_axes(rng, ndim):
    return tuple(sorted(int(it) for it in rng.choice(ndim, rng.integers(1, ndim + 1), replace=False)))


def assert_same(ours, theirs, zero_sign_varies=False):
    assert type(ours) is type(theirs)
    if isinstance(theirs, dict):
        assert ours.keys() == theirs.keys()
        return [assert_same(ours[name], theirs[name], zero_sign_varies) for name in theirs]
    if not isinstance(theirs, (np.ndarray, np.generic)):
        assert ours is theirs or ours == theirs or ours != ours
        return None
    assert (ours.shape, ours.dtype) == (theirs.shape, theirs.dtype)
    for name in theirs.dtype.names or [...]:
        np.testing.assert_array_equal(
            ours[name].astype(str) if ours.dtype == object else ours[name],
            theirs[name].astype(str) if ours.dtype == object else theirs[name],
        )
    if type(theirs) is np.ndarray and theirs.dtype.kind == "f" and not zero_sign_varies:
        assert (np.signbit(ours) == np.signbit(theirs))[theirs == 0].all()
    return None


def check_exact(function, *args, zero_sign_varies=False, **kwargs):
    """Returns whether the original raises an exception."""
    ours, our_warnings = observe(lambda: call(function, *args, **kwargs))
    theirs, their_warnings = observe(lambda: function(*args, **kwargs))
    assert_same(ours, theirs, zero_sign_varies)
    assert isinstance(theirs, type) or our_warnings == their_warnings
    return isinstance(theirs, type)


def check_sums(function, *args, exact, **kwargs):
    """Against `exact` in extended precision, our largest error is at most the original's and a few ulp."""
    ours, our_warnings = observe(lambda: call(function, *args, **kwargs))
    theirs, their_warnings = observe(lambda: function(*args, **kwargs))
    if isinstance(theirs, type):
        assert ours is theirs
        return True
    references = observe(exact)[0]
    for name in theirs if type(theirs) is dict else [None]:
        mine, original, reference = (it[name] if type(it) is dict else it for it in (ours, theirs, references))
        if type(original) is not np.ndarray or original.dtype.kind != "f" or not np.isfinite(original).any():
            assert_same(mine, original, zero_sign_varies=True)
            continue
        assert (type(mine), mine.shape, mine.dtype) == (np.ndarray, original.shape, original.dtype)
        # The original may overflow on its way to a sum that fits.
        is_compared = np.isfinite(original)
        assert ((mine == original) | (np.isnan(mine) == np.isnan(original)))[
            np.isfinite(reference) == is_compared
        ].all()
        errors = [abs(it.astype(np.longdouble) - reference)[is_compared].max() for it in (mine, original)]
        assert errors[0] <= errors[1] + 4 * np.finfo(mine.dtype).eps * abs(original[is_compared]).max()
    # The order of the terms decides whether infinities meet before a NaN does.
    if type(args[0]) is np.ndarray and args[0].dtype.kind == "f" and np.isnan(args[0]).any() and function is np.sum:
        our_warnings, their_warnings = (
            it - {"invalid value encountered in reduce"} for it in (our_warnings, their_warnings)
        )
    assert our_warnings == their_warnings or any("overflow" in it for it in their_warnings)
    return False


def extended(block):
    return block.astype(np.longdouble)


def test_chains_of_elementwise_steps_keep_bits_layouts_warnings_and_errors():
    def case(rng):
        shape, functions = random_shape(rng), []

        def operand():
            broadcast = [length if rng.random() < 0.8 else 1 for length in shape][rng.integers(2) :]
            return pick(rng, SCALARS) if rng.random() < 0.35 else any_block(rng, tuple(broadcast))

        def step():
            kind = rng.integers(10)
            if kind == 0:
                return functools.partial(chunk.astype, astype_dtype=pick(rng, REAL_DTYPES + OTHER_DTYPES[:4])), [], 0
            if kind == 1:
                return np.where, [operand(), operand()], rng.integers(3)
            if kind == 2:
                return np.clip, [pick(rng, [None, 0, -0.5, 300]), pick(rng, [None, 1, np.nan, operand()])], 0
            function = pick(rng, OPERATORS if kind < 7 else UFUNCS)
            count = getattr(elementwise.OPERATORS.get(function.__name__, function), "nin", 2)
            return function, [operand() for _ in range(count - 1)], rng.integers(count)

        block, steps, axes = (
            any_block(rng, shape),
            [step() for _ in range(rng.integers(1, 5))],
            rng.permutation(len(shape)),
        )
        steps += [(functools.partial(np.transpose, axes=axes.tolist()), [], 0)] * (rng.random() < 0.3)
        if any(
            type(it) is np.ndarray and it.dtype == object for it in (block, *(it for step in steps for it in step[1]))
        ):
            steps = [
                step
                for step in steps
                if step[0] not in (operator.pow, operator.lshift, np.power, np.left_shift, np.lcm)
            ]

        def run(apply):
            value = block
            for function, others, position in steps:
                functions.append(function)
                value = apply(function, *others[:position], value, *others[position:])
            return value

        (ours, our_warnings), (theirs, their_warnings) = (
            observe(lambda: run(call)),
            observe(lambda: run(lambda f, *it: f(*it))),
        )
        assert_same(ours, theirs, any(it in ZERO_SIGN_VARIES for it in functions))
        if type(theirs) is np.ndarray:
            assert our_warnings == their_warnings
            assert (ours.flags.c_contiguous, ours.flags.f_contiguous) == (
                theirs.flags.c_contiguous,
                theirs.flags.f_contiguous,
            )
        return isinstance(theirs, type)

    check_cases(case, "ufunc", "operator", "power", "where", "clip", "astype", "transpose", factor=4)


def test_sums_are_at_least_as_exact_as_numpys():
    def case(rng):
        block = any_block(rng, random_shape(rng), specials=rng.random() < 0.3)
        function, options = (
            pick(rng, [np.sum, np.nansum]),
            {"axis": some_axes(rng, block.ndim), "keepdims": rng.random() < 0.8},
        )
        dtype = pick(rng, [None, block.dtype, "f8", "i8"])
        return check_sums(function, block, dtype=dtype, **options, exact=lambda: function(extended(block), **options))

    check_cases(case, "reduce", factor=2)


def test_products_are_numpys_also_where_its_order_overflows_or_underflows():
    def case(rng):
        block = any_block(rng, random_shape(rng), specials=rng.random() < 0.3)
        if block.dtype.kind == "f" and rng.random() < 0.8:
            spread = pick(rng, [0.01, 0.01, 0.5, np.log(np.finfo(block.dtype).max) / 8])
            block = np.sign(block) * np.exp(rng.normal(0, spread, block.shape)).astype(block.dtype)
        options = {"axis": some_axes(rng, block.ndim), "keepdims": rng.random() < 0.8}
        function = functools.partial(pick(rng, [np.prod, np.nanprod]), dtype=pick(rng, [None, block.dtype]), **options)
        theirs, their_warnings = observe(lambda: function(block))
        if type(theirs) is not np.ndarray or theirs.dtype.kind != "f":
            return check_exact(function, block)
        ours, our_warnings = observe(lambda: call(function, block))
        factor_count = np.prod([block.shape[axis] for axis in options["axis"]])
        np.testing.assert_allclose(ours, theirs, rtol=factor_count * np.finfo(theirs.dtype).eps, strict=True)
        assert our_warnings == their_warnings
        return False

    check_cases(case, "product", factor=2)
    # In turns, these factors stay in range. Each lane of a fold would get only the small or the large ones.
    check_exact(np.prod, np.tile([2.0**-600, 2.0**300, 2.0**300, 1], (2, 16)), axis=1)


def test_extremes_and_their_positions_are_numpys():
    def case(rng):
        block, r = any_block(rng, random_shape(rng)), reductions
        if rng.random() < 0.5:
            function = pick(
                rng, [np.any, np.all, np.max, np.min, r.chunk_max, r.chunk_min, r._nanmax_skip, r._nanmin_skip]
            )
            return check_exact(function, block, axis=some_axes(rng, block.ndim), keepdims=True, zero_sign_varies=True)
        functions = pick(
            rng, [(np.max, np.argmax), (np.min, np.argmin), (np.nanmax, r._nanargmax), (np.nanmin, r._nanargmin)]
        )
        block = block.round() if block.dtype.kind == "f" and rng.random() < 0.5 and not np.isinf(block).any() else block
        return check_exact(r.arg_chunk, *functions, block, (int(rng.integers(block.ndim)),), 40)

    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        check_cases(case, "reduce", "arg_chunk", factor=2)


def test_partial_means_and_variances_have_dasks_form():
    def case(rng):
        block = any_block(rng, random_shape(rng), specials=False)
        options = {"axis": some_axes(rng, block.ndim), "keepdims": True}
        options |= pick(rng, [{}, {"sum": np.nansum, "numel": reductions.nannumel}])
        function = pick(rng, [reductions.mean_chunk, reductions.moment_chunk])
        dtype = block.dtype if block.dtype.kind == "m" else np.result_type(block.dtype, 1.0)
        exact = lambda: function(extended(block), dtype=np.longdouble, **options)  # noqa: E731
        return check_sums(function, block, dtype=dtype, **options, exact=exact)

    check_cases(case, "mean_chunk", "moment_chunk")


def test_partial_results_are_combined_as_their_concatenation_is():
    def case(rng):
        shape, dtype = (*random_shape(rng, 1), 3, 4), pick(rng, ["f4", "f8"])
        blocks = [random_block(rng, shape, dtype, specials=False) for _ in range(rng.integers(1, 6))]
        options, skipping = {"axis": (0,), "keepdims": True}, {"sum": np.nansum, "numel": reductions.nannumel}
        if rng.random() < 0.5:
            reduce = functools.partial(
                pick(rng, [np.sum, np.max, reductions._nanmin_skip]), axis=(0,), keepdims=rng.random() < 0.5
            )
            function = compose(reduce, functools.partial(core._concatenate2, axes=[0]))
            return (
                check_exact(function, [it[:1] for it in blocks], zero_sign_varies=True)
                if len(blocks) < 3 or reduce.func is not np.sum
                else None
            )
        partials = [call(reductions.mean_chunk, it, dtype=dtype, **options, **skipping) for it in blocks]
        ours = call(
            reductions.mean_agg,
            call(make_list, call(reductions.mean_combine, call(make_list, *partials, typ=list), **options), typ=list),
            dtype=dtype,
            **options,
        )
        theirs = reductions.mean_agg(
            [reductions.mean_combine(list(map(force, partials)), **options)], dtype=dtype, **options
        )
        return np.testing.assert_allclose(force(ours), theirs, rtol=1e-4, atol=1e-4, strict=True)

    from dask._task_spec import _identity_cast as make_list

    check_cases(case, "concatenate_and_reduce", "mean_combine", "mean_agg")


def test_weighted_sums_are_at_least_as_exact_as_einsums():
    def case(rng):
        shape = random_shape(rng)
        letters = "abcd"[: len(shape)]
        own = rng.permutation(some_axes(rng, len(shape)))
        operands = [(any_block(rng, shape, specials=False), letters)]
        operands.insert(
            rng.integers(2),
            (
                any_block(rng, tuple(shape[at] for at in own), ["f8", "i4", "?"], specials=False),
                "".join(letters[at] for at in own),
            ),
        )
        kept = "".join(rng.permutation(list(letters))[: rng.integers(len(shape) + 1)])
        subscripts, blocks = f"{operands[0][1]},{operands[1][1]}->{kept}", [it for it, _ in operands]
        function = functools.partial(
            einsumfuncs.chunk_einsum,
            subscripts=subscripts,
            kernel_dtype=None,
            ncontract_inds=len(shape) - len(kept),
            optimize=False,
        )
        return check_sums(function, *blocks, exact=lambda: function(*map(extended, blocks)))

    check_cases(case, "einsum")


def test_steps_on_sliding_windows_run_below_them():
    def case(rng):
        block = any_block(rng, random_shape(rng), specials=False)
        axes = some_axes(rng, block.ndim)[:2]
        lengths, end = tuple(int(rng.integers(1, 6)) for _ in axes), rng.integers(4)

        def run(apply):
            windows = apply(np.lib.stride_tricks.sliding_window_view, block, window_shape=lengths, axis=axes)
            is_valid = apply(operator.invert, apply(np.isnan, windows))
            filled = apply(np.where, is_valid, windows, 0)
            ends = [
                lambda: windows,
                lambda: apply(np.transpose, filled, axes=range(block.ndim + len(axes))[::-1]),
                lambda: apply(np.max, apply(operator.mul, filled, np.arange(lengths[-1])), axis=(-1,), keepdims=True),
                lambda: apply(np.sum, is_valid, axis=(-1,), keepdims=True, dtype="i8"),
            ]
            return ends[end]()

        theirs = observe(lambda: run(lambda f, *args, **kwargs: f(*args, **kwargs)))[0]
        assert_same(observe(lambda: run(call))[0], theirs, zero_sign_varies=True)
        return isinstance(theirs, type)

    check_cases(case, "sliding_window_view")


def test_windows_of_large_slices_are_folded_in_their_own_order():
    def case(rng):
        shape = [int(it) for it in rng.permutation([rng.integers(2, 50), rng.integers(1, 4), rng.integers(1000, 2500)])]
        block, axis = random_block(rng, shape, pick(rng, ["?", "i8", "f4", "f8"]), specials=False), int(rng.integers(3))
        block = block.round() if block.dtype.kind == "f" else block
        length = int(rng.integers(1, min(shape[axis], 40) + 1))
        function, axes = pick(rng, [np.sum, np.nansum, np.max]), pick(rng, [(3,), (3,), ((axis + 1) % 3, 3)])

        def run(apply):
            windows = apply(np.lib.stride_tricks.sliding_window_view, block, window_shape=(length,), axis=(axis,))
            options = {"dtype": "f8"} if block.dtype.kind == "f" and function is not np.max else {}
            return apply(function, windows, axis=axes, keepdims=True, **options)

        assert_same(force(run(call)), run(lambda f, *args, **kwargs: f(*args, **kwargs)), zero_sign_varies=True)

    check_cases(case, "reduce", factor=0.3)


def test_an_outer_product_of_small_blocks_is_not_stored():
    column, row, interpret = np.arange(40.0)[:, None], np.arange(30), Dispatcher(250, False).call
    assert type(interpret(operator.mul, [column[:30], row], {})) is np.ndarray
    product = interpret(operator.mul, [column, row], {})
    assert type(product) is not np.ndarray
    assert_same(force(product), column * row)


def test_a_pass_takes_both_a_pending_block_and_its_windows():
    length, view = 5_000_000, np.lib.stride_tricks.sliding_window_view
    block = call(operator.add, np.arange(length, dtype=float), 1)
    assert not force(call(operator.sub, block, call(view, block, (length,), (0,)))).any()
    assert force(call(np.transpose, call(operator.mul, call(view, np.ones(9), (3,), (0,)), 2), (1, 0))).flags.writeable


def test_cumulative_sums_keep_their_bits():
    def case(rng):
        block = any_block(rng, (int(rng.integers(1, 6)), *pick(rng, [(300,), (20, 17), (2, 300)])))
        dtype = pick(rng, [None, block.dtype, "f8"])
        return check_exact(pick(rng, [np.cumsum, np.nancumsum]), block, axis=int(rng.random() < 0.2), dtype=dtype)

    check_cases(case, "cumsum")


@pytest.mark.slow
def test_quantiles_and_medians_keep_their_bits():
    methods = ["linear"] * 6 + ["lower", "nearest", "midpoint", "hazen", "inverted_cdf", "median_unbiased", "none"]

    def case(rng):
        shape = (int(rng.integers(1, 5)), int(rng.integers(1, 4)), pick(rng, [1, 2, 9, 30, 700, 1010]))
        block, axis = (
            any_block(rng, shape, ["f4", "f8", "f4", "i4"], specials=rng.random() < 0.3),
            pick(rng, [2, 2, -1, 0]),
        )
        options = {"keepdims": rng.random() < 0.3, "zero_sign_varies": True}
        if rng.random() < 0.3:
            return check_exact(pick(rng, [np.median, np.nanmedian]), block, axis=[axis], **options)
        q = np.array(pick(rng, [0.9, [0.5], [0, 1, rng.random()], [2.0]]))
        function = pick(rng, [np.quantile, np.nanquantile, reductions._custom_nanquantile])
        return check_exact(function, block, q, axis=(axis % 3,), method=pick(rng, methods), **options)

    check_cases(case, "quantile", "median", "dask_nanquantile")


def test_least_squares_agree_with_those_of_each_series():
    def case(rng):
        length, order = pick(rng, [2, 4, 12, 200]), int(rng.integers(1, 5))
        terms = np.vander(np.sort(rng.random(length)) + pick(rng, [0, 0, 1000]), order)
        block = any_block(rng, (length, int(rng.integers(1, 30))), ["f4", "f8"], specials=False)
        arguments = (
            block,
            nputils._nanpolyfit_1d,
            0,
            (terms / np.linalg.norm(terms, axis=0),),
            {"rcond": length * 2e-16},
        )
        (ours, our_warnings), (theirs, their_warnings) = (
            observe(lambda f=f: f(routines._inner_apply_along_axis, *arguments)) for f in (call, lambda f, *it: f(*it))
        )
        if isinstance(theirs, type) or type(block) is not np.ndarray:
            return assert_same(ours, theirs) or True
        assert our_warnings == their_warnings
        tolerance = 1e-14 * np.linalg.cond(arguments[3][0]) * np.nanmax(abs(theirs), initial=1e5)
        return np.testing.assert_allclose(ours, theirs, rtol=1e-10, atol=tolerance, strict=True)

    check_cases(case, "polyfit")


def test_slices_and_concatenations_are_copies_in_c_order_where_dasks_are():
    def case(rng):
        block = any_block(rng, random_shape(rng, 3))
        index = tuple(pick(rng, [slice(None), slice(1), slice(1, None), slice(None, None, -2), 0]) for _ in range(3))
        function, args = pick(
            rng,
            [
                (chunk.getitem, (block, index)),
                (core.concatenate_axes, ([block], (1,))),
                (core.concatenate_shaped, ([block, block[:, :1]], (1, 2, 1))),
            ],
        )
        if check_exact(function, *args):
            return True
        ours, theirs = force(call(function, *args)), function(*args)
        assert (
            (ours.flags.c_contiguous, np.shares_memory(ours, block))
            == (theirs.flags.c_contiguous, np.shares_memory(theirs, block))
            if type(theirs) is np.ndarray
            else True
        )
        return False

    check_cases(case, "getitem", "concatenate_axes", "concatenate_shaped")


def test_errstate_and_warning_filters_apply():
    zeros = np.zeros(100)
    with np.errstate(invalid="raise"), pytest.raises(FloatingPointError, match="invalid value encountered in divide"):
        call(operator.truediv, zeros, zeros)
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        with np.errstate(invalid="ignore"):
            assert np.isnan(force(call(operator.truediv, zeros, zeros))).all()
        with pytest.raises(RuntimeWarning, match="divide by zero encountered in divide"):
            call(np.sum, call(operator.truediv, 1, zeros), axis=(0,), keepdims=True)


@pytest.mark.parametrize("function", [np.fmax, np.fmin, np.maximum, np.minimum])
def test_a_constant_bound_keeps_the_sign_of_zero(function):
    block = np.full((365, 100), -0.0)
    assert_same(force(call(function, block, 0.0)), function(block, 0.0))
