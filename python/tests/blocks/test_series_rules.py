"""Property tests of the rules for bins, ranks, scans, positions and formulas, with the settings of
`test_block_rules.py`. `test_with_domain_libraries.py` has those that need further packages."""

import functools
import operator
import platform

import cloudpickle
import dask
import dask.array as da
import numpy as np
import pytest
import xarray as xr
from block_runs import REAL_DTYPES, call, compute, load_kernels, observe, outcomes, random_block, random_shape
from dask.array import chunk, core, reductions, routines
from test_block_rules import any_block, assert_same, check_cases, check_exact, check_sums, extended, pick, some_axes

from starling._blocks.engine import library
from starling._blocks.graph.preserved_inputs import call_preserves_inputs

pytestmark = pytest.mark.linux_only
NUMBERS = ["f4", "f8", "f4", "f8", "u1", "i2", "i8"]


@pytest.fixture(autouse=True, scope="module")
def _kernels():
    load_kernels()


def random_edges(rng):
    count = pick(rng, [2, 3, 11, 61])
    even = np.linspace(-3, 3, count)
    uneven = np.sort(rng.normal(0, 9, count).round())
    wobbly = even + rng.uniform(-2, 2, count) / count
    return pick(rng, [even, even, even.astype("f4"), np.arange(count), uneven, wobbly, np.r_[-np.inf, even, np.inf]])


def block_near(rng, shape, edges):
    """Many of its elements are edges, or their neighbours."""
    block = random_block(rng, shape, pick(rng, NUMBERS))
    if block.dtype.kind == "f" and block.flags.writeable:
        near = edges.astype(block.dtype)
        near = np.r_[near, np.nextafter(near, np.inf), np.nextafter(near, -np.inf)]
        np.copyto(block, rng.choice(near, shape), where=rng.random(shape) < 0.5)
    return block


def whole_weights(rng, shape):
    """Their sums are exact in any order."""
    return random_block(rng, shape, pick(rng, ["f4", "f8"]), specials=False).round() % 50


def check_graph(build):
    """The collection has the same bits and warnings with rules as on Dask."""
    ours, our_warnings = observe(lambda: np.asarray(compute(build())[0]))
    theirs, their_warnings = observe(lambda: np.asarray(build().compute(scheduler="sync")))
    assert_same(ours, theirs)
    assert isinstance(theirs, type) or our_warnings == their_warnings
    return isinstance(theirs, type)


def test_histograms_have_numpys_bins():
    def case(rng):
        edges = random_edges(rng)
        block = block_near(rng, random_shape(rng), edges)
        check_exact(np.digitize, block, bins=edges[:: pick(rng, [1, 1, 1, -1])], right=rng.random() < 0.5)
        weights = pick(rng, [None, whole_weights(rng, block.shape)])
        bins = pick(rng, [(edges, None), (len(edges) - 1, (-3, 3.0))])
        return check_exact(routines._block_hist, block, bins, weights)

    check_cases(case, "histogram", "digitize")


def test_joint_histograms_have_numpys_bins():
    def case(rng):
        shape = random_shape(rng, 1)
        edges = [random_edges(rng) for _ in range(rng.integers(1, 3))]
        samples = [block_near(rng, shape, own) for own in edges]
        options = pick(rng, [[edges, None], [[10] * len(edges), [(-3, 3)] * len(edges)]])
        options.append(pick(rng, [None, whole_weights(rng, shape)]))
        for function, blocks in [
            (routines._block_histogramdd_multiarg, samples),
            (routines._block_histogramdd_rect, [np.stack(samples, 1)]),
        ]:
            assert_same(*call(function, *blocks, *options), *function(*blocks, *options))

    check_cases(case, "joint_histogram", "joint_histogram_of_columns", factor=0.5)


def test_a_histogram_compensates_the_sums_of_its_weights():
    weights = np.tile([1e17, 1, -1e17], 100)
    (sums,) = call(routines._block_histogramdd_multiarg, np.zeros(300), [np.arange(2)], None, weights)
    assert sums.tolist() == [100]


def test_isin_finds_what_numpy_finds():
    def case(rng):
        block = any_block(rng, random_shape(rng))
        candidates = np.r_[block.ravel()[:5].real.astype("f8"), 0, 1, -1, 257, 0.1, np.nan]
        with np.errstate(all="ignore"):
            tested = rng.choice(candidates, pick(rng, [1, 3, (2, 5), 40])).astype(pick(rng, REAL_DTYPES))
        return check_exact(routines._isin_kernel, block, tested)

    check_cases(case, "isin")


def test_ranks_of_many_series_are_numpys():
    def case(rng):
        shape = tuple(rng.permutation([pick(rng, [1, 2, 3]), rng.integers(16, 40), rng.integers(1, 70)]))
        block = random_block(rng, shape, pick(rng, NUMBERS), specials=rng.random() < 0.2)
        options = {"axis": some_axes(rng, 3), "keepdims": rng.random() < 0.3, "zero_sign_varies": True}
        if rng.random() < 0.6:
            return check_exact(pick(rng, [np.median, np.nanmedian]), block, **options)
        method = pick(rng, ["linear", "linear", "nearest", "hazen"])
        return check_exact(np.quantile, block, np.array([0, rng.random(), 1]), method=method, **options)

    check_cases(case, "median", "quantile")


@pytest.mark.parametrize("length", [1, 2, 3, 31, 64, 65, 365, 512])
def test_the_network_sorts_all_ranks(length):
    block = np.random.default_rng(length).random((length, 40), "f4")
    check_exact(np.quantile, block, np.linspace(0, 1, length), axis=0)


def test_scans_keep_their_bits_along_any_axis():
    def case(rng):
        block = any_block(rng, random_shape(rng))
        axis = int(rng.integers(block.ndim))
        scan = pick(rng, [np.cumsum, np.nancumsum])
        dtype = pick(rng, [None, block.dtype, "f8"])
        carry = block[(slice(None),) * axis + (slice(1),)]
        return any(
            [
                check_exact(reductions._prefixscan_first, scan, block, axis, dtype),
                check_exact(reductions._prefixscan_combine, scan, reductions._cumsum_merge, carry, block, axis, dtype),
            ]
        )

    check_cases(case, "scan_first_block", "scan_later_block")


def test_positions_of_extremes_are_dasks_also_at_ties():
    def case(rng):
        block = random_block(rng, (7, 3, 10), pick(rng, NUMBERS), specials=rng.random() < 0.2).round()
        array = da.from_array(block, (pick(rng, [2, 7]), 3, pick(rng, [4, 10])))
        function = pick(rng, [da.argmax, da.argmin, da.nanargmax, da.nanargmin])
        options = {"axis": pick(rng, [None, 0, 0, 1, 2]), "keepdims": rng.random() < 0.3, "split_every": 2}
        return check_graph(lambda: function(array, **options))

    check_cases(case, "arg_chunk", "combine_positions", factor=0.3)


def test_gradients_keep_their_bits():
    def case(rng):
        block = any_block(rng, random_shape(rng))
        axis = int(rng.integers(block.ndim))
        uneven = rng.random(block.shape[axis]).cumsum()
        spacing = pick(rng, [2, 0.3, np.arange(len(uneven)), uneven, uneven, uneven.astype("f4")])
        options = {"coord": spacing, "axis": axis, "array_locs": None, "grad_kwargs": {"edge_order": pick(rng, [1, 2])}}
        return check_exact(core._pass_extra_kwargs, routines._gradient_kernel, ["block_id"], [0] * 4, block, **options)

    check_cases(case, "pass_extra_kwargs")


def test_coarsened_blocks_are_at_least_as_exact_as_dasks():
    def case(rng):
        block = random_block(rng, random_shape(rng), pick(rng, NUMBERS), specials=False)
        factors = {axis: int(rng.integers(1, 4)) for axis in some_axes(rng, block.ndim)}
        reduction = pick(rng, [np.mean, np.nanmean, np.sum, np.max, np.nanmin, np.nanmax, np.median, np.any, np.std])
        coarsen = functools.partial(chunk.coarsen, reduction)
        return check_sums(coarsen, block, factors, True, exact=lambda: coarsen(extended(block), factors, True))

    check_cases(case, "coarsen")


def test_powers_rounding_and_casts_to_integers_keep_their_bits():
    def case(rng):
        block = random_block(rng, random_shape(rng), pick(rng, NUMBERS), specials=rng.random() < 0.3)
        check_exact(np.round, block, decimals=pick(rng, [0, 0, 1, 0.0]))
        options = {"enforce_dtype": np.dtype(pick(rng, NUMBERS)), "enforce_dtype_function": operator.sub}
        check_exact(core._enforce_dtype, block, np.float64(0.1), **options)
        cast = functools.partial(chunk.astype, astype_dtype=pick(rng, REAL_DTYPES))
        shift = pick(rng, [0.0, 0.0, 127.0, 2.0**31 - 4])
        ours = observe(lambda: call(cast, call(operator.add, block, shift)))
        theirs = observe(lambda: cast(block + shift))
        assert_same(ours[0], theirs[0])
        assert ours[1] == theirs[1]
        exponent = pick(rng, [0.5, 0.5, -1, -1.0, 0, 1, 2.0, np.float64(0.5), np.array(2)])
        return check_exact(operator.pow, block, exponent)

    check_cases(case, "round_to_whole", "enforce_dtype", "astype", "power")


def random_series(rng):
    block = random_block(rng, (9, 2, 12), pick(rng, ["f4", "f8", "f4", "i2"]), specials=rng.random() < 0.2)
    coordinates = {"t": rng.integers(1, 3, 9).cumsum(), "x": rng.random(12).cumsum().astype(pick(rng, ["f4", "f8"]))}
    return xr.DataArray(block, coordinates, ("t", "y", "x")).chunk()


def test_interpolation_keeps_its_bits():
    def case(rng):
        array = random_series(rng)
        dimension = pick(rng, ["t", "x"])
        wanted = pick(rng, [rng.uniform(-1, 12, 7), np.arange(9), 2.5, array[dimension].values, [np.nan, 3]])
        options = pick(rng, [{}, {}, {"kwargs": {"fill_value": pick(rng, ["extrapolate", 0])}}, {"method": "nearest"}])
        return check_graph(lambda: array.interp({dimension: wanted}, **options))

    check_cases(case, "interpolate", factor=0.12)


def test_filled_gaps_keep_their_bits():
    def case(rng):
        array = random_series(rng)
        dimension = pick(rng, ["t", "x"])
        options = pick(rng, [{}, {}, {"use_coordinate": False}, {"fill_value": 0}])
        return check_graph(lambda: array.interpolate_na(dimension, **options))

    check_cases(case, *["fill_gaps"] * (platform.machine() == "x86_64"), factor=0.15)


GRAPHS = {
    "arg_chunk": lambda array: array.argmax(0),
    "coarsen": lambda array: da.coarsen(np.mean, array * 2, {0: 5, 1: 4}),
    "cumsum": lambda array: array.cumsum(1),
    "enforce_dtype": lambda array: array - array.max(),
    "histogram": lambda array: da.histogram(array, np.linspace(-3, 3, 9), weights=array[::-1])[0],
    "isin": lambda array: da.isin(array.round(), [1, 2]),
    "median": lambda array: da.median(array, 0),
    "pass_extra_kwargs": lambda array: da.gradient(array, np.arange(40.0) ** 2, axis=1),
}


@pytest.mark.parametrize("rule", GRAPHS)
def test_a_graph_reaches_its_rule_and_also_runs_with_a_library_that_lacks_its_kernel(rule, monkeypatch):
    result = GRAPHS[rule](da.from_array(np.random.default_rng(0).normal(size=(100, 40)).astype("f4"), (50, 40)))
    with dask.config.set({"starling.native": "compare"}), outcomes() as counts:
        (expected,) = compute(result)
    assert counts[rule]
    earlier = type("Library", (), {"starling_run_pass": library.load().starling_run_pass})
    monkeypatch.setattr(library, "load", lambda: earlier)
    with outcomes() as counts:
        np.testing.assert_allclose(compute(result)[0], expected, atol=1e-4)
    assert not counts.failed


def test_a_wrapper_is_known_after_it_was_pickled_by_value():
    assert call_preserves_inputs(cloudpickle.loads(cloudpickle.dumps(chunk.argmax)), 1, (), ())
    assert not call_preserves_inputs(chunk.keepdims_wrapper(np.ndarray.sort), 1, (), ())
    assert not call_preserves_inputs(np.vectorize(functools.partial(print, 1), "d"), 1, (), ())


def test_a_call_that_may_work_in_place_is_not_known():
    assert call_preserves_inputs(functools.partial(np.nan_to_num, copy=True), 1, (), ())
    assert not call_preserves_inputs(functools.partial(np.nan_to_num, copy=False), 1, (), ())
    assert not call_preserves_inputs(np.nan_to_num, 1, ("copy",), (False,))
    assert not call_preserves_inputs(np.nan_to_num, 2, (), (False,))


def test_a_users_reduction_in_coarsen_changes_no_shared_block():
    def clear(block, axis=None):
        block[...] = 0
        return block.sum(axis)

    array = da.arange(8.0, chunks=4) + 1
    assert compute(da.coarsen(clear, array, {0: 2}) + da.coarsen(np.max, array, {0: 2}))[0].tolist() == [2, 4, 6, 8]
