"""Property tests of the rules for `dask.array.random`, with the settings of `test_block_rules.py`."""

import platform

import dask.array as da
import numpy as np
import pytest
from block_runs import assert_explain_agrees_with_run, call, compute, load_kernels, outcomes
from dask.array.random import _apply_random, _apply_random_func
from test_block_rules import check_cases, check_exact, pick

from starling._blocks.engine import draws
from starling._blocks.rules import random_blocks

pytestmark = pytest.mark.linux_only
PARAMETERS = [0, 1, -3, 10, 0.1, 2.5, -0.7, 1e-310, 1e299, np.float64(7.25)]
ODD_PARAMETERS = [-0.0, np.nan, np.inf, 1e308, 10**400, True, np.float32(0.1), "1", None, np.array([0.5])]
IS_X86 = platform.machine() == "x86_64"


@pytest.fixture(autouse=True, scope="module")
def _kernels():
    load_kernels()


def random_call(rng):
    """The method, the shape and the arguments."""
    method = pick(rng, ["random", "random_sample", "uniform", "normal", "standard_normal", "exponential"])
    shape = pick(rng, [(int(rng.integers(1500)),), (3, int(rng.integers(300)), 2), (312,), (624,), ()])
    count = 2 if method in ("uniform", "normal") else 0
    return method, shape, [pick(rng, ODD_PARAMETERS if rng.random() < 0.1 else PARAMETERS) for _ in range(count)]


def test_a_random_state_has_numpys_bits():
    def case(rng):
        method, shape, args = random_call(rng)
        seed = rng.integers(2**32, size=624, dtype=np.uint32)
        return check_exact(_apply_random, np.random.RandomState, method, seed, shape, args, {})

    check_cases(case, "draw_as_random_state")


def test_a_generator_has_numpys_bits():
    def case(rng):
        method, shape, args = random_call(rng)
        generator = pick(rng, [np.random.PCG64] * 5 + [np.random.PCG64DXSM, np.random.MT19937])
        options = pick(rng, [{}, {}, {"dtype": np.float64, "out": None}, {"dtype": np.float32, "out": None}])
        seed = np.random.SeedSequence(int(rng.integers(2**63)))
        return check_exact(_apply_random_func, generator, method, seed, shape, args, options)

    check_cases(case, "draw_as_generator")


@pytest.mark.parametrize(
    ("build", "rounds"),
    [
        (lambda **size: da.random.RandomState(1).random_sample(**size), False),
        (lambda **size: da.random.RandomState(2).uniform(-1, 4.5, **size), True),
        (lambda **size: da.random.RandomState(3).normal(10, 0.1, **size), True),
        (lambda **size: da.random.RandomState(4).standard_normal(**size), True),
        (lambda **size: da.random.default_rng(5).random(**size), False),
        (lambda **size: da.random.default_rng(6).uniform(2, 3, **size), True),
    ],
)
def test_each_block_of_an_array_is_native_and_has_dasks_bits(build, rounds):
    array = build(size=(500, 401), chunks=(250, 201))
    with outcomes() as counts:
        (ours,) = compute(array)
    np.testing.assert_array_equal(ours, array.compute(scheduler="sync"))
    # Other builds of NumPy fuse multiplications with additions.
    if IS_X86 or not rounds:
        assert counts["draw_as_random_state"] + counts["draw_as_generator"] == 4
        assert_explain_agrees_with_run(array)


def test_parameters_that_are_arrays_are_left_to_numpy():
    array = da.random.RandomState(7).normal(da.arange(6.0, chunks=3), np.ones((40, 1)), size=(40, 6), chunks=(20, 3))
    with outcomes() as counts:
        (ours,) = compute(array)
    np.testing.assert_array_equal(ours, array.compute(scheduler="sync"))
    assert not counts["draw_as_random_state"]


def test_a_numpy_that_rounds_differently_draws_itself(monkeypatch):
    def draw_rounded(*args):
        return np.nextafter(draws.draw(*args), np.inf)

    args = np.random.RandomState, "normal", np.arange(624, dtype=np.uint32), (100,), [1, 2], {}
    # The rule's own check passes.
    call(_apply_random, *args)
    monkeypatch.setattr(random_blocks, "draw", draw_rounded)
    monkeypatch.setattr(random_blocks, "_has_same_bits", random_blocks._has_same_bits.__wrapped__)
    np.testing.assert_array_equal(call(_apply_random, *args), _apply_random(*args))
